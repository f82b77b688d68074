//! Single faults with a known right outcome.

use super::data::Data;
use super::node::SimNode;
use super::scenarios::{form, settings};
use super::world::World;
use crate::membership::{Asker, Command, FailoverKind, Query, SlotChange, Value};
use crate::routing::{ClusterState, DownReason, Role};

fn primary_of(world: &World, node: usize) -> Option<usize> {
    let table = world.nodes[node].core.as_ref()?.routing();
    let Role::Replica { primary, .. } = table.role else { return None };
    let is_it = |other: &SimNode| other.core.as_ref().is_some_and(|core| core.my_id() == primary);
    world.nodes.iter().position(is_it)
}

fn id(world: &World, node: usize) -> String {
    world.nodes[node].core.as_ref().unwrap().my_id().to_string()
}

/// Runs until `done`, and returns the milliseconds that it took.
fn wait(world: &mut World, most: i64, done: impl Fn(&World) -> bool) -> i64 {
    let start = world.now;
    while !done(world) {
        assert!(world.now - start < most, "not done after {most} ms");
        world.run_until(world.now + 5);
    }
    world.now - start
}

fn writes(world: &World, node: usize) -> u64 {
    world.nodes[node].data.writes.values().sum()
}

#[test]
fn a_failed_primary_is_replaced_in_time() {
    for silently in [false, true] {
        let mut world = form(1, 3, 6, false);
        let mut times = Vec::new();
        for trial in 0..60 {
            world.run_until(world.now + 4000 + trial * 37);
            // Slot 0 belongs to the shard of the nodes 0 and 3.
            let primary = if world.serves(0, 0) { 0 } else { 3 };
            world.stop(primary, silently);
            times.push(wait(&mut world, 5000, |world| world.check_coverage().is_ok()));
            world.start(primary);
        }
        times.sort_unstable();
        println!("without writes for {times:?} ms");
        assert!(times[times.len() / 2] <= 1200, "median {}", times[times.len() / 2]);
        assert!(times[times.len() - 1] <= 1500, "longest {}", times[times.len() - 1]);
    }
}

#[test]
fn a_primary_that_returns_empty_leaves_its_replicas_their_data() {
    for keeps_conf in [true, false] {
        for outage in [5, 60, 500, 3000] {
            let mut world = form(2, 3, 7, false);
            let written = world.written_slots();
            let before = writes(&world, 0);
            world.stop(0, false);
            world.nodes[0].data = Data::empty(&mut world.rng);
            if !keeps_conf {
                world.nodes[0].disk = None;
            }
            world.run_until(world.now + outage);
            world.start(0);
            wait(&mut world, 5000, |world| world.check_coverage().is_ok());
            let owner = (0..7).find(|node| world.serves(*node, 0)).unwrap();
            assert!(owner == 3 || owner == 6, "owner {owner}");
            // The last writes before the crash were not copied yet.
            assert!(writes(&world, owner) + 5 >= before, "conf {keeps_conf}, outage {outage}");
            world.check_data(&written).unwrap();
        }
    }
}

fn restart_without_conf(world: &mut World, node: usize) {
    world.stop(node, false);
    world.nodes[node].disk = None;
    world.start(node);
}

fn introduce(world: &mut World, node: usize, to: usize) {
    world.command(node, Command::Meet { host: SimNode::host(to), port: 7000, bus_port: None });
}

#[test]
fn a_replica_that_lost_its_conf_takes_no_slots_by_meeting_a_new_node() {
    for seed in 0..12 {
        let mut world = form(seed, 3, 6, false);
        world.nodes[4].data = Data::empty(&mut world.rng);
        restart_without_conf(&mut world, 4);
        introduce(&mut world, 4, 0);
        world.run_until(world.now + 3000);
        // Both have epoch 0, and the new node tells the cluster's greatest.
        restart_without_conf(&mut world, 3);
        introduce(&mut world, 3, 4);
        world.run_until(world.now + 5000);
        assert!(world.serves(0, 0), "seed {seed}");
        assert_eq!(primary_of(&world, 3), Some(0), "seed {seed}");
    }
}

