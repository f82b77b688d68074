//! The quick failover with the default node timeout: it follows a crash, and nothing that only looks like one.

use super::data::Data;
use super::faults::{Plan, Trouble};
use super::scenarios::{eventually, for_each_seed, form};
use super::world::World;
use crate::fence::Access;
use crate::membership::{Command, Event, Settings};

pub const PRIMARY: usize = 0;

/// By the seed: three shards with one or two replicas for the first, or one or three shards with keepers.
pub fn cluster(seed: u64, print: bool) -> World {
    let shapes = [(3, 6, false), (1, 3, true), (3, 7, false), (3, 6, true)];
    let (primaries, count, has_keepers) = shapes[usize::try_from(seed % 4).unwrap()];
    let mut world = form(seed, primaries, count, print);
    world.nodes.iter_mut().for_each(|node| node.has_aof = seed % 3 == 1);
    if has_keepers {
        world.command(count - 1, Command::Keepers(true));
    }
    set_timeout(&mut world, Settings::default().node_timeout_ms);
    world.weather.delay_ms_max = 1 + world.rng.below(20);
    let uptime = 1000 + world.rng.below(4000).cast_signed();
    world.run_until(world.now + uptime);
    world
}

pub fn set_timeout(world: &mut World, node_timeout_ms: u64) {
    for node in 0..world.nodes.len() {
        world.nodes[node].settings.node_timeout_ms = node_timeout_ms;
        world.handle(node, Event::Configure(Box::new(world.nodes[node].settings.clone())));
    }
}

pub fn replicas(world: &World) -> Vec<usize> {
    (1..world.nodes.len()).filter(|node| world.nodes[*node].shard == PRIMARY).collect()
}

pub fn successor(world: &World) -> Option<usize> {
    (1..world.nodes.len()).find(|node| world.serves(*node, 0))
}

/// Runs for some time, in which two nodes must never serve the shard at once.
pub fn watch(world: &mut World, ms: i64) -> Result<(), String> {
    for _ in 0..ms / 5 {
        world.run_until(world.now + 5);
        if (0..world.nodes.len()).filter(|node| world.answers(*node, 0, Access::Read)).count() > 1 {
            return Err(format!("two primaries serve at {} ms", world.now));
        }
    }
    Ok(())
}

/// Kills the primary, and forgets the writes that it had not replicated.
pub fn crash(world: &mut World) {
    world.stop(PRIMARY, false);
    forget_unreplicated_writes(world);
}

fn forget_unreplicated_writes(world: &mut World) {
    let data = &world.nodes[replicas(world)[0]].data;
    world.account.pending.retain(|write| data.holds(write));
}

pub fn check_no_loss(world: &mut World) -> Result<(), String> {
    eventually(world, world.now + 10_000, World::check_coverage)?;
    world.account.safe.append(&mut world.account.pending);
    world.check_account()
}

/// Nothing passes between the primary and the others, whose new connections are refused.
fn reject_connections_to_primary(world: &mut World) {
    for node in 1..world.nodes.len() {
        world.weather.cuts.extend([(node, PRIMARY), (PRIMARY, node)]);
        world.weather.rejections.insert((node, PRIMARY));
    }
}

fn close_links_at_both_ends(world: &mut World) {
    for node in 1..world.nodes.len() {
        world.break_links(node, PRIMARY, Event::Ended);
        world.break_links(PRIMARY, node, Event::Ended);
    }
}

fn heal(world: &mut World) {
    world.weather.cuts.clear();
    world.weather.rejections.clear();
}

#[test]
fn a_crash_costs_little_more_than_a_second() {
    for_each_seed(8, |seed, print| {
        let mut world = cluster(seed, print);
        crash(&mut world);
        watch(&mut world, 1200)?;
        world.check_coverage()?;
        check_no_loss(&mut world)
    });
}

#[test]
fn a_restart_during_the_quick_failover_loses_no_write() {
    for_each_seed(24, |seed, print| {
        let mut world = cluster(seed, print);
        crash(&mut world);
        if world.rng.below(2) == 0 {
            world.nodes[PRIMARY].data = Data::empty(&mut world.rng);
        }
        let downtime = world.rng.below(1200).cast_signed();
        watch(&mut world, downtime)?;
        world.start(PRIMARY);
        watch(&mut world, 3000)?;
        check_no_loss(&mut world)
    });
}

/// The primary notices nothing and goes on serving, so an early failover would lose its writes.
#[test]
fn a_firewall_that_rejects_one_way_starts_no_quick_failover() {
    for_each_seed(4, |seed, print| {
        let mut world = cluster(seed, print);
        reject_connections_to_primary(&mut world);
        (1..world.nodes.len()).for_each(|node| world.break_links(node, PRIMARY, Event::Closed));
        watch(&mut world, 3000)?;
        heal(&mut world);
        (1..world.nodes.len()).for_each(|node| world.break_links(PRIMARY, node, Event::Closed));
        watch(&mut world, 4000)?;
        check_no_loss(&mut world)
    });
}

