//! The swarm: rounds of real processes, each with a random set of features, clients and events, under one checker. A
//! new feature joins by a row in the stage's `features`, `clients` or `events`, or in `refusals`.

mod plan;
mod play;
mod refusals;

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_testing::PATIENCE;

use super::expected::Expected;
use crate::foreign;
use crate::stage::clients::PROXY;
use crate::stage::recipe::{Recipe, Route};
use plan::{Coverage, Plan, Planner};

/// A run for a duration fails if pairs have still not met after this many rounds.
const ROUNDS_FOR_ALL_PAIRS: usize = 120;

/// Options that keep rounds short, and keep the cluster from rearranging itself between two events.
const OPTIONS: &str = "workers 1\ncluster-databases 4\ncluster-replica-validity-factor 1000\n\
    cluster-allow-replica-migration no\ncluster-balance no";

/// The rounds and phases in which each finding has appeared, by its name.
type Findings = BTreeMap<&'static str, Vec<String>>;

#[derive(clap::Args)]
pub struct Args {
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of rounds.
    #[arg(long, default_value_t = 5, group = "length")]
    rounds: usize,
    /// Play only this round.
    #[arg(long, group = "length")]
    round: Option<usize>,
    /// Play for this long, and then until every pair has met.
    #[arg(long, group = "length")]
    minutes: Option<u64>,
    /// Features, clients and events that every round must have.
    #[arg(long, value_delimiter = ',')]
    with: Vec<String>,
    /// Features that no round may have.
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Go on after a round that has failed.
    #[arg(long)]
    keep_going: bool,
    /// The deadline in seconds for anything that must happen.
    #[arg(long, default_value_t = PATIENCE.as_secs())]
    patience: u64,
    /// About so many vectors are in the index of the client `searches`; 0 for the fewest.
    #[arg(long, default_value_t = 0)]
    vectors: usize,
}

/// Runs it.
pub fn run(subject: &str, args: &Args, expected: &Expected) -> Result<()> {
    let rounds = args.round.map_or(1..=args.rounds, |round| round..=round);
    let duration = args.minutes.map(Duration::from_mins);
    let (mut planner, mut coverage) =
        (Planner::new(args.seed, &args.with, &args.without)?, Coverage::new()?);
    let (begun, mut findings) = (Instant::now(), Findings::new());
    let failures =
        |all: &Findings| all.keys().filter(|it| expected.description(it).is_none()).count();
    for number in 1.. {
        let is_over = match duration {
            Some(duration) => {
                begun.elapsed() > duration
                    && (coverage.missing() == 0 || number > ROUNDS_FOR_ALL_PAIRS)
            }
            None => number > *rounds.end(),
        };
        if is_over || (failures(&findings) > 0 && !args.keep_going) {
            break;
        }
        let plan = planner.draw();
        if number >= *rounds.start() {
            let events = play(subject, args, number, &plan, expected, &mut findings)?;
            coverage.record(&[plan.cast(), events].concat())?;
        }
    }
    coverage.print();
    for (name, places) in &findings {
        let known =
            expected.description(name).map_or(String::new(), |it| format!(" (expected: {it})"));
        println!("{name}{known} in {}", places.join(", "));
    }
    ensure!(failures(&findings) == 0, "the swarm has found broken promises");
    ensure!(duration.is_none() || coverage.missing() == 0, "some pairs have not met");
    Ok(())
}

/// Plays and reports one round. Returns the events that it has played to their end.
fn play(
    subject: &str,
    args: &Args,
    number: usize,
    plan: &Plan,
    expected: &Expected,
    findings: &mut Findings,
) -> Result<Vec<&'static str>> {
    let features: Vec<&str> = plan.features.0.iter().map(|it| it.row.name).collect();
    let events: Vec<&str> = plan.events.iter().map(|it| it.row.name).collect();
    println!("round {number}: {} | {}", features.join(" "), events.join(" "));
    let faketime =
        plan.events.iter().any(|it| it.steps_clock).then(foreign::libfaketime).transpose()?;
    let shim = plan
        .events
        .iter()
        .any(|it| it.breaks_disk)
        .then(crate::check::faults::control::build_shim)
        .transpose()?;
    let recipe = Recipe {
        features: plan.features.clone(),
        route: if plan.cast().contains(&PROXY) { Route::Proxy } else { Route::Direct },
        options: OPTIONS.to_owned(),
        zones: 0,
        // A stall of the machine can make a run fail, and every command is safe to run again.
        tool_attempts: 5,
        faketime,
        shim,
        patience: Duration::from_secs(args.patience),
        vectors: args.vectors,
        seed: plan.seed,
        ..Recipe::deployed(subject, &format!("swarm-{}-{number}", args.seed))
    };
    let folder = recipe.folder.clone();
    let begun = Instant::now();
    let report = play::play(plan, recipe)?;
    let mut has_failed = false;
    for (phase, finding) in &report.findings {
        let is_expected = expected.description(finding.name).is_some();
        println!("  {} at {phase}: {finding}", if is_expected { "expected" } else { "FAILED" });
        findings.entry(finding.name).or_default().push(format!("round {number} ({phase})"));
        has_failed |= !is_expected;
    }
    println!("  {:.0} s", begun.elapsed().as_secs_f64());
    if has_failed {
        let lists = [("with", &args.with), ("without", &args.without)];
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let with = lists.map(|(option, names)| format!(" --{option} {}", names.join(",")));
        let size = (args.vectors > 0).then(|| format!(" --vectors {}", args.vectors));
        let with: String = with.chain(size).collect();
        println!("  clients: {}", plan.cast()[features.len()..].join(" "));
        println!("  logs and files: {}", folder.display());
        println!(
            "  repeat: cargo xtask together swarm --seed {} --round {number}{with}",
            args.seed
        );
    } else {
        fs::remove_dir_all(&folder)?;
    }
    Ok(report.events)
}