#[test]
fn a_primary_without_an_epoch_keeps_its_slots() {
    for seed in 0..12 {
        let mut world = World::new(seed, 2, &settings(), false);
        world.command(0, Command::AddSlots(vec![(0, 16_383)]));
        world.run_until(3000);
        world.nodes[1].data.writes = (0..16_384).map(|slot| (slot, 1)).collect();
        restart_without_conf(&mut world, 1);
        introduce(&mut world, 1, 0);
        world.run_until(world.now + 4000);
        assert_eq!(primary_of(&world, 1), Some(0), "seed {seed}");
    }
}

#[test]
fn of_two_nodes_that_presume_the_same_slots_one_keeps_them() {
    let mut world = World::new(1, 2, &settings(), false);
    for node in 0..2 {
        world.nodes[node].data.writes = (0..16_384).map(|slot| (slot, 1)).collect();
        restart_without_conf(&mut world, node);
    }
    introduce(&mut world, 1, 0);
    world.run_until(world.now + 5000);
    world.check_coverage().unwrap();
    world.check_agreement().unwrap();
}

#[test]
fn a_cluster_without_any_data_left_serves_again() {
    let mut world = form(3, 3, 6, false);
    for node in 0..6 {
        world.stop(node, false);
        world.nodes[node].data = Data::empty(&mut world.rng);
    }
    for node in 0..6 {
        world.start(node);
    }
    wait(&mut world, 8000, |world| world.check_coverage().is_ok());
}

#[test]
fn a_replica_without_data_does_not_win() {
    let mut world = form(4, 3, 9, false);
    // The replicas of node 0 are 3 and 6. One starts without data while the link to its primary is cut.
    for replica in [3, 6] {
        world.stop(replica, false);
        world.nodes[replica].data = Data::empty(&mut world.rng);
        world.weather.cuts.extend([(replica, 0), (0, replica)]);
        world.start(replica);
        world.run_until(world.now + 500);
        world.stop(0, true);
        world.run_until(world.now + 4000);
        let other = 9 - replica;
        assert!(world.serves(other, 0));
        assert!(!world.nodes[other].data.writes.is_empty());
        world.weather.cuts.clear();
        world = form(5, 3, 9, false);
    }
}

#[test]
fn a_replica_that_comes_from_another_shard_needs_this_ones_data_to_win() {
    let mut world = form(7, 3, 7, false);
    // Node 6 follows node 0, and is to follow node 1, which it cannot reach.
    let (old, new) = (id(&world, 0), id(&world, 1));
    assert_eq!(primary_of(&world, 6).map(|node| id(&world, node)), Some(old));
    world.weather.cuts.extend([(6, 1), (1, 6)]);
    world.command(6, Command::Replicate(new));
    world.run_until(world.now + 100);
    assert_eq!(primary_of(&world, 6), Some(1));
    assert!(writes(&world, 6) > 0, "it still has what it copied from node 0");
    for node in [4, 1] {
        world.stop(node, true);
    }
    world.run_until(world.now + 10_000);
    assert!(!world.serves(6, 5500), "it has nothing of these slots");
    world.weather.cuts.clear();
    world.start(1);
    wait(&mut world, 5000, |world| world.check_coverage().is_ok());
    assert!(world.serves(1, 5500));
}

#[test]
fn a_node_that_stood_still_asks_before_it_writes() {
    let mut world = form(6, 3, 6, false);
    // Long enough to be replaced.
    world.nodes[0].frozen_until = world.now + 4000;
    let thawed = world.now + 4000;
    wait(&mut world, 3000, |world| world.serves(3, 0));
    while world.now < thawed + 3000 {
        assert!(!world.serves(0, 0), "two nodes take writes at {}", world.now);
        world.run_until(world.now + 1);
    }
    assert_eq!(primary_of(&world, 0), Some(3));
    // Too short for that: it serves again as soon as the others have answered.
    world.nodes[1].frozen_until = world.now + 700;
    world.run_until(world.now + 700);
    assert!(!world.serves(1, 6000));
    let took = wait(&mut world, 1000, |world| world.serves(1, 6000));
    assert!(took <= 200, "{took} ms");
}

