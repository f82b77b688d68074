//! Runs in which a node sends heartbeats, but has a stuck worker or cannot be called.

use super::faults::{Fault, Kind};
use super::setup::{Mode, Setup, pick};
use super::world::World;

/// The usual faults, with a stuck or uncallable node among them.
pub fn run_with_unresponsive_nodes(seed: u64, print: bool) -> Result<(), String> {
    let mut world = World::new(Mode::Keepers, seed, print)?;
    let played = (0..3).try_for_each(|_| {
        let mut plan = world.draw_plan();
        let (kind, member) = (pick(&mut world.rng, &[Kind::Stuck, Kind::Deaf]), world.any_member());
        let machine = pick(&mut world.rng, &[None, None, Some(member)]);
        let (at, ms) = (world.span(&[0, 0, 20, 60]), world.span(&[20, 35, 45, 120, 500]));
        plan.push(Fault { at, kind, machine, ms });
        world.play(&plan, &world.images())?;
        world.promote_if_no_replica_may_lead()?;
        world.await_healing()
    });
    played.inspect_err(|_| world.log_nodes())
}

/// The recommended set-up on good disks.
fn recommended(mode: Mode, seed: u64, print: bool) -> Result<World, String> {
    let plain = |drawn| Setup { shards: 1, copies: 3, has_witness: false, fsync_ms: 0, ..drawn };
    World::in_mode(mode, seed, print, plain)
}

fn await_successor(world: &mut World, old: usize, ms: i64) -> Result<usize, String> {
    let successor = |world: &World| {
        (0..3).find(|it| *it != old && world.machines[*it].acknowledges(0, world.now))
    };
    world.run_until("a replica takes over", ms, |world| {
        successor(world).map(drop).ok_or(String::new())
    })?;
    Ok(successor(world).expect("it serves"))
}

/// A stuck primary loses no write, also if it hears late of its successor.
pub fn replace_an_unresponsive_primary(seed: u64, print: bool) -> Result<(), String> {
    let mode = if seed % 8 < 6 { Mode::Keepers } else { Mode::NoLoss };
    let mut world = recommended(mode, seed, print)?;
    let (kind, timeout) =
        ([Kind::Stuck, Kind::Deaf][usize::from(seed % 2 == 1)], world.setup.timeout);
    if seed.is_multiple_of(4) {
        world.begin(Kind::SlowLinks(timeout / 5), 0);
    }
    world.audit.is_lossless = kind == Kind::Stuck;
    world.begin(kind, 0);
    await_successor(&mut world, 0, 2 * timeout + 1500)?;
    world.run(timeout)?;
    world.end(kind, 0);
    world.end(Kind::SlowLinks(0), 0);
    world.await_healing()
}

/// The replicas are stuck too, or were behind when the fault began.
pub fn keep_a_primary_without_a_successor(seed: u64, print: bool) -> Result<(), String> {
    let mut world = recommended(Mode::Keepers, seed, print)?;
    let (kind, timeout) =
        ([Kind::Stuck, Kind::Lag][usize::from(seed % 2 == 1)], world.setup.timeout);
    (1..3).for_each(|replica| world.begin(kind, replica));
    world.run(timeout + 3000)?;
    world.begin(Kind::Stuck, 0);
    for _ in 0..timeout / 20 {
        world.run(100)?;
        (world.primary_of(0) == Some(0)).then_some(()).ok_or("the primary has stopped serving")?;
    }
    world.end(Kind::Stuck, 0);
    (1..3).for_each(|replica| world.end(kind, replica));
    world.await_healing()
}

/// The cause follows the role, as an overload does.
pub fn slow_down_repeated_stalls(seed: u64, print: bool) -> Result<(), String> {
    let mut world = recommended(Mode::Keepers, seed, print)?;
    let (timers, mut primary) = (world.machines[0].timers(), 0);
    for earlier in 0..2 {
        let (began, patience) = (world.now, timers.stall(earlier));
        world.begin(Kind::Stuck, primary);
        let successor = await_successor(&mut world, primary, patience + timers.timeout() + 1500)?;
        if world.now - began < patience {
            return Err(format!(
                "stall {earlier} has led to a failover after {} ms",
                world.now - began
            ));
        }
        world.end(Kind::Stuck, std::mem::replace(&mut primary, successor));
        world.run(2 * timers.timeout())?;
    }
    world.await_healing()
}