/// A proxy in front of the primary ends, which looks exactly like a crash.
#[test]
fn a_living_primary_stops_before_it_is_replaced() {
    for_each_seed(16, |seed, print| {
        let mut world = cluster(seed, print);
        reject_connections_to_primary(&mut world);
        let is_refused_too = seed % 8 < 4;
        if is_refused_too {
            world.weather.rejections.extend((1..world.nodes.len()).map(|node| (PRIMARY, node)));
        }
        close_links_at_both_ends(&mut world);
        // From the moment at which the primary sees the links close, every write counts.
        world.run_until(world.now + 1);
        forget_unreplicated_writes(&mut world);
        watch(&mut world, if is_refused_too { 25 } else { 410 })?;
        if world.answers(PRIMARY, 0, Access::Read) {
            return Err("the primary outlives its short lease".to_owned());
        }
        let rest = world.rng.below(1200).cast_signed();
        watch(&mut world, rest)?;
        heal(&mut world);
        watch(&mut world, 3000)?;
        check_no_loss(&mut world)
    });
}

#[test]
fn a_primary_that_can_still_connect_refuses_nothing() {
    for_each_seed(8, |seed, print| {
        let mut world = cluster(seed, print);
        if seed % 8 < 4 {
            world.weather.rejections.extend((1..world.nodes.len()).map(|node| (node, PRIMARY)));
        }
        close_links_at_both_ends(&mut world);
        for ms in (0..3000).step_by(10) {
            watch(&mut world, 10)?;
            let may_wait = ms < 300 && world.answers(PRIMARY, 0, Access::Write);
            if !may_wait && !world.serves(PRIMARY, 0) {
                return Err(format!("the primary takes no write after {ms} ms"));
            }
        }
        check_no_loss(&mut world)
    });
}

#[test]
fn the_loss_of_a_replica_or_of_its_zone_holds_no_write() {
    for_each_seed(8, |seed, print| {
        let mut world = cluster(seed, print);
        world.stop(replicas(&world)[0], false);
        // Without keepers, the zone has one of the three voters too.
        if seed % 2 == 0 {
            world.stop(1, false);
        }
        for _ in 0..500 {
            world.run_until(world.now + 1);
            world.serves(PRIMARY, 0).then_some(()).ok_or("the primary takes no write")?;
        }
        Ok(())
    });
}

#[test]
fn the_longer_wait_stays_if_a_condition_is_missing() {
    type Hindrance = fn(&mut World);
    let hindrances: [(&str, Hindrance); 6] = [
        ("a raised node timeout", |world| set_timeout(world, 15_001)),
        ("an old primary", |world| world.nodes[PRIMARY].is_old = true),
        ("an old replica", |world| world.nodes[3].is_old = true),
        ("an old voter", |world| world.nodes[1].is_old = true),
        ("an AOF and a lagging replica", |world| {
            (world.nodes[PRIMARY].has_aof, world.nodes[PRIMARY].replicas_keep_up) = (true, false);
        }),
        ("a replica without a stream", |world| {
            (world.nodes[3].link_up, world.nodes[3].connect_from) = (false, i64::MAX);
        }),
    ];
    let healthy = cluster(0, false);
    for (name, hinder) in hindrances {
        let mut world = healthy.clone();
        hinder(&mut world);
        world.run_until(world.now + 4000);
        crash(&mut world);
        watch(&mut world, 4900).unwrap();
        assert_eq!(successor(&world), None, "{name}");
        watch(&mut world, 1600).unwrap();
        assert_eq!(successor(&world), Some(3), "{name}");
    }
}

#[test]
fn a_silent_primary_keeps_the_full_timeout() {
    let mut world = cluster(0, false);
    world.stop(PRIMARY, true);
    watch(&mut world, 11_000).unwrap();
    assert_eq!(successor(&world), None);
}

#[test]
fn the_crash_of_the_other_primaries_does_not_stop_this_one_sooner() {
    let mut world = cluster(0, false);
    (1..3).for_each(|node| world.stop(node, false));
    watch(&mut world, 3000).unwrap();
    assert!(world.serves(PRIMARY, 0));
}

#[test]
fn quick_failovers_among_mixed_versions_survive_random_faults() {
    for_each_seed(4, |seed, print| {
        let mut world = cluster(seed, print);
        set_timeout(&mut world, 3000);
        for node in &mut world.nodes {
            node.is_old = world.rng.below(6) == 0;
        }
        let (mut plan, weather) = Plan::draw(&mut world.rng);
        (plan.keeps_data, plan.keeps_conf, world.weather) = (true, true, weather);
        let mut trouble = Trouble::new(plan);
        for _ in 0..200 {
            world.run_until(world.now + 50);
            trouble.step(&mut world);
            world.settle();
            world.check_owners()?;
        }
        trouble.recover(&mut world, true);
        world.run_until(world.now + 20_000);
        world.check_coverage()?;
        world.check_account()
    });
}