#[test]
fn a_minority_stops_to_serve() {
    let mut world = form(7, 3, 6, false);
    for other in 1..6 {
        world.weather.cuts.extend([(0, other), (other, 0)]);
    }
    for _ in 0..2000 {
        world.run_until(world.now + 1);
        assert!(!(world.serves(0, 0) && world.serves(3, 0)), "two nodes take writes");
    }
    let table = world.nodes[0].core.as_ref().unwrap().routing();
    assert_eq!(table.state, ClusterState::Down(DownReason::Minority));
    assert!(world.serves(3, 0));
    world.weather.cuts.clear();
    wait(&mut world, 5000, |world| primary_of(world, 0) == Some(3));
    world.check_coverage().unwrap();
}

#[test]
fn a_coordinated_failover_loses_no_write() {
    let mut world = form(8, 3, 6, false);
    for round in 0..6 {
        let (old, new) = if round % 2 == 0 { (0, 3) } else { (3, 0) };
        world.command(new, Command::Failover(FailoverKind::Coordinated));
        let accepted = world.accepted;
        let took = wait(&mut world, 2000, |world| world.serves(new, 0));
        assert!(took <= 300, "{took} ms");
        assert!(accepted > 0);
        wait(&mut world, 3000, |world| primary_of(world, old) == Some(new));
        world.run_until(world.now + 500);
    }
    let held: u64 = (0..6)
        .filter(|node| primary_of(&world, *node).is_none())
        .map(|node| writes(&world, node))
        .sum();
    assert_eq!(held, world.accepted);
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn a_replica_that_wakes_after_its_failover_was_given_up_does_not_take_over() {
    let formed = form(8, 3, 6, false);
    for moment in 0..16 {
        let mut world = formed.clone();
        world.command(3, Command::Failover(FailoverKind::Coordinated));
        world.run_until(world.now + moment);
        if primary_of(&world, 3).is_none() {
            continue;
        }
        world.nodes[3].frozen_until = world.now + 7000;
        world.run_until(world.now + 9000);
        assert!(world.serves(0, 0) && primary_of(&world, 3) == Some(0), "paused at {moment} ms");
    }
}

#[test]
fn many_primaries_are_replaced_at_once() {
    let mut world = form(15, 20, 40, false);
    for primary in 0..8 {
        world.stop(primary, true);
    }
    let took = wait(&mut world, 5000, |world| world.check_coverage().is_ok());
    println!("8 of 20 primaries replaced after {took} ms");
}

#[test]
fn a_takeover_needs_no_majority() {
    let mut world = form(9, 3, 6, false);
    for node in [0, 1, 2] {
        world.stop(node, true);
    }
    world.run_until(world.now + 5000);
    for node in [3, 4, 5] {
        assert!(!world.serves(node, 0));
        world.command(node, Command::Failover(FailoverKind::Takeover));
    }
    wait(&mut world, 5000, |world| world.check_coverage().is_ok());
}

#[test]
fn the_zone_decides_between_equal_replicas() {
    for (seed, favourite) in (10..20).zip([3, 6].into_iter().cycle()) {
        let mut world = form(seed, 3, 9, false);
        // Nodes 1 and 2 are in zone b, so the replica in zone a is to take over.
        for node in 0..9 {
            let zone = if node == 0 || node == favourite { "a" } else { "b" };
            let mut settings = world.nodes[node].settings.clone();
            settings.zone = zone.to_owned();
            world.handle(node, crate::membership::Event::Configure(Box::new(settings)));
        }
        world.run_until(world.now + 2000);
        world.stop(0, true);
        wait(&mut world, 3000, |world| world.check_coverage().is_ok());
        assert!(world.serves(favourite, 0), "seed {seed}");
    }
}

#[test]
fn a_spare_replica_moves_to_a_primary_without_one() {
    let mut world = form(11, 3, 7, false);
    // Node 0 has the replicas 3 and 6; node 1 loses its only one.
    world.stop(4, true);
    wait(&mut world, 15_000, |world| [3, 6].iter().any(|node| primary_of(world, *node) == Some(1)));
}

#[test]
fn a_slot_moves_by_hand() {
    let mut world = form(12, 3, 6, false);
    let (from, to) = (id(&world, 0), id(&world, 1));
    world.nodes[0].data.writes.remove(&0);
    world.command(1, Command::SetSlot(1, SlotChange::Importing(from)));
    world.command(0, Command::SetSlot(1, SlotChange::Migrating(to.clone())));
    let slot = larder_base::Slot::new(1).unwrap();
    let table = world.nodes[0].core.as_ref().unwrap().routing();
    assert_eq!(table.migrating_to(slot).map(|node| node.id.to_string()), Some(to.clone()));
    assert!(world.serves(0, 1) && !world.serves(1, 1));
    world.command(1, Command::SetSlot(1, SlotChange::Node(to.clone())));
    world.command(0, Command::SetSlot(1, SlotChange::Node(to)));
    world.run_until(world.now + 1000);
    assert!(world.serves(1, 1) && !world.serves(0, 1));
    world.check_agreement().unwrap();

    // The source of another slot is replaced while the slot is on its way.
    let from = id(&world, 0);
    world.command(1, Command::SetSlot(2, SlotChange::Importing(from)));
    world.command(3, Command::Failover(FailoverKind::Coordinated));
    wait(&mut world, 3000, |world| world.serves(3, 2));
    world.run_until(world.now + 500);
    let table = world.nodes[1].core.as_ref().unwrap().routing();
    let source = table.importing_from(larder_base::Slot::new(2).unwrap()).unwrap();
    assert_eq!(source.id.to_string(), id(&world, 3));
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn a_forgotten_node_stays_away() {
    let mut world = form(13, 3, 7, false);
    let gone = id(&world, 6);
    world.command(6, Command::Reset { hard: false });
    for node in 0..6 {
        world.command(node, Command::Forget(gone.clone()));
    }
    world.run_until(world.now + 10_000);
    for node in 0..6 {
        let table = world.nodes[node].core.as_ref().unwrap().routing();
        assert_eq!(table.nodes.len(), 6, "node {node}");
    }
    // A user's MEET counts more than the list of forgotten nodes.
    let host = SimNode::host(0);
    world.command(6, Command::Meet { host, port: 7000, bus_port: None });
    let known = |world: &World, node: usize| {
        world.nodes[node].core.as_ref().unwrap().routing().nodes.len() == 7
    };
    wait(&mut world, 2000, |world| known(world, 0));
    // The others add it when they have been told to forget it for a minute.
    assert!(!known(&world, 1));
    wait(&mut world, 70_000, |world| (0..7).all(|node| known(world, node)));
}

#[test]
fn equal_epochs_are_told_apart() {
    let mut world = World::new(14, 5, &super::scenarios::settings(), false);
    for node in 0..5u16 {
        world.command(node.into(), Command::AddSlots(vec![(node * 10, node * 10 + 9)]));
        let host = SimNode::host(0);
        world.command(node.into(), Command::Meet { host, port: 7000, bus_port: None });
    }
    world.run_until(10_000);
    let mut epochs: Vec<u64> =
        world.nodes.iter().map(|node| node.core.as_ref().unwrap().config_epoch()).collect();
    epochs.sort_unstable();
    epochs.dedup();
    assert_eq!(epochs.len(), 5);
}

fn ask(world: &World, node: usize, query: &Query) -> Value {
    world.nodes[node].core.as_ref().unwrap().query(query, |_| 0).unwrap()
}

#[test]
fn all_nodes_list_slots_in_one_order() {
    let world = form(16, 3, 12, false);
    let first = ask(&world, 0, &Query::Slots(Asker::default()));
    for node in 1..12 {
        assert_eq!(ask(&world, node, &Query::Slots(Asker::default())), first, "node {node}");
    }
}

#[test]
fn a_shard_stays_whole_through_a_failover() {
    let mut world = form(17, 3, 9, false);
    let shard = ask(&world, 0, &Query::MyShardId);
    world.stop(0, true);
    wait(&mut world, 5000, |world| world.check_coverage().is_ok());
    world.run_until(world.now + 1000);
    let heir = if world.serves(3, 0) { 3 } else { 6 };
    assert_eq!(ask(&world, heir, &Query::MyShardId), shard);
    let Value::List(shards) = ask(&world, 1, &Query::Shards(Asker::default())) else { panic!() };
    assert_eq!(shards.len(), 3);
    for shard in shards {
        let Value::Map(fields) = shard else { panic!() };
        let counts = fields.iter().map(|(_, value)| match value {
            Value::List(values) => values.len(),
            _ => panic!("{value:?}"),
        });
        // Both ends of one range, and the nodes.
        assert_eq!(counts.collect::<Vec<_>>(), [2, 3]);
    }
}

/// What a primary tells its replicas over the replication stream.
fn tell_replicas(world: &mut World, replicas: &[usize], slot: u16, change: &SlotChange) {
    for replica in replicas {
        let event = crate::membership::Event::PrimarySetSlot(slot, change.clone());
        world.handle(*replica, event);
    }
}

#[test]
fn a_slot_goes_on_moving_when_its_source_or_target_is_replaced() {
    let mut world = form(18, 3, 9, false);
    world.nodes[0].data.writes.remove(&0);
    let open = |world: &World, node: usize| {
        world.nodes[node].core.as_ref().unwrap().routing().open_slots()
    };
    let (from, to) = (id(&world, 0), id(&world, 1));
    let steps = [
        (1, [4, 7], SlotChange::Importing(from.clone())),
        (0, [3, 6], SlotChange::Migrating(to.clone())),
    ];
    for (primary, replicas, change) in steps {
        tell_replicas(&mut world, &replicas, 1, &change);
        world.command(primary, Command::SetSlot(1, change));
    }
    assert_eq!([3, 6].map(|node| open(&world, node)), [(); 2].map(|()| format!("1>{to},")));
    world.stop(0, true);
    wait(&mut world, 5000, |world| world.serves(3, 0) || world.serves(6, 0));
    world.run_until(world.now + 1000);
    let source = if world.serves(3, 0) { 3 } else { 6 };
    // Its heir moves the slot on, the other replica knows, and the target waits for the heir.
    assert_eq!([3, 6].map(|node| open(&world, node)), [(); 2].map(|()| format!("1>{to},")));
    let heir = id(&world, source);
    assert_eq!([1, 4, 7].map(|node| open(&world, node)), [(); 3].map(|()| format!("1<{heir},")));

    // The last step is done at the source, and the target dies before it hears of it.
    world.stop(1, true);
    world.command(source, Command::SetSlot(1, SlotChange::Node(to)));
    wait(&mut world, 5000, |world| world.serves(4, 1) || world.serves(7, 1));
    world.run_until(world.now + 1000);
    assert!((0..9).filter(|node| ![0, 1].contains(node)).all(|node| open(&world, node).is_empty()));
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn a_dead_node_is_tried_seldom_and_greeted_at_once_when_it_is_back() {
    let mut world = form(17, 3, 6, false);
    world.stop(5, false);
    world.run_until(world.now + 5000);
    let before = world.connects;
    world.run_until(world.now + 10_000);
    // The node timeout is a second, and each of five nodes tries four times in it.
    let tried = world.connects - before;
    assert!((100..=220).contains(&tried), "{tried} connections in ten seconds");
    world.start(5);
    let before = world.connects;
    let back = |world: &World| {
        let known = |node: usize| world.nodes[node].core.as_ref().unwrap().routing();
        let id = world.nodes[5].core.as_ref().unwrap().my_id();
        (0..5).all(|node| known(node).node(id).is_some_and(|node| !node.is_failed))
    };
    wait(&mut world, 400, back);
    assert!(world.connects - before <= 15, "{} connections", world.connects - before);
}
