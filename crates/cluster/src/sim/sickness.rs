//! Nodes with bad disks, lagging replicas, and shards that restart without their primary.

use super::crashes::{
    PRIMARY, check_no_loss, cluster, crash, replicas, set_timeout, successor, watch,
};
use super::data::Data;
use super::scenarios::for_each_seed;
use super::world::World;
use crate::membership::{Command, Event, FailoverKind};
use crate::replication::{Source, SyncState};
use crate::routing::Intake;

const TIMEOUT: i64 = 3000;

fn with_aof(seed: u64, print: bool) -> World {
    let mut world = cluster(seed, print);
    set_timeout(&mut world, TIMEOUT.unsigned_abs());
    world.nodes.iter_mut().for_each(|node| node.has_aof = true);
    world.run_until(world.now + 2000);
    world
}

fn break_disk(world: &mut World, node: usize, ms: i64) {
    (world.nodes[node].disk_fault_since, world.nodes[node].disk_full_until) =
        (Some(world.now), world.now + ms);
}

#[test]
fn a_primary_with_a_bad_disk_hands_over_once() {
    for_each_seed(8, |seed, print| {
        let mut world = with_aof(seed, print);
        break_disk(&mut world, PRIMARY, 8000);
        watch(&mut world, TIMEOUT)?;
        let heir = successor(&world).ok_or("no replica has taken over")?;
        watch(&mut world, 10_000)?;
        break_disk(&mut world, heir, 5000);
        for _ in 0..50 {
            watch(&mut world, 100)?;
            assert!(!world.serves(PRIMARY, 0), "its disk has only just recovered");
        }
        check_no_loss(&mut world)
    });
}

#[test]
fn held_replies_leave_while_the_primary_still_takes_writes() {
    for_each_seed(8, |seed, print| {
        let mut world = with_aof(seed, print);
        break_disk(&mut world, PRIMARY, 8000);
        watch(&mut world, 1500)?;
        assert_eq!(world.nodes[PRIMARY].drains_until, 0, "a short fault is waited out");
        watch(&mut world, 300)?;
        for _ in 0..15 {
            watch(&mut world, 10)?;
            assert!(world.nodes[PRIMARY].drains_until > world.now && world.serves(PRIMARY, 0));
        }
        Ok(())
    });
}

#[test]
fn sentinel_ports_are_warned_before_the_demotion_which_the_disk_may_never_save() {
    for_each_seed(8, |seed, print| {
        let mut world = with_aof(seed, print);
        let core = world.nodes[PRIMARY].core.as_mut().expect("it runs");
        core.set_intake(Intake::Open);
        let id = core.my_id();
        let known =
            |world: &World, node: usize| world.nodes[node].table.node(id).map(|it| it.intake);
        break_disk(&mut world, PRIMARY, 8000);
        watch(&mut world, 1500)?;
        for replica in replicas(&world) {
            assert_eq!(known(&world, replica), Some(Intake::Open), "a short fault is waited out");
        }
        watch(&mut world, 1500)?;
        let heir = successor(&world).ok_or("no replica has taken over")?;
        assert_eq!(known(&world, heir), Some(Intake::Ending));
        Ok(())
    });
}

#[test]
fn a_restart_or_a_recovery_during_the_handover_loses_no_write() {
    for_each_seed(24, |seed, print| {
        let mut world = with_aof(seed, print);
        let ms = 1950 + world.rng.below(500).cast_signed();
        break_disk(&mut world, PRIMARY, ms);
        world.nodes[1].is_old = seed % 5 == 0;
        watch(&mut world, ms - 5)?;
        if seed % 3 > 0 {
            crash(&mut world);
            let downtime = 10 + world.rng.below(300).cast_signed();
            watch(&mut world, downtime)?;
            world.start(PRIMARY);
        }
        watch(&mut world, 7000)?;
        check_no_loss(&mut world)
    });
}

#[test]
fn nothing_changes_hands_unless_a_replica_is_known_to_be_better_off() {
    for_each_seed(8, |seed, print| {
        let mut world = with_aof(seed, print);
        break_disk(&mut world, PRIMARY, 20_000);
        for node in 1..world.nodes.len() {
            match seed % 8 < 4 {
                true => break_disk(&mut world, node, 20_000),
                false => world.nodes[node].is_old = true,
            }
        }
        for _ in 0..150 {
            watch(&mut world, 100)?;
            world.serves(PRIMARY, 0).then_some(()).ok_or("the primary has stopped")?;
        }
        assert_eq!(world.nodes[PRIMARY].drains_until, 0, "no other disk has its writes");
        Ok(())
    });
}

fn restart_all_but_the_primary(world: &mut World) {
    crash(world);
    (1..world.nodes.len()).for_each(|node| world.stop(node, true));
    world.run_until(world.now + 60_000);
    for node in 1..world.nodes.len() {
        world.nodes[node].last_heard = None;
        world.start(node);
    }
}

