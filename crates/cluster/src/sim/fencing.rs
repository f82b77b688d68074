//! A primary is replaced while its process lives on. From the moment at which its successor serves, it must not answer a read.

use super::scenarios::{for_each_seed, form};
use super::world::World;
use crate::fence::Access;
use crate::membership::{Command, Event, FailoverKind, Settings};

const PRIMARY: usize = 0;
const REPLICA: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Paused,
    CannotSend,
    CannotReceive,
    /// It is paused, and afterwards it cannot write nodes.conf.
    PausedWithFullDisk,
    /// It cannot write nodes.conf, and an operator asks for a failover.
    FailoverWithFullDisk,
}

const FAULTS: [Fault; 5] = [
    Fault::Paused,
    Fault::CannotSend,
    Fault::CannotReceive,
    Fault::PausedWithFullDisk,
    Fault::FailoverWithFullDisk,
];

fn begin(world: &mut World, fault: Fault, until: i64) {
    let others = 1..world.nodes.len();
    match fault {
        Fault::Paused => world.nodes[PRIMARY].frozen_until = until,
        Fault::CannotSend => world.weather.cuts.extend(others.map(|node| (PRIMARY, node))),
        Fault::CannotReceive => world.weather.cuts.extend(others.map(|node| (node, PRIMARY))),
        Fault::PausedWithFullDisk => {
            world.nodes[PRIMARY].frozen_until = until;
            world.nodes[PRIMARY].disk_full_until = until + 1500;
        }
        Fault::FailoverWithFullDisk => {
            world.command(REPLICA, Command::Failover(FailoverKind::Coordinated));
            while !world.serves(REPLICA, 0) {
                world.run_until(world.now + 1);
            }
            world.nodes[PRIMARY].disk_full_until = until;
            // In a manual failover the old primary serves reads until the result reaches it.
            world.run_until(world.now + 1 + world.weather.delay_ms_max.cast_signed());
        }
    }
}

fn replace_living_primary(seed: u64, print: bool) -> Result<(), String> {
    let mut world = form(seed, 3, 6, print);
    world.weather.delay_ms_max = 1 + world.rng.below(20);
    let start = world.now + world.rng.below(1000).cast_signed();
    world.run_until(start);
    let fault = FAULTS[usize::try_from(seed % 5).unwrap()];
    // Some faults end before the failure is noticed, some during the election, and some after it.
    let until = start + 800 + world.rng.below(1000).cast_signed();
    begin(&mut world, fault, until);
    while world.now < until + 2000 {
        if world.now >= until {
            world.weather.cuts.clear();
        }
        world.run_until(world.now + 2);
        // A paused process counts too: its workers may run before its core does.
        if world.answers(PRIMARY, 0, Access::Read) && world.serves(REPLICA, 0) {
            return Err(format!("{fault:?}: the replaced primary answers at {} ms", world.now));
        }
    }
    world.run_until(world.now + 3000);
    world.check_coverage()
}

#[test]
fn a_replaced_primary_answers_no_read() {
    for_each_seed(40, replace_living_primary);
    // A cut healed, and the answer to a ping arrived before the news of the successor or of the failure.
    for seed in [1106, 1246, 1696, 2056] {
        replace_living_primary(seed, false).unwrap();
    }
}

#[test]
fn a_shorter_node_timeout_does_not_interrupt_service() {
    let mut world = form(1, 3, 6, false);
    for node_timeout_ms in [60_000, 1000] {
        for node in 0..6 {
            let settings = Settings { node_timeout_ms, ..world.nodes[node].settings.clone() };
            world.handle(node, Event::Configure(Box::new(settings)));
            assert!(world.serves(PRIMARY, 0));
        }
        world.run_until(world.now + 10_000);
    }
}
