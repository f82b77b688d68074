//! Nodes that are killed within a second of joining, before nodes.conf is due to be saved.

use super::data::Data;
use super::node::SimNode;
use super::scenarios::{for_each_seed, settings};
use super::world::World;
use crate::fence::Access;
use crate::membership::Command;

const PRIMARY: usize = 0;
const REPLICA: usize = 1;

/// The primary returns without its data. It must already know its replica, or it serves the empty data set. The replica must
/// already know the shard's slots, or it gives up its copy.
fn killed_after_joining(seed: u64, print: bool) -> Result<(), String> {
    // Every change reaches the other node within 250 ms.
    let mut world = World::new(seed, 2, &settings(), print);
    let add_slots =
        |world: &mut World| world.command(PRIMARY, Command::AddSlots(vec![(0, 16_383)]));
    let has_slots_first = seed.is_multiple_of(2);
    world.command(PRIMARY, Command::SetConfigEpoch(1));
    if has_slots_first {
        add_slots(&mut world);
    }
    let host = SimNode::host(PRIMARY);
    world.command(REPLICA, Command::Meet { host, port: 7000, bus_port: None });
    world.run_until(300);
    let primary = world.nodes[PRIMARY].core.as_ref().unwrap().my_id();
    world.command(REPLICA, Command::Replicate(primary.to_string()));
    world.run_until(400);
    if !has_slots_first {
        add_slots(&mut world);
    }
    world.run_until(850);
    world.clients_write = false;
    world.run_until(900);
    let written = world.written_slots();
    assert!(!written.is_empty() && world.refused.is_empty());
    for node in [PRIMARY, REPLICA] {
        world.stop(node, false);
        world.nodes[node].last_heard = None;
    }
    world.nodes[PRIMARY].data = Data::empty(&mut world.rng);
    world.start(PRIMARY);
    world.start(REPLICA);
    while world.now < 5000 {
        world.run_until(world.now + 5);
        if world.answers(PRIMARY, 0, Access::Read) && world.nodes[PRIMARY].data.writes.is_empty() {
            return Err(format!("the empty primary serves at {} ms", world.now));
        }
    }
    world.check_data(&written)
}

#[test]
fn nodes_that_are_killed_right_after_joining_keep_their_data() {
    for_each_seed(6, killed_after_joining);
}
