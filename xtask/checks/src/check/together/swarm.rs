//! The swarm: rounds of real processes, each with a random set of features, clients and events, under one checker. A
//! new feature joins by a row in `features`, `clients`, `events` or `refusals`.

mod app;
mod clients;
mod events;
mod features;
mod ledger;
mod node;
mod plan;
mod refusals;
mod round;
mod settle;
mod stage;
mod tool;
mod wire;
mod world;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_testing::PATIENCE;

use super::expected::Expected;
use crate::foreign;
use node::Recipe;
use plan::{Coverage, Plan, Planner};

struct Options {
    subject: String,
    seed: u64,
    /// The first round that is played.
    first: usize,
    rounds: usize,
    /// Play for this long instead, and then until every pair has met.
    duration: Option<Duration>,
    /// Rows that every round must have.
    with: Vec<String>,
    /// Features that no round may have.
    without: Vec<String>,
    keeps_going: bool,
    patience: Duration,
    /// About so many vectors are in the index of the client `searches`; 0 for the fewest.
    vectors: usize,
}

/// A run for a duration fails if pairs have still not met after this many rounds.
const ROUNDS_FOR_ALL_PAIRS: usize = 120;

/// The rounds and phases in which each finding has appeared, by its name.
type Findings = BTreeMap<&'static str, Vec<String>>;

/// Runs it.
pub fn run(args: &[String], expected: &Expected) -> Result<()> {
    let options = options(args)?;
    let (mut planner, mut coverage) =
        (Planner::new(options.seed, &options.with, &options.without)?, Coverage::new()?);
    let (begun, mut findings) = (Instant::now(), Findings::new());
    let failures =
        |all: &Findings| all.keys().filter(|it| expected.description(it).is_none()).count();
    for number in 1.. {
        let is_over = match options.duration {
            Some(duration) => {
                begun.elapsed() > duration
                    && (coverage.missing() == 0 || number > ROUNDS_FOR_ALL_PAIRS)
            }
            None => number >= options.first + options.rounds,
        };
        if is_over || (failures(&findings) > 0 && !options.keeps_going) {
            break;
        }
        let plan = planner.draw();
        if number >= options.first {
            let events = play(&options, number, &plan, expected, &mut findings)?;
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
    ensure!(options.duration.is_none() || coverage.missing() == 0, "some pairs have not met");
    Ok(())
}

/// Plays and reports one round. Returns the events that it has played to their end.
fn play(
    options: &Options,
    number: usize,
    plan: &Plan,
    expected: &Expected,
    findings: &mut Findings,
) -> Result<Vec<&'static str>> {
    let features: Vec<&str> = plan.features.0.iter().map(|it| it.row.name).collect();
    let events: Vec<&str> = plan.events.iter().map(|it| it.row.name).collect();
    println!("round {number}: {} | {}", features.join(" "), events.join(" "));
    let name = format!("swarm/{}-{number}-{}", options.seed, std::process::id());
    let folder = PathBuf::from(foreign::built(&name));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder)?;
    let faketime =
        plan.events.iter().any(|it| it.steps_clock).then(foreign::libfaketime).transpose()?;
    let recipe = Recipe { subject: options.subject.clone(), folder: folder.clone(), faketime };
    let begun = Instant::now();
    let report = round::play(plan, recipe, options.patience, options.vectors)?;
    let mut has_failed = false;
    for (phase, finding) in &report.findings {
        let is_expected = expected.description(finding.name).is_some();
        println!("  {} at {phase}: {finding}", if is_expected { "expected" } else { "FAILED" });
        findings.entry(finding.name).or_default().push(format!("round {number} ({phase})"));
        has_failed |= !is_expected;
    }
    let stalls = match report.stalled {
        0 => String::new(),
        phases => format!(
            "; in {phases} phases the machine stalled, which excuses the loss of recent writes"
        ),
    };
    println!("  {:.0} s{stalls}", begun.elapsed().as_secs_f64());
    if has_failed {
        let lists = [("with", &options.with), ("without", &options.without)];
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let with = lists.map(|(option, names)| format!(" --{option} {}", names.join(",")));
        let size = (options.vectors > 0).then(|| format!(" --vectors {}", options.vectors));
        let with: String = with.chain(size).collect();
        println!("  clients: {}", plan.cast()[features.len()..].join(" "));
        println!("  logs and files: {}", folder.display());
        println!(
            "  repeat: cargo xtask together swarm --seed {} --round {number}{with}",
            options.seed
        );
    } else {
        fs::remove_dir_all(&folder)?;
    }
    Ok(report.events)
}

fn options(args: &[String]) -> Result<Options> {
    let mut options = Options {
        subject: foreign::absolute(&foreign::subject(args)?)?,
        seed: 1,
        first: 1,
        rounds: 5,
        duration: None,
        with: Vec::new(),
        without: Vec::new(),
        keeps_going: false,
        patience: PATIENCE,
        vectors: 0,
    };
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().with_context(|| format!("{word} needs a value"));
        match word.as_str() {
            "swarm" => {}
            "--subject" => drop(value()?),
            "--seed" => options.seed = value()?.parse()?,
            "--rounds" => options.rounds = value()?.parse()?,
            "--round" => (options.first, options.rounds) = (value()?.parse()?, 1),
            "--minutes" => options.duration = Some(Duration::from_secs(60) * value()?.parse()?),
            "--with" => options.with.extend(value()?.split(',').map(str::to_owned)),
            "--without" => options.without.extend(value()?.split(',').map(str::to_owned)),
            "--vectors" => options.vectors = value()?.parse()?,
            "--keep-going" => options.keeps_going = true,
            "--patience" => options.patience = Duration::from_secs(value()?.parse()?),
            _ => bail!("unknown option {word}"),
        }
    }
    Ok(options)
}
