//! Nodes of one shard are killed and started again, with full, older or no data. The shard is that of slot 0: node 0 is its primary
//! and node 3 a replica.

use super::data::{Answered, Data};
use super::scenarios::{for_each_seed, form};
use super::world::World;
use crate::fence::Access;
use crate::membership::{Command, Event, FailoverKind, ShutdownStep};
use crate::routing::{ClusterState, Role};

const PRIMARY: usize = 0;
const REPLICA: usize = 3;
/// The first slot of the next shard.
const SHARD_END: u16 = 16_384 / 3;

fn cluster(seed: u64, count: usize, print: bool) -> World {
    let mut world = form(seed, 3, count, print);
    world.reconnect_ms = 1000;
    world
}

fn run(world: &mut World, ms: i64) {
    world.run_until(world.now + ms);
}

/// A new process has never heard its primary.
fn kill(world: &mut World, node: usize) {
    world.log(node, "is killed");
    world.stop(node, false);
    world.nodes[node].last_heard = None;
}

fn lose_data(world: &mut World, node: usize) {
    world.nodes[node].data = Data::empty(&mut world.rng);
}

fn shard_writes(world: &World) -> impl DoubleEndedIterator<Item = &Answered> {
    world.account.pending.iter().filter(|write| write.slot < SHARD_END)
}

/// The answered writes of the shard that a node has.
fn held_by(world: &World, node: usize) -> Vec<Answered> {
    shard_writes(world).filter(|write| world.nodes[node].data.holds(write)).copied().collect()
}

fn holds_all(world: &World, node: usize, writes: &[Answered]) -> bool {
    writes.iter().all(|write| world.nodes[node].data.holds(write))
}

fn forbid_failover(world: &mut World, node: usize) {
    world.nodes[node].settings.replica_no_failover = true;
    world.handle(node, Event::Configure(Box::new(world.nodes[node].settings.clone())));
    run(world, 1500);
}

fn id(world: &World, node: usize) -> String {
    world.nodes[node].core.as_ref().unwrap().my_id().to_string()
}

/// No write that the replica had is lost, none that is answered after the crash is lost, and no read misses one of them.
fn restart_primary(seed: u64, print: bool) -> Result<(), String> {
    let mut world = cluster(seed, 6 + usize::from(seed % 4 == 3), print);
    world.weather.delay_ms_max = 1 + world.rng.below(20);
    let older = world.nodes[PRIMARY].data.clone();
    let uptime = 200 + world.rng.below(1000).cast_signed();
    run(&mut world, uptime);
    let mut required = held_by(&world, REPLICA);
    world.account.pending.clear();
    kill(&mut world, PRIMARY);
    match seed % 3 {
        0 => {}
        1 => world.nodes[PRIMARY].data = older,
        _ => lose_data(&mut world, PRIMARY),
    }
    // Half of the restarts fall into the time in which the failure is noticed and the election is held.
    let delay =
        if world.rng.below(2) == 0 { 250 + world.rng.below(350) } else { world.rng.below(2000) };
    let restart = world.now + delay.cast_signed();
    let mut starts = vec![(restart, PRIMARY)];
    if seed % 4 == 1 {
        kill(&mut world, REPLICA);
        starts.push((restart - 500 + world.rng.below(1200).cast_signed(), REPLICA));
    }
    while world.now < restart + 4000 {
        let now = world.now;
        for (_, node) in starts.extract_if(.., |(at, _)| *at <= now) {
            world.start(node);
        }
        run(&mut world, 5);
        required.extend(shard_writes(&world));
        world.account.pending.clear();
        let last = &required[required.len() - 1..];
        let is_stale =
            |node: &usize| world.answers(*node, 0, Access::Read) && !holds_all(&world, *node, last);
        if let Some(node) = (0..world.nodes.len()).find(is_stale) {
            return Err(format!("node {node} serves without {last:?} at {} ms", world.now));
        }
    }
    world.check_coverage()?;
    let owner = (0..world.nodes.len()).find(|node| world.serves(*node, 0)).unwrap();
    let replicas = world.nodes.iter().filter(|node| node.link_up).count();
    match holds_all(&world, owner, &required) {
        true if replicas + 3 == world.nodes.len() => Ok(()),
        true => Err("a replica does not sync".to_owned()),
        false => Err(format!("node {owner} has lost writes")),
    }
}

