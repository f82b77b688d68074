//! Planned changes of ownership, seen from a node that hears the former owner before the new one.

use super::scenarios::form;
use super::world::World;
use crate::membership::{Command, FailoverKind, SlotChange};
use crate::routing::ClusterState;

const OBSERVER: usize = 2;

/// Keeps the heir's messages from the observer for less than the node timeout. The observer must serve throughout.
fn observe(mut world: World, heir: usize, change: impl Fn(&mut World)) {
    world.weather.cuts.insert((heir, OBSERVER));
    change(&mut world);
    for step in 0..400 {
        world.run_until(world.now + 5);
        let state = world.nodes[OBSERVER].core.as_ref().unwrap().routing().state;
        assert_eq!(state, ClusterState::Ok, "after {} ms", step * 5);
        if step == 90 {
            world.weather.cuts.clear();
        }
    }
    assert_eq!(world.refused, Vec::<String>::new());
    assert!(world.serves(heir, 0));
    world.check_agreement().unwrap();
}

#[test]
fn a_failover_does_not_interrupt_other_shards() {
    for seed in 0..4 {
        let failover = Command::Failover(FailoverKind::Coordinated);
        observe(form(seed, 3, 6, false), 3, |world| world.command(3, failover.clone()));
    }
}

#[test]
fn moving_the_last_slot_does_not_interrupt_other_shards() {
    let id = |world: &World, node: usize| world.nodes[node].core.as_ref().unwrap().my_id();
    let give = |world: &mut World, from: usize, to: usize| {
        let (source, target) = (id(world, from).to_string(), id(world, to).to_string());
        world.command(to, Command::SetSlot(0, SlotChange::Importing(source)));
        world.command(to, Command::SetSlot(0, SlotChange::Node(target)));
    };
    for seed in 0..4 {
        let mut world = form(seed, 3, 4, false);
        world.clients_write = false;
        world.command(3, Command::Detach);
        world.run_until(world.now + 1000);
        give(&mut world, 0, 3);
        world.run_until(world.now + 1000);
        observe(world, 1, |world| give(world, 3, 1));
    }
}
