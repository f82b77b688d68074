//! Clients that count: no promised increment is lost, and none is applied twice.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::super::app::App;
use super::super::ledger::{Keeps, Outcome, Promise, Tally};
use super::super::replies::{elements, number};
use super::super::shared::{HOME, TAGS};
use super::Workload;

/// Local counters with one writer, which also reads them.
pub struct Counters {
    name: String,
    tallies: BTreeMap<String, Tally>,
    /// A read of this phase that missed an acknowledged increment.
    stale: Option<String>,
}

impl Counters {
    /// A client whose keys have this name.
    pub fn boxed(name: String) -> Box<dyn Workload> {
        Box::new(Counters { name, tallies: BTreeMap::new(), stale: None })
    }
}

impl Workload for Counters {
    fn step(&mut self, app: &mut App<'_>) {
        let key = format!("l:{}{}", app.tag(), self.name);
        let tally = self.tallies.entry(key.clone()).or_default();
        if app.rng.below(5) > 0 {
            tally.record(&app.run(HOME, &key, &format!("INCR {key}")), 1);
        } else if let Outcome::Done(reply) = app.run(HOME, &key, &format!("GET {key}")) {
            let (value, least) = (number(&reply).unwrap_or(0), tally.least());
            if value < least {
                self.stale =
                    Some(format!("{key} was read as {value} after it had reached {least}"));
            }
        }
    }

    fn rushes(&self) -> bool {
        true
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        for (key, tally) in &mut self.tallies {
            let value = number(&app.insist(HOME, key, &format!("GET {key}"))?).unwrap_or(0);
            app.note(tally.audit(key, value, promise.local));
        }
        if let Some(text) = self.stale.take().filter(|_| promise.is_no_loss && !promise.evicts) {
            app.stage.report("stale-read", text);
        }
        Ok(())
    }
}

/// Counters of every type that adds up across regions, and a HyperLogLog. All regions write them.
#[derive(Default)]
pub struct SharedCounters {
    /// By key and by the command that reads the counter.
    tallies: BTreeMap<(String, String), Tally>,
    /// The keys that each region has written.
    begun: BTreeSet<(usize, String)>,
    visitors: u64,
    settled_estimate: i64,
}

/// The name of each counter, the command that increments it, and the command that reads it.
const COUNTERS: [[&str; 3]; 3] = [
    ["string", "INCRBY KEY AMOUNT", "GET KEY"],
    ["field", "HINCRBY KEY f AMOUNT", "HGET KEY f"],
    ["score", "ZINCRBY KEY AMOUNT m", "ZSCORE KEY m"],
];
/// The checker compares keys whose names end with `hll` by their count.
const VISITORS: &str = "s:{b}visitors-hll";

impl SharedCounters {
    /// A region's first write to a key is large, so that later writes cannot hide its loss.
    fn amount(&mut self, site: usize, key: &str) -> i64 {
        if self.begun.insert((site, key.to_owned())) { 500 } else { 1 }
    }
}

impl Workload for SharedCounters {
    fn step(&mut self, app: &mut App<'_>) {
        let (site, [name, write, read]) = (app.site(), app.pick(&COUNTERS));
        let key = format!("s:{}count-{name}", app.pick(&TAGS[..3]));
        let amount = self.amount(site, &key);
        let outcome =
            app.run(site, &key, &write.replace("KEY", &key).replace("AMOUNT", &amount.to_string()));
        self.tallies
            .entry((key.clone(), read.replace("KEY", &key)))
            .or_default()
            .record(&outcome, amount);
        let first = self.visitors;
        self.visitors += self.amount(site, VISITORS) as u64;
        let visitors: String = (first..self.visitors).map(|it| format!(" {it}")).collect();
        app.run(site, VISITORS, &format!("PFADD {VISITORS}{visitors}"));
    }

    fn rushes(&self) -> bool {
        true
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        for ((key, read), tally) in &mut self.tallies {
            let value = number(&app.insist(HOME, key, read)?).unwrap_or(0);
            app.note(tally.audit(key, value, promise.shared));
        }
        let estimate = app.insist(HOME, VISITORS, &format!("PFCOUNT {VISITORS}"))?;
        let estimate = number(&estimate).unwrap_or(0);
        let before = std::mem::replace(&mut self.settled_estimate, estimate);
        if estimate < before && promise.shared >= Keeps::Settled {
            app.stage.report(
                "settled-write-lost",
                format!("{VISITORS} fell from {before} to {estimate}"),
            );
        }
        Ok(())
    }
}

/// High scores that all regions raise with `ZADD GT`.
#[derive(Default)]
pub struct Leaderboard {
    steps: u64,
    /// The highest acknowledged score of each player in this phase.
    best: BTreeMap<u64, i64>,
}

const BOARD: &str = "s:{c}board";

impl Workload for Leaderboard {
    fn step(&mut self, app: &mut App<'_>) {
        // A player gets few scores, so that a wrong merge is not hidden by a later record.
        self.steps += 1;
        let (site, player, score) = (app.site(), self.steps / 3, app.rng.below(1000) as i64);
        if app.run(site, BOARD, &format!("ZADD {BOARD} GT {score} {player}")).reply().is_some() {
            let best = self.best.entry(player).or_default();
            *best = score.max(*best);
        }
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let players: String = self.best.keys().map(|player| format!(" {player}")).collect();
        if players.is_empty() {
            return Ok(());
        }
        let scores = app.insist(HOME, BOARD, &format!("ZMSCORE {BOARD}{players}"))?;
        for ((player, best), score) in
            std::mem::take(&mut self.best).into_iter().zip(elements(&scores))
        {
            let score = number(score);
            if score < Some(best) && promise.shared == Keeps::Acknowledged {
                let text = format!("player {player} has {score:?} after ZADD GT {best}");
                app.stage.report("high-score-lowered", text);
            }
        }
        Ok(())
    }
}
