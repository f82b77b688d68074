//! A simulated cluster: the production state machine on a network, disks and processes that fail, with failovers. It checks:
//!
//! - A node that has compared has every change that succeeded before the node started.
//! - Once the faults end, all nodes have the same map, with every change that succeeded or a newer entry.
//! - A change that succeeds wins over those that succeeded before it began, and a deletion also over those that failed.
//! - A map is stored before it is applied, unless the disk fails, and no message shows a value.
//! - No node keeps logins out for long.
//!
//! `disasters` adds lost majorities and lost files, and `lone` plays a primary with its replicas. Both check that the documented
//! commands lead out of every state.
//!
//! `LARDER_SIM_SEEDS` sets the number of seeds, and `LARDER_SIM_SEED` repeats one with its log.

mod disasters;
mod lone;
mod world;

use std::env;

use larder_base::time::Millis;

use self::world::{SECRET, SimHost, World};
use crate::{ChangeError, Kind, Machine, Place, Policy, Secret, Standing, Stored, View};

fn number_from(variable: &str) -> Option<u64> {
    env::var(variable).ok()?.parse().ok()
}

fn seeds() -> std::ops::Range<u64> {
    match number_from("LARDER_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number_from("LARDER_SIM_SEEDS").unwrap_or(18),
    }
}

fn play(seed: u64) -> World {
    let voters = [1, 2, 3, 3, 3, 5][usize::try_from(seed % 6).unwrap()];
    let mut world = World::new(seed, voters, voters + 2);
    // Some clusters hold only indexes, and most of their nodes have no secret. Others hold both kinds.
    let kinds = match seed % 5 {
        3 => vec![Kind::INDEX],
        4 => vec![Kind::INDEX, Kind::INDEX, Kind::USER],
        _ => vec![Kind::USER],
    };
    if kinds == [Kind::INDEX] {
        (1..world.nodes.len()).for_each(|node| world.drop_secret(node));
    }
    for step in 0..30 {
        let node = world.rng.below_usize(world.nodes.len());
        match world.rng.below(12) {
            0..=3 => {
                let (name, deletes) = (world.rng.below(3), world.rng.below(3) == 0);
                let kind = kinds[step % kinds.len()].clone();
                world.edit(node, kind.key(format!("name{name}").as_bytes()), deletes);
            }
            4 => world.crash(node),
            5 | 6 => world.start(node),
            7 => world.split(),
            8 => world.mend_network(),
            9 => world.fail_over(node),
            10 => world.nodes[node].host.crashes_after_store = true,
            _ => world.nodes[node].host.is_disk_full = world.rng.below(3) == 0,
        }
        let pause = [0, 20, 50, 300, 3000][world.rng.below_usize(5)];
        world.run(pause);
    }
    world.heal();
    world.check_outcome();
    world
}

#[test]
fn random_faults_lose_no_change_and_revive_no_user() {
    let seeds = seeds();
    let is_many = seeds.end - seeds.start >= 18;
    let results: Vec<_> = seeds.flat_map(|seed| play(seed).changes).map(|it| it.result).collect();
    for wanted in [Ok(()), Err(ChangeError::NoMajority), Err(ChangeError::Uncertain)] {
        assert!(
            !is_many || results.contains(&Some(wanted.clone())),
            "no change ends in {wanted:?}"
        );
    }
}

#[test]
fn a_strict_node_that_was_down_refuses_clients_until_it_reaches_the_majority() {
    let mut world = World::new(1, 3, 3);
    world.change(0, "leaver", false);
    world.run(2000);
    world.crash(2);
    world.change(0, "leaver", true);
    world.run(2000);
    world.nodes[2].side = 1;
    world.nodes[2].policy = Policy::Require;
    world.start(2);
    world.run(60_000);
    let access = world.machine(2).access();
    assert_eq!((access.standing, access.accepts_logins), (Standing::Comparing, false));
    world.mend_network();
    world.run(2000);
    assert_eq!(world.machine(2).access().standing, Standing::Current);
    assert_eq!(world.map(2).value(&Kind::USER.key(b"leaver")), None);
}

