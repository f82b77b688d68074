//! Clusters that lose their majority or their files, and copies of clusters.

use super::seeds;
use super::world::{SECRET, World};
use crate::{ChangeError, Kind, Secret, Standing, Stored};

fn with_user(seed: u64, voters: usize, nodes: usize) -> World {
    let mut world = World::new(seed, voters, nodes);
    world.change(0, "leaver", false);
    world.run(4000);
    world
}

fn standing(world: &World, node: usize) -> Standing {
    world.machine(node).access().standing
}

fn has_user(world: &World, node: usize, name: &str) -> bool {
    world.machine(node).stored().map.value(&Kind::USER.key(name.as_bytes())).is_some()
}

#[test]
fn commands_bring_back_what_any_survivor_holds() {
    for seed in seeds() {
        let mut world = with_user(seed, [1, 2, 3][usize::try_from(seed % 3).unwrap()], 5);
        let old = world.nodes[0].host.disk.clone();
        world.change(0, "leaver", true);
        world.run(4000);
        let (newest, survivor) = (world.map(0).clone(), world.rng.below_usize(5));
        for node in 0..5 {
            world.nodes[node].host.may_fetch = world.rng.below(2) == 0;
            world.crash(node);
        }
        for node in 0..5 {
            match world.rng.below(4) {
                _ if node == survivor => world.start(node),
                0 => world.swap_file(node, old.clone()),
                1 => world.swap_file(node, Stored::default()),
                _ => {}
            }
            let pause = [0, 100, 4000][world.rng.below_usize(3)];
            world.run(pause);
        }
        world.run(7000);
        let access = world.machine(survivor).access();
        assert!(access.serves() && access.is_electable, "seed {seed}: {access:?}");

        let running: Vec<usize> =
            (0..5).filter(|node| world.nodes[*node].machine.is_some()).collect();
        world.take_over(&[survivor]);
        world.run(5000);
        for node in running.iter().copied() {
            if world.nodes[node].host.disk.secret.is_none() {
                assert!(
                    !world.nodes[node].host.may_fetch,
                    "seed {seed}: node {node} does not fetch"
                );
                assert_eq!(standing(&world, node), Standing::NoSecret, "seed {seed}");
                let secret = Secret::new(SECRET).unwrap();
                world
                    .command(node, |machine, host| machine.set_secret(host, secret, true).unwrap());
            }
        }
        world.change(survivor, "shop", false);
        world.run(5000);
        for node in running {
            assert_eq!(standing(&world, node), Standing::Current, "seed {seed}: node {node}");
            assert!(
                world.map(node).includes(&newest) && has_user(&world, node, "shop"),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_node_without_a_majority_serves_after_three_seconds_and_keeps_asking() {
    let mut world = with_user(1, 3, 3);
    world.crash(2);
    world.change(0, "leaver", true);
    world.run(3000);
    world.nodes[2].side = 1;
    world.start(2);
    world.run(2900);
    assert!(world.machine(2).access().waits);
    world.run(100);
    assert_eq!(standing(&world, 2), Standing::Unconfirmed);
    world.heal();
    world.check_outcome();
}

#[test]
fn a_node_remembers_over_a_restart_that_it_lacks_settings() {
    let mut world = with_user(2, 1, 2);
    world.swap_file(1, Stored::default());
    world.run(2000);
    world.crash(0);
    for (policy, serves) in [(crate::Policy::Compare, false), (crate::Policy::Trust, true)] {
        world.crash(1);
        world.nodes[1].policy = policy;
        world.start(1);
        world.run(5000);
        let access = world.machine(1).access();
        assert_eq!(
            (access.serves(), access.is_electable, access.accepts_logins),
            (serves, serves, true)
        );
    }
}

#[test]
fn a_full_disk_applies_a_change_but_does_not_confirm_it() {
    let mut world = with_user(3, 3, 3);
    world.crash(1);
    world.nodes[2].host.is_disk_full = true;
    world.change(0, "leaver", true);
    world.run(9000);
    assert_eq!(world.changes[1].result, Some(Err(ChangeError::Uncertain)));
    assert!(!has_user(&world, 2, "leaver") && !world.machine(2).access().is_stored);
    world.heal();
    world.check_outcome();
}

#[test]
fn a_node_from_a_copy_of_the_cluster_brings_no_entry_along() {
    let mut staging = with_user(4, 3, 4);
    staging.change(0, "tester", false);
    staging.run(4000);
    for restarts in [false, true] {
        let mut world = with_user(4, 3, 4);
        assert_eq!(world.map(0).id(), staging.map(0).id());
        let electorate = std::mem::take(&mut world.nodes[3].electorate);
        world.swap_file(3, staging.nodes[3].host.disk.clone());
        if restarts {
            world.crash(3);
            world.nodes[3].electorate = electorate;
        }
        world.heal();
        world.check_outcome();
        assert!(!has_user(&world, 0, "tester"));
    }
}

#[test]
fn nodes_keep_their_users_while_the_id_and_the_secret_are_renewed() {
    let mut world = with_user(5, 3, 4);
    world.crash(3);
    world.nodes[3].host.may_fetch = true;
    let renewed = world.nodes[0].machine.as_mut().unwrap().renewed_map();
    for node in 0..3 {
        world.command(node, |machine, host| {
            machine.restore(host, renewed.clone(), Secret::new(b"new")).unwrap()
        });
        world.run(1500);
        assert!(
            (0..3)
                .all(|it| has_user(&world, it, "leaver")
                    && standing(&world, it) == Standing::Current)
        );
    }
    world.run(30_000);
    world.heal();
    world.check_outcome();
    assert_eq!(*world.map(3), renewed);
}

#[test]
fn a_slow_fetch_refuses_logins_only_while_the_majority_is_up() {
    let mut world = with_user(6, 3, 3);
    world.crash(2);
    world.change(0, "leaver", true);
    world.run(3000);
    world.nodes[2].host.loses_exchanges = true;
    world.start(2);
    world.run(5000);
    let access = world.machine(2).access();
    assert!(has_user(&world, 2, "leaver") && !access.waits && !access.accepts_logins);
    world.nodes[2].side = 1;
    world.run(3000);
    assert!(world.machine(2).access().accepts_logins);
}
