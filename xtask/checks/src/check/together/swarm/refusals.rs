//! The pairs that Larder refuses by name. The swarm never draws them; it tries each and checks the refusal.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::stage::features::{LONE, NO_LOSS, REGIONS, UNSHARDED, VOTES};
use crate::stage::shared::{HOME, Pace};
use crate::stage::world::World;

/// A feature, and the rows that cannot be had with it.
pub struct Refusal {
    pub feature: &'static str,
    /// Each row, with the command line that asks for it. `SEED` stands for a node of the home site.
    pub rows: &'static [(&'static str, &'static str)],
    /// Words that the refusal must contain.
    pub reason: &'static str,
}

/// All refusals.
pub const REFUSALS: &[Refusal] = &[
    Refusal {
        feature: LONE,
        reason: "cluster mode",
        rows: &[
            (VOTES, "cluster keepers SEED off"),
            (NO_LOSS, "cluster no-loss SEED on"),
            ("cluster-keepers", "cluster keepers SEED on"),
            ("cluster-no-loss", "cluster no-loss SEED off"),
            ("cluster-add", "cluster add SEED SEED"),
            ("cluster-remove", "cluster remove SEED SEED"),
            ("cluster-rebalance", "cluster rebalance SEED"),
            ("cluster-failover", "cluster failover SEED"),
            ("cluster-restart", "cluster restart SEED"),
            ("cluster-fix", "cluster fix SEED"),
            OF_DATABASES[0],
            OF_DATABASES[1],
        ],
    },
    Refusal { feature: REGIONS, reason: "region", rows: &[OF_DATABASES[0]] },
];

const OF_DATABASES: [(&str, &str); 2] = [
    (UNSHARDED, "cluster database unshard SEED 0 --accept-loss"),
    ("cluster-database", "cluster database unshard SEED 3"),
];

/// Tries everything that the round's features refuse. The audit that follows shows that no data has changed.
pub fn check(world: &mut World) -> Result<()> {
    let seed = world.address(HOME);
    world.set_pace(Pace::Held);
    let mut tried = BTreeSet::new();
    for refusal in REFUSALS {
        if !world.features.has(refusal.feature) {
            continue;
        }
        // Where two features refuse a row, the tool names the first.
        for (_, line) in refusal.rows.iter().filter(|(row, _)| tried.insert(*row)) {
            let run = world.try_tool(&format!("{} --yes", line.replace("SEED", &seed)))?;
            if !run.is_refusal(refusal.reason) {
                world.stage.report("not-refused-by-name", format!("{line}: {}", run.output));
            }
        }
    }
    world.set_pace(Pace::Steady);
    Ok(())
}