#[test]
fn a_node_with_another_secret_neither_reads_nor_writes_settings() {
    let mut world = World::new(2, 3, 4);
    world.crash(3);
    world.nodes[3].host.disk.secret = Secret::new(b"another");
    world.start(3);
    world.run(2000);
    world.change(3, "intruder", false);
    world.change(0, "shop", false);
    world.run(20_000);
    assert_eq!(world.changes[0].result, Some(Err(ChangeError::NoMajority)));
    assert!(world.map(3).is_empty());
    assert_eq!(world.map(0).iter().len(), 1);
    assert_eq!(world.machine(3).access().standing, Standing::NoSecret);

    let node = &mut world.nodes[3];
    let secret = Secret::new(SECRET).unwrap();
    node.machine.as_mut().unwrap().set_secret(&mut node.host, secret, true).unwrap();
    world.run(2000);
    assert_eq!(world.map(3), world.map(0));
    assert_eq!(world.machine(3).access().standing, Standing::Current);
}

#[test]
fn a_node_that_joins_discards_the_settings_of_its_former_cluster() {
    let mut former = World::new(3, 1, 1);
    former.change(0, "stranger", false);
    former.run(100);
    for has_settings in [false, true] {
        let mut world = World::new(4, 3, 4);
        world.crash(3);
        if has_settings {
            world.change(0, "shop", false);
        }
        world.run(2000);
        world.nodes[3].host.disk.map = former.map(0).clone();
        world.nodes[3].electorate = Default::default();
        world.start(3);
        world.run(5000);
        for node in 0..4 {
            assert_eq!(world.map(node).iter().len(), usize::from(has_settings));
            assert!(world.map(node).get(&Kind::USER.key(b"stranger")).is_none());
        }
    }
}

#[test]
fn a_node_that_was_idle_for_long_holds_logins_back_when_it_joins() {
    let mut world = World::new(5, 3, 4);
    world.change(0, "shop", false);
    world.run(2000);
    let Place::Cluster(joined) = world.place(3) else { panic!("it is a member") };
    let alone = Place::Cluster(View { others: Vec::new(), ..joined });
    let stored = Stored { secret: Secret::new(SECRET), ..Stored::default() };
    let mut machine = Machine::new(stored, alone, Policy::Compare, [0; 32], Millis(0));
    let host = &mut SimHost::default();
    machine.advance(host, Millis(0));
    assert!(machine.is_idle());

    machine.observe(Place::Cluster(joined), Millis(60_000));
    machine.advance(host, Millis(60_000));
    let access = machine.access();
    assert_eq!((access.standing, access.waits), (Standing::Comparing, true));
}

#[test]
fn first_changes_at_the_same_time_end_in_one_map() {
    for seed in 0..10 {
        let mut world = World::new(seed, 3, 4);
        (0..4).for_each(|node| world.change(node, &format!("user{node}"), false));
        world.heal();
        world.check_outcome();
    }
}

#[test]
fn an_index_needs_no_secret_and_is_on_every_node_when_its_change_ends() {
    let mut world = World::new(5, 3, 5);
    (0..5).for_each(|node| world.drop_secret(node));
    world.run(2000);
    let key = Kind::INDEX.key(b"answers");
    world.edit(4, key.clone(), false);
    while world.changes[0].result.is_none() {
        world.run(10);
    }
    assert_eq!(world.changes[0].result, Some(Ok(())));
    assert!((0..5).all(|node| world.map(node).value(&key).is_some()));
    world.change(0, "shop", false);
    assert_eq!(world.changes[1].result, Some(Err(ChangeError::NoSecret)));
}

#[test]
fn a_node_without_the_secret_gets_indexes_but_no_user() {
    let mut world = World::new(6, 3, 4);
    world.drop_secret(3);
    world.edit(0, Kind::INDEX.key(b"answers"), false);
    world.run(4000);
    assert_eq!(world.map(3), world.map(0));
    assert_eq!(world.machine(3).access().standing, Standing::Current);
    world.change(0, "shop", false);
    world.edit(3, Kind::INDEX.key(b"meanwhile"), false);
    world.run(20_000);
    assert_eq!(world.changes[1].result, Some(Ok(())));
    assert!(world.map(3).is_public());
    assert_eq!(world.machine(3).access().standing, Standing::NoSecret);
}
