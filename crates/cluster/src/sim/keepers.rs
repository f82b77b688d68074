//! Whole cores with keepers, on the simulated bus: clusters that could not fail over without them, and switching under faults.

use super::crashes::{PRIMARY, check_no_loss, set_timeout};
use super::faults::{Plan, Trouble};
use super::scenarios::{eventually, for_each_seed, form};
use super::world::World;
use crate::membership::{Command, Core, FailoverKind};

fn all_have_keepers(world: &World, on: bool) -> Result<(), String> {
    let mut cores = world.nodes.iter().filter_map(|node| node.core.as_ref());
    cores.all(|core| Core::has_keepers(core) == on).then_some(()).ok_or("not switched".to_owned())
}

fn with_keepers(seed: u64, primaries: usize, count: usize, print: bool) -> Result<World, String> {
    let mut world = form(seed, primaries, count, print);
    world.command(count - 1, Command::Keepers(true));
    world.run_until(world.now + 1000);
    all_have_keepers(&world, true).map(|()| world)
}

#[test]
fn keepers_replace_primaries_that_are_no_minority() {
    for_each_seed(4, |seed, print| {
        let shapes = [(1, 3, 1), (2, 4, 1), (3, 6, 2), (3, 9, 3)];
        let (primaries, count, lost) = shapes[usize::try_from(seed % 4).unwrap()];
        let mut world = with_keepers(seed, primaries, count, print)?;
        (0..lost).for_each(|node| world.stop(node, seed % 8 < 4));
        let end = world.now + 3000;
        eventually(&mut world, end, World::check_coverage)?;
        (0..lost).for_each(|node| world.start(node));
        eventually(&mut world, end + 10_000, World::check_agreement)?;
        world.check_owners()
    });
}

#[test]
fn the_planned_failover_of_a_replica_that_dies_is_decided_while_the_primary_is_paused() {
    const REPLICA: usize = 3;
    let mut formed = with_keepers(1, 3, 9, false).unwrap();
    set_timeout(&mut formed, 15_000);
    // A primary that is a keeper would see the proposal, and stop serving for that reason.
    let core = formed.nodes[PRIMARY].core.as_ref().unwrap();
    assert!(!core.roster_status().unwrap().keepers.contains(&core.my_id()));
    formed.command(REPLICA, Command::Failover(FailoverKind::Coordinated));
    let mut late_decisions = 0;
    while formed.nodes[REPLICA].follows.is_some() {
        let mut world = formed.clone();
        world.stop(REPLICA, false);
        world.run_until(world.now + 16_000);
        late_decisions += usize::from(!world.serves(PRIMARY, 0));
        world.start(REPLICA);
        world.run_until(world.now + 2000);
        check_no_loss(&mut world).unwrap();
        formed.run_until(formed.now + 1);
    }
    assert!(late_decisions > 0, "the replica never died with its proposal accepted");
}

#[test]
fn a_shard_whose_only_replica_died_in_its_planned_failover_recovers_by_itself() {
    let (primary, replica) = (1, 4);
    let mut formed = with_keepers(1, 3, 6, false).unwrap();
    set_timeout(&mut formed, 3000);
    formed.command(replica, Command::Failover(FailoverKind::Coordinated));
    while formed.nodes[replica].follows.is_some() {
        let mut world = formed.clone();
        world.stop(replica, false);
        world.run_until(world.now + 20_000);
        world.check_coverage().unwrap();
        assert!(world.nodes[primary].follows.is_none());
        world.start(replica);
        check_no_loss(&mut world).unwrap();
        formed.run_until(formed.now + 1);
    }
}

#[test]
fn keepers_are_switched_on_and_off_under_faults() {
    for_each_seed(4, |seed, print| {
        let mut world = with_keepers(seed, 3, 6, print)?;
        let (mut plan, weather) = Plan::draw(&mut world.rng);
        (plan.keeps_data, plan.keeps_conf, world.weather) = (true, true, weather);
        let mut trouble = Trouble::new(plan);
        for _ in 0..200 {
            world.run_until(world.now + 50);
            trouble.step(&mut world);
            let node = world.rng.below_usize(60);
            let core = world.nodes.get(node).filter(|node| node.is_up(world.now));
            // On a bound node, OFF would be the operator's word that the founder is gone for good.
            if let Some(core) = core.and_then(|node| node.core.as_ref()) {
                world.command(node, Command::Keepers(!core.has_keepers()));
            }
            world.check_owners()?;
        }
        trouble.recover(&mut world, true);
        world.run_until(world.now + 10_000);
        all_have_keepers(&world, true).or_else(|_| all_have_keepers(&world, false))?;
        world.check_coverage()?;
        world.check_agreement()
    });
}

#[test]
fn the_last_keeper_is_overridden_only_without_a_majority_and_the_others_follow_if_they_return() {
    for_each_seed(2, |seed, print| {
        let mut world = with_keepers(seed, 1, 3, print)?;
        world.command(2, Command::AbandonKeepers);
        all_have_keepers(&world, true)?;
        (0..2).for_each(|node| world.stop(node, seed % 2 == 0));
        world.run_until(world.now + 5000);
        world.command(2, Command::AbandonKeepers);
        world.command(2, Command::Failover(FailoverKind::Takeover));
        let end = world.now + 10_000;
        eventually(&mut world, end, World::check_coverage)?;
        (0..2).for_each(|node| world.start(node));
        world.run_until(world.now + 3000);
        eventually(&mut world, end + 10_000, |world| all_have_keepers(world, true))?;
        eventually(&mut world, end + 20_000, World::check_agreement)
    });
}
