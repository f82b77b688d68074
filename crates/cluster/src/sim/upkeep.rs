//! What a cluster does by itself: balancing, finding its nodes through seeds, and replacing or keeping out a node.

use super::data::Data;
use super::node::SimNode;
use super::scenarios::{for_each_seed, form};
use super::world::World;
use crate::bus::ClusterSecret;
use crate::layout::{Address, Layout, Node, Role};
use crate::membership::{Command, Event, FailoverKind, Seed, Settings};
use crate::{NodeId, routing};

const DELAY_MS: i64 = 2000;

fn run(world: &mut World, ms: i64) {
    world.run_until(world.now + ms);
}

/// Runs until `check` holds.
fn within(
    world: &mut World,
    ms: i64,
    check: impl Fn(&World) -> Result<(), String>,
) -> Result<(), String> {
    let end = world.now + ms;
    while check(world).is_err() && world.now < end {
        run(world, 100);
        world.check_owners()?;
    }
    check(world)
}

fn ensure(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn configure(world: &mut World, node: usize, change: impl FnOnce(&mut Settings)) {
    change(&mut world.nodes[node].settings);
    world.handle(node, Event::Configure(Box::new(world.nodes[node].settings.clone())));
}

fn id(world: &World, node: usize) -> NodeId {
    world.nodes[node].core.as_ref().unwrap().my_id()
}

fn known(world: &World, node: usize) -> usize {
    world.nodes[node].core.as_ref().unwrap().routing().nodes.len()
}

fn kill(world: &mut World, node: usize, silently: bool) {
    world.log(node, "is killed");
    world.stop(node, silently);
    world.nodes[node].last_heard = None;
}

fn lose_files(world: &mut World, node: usize) {
    world.nodes[node].data = Data::empty(&mut world.rng);
    world.nodes[node].disk = None;
}

/// The running nodes, each as it sees itself.
fn layout(world: &World) -> Layout {
    let describe = |node: &SimNode| {
        let core = node.core.as_ref()?;
        let table = core.routing();
        let role = match table.role {
            routing::Role::Primary => Role::Primary,
            routing::Role::Replica { primary } => Role::Replica(primary),
        };
        let zone = Some(node.settings.zone.clone()).filter(|zone| !zone.is_empty());
        let address = Address::new(SimNode::host(node.address), 7000);
        Some(Node {
            zone,
            role,
            slots: table.own_slots.clone(),
            ..Node::new(core.my_id(), address)
        })
    };
    Layout::new(world.nodes.iter().filter_map(describe).collect())
}

fn is_safe(world: &World) -> Result<(), String> {
    let losses = layout(world).losses();
    ensure(losses.is_empty(), &format!("{losses:?}")).and_then(|()| world.check_coverage())
}

/// Node `n` is in the zone with the `n`th letter, and in shard `n % shards`.
fn in_zones(seed: u64, shards: usize, zones: &str, print: bool) -> World {
    let mut world = form(seed, shards, zones.len(), print);
    for (node, zone) in zones.chars().enumerate() {
        configure(&mut world, node, |settings| {
            settings.zone = zone.to_string();
            settings.upkeep.balance_delay_ms = DELAY_MS.cast_unsigned();
        });
    }
    world
}

/// Runs for a while, and returns the times at which some node took another role, in steps of 100 ms.
fn changes(world: &mut World, ms: i64) -> Vec<i64> {
    let (end, mut times, mut before) = (world.now + ms, Vec::new(), layout(world));
    while world.now < end {
        run(world, 100);
        let after = layout(world);
        if after != before {
            times.push(world.now);
        }
        before = after;
    }
    times
}

fn random_layout_settles(seed: u64, print: bool) -> Result<(), String> {
    let mut rng = larder_base::Rng::new(seed);
    let shards = 3 + rng.below_usize(3);
    let count = 2 * shards + rng.below_usize(4);
    let zones: String = (0..count).map(|_| ['a', 'a', 'b', 'c'][rng.below_usize(4)]).collect();
    let mut world = in_zones(seed, shards, &zones, print);
    world.weather.delay_ms_max = 1 + rng.below(20);
    let before = layout(&world).losses().len();
    let mut steps = 0;
    loop {
        let times = changes(&mut world, 3 * DELAY_MS);
        // The nodes of a shard change their roles within a moment of each other. Steps are a whole delay apart.
        let mut gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        ensure(gaps.all(|gap| !(500..DELAY_MS).contains(&gap)), "two steps overlap")?;
        if times.is_empty() {
            break;
        }
        steps += 1;
        ensure(steps <= count, "it does not settle")?;
    }
    ensure(changes(&mut world, 5 * DELAY_MS).is_empty(), "it flaps")?;
    ensure(layout(&world).losses().len() <= before, "it has done harm")?;
    world.check_coverage()?;
    world.clients_write = false;
    run(&mut world, 100);
    let is_held = |write| world.nodes.iter().any(|node| node.data.holds(write));
    ensure(world.account.pending.iter().all(is_held), "a write is lost")
}

#[test]
fn balancing_settles_and_never_flaps() {
    for_each_seed(5, random_layout_settles);
}

fn zones_fail_in_turn(seed: u64, print: bool) -> Result<(), String> {
    let (shards, zones) =
        [(3, "abcbca"), (3, "abcbcacab"), (5, "abcabbcaca")][usize::try_from(seed % 3).unwrap()];
    let mut world = in_zones(seed, shards, zones, print);
    let written = world.written_slots();
    for zone in ["a", "b", "c"] {
        within(&mut world, 10 * DELAY_MS, is_safe)?;
        run(&mut world, 500);
        let nodes: Vec<usize> = zones.match_indices(zone).map(|(node, _)| node).collect();
        nodes.iter().for_each(|node| kill(&mut world, *node, seed.is_multiple_of(2)));
        within(&mut world, 5000, World::check_coverage)?;
        let outage = world.rng.below(8000).cast_signed();
        run(&mut world, outage);
        nodes.iter().for_each(|node| world.start(*node));
        run(&mut world, 1000);
    }
    within(&mut world, 10 * DELAY_MS, is_safe)?;
    world.check_data(&written)
}

#[test]
fn three_zones_are_lost_in_turn() {
    for_each_seed(3, zones_fail_in_turn);
}

#[test]
fn balancing_waits_for_an_operator_and_for_a_node_that_has_it_turned_off() {
    type Hindrance = fn(&mut World, bool);
    let hindrances: [Hindrance; 2] = [
        |world, on| world.nodes[5].operator_present = on,
        |world, on| configure(world, 5, |settings| settings.upkeep.balance = !on),
    ];
    for hinder in hindrances {
        let mut world = in_zones(1, 3, "abcbca", false);
        hinder(&mut world, true);
        world.command(3, Command::Failover(FailoverKind::Coordinated));
        run(&mut world, 4 * DELAY_MS);
        assert!(world.serves(3, 0) && is_safe(&world).is_err());
        hinder(&mut world, false);
        within(&mut world, 2 * DELAY_MS, is_safe).unwrap();
    }
}

#[test]
fn the_replica_that_migrates_to_an_orphan_is_from_another_zone() {
    for seed in 0..3 {
        let mut world = in_zones(seed, 3, "abcbcacac", false);
        (0..9).for_each(|node| {
            configure(&mut world, node, |settings| settings.upkeep.balance = false)
        });
        [3, 6].into_iter().for_each(|node| kill(&mut world, node, false));
        run(&mut world, 9000);
        assert_eq!(is_safe(&world), Ok(()), "seed {seed}");
    }
}

fn give_seeds(world: &mut World, node: usize, host: &str, secret: &str) {
    configure(world, node, |settings| {
        settings.upkeep.seeds = vec![Seed { host: host.to_owned(), bus_port: 17_000 }];
        settings.upkeep.secret = ClusterSecret::new(secret);
    });
}

fn with_seeds(seed: u64, count: usize, print: bool) -> World {
    let mut world = form(seed, 3, count, print);
    (0..count).for_each(|node| give_seeds(&mut world, node, "all", "secret"));
    for node in (0..count).filter(|_| seed % 4 < 2) {
        configure(&mut world, node, |settings| settings.upkeep.requires_secret = true);
    }
    world
}

fn meets_a_closed_cluster(seed: u64, print: bool) -> Result<(), String> {
    const NEW: usize = 2;
    let mut settings = super::scenarios::settings();
    (settings.upkeep.secret, settings.upkeep.requires_secret) = (ClusterSecret::new("right"), true);
    let mut world = World::new(seed, 3, &settings, print);
    let secret = ["", "wrong", "right"][usize::try_from(seed % 3).unwrap()];
    configure(&mut world, NEW, |settings| {
        settings.upkeep.secret = ClusterSecret::new(secret);
        settings.upkeep.requires_secret = secret != "wrong" && seed.is_multiple_of(2);
    });
    let meet = |node| Command::Meet { host: SimNode::host(node), port: 7000, bus_port: None };
    world.command(0, Command::AddSlots(vec![(0, 16_383)]));
    world.command(1, meet(0));
    world.command(NEW, meet(0));
    if secret != "right" {
        run(&mut world, 20_000);
        ensure(
            [0, 1, NEW].map(|node| known(&world, node)) == [2, 2, 1],
            "the stranger is known, or knows a member",
        )?;
        world.command(1, meet(NEW));
    }
    within(&mut world, 20_000, |world| {
        ensure((0..3).all(|node| known(world, node) == 3), "a node is unknown")
    })
}

#[test]
fn a_new_node_needs_the_secret_or_an_invitation() {
    for_each_seed(12, meets_a_closed_cluster);
}

/// Every node knows exactly the running ones, all slots are served, and all replicas are in sync.
fn is_whole(world: &World) -> Result<(), String> {
    let count = world.nodes.len();
    world.check_coverage()?;
    world.check_agreement()?;
    ensure((0..count).all(|node| known(world, node) == count), "a node is unknown or left over")?;
    let table = world.nodes[0].core.as_ref().unwrap().routing();
    ensure(table.nodes.iter().all(|node| !node.is_failed), "a node counts as failed")?;
    let replicas = world.nodes.iter().filter(|node| node.link_up).count();
    ensure(replicas + 3 == count, "a replica is not in sync")
}

fn all_return_elsewhere(seed: u64, print: bool) -> Result<(), String> {
    let mut world = with_seeds(seed, 6 + usize::try_from(seed % 4).unwrap(), print);
    let count = world.nodes.len();
    world.reconnect_ms = 1000;
    world.clients_write = false;
    run(&mut world, 100);
    let writes = world.account.pending.clone();
    // Every third run hands the old addresses to other nodes, and every other run has only one seed.
    let shift = if seed.is_multiple_of(3) { 1 + world.rng.below_usize(count) } else { 50 };
    for node in 0..count {
        kill(&mut world, node, true);
        world.nodes[node].address += shift;
        world.nodes[node].settings.node_timeout_ms = 15_000;
        if seed % 2 == 1 {
            give_seeds(&mut world, node, &SimNode::host(shift), "secret");
        }
    }
    let first = world.rng.below_usize(count);
    for node in (0..count).cycle().skip(first).take(count) {
        let pause = world.rng.below(300).cast_signed();
        run(&mut world, pause);
        world.start(node);
    }
    let fails_nobody = |world: &World| {
        let tables = world.nodes.iter().filter_map(|node| Some(node.core.as_ref()?.routing()));
        tables.into_iter().all(|table| table.nodes.iter().all(|node| !node.is_failed))
    };
    ensure(fails_nobody(&world), "a node counts as failed because of its old address")?;
    within(&mut world, 10_000, is_whole)?;
    let is_served = |write: &super::data::Answered| {
        (0..count).any(|node| world.serves(node, write.slot) && world.nodes[node].data.holds(write))
    };
    ensure(writes.iter().all(is_served), "a write is lost")
}

#[test]
fn all_nodes_return_at_new_addresses() {
    for_each_seed(12, all_return_elsewhere);
}

#[test]
fn nodes_that_exchange_addresses_do_not_fail_each_other() {
    for seed in [210, 219] {
        assert_eq!(all_return_elsewhere(seed, false), Ok(()), "seed {seed}");
    }
}

fn nodes_lose_their_files(seed: u64, print: bool) -> Result<(), String> {
    let mut world = with_seeds(seed, 6, print);
    let (written, has_names) = (world.written_slots(), seed.is_multiple_of(2));
    for node in (0..6).filter(|_| has_names) {
        configure(&mut world, node, |settings| settings.announce_nodename = format!("pod-{node}"));
    }
    run(&mut world, 1000);
    // A primary or a replica, and in half of the runs also the replica of the next shard.
    let first = world.rng.below_usize(6);
    let nodes = &[first, 3 + (first + 1) % 3][..1 + world.rng.below_usize(2)];
    for node in nodes {
        kill(&mut world, *node, seed.is_multiple_of(5));
        lose_files(&mut world, *node);
        world.nodes[*node].address += if seed.is_multiple_of(3) { 0 } else { 50 };
    }
    let outage = world.rng.below(3000).cast_signed();
    run(&mut world, outage);
    nodes.iter().for_each(|node| world.start(*node));
    within(&mut world, 15_000, is_whole)?;
    is_safe(&world)?;
    world.check_data(&written)
}

#[test]
fn a_node_without_files_takes_its_old_place() {
    for_each_seed(12, nodes_lose_their_files);
}

fn remove(world: &mut World, node: usize, id: NodeId) {
    for other in (0..world.nodes.len()).filter(|other| *other != node) {
        world.command(other, Command::Forget(id.to_string()));
    }
}

fn assert_apart(world: &mut World, node: usize, ms: i64) {
    run(world, ms);
    assert_eq!((known(world, 0), known(world, node)), (world.nodes.len() - 1, 1));
}

#[test]
fn only_an_empty_node_with_the_secret_joins() {
    let mut world = with_seeds(1, 7, false);
    let old = id(&world, 6);
    kill(&mut world, 6, false);
    remove(&mut world, 6, old);
    lose_files(&mut world, 6);
    give_seeds(&mut world, 6, "all", "another");
    world.start(6);
    assert_apart(&mut world, 6, 3000);

    world.command(6, Command::AddSlots(vec![(0, 16_383)]));
    give_seeds(&mut world, 6, "all", "secret");
    world.clients_write = false;
    assert_apart(&mut world, 6, 3000);

    world.nodes[6].data = Data::empty(&mut world.rng);
    world.command(6, Command::DelSlots(vec![(0, 16_383)]));
    run(&mut world, 4000);
    // No replica is missing, so it stays an empty primary.
    assert_eq!((known(&world, 0), world.nodes[6].link_up), (7, false));
}

#[test]
fn new_nodes_do_not_join_each_other() {
    let mut world = World::new(1, 3, &Settings::default(), false);
    (0..3).for_each(|node| give_seeds(&mut world, node, "all", "secret"));
    run(&mut world, 3000);
    assert!((0..3).all(|node| known(&world, node) == 1));
}

#[test]
fn a_removed_node_stays_removed_and_can_be_added_again_at_once() {
    for hard in [true, false] {
        let mut world = with_seeds(2, 7, false);
        let old = id(&world, 6);
        remove(&mut world, 6, old);
        world.command(6, Command::Reset { hard });
        kill(&mut world, 6, false);
        world.start(6);
        assert_apart(&mut world, 6, 5000);
        world.command(6, Command::Meet { host: SimNode::host(1), port: 7000, bus_port: None });
        run(&mut world, 3000);
        world.command(6, Command::Replicate(id(&world, 0).to_string()));
        within(&mut world, 1000, is_whole).unwrap();
        run(&mut world, 3000);
        assert_eq!(is_whole(&world), Ok(()), "hard: {hard}");
    }
}

#[test]
fn a_node_that_was_removed_while_it_was_down_stays_out() {
    let mut world = with_seeds(3, 7, false);
    let old = id(&world, 6);
    kill(&mut world, 6, false);
    world.command(0, Command::Forget(old.to_string()));
    run(&mut world, 1000);
    // The ban of CLUSTER FORGET does not outlive a restart.
    (0..6).for_each(|node| kill(&mut world, node, false));
    (0..7).for_each(|node| world.start(node));
    run(&mut world, 8000);
    assert!((0..6).all(|node| known(&world, node) == 6));
}
