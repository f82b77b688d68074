//! Runs in which replicas vote while they load, and in which the nodes have unequal timeouts.

use super::faults::{Fault, Kind};
use super::rounds::play_rounds;
use super::setup::{Setup, pick};
use super::world::World;

/// Longer than any wait of an election.
const SLOW_LOAD_MS: i64 = 60_000;

/// The usual rounds, with loads that often outlast a failover.
pub fn run_with_loading_voters(seed: u64, print: bool) -> Result<(), String> {
    let adjust = |drawn: Setup| Setup {
        votes_while_loading: true,
        load_ms: drawn.load_ms * [1, 3][usize::from(seed % 2 == 1)],
        ..drawn
    };
    let mut world = World::adjusted(seed, print, adjust)?;
    play_rounds(&mut world).inspect_err(|_| world.log_nodes())
}

/// A primary is cut off while some nodes have a longer timeout, or have just had one.
pub fn run_with_unequal_timeouts(seed: u64, print: bool) -> Result<(), String> {
    let adjust = |drawn| Setup { votes_while_loading: true, ..drawn };
    let mut world = World::adjusted(seed, print, adjust)?;
    let timeout = world.setup.timeout;
    let played = (0..2).try_for_each(|_| {
        let cut_at = 3 * timeout;
        let mut plan =
            vec![Fault { at: cut_at, kind: Kind::Isolation, machine: None, ms: 6 * timeout }];
        for machine in world.members().map(Some).collect::<Vec<_>>() {
            let ms =
                pick(&mut world.rng, &[0, cut_at - 100, cut_at + 20, cut_at + 20, 10 * timeout]);
            plan.push(Fault { at: 0, kind: Kind::Timeout(3 * timeout), machine, ms });
            if world.rng.below(4) == 0 {
                plan.push(Fault { at: cut_at + 10, kind: Kind::Kill, machine, ms: 30 });
            }
        }
        // The draws above seldom leave the primary alone with the longer timeout.
        if seed.is_multiple_of(4) {
            let machine = world.primary_of(0);
            plan = vec![
                Fault { at: 0, kind: Kind::Timeout(3 * timeout), machine, ms: 10 * timeout },
                Fault { at: cut_at, kind: Kind::Isolation, machine, ms: 6 * timeout },
            ];
        }
        world.play(&plan, &world.images())?;
        world.await_healing()
    });
    played.inspect_err(|_| world.log_nodes())
}

/// The recommended set-up, after these replicas have been killed and have begun a slow load.
fn with_slow_loads(seed: u64, print: bool, replicas: &[usize]) -> Result<World, String> {
    let adjust = |drawn| Setup {
        shards: 1,
        copies: 3,
        has_witness: false,
        votes_while_loading: true,
        ..drawn
    };
    let mut world = World::adjusted(seed, print, adjust)?;
    world.setup.load_ms = SLOW_LOAD_MS + 8 * world.setup.timeout;
    for replica in replicas {
        world.stop(*replica, true);
        world.start(*replica);
    }
    Ok(world)
}

fn await_primary(world: &mut World, expected: usize) -> Result<(), String> {
    let serves = |world: &World| match world.primary_of(0) {
        Some(primary) if primary == expected => Ok(()),
        primary => Err(format!("the primary is {primary:?}")),
    };
    world.run_until("the shard serves", 2 * world.setup.timeout + 4000, serves)
}

pub fn fail_over_beside_a_loading_replica(seed: u64, print: bool) -> Result<(), String> {
    let mut world = with_slow_loads(seed, print, &[1])?;
    world.run(2000)?;
    world.stop(0, false);
    await_primary(&mut world, 2)?;
    world.start(0);
    world.await_healing()
}

pub fn serve_beside_two_loading_replicas(seed: u64, print: bool) -> Result<(), String> {
    let mut world = with_slow_loads(seed, print, &[1, 2])?;
    world.run(3 * world.setup.timeout)?;
    await_primary(&mut world, 0)?;
    world.await_healing()
}

/// The primary has nothing to load, so it is back long before the replicas that have its data.
pub fn restart_empty_beside_loading_replicas(seed: u64, print: bool) -> Result<(), String> {
    let mut world = with_slow_loads(seed, print, &[1, 2])?;
    world.stop(0, true);
    world.machines[0].files.aof = None;
    world.audit.members[0].may_lead = false;
    world.start(0);
    world.await_healing()
}

/// The only replica that runs has missed writes, which the one that loads has in its files.
pub fn fail_beside_a_stale_replica(seed: u64, print: bool) -> Result<(), String> {
    let mut world = with_slow_loads(seed, print, &[])?;
    // The stale replica still counts as recent when the load ends.
    world.setup.load_ms = 4 * world.setup.timeout + 7000;
    world.drops.extend([(0, 2), (2, 0), (1, 2), (2, 1)]);
    world.run(3 * world.setup.timeout)?;
    world.stop(1, true);
    world.start(1);
    // In half of the runs, the loading node never hears its primary.
    world.run(if seed.is_multiple_of(2) { 1000 } else { 0 })?;
    // The socket must not deliver the missed writes once the network heals.
    world.end_streams_of(0, false);
    world.stop(0, true);
    world.drops.clear();
    world.run(4 * world.setup.timeout + 5000)?;
    if let Some(primary) = world.primary_of(0) {
        return Err(format!("node {primary} serves without the writes that a loading node has"));
    }
    world.run(2000)?;
    await_primary(&mut world, 1)?;
    world.start(0);
    world.await_healing()
}
