//! Runs of whole clusters.

use super::faults::{Plan, Trouble};
use super::world::World;
use crate::membership::{Command, Settings};

const TIMEOUT_MS: i64 = 1000;
/// Seeds that have found a fault. A replica never heard that its primary had failed, since another node had taken its address; in the
/// last, a node without nodes.conf took an epoch for the slots of its keys.
const FAILED_ONCE: [u64; 5] = [7004, 107_133, 210_961, 211_314, 605_294];

pub fn settings() -> Settings {
    Settings { node_timeout_ms: 1000, ..Settings::default() }
}

/// A cluster of `primaries` shards with one or more replicas each, formed as a user does it.
pub fn form(seed: u64, primaries: usize, count: usize, print: bool) -> World {
    let mut world = World::new(seed, count, &settings(), print);
    for node in 0..count {
        let epoch = i64::try_from(node + 1).unwrap();
        world.command(node, Command::SetConfigEpoch(epoch));
    }
    for node in 1..count {
        let host = super::node::SimNode::host(0);
        world.command(node, Command::Meet { host, port: 7000, bus_port: None });
    }
    let share = 16_384 / primaries;
    for node in 0..primaries {
        let first = node * share;
        let last = if node + 1 == primaries { 16_383 } else { first + share - 1 };
        let range = (u16::try_from(first).unwrap(), u16::try_from(last).unwrap());
        world.command(node, Command::AddSlots(vec![range]));
    }
    world.run_until(3000);
    for node in primaries..count {
        let primary = world.nodes[node % primaries].core.as_ref().unwrap().my_id();
        world.command(node, Command::Replicate(primary.to_string()));
    }
    assert_eq!(world.refused, Vec::<String>::new(), "seed {seed}");
    world.run_until(8000);
    world
}

/// Waits until `check` holds, and fails if it does not by `end`.
pub fn eventually(
    world: &mut World,
    end: i64,
    check: impl Fn(&World) -> Result<(), String>,
) -> Result<(), String> {
    loop {
        let result = check(world);
        if result.is_ok() || world.now >= end {
            return result;
        }
        world.reunite();
        world.run_until(world.now + 50);
    }
}

/// What a run without a violation was.
#[derive(Clone, Debug, Default, PartialEq)]
struct Outcome {
    trace: u64,
    /// Answered writes that a whole shard held, and those that it did not before their node was gone.
    safe: usize,
    at_risk: usize,
}

/// One run with random faults.
fn run(seed: u64, print: bool) -> Result<Outcome, String> {
    let primaries = 3 + usize::try_from(seed % 2).unwrap();
    let count = primaries * 2 + usize::try_from(seed / 2 % 5).unwrap();
    let mut world = form(seed, primaries, count, print);
    let result = trouble(&mut world, print);
    if print && result.is_err() {
        world.describe();
    }
    result.map(|()| Outcome {
        trace: world.trace,
        safe: world.account.safe.len(),
        at_risk: world.account.at_risk,
    })
}

fn trouble(world: &mut World, print: bool) -> Result<(), String> {
    world.check_coverage()?;
    world.check_agreement()?;
    let (plan, weather) = Plan::draw(&mut world.rng);
    if print {
        println!("{plan:?} {weather:?}");
    }
    world.weather = weather;
    world.torn_actions = world.rng.below(20);
    let keeps_all = plan.keeps_data && plan.keeps_conf;
    let mut trouble = Trouble::new(plan);
    for _ in 0..200 {
        world.run_until(world.now + 50);
        trouble.step(world);
        world.settle();
        if world.now % 500 == 0 {
            world.reunite();
        }
        world.check_owners()?;
    }
    world.torn_actions = 0;
    trouble.recover(world, true);
    let written = world.written_slots();
    world.log(0, "the faults have ended");
    let end = world.now;
    while world.now < end + 5 * TIMEOUT_MS {
        world.reunite();
        world.run_until(world.now + 50);
    }
    world.check_coverage()?;
    world.check_owners()?;
    eventually(world, end + 20 * TIMEOUT_MS, World::check_agreement)?;
    world.check_coverage()?;
    if keeps_all {
        world.check_account()?;
    }
    world.check_data(&written)
}

pub fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs a scenario with `count` seeds, or with those that the environment names.
pub fn for_each_seed(count: u64, run: fn(u64, bool) -> Result<(), String>) {
    if let Some(seed) = variable("LARDER_SIM_SEED") {
        return run(seed, true).unwrap();
    }
    let first = variable("LARDER_SIM_FIRST").unwrap_or(0);
    let seeds = first..first + variable("LARDER_SIM_SEEDS").unwrap_or(count);
    let failed = seeds.filter_map(|seed| Some(format!("seed {seed}: {}", run(seed, false).err()?)));
    // A long run shows each failure at once.
    let count = failed.inspect(|why| println!("{why}")).count();
    assert_eq!(count, 0, "so many seeds have failed");
}

#[test]
fn clusters_survive_random_faults() {
    if let Some(seed) = variable("LARDER_SIM_SEED") {
        run(seed, true).unwrap();
        return;
    }
    let first = variable("LARDER_SIM_FIRST").unwrap_or(0);
    // The gate's step `simulator` plays the next seeds.
    let seeds = variable("LARDER_SIM_SEEDS").unwrap_or(20);
    let seeds: Vec<u64> = (first..first + seeds).chain(FAILED_ONCE).collect();
    let play = |&seed: &u64| {
        if seed % 1000 == 999 {
            println!("at seed {seed}");
        }
        run(seed, false).inspect_err(|error| println!("seed {seed}: {error}")).map_err(|_| seed)
    };
    // On one thread it would go on alone long after the crate's other tests.
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let shares = seeds.chunks(seeds.len().div_ceil(4));
        let threads: Vec<_> = shares
            .map(|share| scope.spawn(|| share.iter().map(play).collect::<Vec<_>>()))
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let (mut safe, mut at_risk, mut failed) = (0, 0, Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(outcome) => {
                safe += outcome.safe;
                at_risk += outcome.at_risk;
            }
            Err(seed) => failed.push(seed),
        }
    }
    println!("{safe} answered writes were held by their whole shard, {at_risk} by a part of it");
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
    assert!(safe > at_risk && at_risk > 0);
}

#[test]
fn a_seed_repeats_its_run() {
    for seed in [3, 4] {
        assert_eq!(run(seed, false), run(seed, false));
    }
}