#[test]
fn a_restarted_shard_comes_back_without_its_primary() {
    for_each_seed(6, |seed, print| {
        // The odd seeds have keepers.
        let mut world = with_aof(2 * seed + 1, print);
        restart_all_but_the_primary(&mut world);
        watch(&mut world, TIMEOUT * 9 / 10)?;
        assert_eq!(successor(&world), None);
        watch(&mut world, 2 * TIMEOUT)?;
        successor(&world).ok_or("no replica has taken over")?;
        world.start(PRIMARY);
        watch(&mut world, TIMEOUT)?;
        check_no_loss(&mut world)
    });
}

#[test]
fn an_unfit_replica_never_revives_its_shard() {
    type Hindrance = fn(&mut World, usize);
    let hindrances: [(&str, Hindrance); 8] = [
        ("it lagged", |world, node| world.nodes[node].lags = true),
        ("its disk was full", |world, node| break_disk(world, node, 30_000)),
        ("no keeper could save that its disk was full", |world, node| {
            (1..world.nodes.len()).for_each(|node| break_disk(world, node, 30_000));
            world.nodes[node].has_stale_files = true;
        }),
        ("it stopped earlier", |world, node| world.stop(node, true)),
        ("its link was down", |world, node| {
            (world.nodes[node].link_up, world.nodes[node].connect_from) = (false, i64::MAX)
        }),
        ("it has only a snapshot", |world, node| world.nodes[node].has_aof = false),
        ("it may not fail over", |world, node| {
            world.nodes[node].settings.replica_no_failover = true
        }),
        ("it is empty", |_, _| {}),
    ];
    let healthy = with_aof(3, false);
    for (name, hinder) in hindrances {
        let (mut world, replica) = (healthy.clone(), replicas(&healthy)[0]);
        hinder(&mut world, replica);
        world.run_until(world.now + 2 * TIMEOUT);
        if name == "it is empty" {
            world.nodes[replica].data = Data::empty(&mut world.rng);
        }
        restart_all_but_the_primary(&mut world);
        world.run_until(world.now + 10 * TIMEOUT);
        assert_eq!(successor(&world), None, "{name}");
    }
}

/// Crashes the primary after three seconds in which no replica has received anything.
fn crash_beside_lagging_replicas(seed: u64, print: bool) -> World {
    let mut world = with_aof(seed, print);
    replicas(&world).into_iter().for_each(|node| world.nodes[node].lags = true);
    world.nodes[PRIMARY].has_unreplicated_writes = true;
    world.nodes[PRIMARY].replicas_keep_up = false;
    world.run_until(world.now + 3000);
    world.stop(PRIMARY, false);
    for node in replicas(&world) {
        let state = world.nodes[node].core.as_ref().unwrap().sync_state();
        assert_eq!(state, Some(SyncState::Lagging));
        world.nodes[node].lags = false;
    }
    world
}

#[test]
fn lagging_replicas_wait_for_a_primary_that_loads() {
    for_each_seed(12, |seed, print| {
        let mut world = crash_beside_lagging_replicas(seed, print);
        let [down, loading] = [2800, 20_000].map(|ms| world.rng.below(ms).cast_signed());
        watch(&mut world, down)?;
        world.nodes[PRIMARY].is_loading = true;
        watch(&mut world, loading)?;
        world.start(PRIMARY);
        watch(&mut world, 2 * TIMEOUT)?;
        check_no_loss(&mut world)
    });
}

#[test]
fn the_wait_for_a_restart_ends_and_the_late_primary_knows_of_the_loss() {
    for_each_seed(8, |seed, print| {
        let mut world = crash_beside_lagging_replicas(seed, print);
        world.nodes[PRIMARY].is_loading = seed % 8 < 4;
        watch(&mut world, if seed % 8 < 4 { 29_900 } else { 2900 })?;
        assert_eq!(successor(&world), None);
        watch(&mut world, 1500)?;
        successor(&world).ok_or("no replica has taken over")?;
        world.nodes[PRIMARY].lags = true;
        world.start(PRIMARY);
        watch(&mut world, 1000)?;
        assert!(world.nodes[PRIMARY].core.as_ref().unwrap().may_hold_lost_writes());
        Ok(())
    });
}

#[test]
fn a_keeper_with_a_full_disk_keeps_its_primary_in_the_majority() {
    for_each_seed(6, |seed, print| {
        let mut world = with_aof(4 * seed + 1, print);
        // It is a former primary, a replica that must save, or a replica that need not.
        let sick = usize::from(seed % 3 > 0);
        break_disk(&mut world, sick, 60_000);
        if seed % 3 == 1 {
            world.command(sick, Command::SaveConfig);
        }
        watch(&mut world, 2 * TIMEOUT)?;
        let primary = successor(&world).unwrap_or(PRIMARY);
        world.stop(3 - primary - sick, seed % 2 == 0);
        for _ in 0..150 {
            watch(&mut world, 100)?;
            world.serves(primary, 0).then_some(()).ok_or("the primary has stopped")?;
        }
        Ok(())
    });
}

