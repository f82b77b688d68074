//! Nodes whose views have come apart unnoticed. The random rounds draw these once in thousands of seeds.

use super::faults::{Fault, Kind};
use super::setup::Setup;
use super::world::World;
use crate::membership::FailoverKind;
use crate::sim::scenarios::for_each_seed;

const TIMEOUT: i64 = 3000;

fn three_nodes(seed: u64, print: bool) -> Result<World, String> {
    let shape =
        |drawn| Setup { shards: 1, copies: 3, has_witness: false, timeout: TIMEOUT, ..drawn };
    World::adjusted(seed, print, shape)
}

/// A keeper starts from older files, and so votes for a second roster with the same number.
pub fn forget_a_vote(seed: u64, print: bool) -> Result<(), String> {
    let mut world = three_nodes(seed, print)?;
    let images = world.images();
    let successor = |world: &World| world.primary_of(0).filter(|it| *it != 0);
    world.begin(Kind::Isolation, 0);
    world.run_until("a replica takes over", 5 * TIMEOUT, |world| {
        successor(world).map(drop).ok_or(String::new())
    })?;
    let winner = successor(&world).expect("it has taken over");
    let forgetful = 3 - winner;
    world.run(500)?;
    world.begin(Kind::Isolation, winner);
    world.play(
        &[Fault { at: 0, kind: Kind::OlderFolder, machine: Some(forgetful), ms: 100 }],
        &images,
    )?;
    world.end(Kind::Isolation, 0);
    world.begin(Kind::Isolation, winner);
    world.run(2 * TIMEOUT)?;
    world.begin(Kind::Failover(FailoverKind::Force), forgetful);
    world.run(2 * TIMEOUT)?;
    world.end(Kind::Isolation, winner);
    world.await_healing()
}

#[test]
fn two_rosters_with_one_number_become_one() {
    for_each_seed(3, forget_a_vote);
}

/// The cluster takes a failed primary back, while one replica does not hear it. That replica must not replace it later.
pub fn return_unheard(seed: u64, print: bool) -> Result<(), String> {
    let mut world = three_nodes(seed, print)?;
    let forbid = |world: &mut World, replica, is_forbidden| {
        world.configure(replica, |it| it.replica_no_failover = is_forbidden);
    };
    (1..3).for_each(|replica| forbid(&mut world, replica, true));
    world.begin(Kind::Pause, 0);
    world.run(TIMEOUT + 1500)?;
    world.begin(Kind::Drop(2), 0);
    world.begin(Kind::Drop(0), 2);
    world.end(Kind::Pause, 0);
    world.run(4 * TIMEOUT)?;
    forbid(&mut world, 2, false);
    world.run(3 * TIMEOUT)?;
    let primary = world.primary_of(0);
    (primary == Some(0)).then_some(()).ok_or(format!("the primary is {primary:?}"))
}

#[test]
fn a_replica_that_missed_the_return_of_its_primary_does_not_replace_it() {
    for_each_seed(3, return_unheard);
}
