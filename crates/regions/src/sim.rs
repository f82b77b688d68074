//! A simulator of whole groups of regions. It runs the production merge, marks and links under cuts, failovers, restores, slot
//! moves, clock skew, expiry, full caches and changes of the members. A seed reproduces its run.

mod caches;
mod checks;
mod faults;
mod network;
mod recipes;
mod server;
mod workload;
mod world;

use self::world::World;
use crate::rules::Rules;
use crate::variant::{BROKEN, Variant};

/// The servers switch to newer rules one by one.
fn play(seed: u64, rules: Rules) -> Result<(), String> {
    let mut world = World::new(seed);
    for step in 0..120 {
        if matches!(step, 0 | 40) {
            world.write_doomed(step);
        }
        world.inject_fault();
        world.write_some()?;
        if rules >= Rules::Second {
            let at = world.rng.below_usize(world.servers.len());
            world.servers[at].rules = rules;
            world.follow_recipes()?;
        }
        if rules >= Rules::Third {
            world.use_caches();
        }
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
    let runs = seeds.flat_map(|seed| Rules::ALL.map(|rules| (seed, rules)));
    let failed: Vec<_> =
        runs.filter_map(|run| Some((run, play(run.0, run.1).err()?))).take(5).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn every_broken_rule_is_caught() {
    // To save time, each search begins with a seed that is known to catch the variant.
    for (variant, rules, first) in [
        (Variant::NoTieBreak, Rules::First, 496),
        (Variant::NoFloorFromLosingType, Rules::First, 0),
        (Variant::SharesByLastStamp, Rules::First, 65),
        (Variant::CollectByAge, Rules::First, 0),
        (Variant::CollectByOwnHave, Rules::First, 0),
        (Variant::NoStaleCheck, Rules::First, 274),
        (Variant::NoCheckOfOldWrites, Rules::First, 28),
        (Variant::ContinueLostShare, Rules::Second, 128),
        (Variant::NoCarriedDeadline, Rules::Second, 0),
        (Variant::InitialReplaces, Rules::Second, 0),
        (Variant::LaterBoundWins, Rules::Second, 0),
        (Variant::NoAnswerToEvicted, Rules::Third, 5),
        (Variant::NoCompareBack, Rules::Third, 103),
        (Variant::NoExposedStamp, Rules::Third, 2),
        (Variant::EvictWithoutTtl, Rules::Third, 0),
        (Variant::RepeatInvalidations, Rules::Third, 0),
    ] {
        BROKEN.set(Some(variant));
        let caught = (first..first + 1000).find_map(|seed| Some((seed, play(seed, rules).err()?)));
        BROKEN.set(None);
        let (seed, reason) = caught.unwrap_or_else(|| panic!("{variant:?} is not caught"));
        println!("{variant:?} is caught by seed {seed}: {reason:.100}");
    }
}
