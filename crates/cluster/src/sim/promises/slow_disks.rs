//! Failovers in which many nodes wait for slow disks at the same time. The random rounds draw these too rarely.

use super::faults::{Fault, Kind};
use super::machine::Stream;
use super::setup::{Mode, Setup};
use super::world::{STEP_MS, World};
use crate::membership::{Command, FailoverKind};
use crate::sim::scenarios::for_each_seed;

/// A whole cluster of this shape, whose disks then become slow.
fn slow_cluster(
    (seed, print): (u64, bool),
    (shards, copies): (usize, usize),
    fsync_ms: i64,
) -> Result<World, String> {
    let shape =
        |drawn| Setup { shards, copies, has_witness: false, timeout: 3000, fsync_ms: 0, ..drawn };
    let mut world = World::adjusted(seed, print, shape)?;
    world.machines.iter_mut().for_each(|it| it.fsync_ms = fsync_ms);
    (world.audit.fsync_ms_max, world.audit.changed_at) = (fsync_ms, world.now);
    Ok(world)
}

fn await_service(world: &mut World, ms: i64) -> Result<(), String> {
    world.run_until("all shards serve", ms, |world| {
        let down = (0..world.setup.shards).find(|it| world.primary_of(*it).is_none());
        down.map_or(Ok(()), |shard| Err(format!("shard {shard} is down")))
    })
}

/// A candidate dies while five keepers accept it. They must complete its proposal without outbidding each other.
pub fn abandon_a_proposal(seed: u64, print: bool) -> Result<(), String> {
    let (mut world, candidate) = (slow_cluster((seed, print), (3, 2), 200)?, 3);
    world.command(candidate, Command::Failover(FailoverKind::Coordinated));
    world.run_until("most keepers accept the candidate", 5000, |world| {
        let saves = world.machines.iter().filter_map(|it| it.running()?.save.as_ref());
        // The shard's slots are in the present roster, and again in the accepted one.
        let count = saves.filter(|save| save.text.matches("/0-999/").count() > 1).count();
        (count >= 3).then_some(()).ok_or(format!("{count} are saving it"))
    })?;
    world.stop(candidate, true);
    await_service(&mut world, 6000)
}

#[test]
fn five_keepers_complete_an_abandoned_proposal_without_a_duel() {
    for_each_seed(5, abandon_a_proposal);
}

#[test]
fn six_shards_fail_over_at_once() {
    for_each_seed(2, |seed, print| {
        let mut world = slow_cluster((seed, print), (6, 3), 200)?;
        (0..6).for_each(|primary| world.stop(primary, false));
        await_service(&mut world, 20_000)
    });
}

/// The four candidates must not outbid each other, and the winner must not sync once for each of the others.
pub fn crash_among_five_copies(seed: u64, print: bool) -> Result<(), String> {
    let mut world = slow_cluster((seed, print), (1, 5), 2500)?;
    world.stop(0, true);
    await_service(&mut world, 5 * 2500)
}

#[test]
fn one_of_four_replicas_takes_over_within_five_saves() {
    for_each_seed(5, crash_among_five_copies);
}

/// In no-loss mode, each save of a candidate takes so long that it counts as a standstill.
pub fn crash_beside_standstills(seed: u64, print: bool) -> Result<(), String> {
    let shape = |drawn| Setup { shards: 1, copies: 3, has_witness: false, timeout: 3000, ..drawn };
    let mut world = World::in_mode(Mode::NoLoss, seed, print, shape)?;
    world.machines.iter_mut().for_each(|it| it.fsync_ms = 2500);
    (world.audit.fsync_ms_max, world.audit.changed_at) = (2500, world.now);
    let former = world.id_of(0);
    world.stop(0, true);
    world.run_until("a member is elected", 12 * 2500, |world| {
        let is_replaced = world.entry_of(0).is_some_and(|entry| entry.primary != former);
        is_replaced.then_some(()).ok_or(String::new())
    })
}

#[test]
fn a_member_is_elected_although_each_save_is_a_standstill() {
    for_each_seed(3, crash_beside_standstills);
}

#[test]
fn lost_writes_are_set_aside_if_the_primary_changes_just_before_a_snapshot_is_loaded() {
    for_each_seed(3, |seed, print| {
        let mut world = slow_cluster((seed, print), (1, 3), 200)?;
        world.setup.full_sync_ms = 10_000;
        let isolation = Fault { at: 0, kind: Kind::Isolation, machine: Some(0), ms: 8000 };
        let images: Vec<_> = world.machines.iter().map(|it| it.files.clone()).collect();
        world.play(&[isolation], &images)?;
        let copying = |world: &World| {
            let old = world.machines[0].running().expect("it runs");
            matches!(old.stream, Stream::Copying { .. }).then(|| old.core.may_hold_lost_writes())
        };
        world.run_until("the old primary syncs", 10_000, |it| {
            copying(it).map(drop).ok_or(String::new())
        })?;
        let primary = world.primary_of(0).ok_or("no replica has taken over")?;
        // The source goes on with the sync until it has saved its new role.
        world.machines[primary].fsync_ms = 1200;
        world.command(3 - primary, Command::Failover(FailoverKind::Coordinated));
        while let Some(sets_aside) = copying(&world) {
            assert!(sets_aside, "a snapshot that arrived now would delete the lost writes");
            world.run(STEP_MS)?;
        }
        let follows = world.machines[0].running().and_then(|it| it.follows);
        assert_eq!(follows, Some(3 - primary), "the failover has ended the sync");
        Ok(())
    });
}