#[test]
fn a_restarted_primary_loses_no_write() {
    for_each_seed(60, restart_primary);
    // Two replicas won in successive epochs.
    restart_primary(1347, false).unwrap();
}

#[test]
fn a_restarted_replica_does_not_sync_from_a_node_at_its_primarys_address() {
    for has_data in [true, false] {
        let mut world = cluster(41, 6, false);
        let before = held_by(&world, REPLICA);
        for node in [PRIMARY, 1, REPLICA] {
            kill(&mut world, node);
        }
        if !has_data {
            lose_data(&mut world, REPLICA);
        }
        (world.nodes[PRIMARY].address, world.nodes[1].address) = (1, PRIMARY);
        world.start(1);
        world.start(REPLICA);
        run(&mut world, 5000);
        assert!(world.nodes[REPLICA].data.writes.keys().all(|slot| *slot < SHARD_END));
        assert!(!world.serves(REPLICA, 0));
        world.start(PRIMARY);
        run(&mut world, 5000);
        world.check_coverage().unwrap();
        assert!(holds_all(&world, PRIMARY, &before) && holds_all(&world, REPLICA, &before));
    }
}

/// Both nodes of the shard are killed. The primary comes back empty and serves, because the replica stays away for too long.
fn replica_returns_late(clients_write: bool) -> (World, Vec<Answered>) {
    let mut world = cluster(42, 6, false);
    let before = held_by(&world, REPLICA);
    kill(&mut world, PRIMARY);
    kill(&mut world, REPLICA);
    lose_data(&mut world, PRIMARY);
    world.clients_write = clients_write;
    world.start(PRIMARY);
    run(&mut world, 4000);
    assert!(world.serves(PRIMARY, 0));
    world.start(REPLICA);
    run(&mut world, 5000);
    (world, before)
}

#[test]
fn a_late_replica_replaces_an_empty_primary_that_has_taken_no_write() {
    let (world, before) = replica_returns_late(false);
    assert!(world.serves(REPLICA, 0));
    assert!(holds_all(&world, REPLICA, &before) && holds_all(&world, PRIMARY, &before));
}

#[test]
fn an_operator_chooses_between_a_late_replica_and_new_writes() {
    let (mut world, before) = replica_returns_late(true);
    let since = held_by(&world, PRIMARY);
    // The primary's offset overtakes the replica's meanwhile.
    run(&mut world, 10_000);
    assert!(world.serves(PRIMARY, 0) && holds_all(&world, PRIMARY, &since));
    assert!(holds_all(&world, REPLICA, &before));

    let mut promoted = world.clone();
    promoted.command(REPLICA, Command::Failover(FailoverKind::Force));
    run(&mut promoted, 2000);
    assert!(promoted.serves(REPLICA, 0) && holds_all(&promoted, PRIMARY, &before));

    world.command(REPLICA, Command::Replicate(id(&world, PRIMARY)));
    run(&mut world, 2000);
    assert!(world.serves(PRIMARY, 0) && holds_all(&world, REPLICA, &since));
}

#[test]
fn a_failover_that_is_accepted_before_the_link_to_the_primary_is_up_takes_place() {
    let mut world = cluster(7, 6, false);
    world.weather.delay_ms_max = 20;
    world.break_links(REPLICA, PRIMARY, Event::Ended);
    run(&mut world, 2);
    let is_accepted = |_: &i32| {
        run(&mut world, 1);
        world.refused.clear();
        world.command(REPLICA, Command::Failover(FailoverKind::Coordinated));
        world.refused.is_empty()
    };
    assert!((0..2000).find(is_accepted).is_some());
    run(&mut world, 2000);
    assert!(world.serves(REPLICA, 0));
}