#[test]
fn bad_disks_beside_other_faults_never_give_a_shard_two_primaries() {
    for_each_seed(12, |seed, print| {
        let mut world = with_aof(seed, print);
        world.nodes[2].is_old = seed % 5 == 0;
        for _ in 0..12 {
            let node = world.rng.below_usize(world.nodes.len());
            let [ms, pause] = [12_000, 4000].map(|ms| world.rng.below(ms).cast_signed());
            match world.rng.below(6) {
                _ if world.nodes[node].core.is_none() => world.start(node),
                0 => world.stop(node, ms % 2 == 0),
                1 => world.nodes[node].frozen_until = world.now + ms / 3,
                2 => world.weather.sides = (0..world.nodes.len()).map(|it| it == node).collect(),
                3 => world.weather.sides.clear(),
                _ => {
                    break_disk(&mut world, node, ms);
                    if ms % 2 == 0 && world.nodes[node].is_up(world.now) {
                        world.command(node, Command::SaveConfig);
                    }
                }
            }
            watch(&mut world, pause)?;
            world.settle();
        }
        world.weather.sides.clear();
        for node in 0..world.nodes.len() {
            if world.nodes[node].core.is_none() {
                world.start(node);
            }
        }
        watch(&mut world, 30_000)?;
        world.check_coverage()?;
        world.check_account()
    });
}

/// One shard with keepers, in which one node or all three need up to five seconds for each save.
fn with_slow_disks(seed: u64, print: bool) -> World {
    let mut world = with_aof(4 * seed + 1, print);
    let save_ms = 200 + world.rng.below(4800).cast_signed();
    for (node, number) in world.nodes.iter_mut().zip(0..) {
        node.save_ms = if [number, 3].contains(&(seed % 4)) { save_ms } else { 0 };
    }
    world
}

#[test]
fn keepers_with_slow_disks_replace_a_crashed_primary() {
    for_each_seed(24, |seed, print| {
        let mut world = with_slow_disks(seed, print);
        crash(&mut world);
        let save_ms = world.nodes[1].save_ms.max(world.nodes[2].save_ms);
        // A decision takes three saves, behind one of the failure. Longer saves make the nodes doubt each other too.
        let saves = if save_ms < TIMEOUT / 2 { 4 } else { 12 };
        for _ in 0..(TIMEOUT / 2 + saves * save_ms) / 100 {
            watch(&mut world, 100)?;
            if successor(&world).is_some() {
                return Ok(());
            }
        }
        Err(format!("no replica has taken over with saves of {save_ms} ms"))
    });
}

#[test]
fn a_planned_failover_on_slow_disks_loses_nothing() {
    for_each_seed(24, |seed, print| {
        let mut world = with_slow_disks(seed, print);
        world.command(1, Command::Failover(FailoverKind::Coordinated));
        world.run_until(world.now + 40_000);
        world.nodes.iter_mut().for_each(|node| node.save_ms = 0);
        check_no_loss(&mut world)
    });
}

#[test]
fn a_primary_with_a_bad_disk_stays_paused_until_slow_keepers_have_decided() {
    for_each_seed(24, |seed, print| {
        let mut world = with_aof(4 * seed + 1, print);
        let save_ms = 200 + world.rng.below(2200).cast_signed();
        replicas(&world).into_iter().for_each(|node| world.nodes[node].save_ms = save_ms);
        break_disk(&mut world, PRIMARY, 30_000);
        watch(&mut world, TIMEOUT)?;
        for _ in 0..4 * save_ms / 50 {
            watch(&mut world, 50)?;
            if world.serves(PRIMARY, 0) {
                return Err(format!("the primary has resumed beside saves of {save_ms} ms"));
            }
        }
        watch(&mut world, 4 * save_ms)?;
        successor(&world).ok_or(format!("no successor with saves of {save_ms} ms"))?;
        world.run_until(world.now + 30_000);
        world.nodes.iter_mut().for_each(|node| node.save_ms = 0);
        check_no_loss(&mut world)
    });
}

#[test]
fn nodes_keep_their_files_if_the_winner_restarts_from_older_ones_before_they_learn_of_it() {
    for_each_seed(4, |seed, print| {
        let mut world = with_aof(4 * seed + 1, print);
        let old_files = world.nodes[1].data.clone();
        world.run_until(world.now + 2000);
        world.nodes.iter_mut().for_each(|node| node.save_ms = 300);
        world.command(1, Command::Failover(FailoverKind::Coordinated));
        while !world.serves(1, 0) || world.nodes[1].stalled.is_some() {
            world.run_until(world.now + 1);
        }
        (0..3).for_each(|node| world.stop(node, false));
        world.nodes[1].data = old_files;
        world.run_until(world.now + 1000);
        for node in 0..3 {
            (world.nodes[node].save_ms, world.nodes[node].lags) = (0, node != 1);
            world.start(node);
        }
        world.run_until(world.now + 2 * TIMEOUT);
        let winner = world.nodes[1].core.as_ref().unwrap().describe_primary().unwrap();
        for node in [0, 2] {
            world.handle(node, Event::Source(Source::Described(winner)));
            assert!(world.nodes[node].core.as_ref().unwrap().may_hold_lost_writes());
        }
        Ok(())
    });
}
