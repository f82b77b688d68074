//! A simulator of whole groups of regions. It runs the production merge, marks and links under cuts, failovers, restores, slot
//! moves, clock skew, expiry and changes of the members. A seed reproduces its run.

mod checks;
mod faults;
mod network;
mod server;
mod workload;
mod world;

use self::world::World;
use crate::variant::{BROKEN, Variant};

fn play(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed);
    for step in 0..120 {
        if matches!(step, 0 | 40) {
            world.write_doomed(step);
        }
        world.inject_fault();
        world.write_some()?;
        world.step()?;
    }
    world.heal()?;
    world.check()
}

fn number_from(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// `LARDER_SIM_SEEDS` sets the number of seeds, and `LARDER_SIM_SEED` repeats one with its log.
#[test]
fn regions_converge_under_random_faults() {
    let seeds = match number_from("LARDER_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number_from("LARDER_SIM_SEEDS").unwrap_or(60),
    };
    let failed: Vec<_> = seeds.filter_map(|seed| Some((seed, play(seed).err()?))).take(5).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn every_broken_rule_is_caught() {
    // To save time, each search begins with a seed that is known to catch the variant.
    for (variant, first) in [
        (Variant::NoTieBreak, 496),
        (Variant::NoFloorFromLosingType, 0),
        (Variant::SharesByLastStamp, 65),
        (Variant::CollectByAge, 0),
        (Variant::CollectByOwnHave, 0),
        (Variant::NoStaleCheck, 223),
        (Variant::NoCheckOfOldWrites, 14),
    ] {
        BROKEN.set(Some(variant));
        let caught = (first..first + 1000).find_map(|seed| Some((seed, play(seed).err()?)));
        BROKEN.set(None);
        let (seed, reason) = caught.unwrap_or_else(|| panic!("{variant:?} is not caught"));
        println!("{variant:?} is caught by seed {seed}: {reason:.100}");
    }
}