/// Its file has a higher offset than the new primary's, but the writes behind that were never replicated.
#[test]
fn a_former_primarys_old_file_does_not_outrank_its_successor() {
    let mut world = cluster(43, 6, false);
    world.clients_write = false;
    run(&mut world, 100);
    world.stop(PRIMARY, false);
    (0..1000).for_each(|_| world.nodes[PRIMARY].data.write(0));
    let file = world.nodes[PRIMARY].data.clone();
    run(&mut world, 2000);
    world.start(PRIMARY);
    world.clients_write = true;
    run(&mut world, 3000);
    let written = held_by(&world, REPLICA);
    kill(&mut world, PRIMARY);
    kill(&mut world, REPLICA);
    world.nodes[PRIMARY].data = file;
    world.start(PRIMARY);
    world.start(REPLICA);
    run(&mut world, 3000);
    assert!(world.serves(REPLICA, 0) && holds_all(&world, PRIMARY, &written));
}

#[test]
fn a_primary_that_nobody_can_replace_costs_no_extra_downtime() {
    type Hindrance = fn(&mut World);
    let hindrances: [Hindrance; 3] = [
        |world| kill(world, REPLICA),
        |world| forbid_failover(world, REPLICA),
        |world| {
            world.weather.cuts.insert((REPLICA, PRIMARY));
            kill(world, REPLICA);
            world.start(REPLICA);
        },
    ];
    let is_up =
        |world: &World| world.nodes[1].core.as_ref().unwrap().routing().state == ClusterState::Ok;
    for (case, hinder) in hindrances.into_iter().enumerate() {
        let mut world = cluster(44, 6, false);
        hinder(&mut world);
        run(&mut world, 500);
        kill(&mut world, PRIMARY);
        for _ in 0..12 {
            run(&mut world, 50);
            assert!(is_up(&world), "case {case}: failed early");
        }
        run(&mut world, 900);
        assert!(!is_up(&world), "case {case}");
        world.weather.cuts.clear();
        world.start(PRIMARY);
        run(&mut world, 300);
        assert!(is_up(&world), "case {case}: stays failed");
    }
}

#[test]
fn an_empty_primary_does_not_wait_for_a_replica_that_may_not_take_over() {
    let mut world = cluster(45, 6, false);
    forbid_failover(&mut world, REPLICA);
    kill(&mut world, PRIMARY);
    lose_data(&mut world, PRIMARY);
    world.start(PRIMARY);
    run(&mut world, 1500);
    assert!(world.serves(PRIMARY, 0) && world.nodes[REPLICA].link_up);
}

fn hands_over(world: &World) -> bool {
    world.nodes[PRIMARY].core.as_ref().unwrap().is_handing_over()
}

#[test]
fn a_handover_goes_to_a_replica_that_may_fail_over_and_loses_nothing() {
    for (far, near) in [(3, 6), (6, 3)] {
        let mut world = cluster(46, 7, false);
        forbid_failover(&mut world, far);
        world.handle(PRIMARY, Event::Shutdown(ShutdownStep::HandOver));
        run(&mut world, 400);
        assert!(world.serves(near, 0) && !hands_over(&world));
        assert!(shard_writes(&world).all(|write| world.nodes[near].data.holds(write)));
    }
}

#[test]
fn a_handover_ends_when_it_cannot_succeed() {
    type Hindrance = fn(&mut World);
    let hindrances: [Hindrance; 3] = [
        |world| world.handle(REPLICA, Event::Shutdown(ShutdownStep::Begun)),
        |world| kill(world, REPLICA),
        |world| [1, 2].into_iter().for_each(|node| kill(world, node)),
    ];
    for hinder in hindrances {
        let mut world = cluster(47, 6, false);
        world.handle(PRIMARY, Event::Shutdown(ShutdownStep::HandOver));
        assert!(hands_over(&world));
        hinder(&mut world);
        run(&mut world, 150);
        let role = world.nodes[PRIMARY].core.as_ref().unwrap().routing().role.clone();
        assert!(!hands_over(&world) && role == Role::Primary);
    }
}
