//! What the reader and Sentinel ports learn from the bus.

use std::sync::Arc;

use super::node::SimNode;
use super::scenarios::form;
use super::world::World;
use crate::directory::{Approach, Directory, is_in_doubt};
use crate::membership::{Command, Event, Settings};
use crate::routing::{Ports, ServicePorts};

fn cluster() -> World {
    let mut world = form(1, 3, 6, false);
    let pair = |plain| Ports { plain, tls: plain + 1 };
    for node in 0..6 {
        let settings = &mut world.nodes[node].settings;
        settings.services = ServicePorts {
            forward: pair(10),
            reader: pair(20),
            sentinel: pair(30),
            ..ServicePorts::default()
        };
        settings.announce_hostname = format!("node-{node}");
        world.handle(node, Event::Configure(Box::new(world.nodes[node].settings.clone())));
    }
    world.run_until(world.now + 100);
    world
}

fn named_by(world: &World, node: usize, approach: &Approach) -> String {
    Directory::of(&world.nodes[node].table, approach).unwrap().primary.address()
}

/// Whether node 1 would read from node 3, the replica of node 0.
fn is_read(world: &World) -> bool {
    let id = world.nodes[3].core.as_ref().unwrap().my_id();
    world.nodes[1].table.node(id).unwrap().serves_copy
}

#[test]
fn new_members_learn_each_others_services_without_waiting_for_a_heartbeat() {
    for seed in 0..20 {
        let mut world = World::new(seed, 4, &Settings::default(), false);
        world.weather.delay_ms_max = 20;
        for node in 1..4 {
            world.command(
                node,
                Command::Meet { host: SimNode::host(0), port: 7000, bus_port: None },
            );
        }
        while world.check_members().is_err() {
            assert!(world.now < 60_000, "seed {seed}");
            world.run_until(world.now + 10);
        }
        world.run_until(world.now + 600);
        let mut known = world.nodes.iter().flat_map(|node| &node.table.nodes);
        assert!(known.all(|it| it.services.is_some()), "seed {seed}");
    }
}

#[test]
fn the_directory_follows_a_failover_and_leaves_a_dead_shard() {
    let (mut world, plain) = (cluster(), Approach::default());
    assert_eq!(named_by(&world, 1, &Approach { is_tls: true, ..plain.clone() }), "node-0:11");
    let table = Arc::clone(&world.nodes[1].table);
    let before = Directory::of(&table, &plain).unwrap();
    assert_eq!((before.replicas.len(), before.sentinels.len()), (1, 4));
    assert_eq!(before.events_since(&before, "cache"), []);
    world.stop(0, true);
    world.run_until(world.now + 2000);
    let events =
        Directory::of(&world.nodes[1].table, &plain).unwrap().events_since(&before, "cache");
    assert_eq!(events[0], ("+switch-master", "cache 10.0.0.1 10 10.0.0.4 10".to_owned()));
    assert_eq!(
        events[1],
        ("+slave", "slave 10.0.0.1:10 10.0.0.1 10 @ cache 10.0.0.4 10".to_owned())
    );
    world.stop(3, true);
    world.run_until(world.now + 2000);
    assert_eq!(named_by(&world, 2, &plain), "10.0.0.2:10");
}

#[test]
fn the_minority_side_of_a_partition_is_in_doubt() {
    let mut world = cluster();
    world.weather.sides = vec![true, false, false, false, true, false];
    world.run_until(world.now + 2000);
    let doubts: Vec<bool> = world.nodes.iter().map(|node| is_in_doubt(&node.table)).collect();
    assert_eq!(doubts, world.weather.sides);
}

#[test]
fn a_replica_is_not_read_while_it_lags_or_lacks_its_stream() {
    let mut world = cluster();
    assert!(is_read(&world));
    world.nodes[3].lags = true;
    world.run_until(world.now + 2500);
    assert!(world.nodes[3].link_up && !is_read(&world));
    world.nodes[3].lags = false;
    world.run_until(world.now + 500);
    assert!(is_read(&world));
    (world.nodes[3].link_up, world.nodes[3].connect_from) = (false, world.now + 300);
    world.run_until(world.now + 200);
    assert!(!is_read(&world));
    world.run_until(world.now + 300);
    world.stop(0, false);
    world.run_until(world.now + 200);
    assert!(is_read(&world), "it has the last state of a dead primary");
}
