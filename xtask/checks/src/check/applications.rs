//! `cargo xtask check applications`: real software runs on the recommended set-up and on Valkey with Sentinels, in a full cache
//! and through the same faults. tests/applications/README.md describes the method, and how to add to it.

mod catalog;
pub mod growth;
mod load;
pub mod outages;
mod process;
mod scenes;
mod secured;
mod site;
pub mod sweeps;
mod tally;
mod verdict;
mod workloads;

use std::sync::Once;

use anyhow::{Context, Result, ensure};
use clap::builder::PossibleValuesParser;
use larder_checks::{Subject, is_chosen, positive};

use super::together::expected::Expected;
use catalog::{APPLICATIONS, Application, Programs};
use load::{Load, side_by_side};
use scenes::{HELD_COMMANDS, SCENES, Scene, follow_primary};
use site::{Endpoint, Route, Site};
use tally::{COLUMNS, Tally};
use verdict::{Excess, Round, excesses};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// How often each scene is played, each time on new servers.
    #[arg(long, default_value_t = 1, value_parser = positive::<usize>())]
    rounds: usize,
    /// The applications to run; all by default.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(APPLICATIONS.iter().map(|it| it.name)))]
    only: Vec<String>,
    /// Requires that nothing is lost, stale or delivered twice, and compares no count that depends on the machine's speed.
    #[arg(long)]
    without_valkey: bool,
    /// Reaches Larder through `larder proxy`, instead of HAProxy and the Sentinel port.
    #[arg(long)]
    proxy: bool,
    /// Runs Celery with the retries that the manual advises, instead of its defaults.
    #[arg(long)]
    celery_retries: bool,
    /// Plays all scenes but the named ones.
    #[arg(long, requires = "scenes")]
    except: bool,
    /// In the scene `secured`, searches a capture of the nodes' ports for secrets. It needs CAP_NET_RAW.
    #[arg(long)]
    capture: bool,
    /// The scenes to play; all by default.
    #[arg(value_parser = PossibleValuesParser::new(SCENES.iter().map(|it| it.name).chain([secured::SCENE])))]
    scenes: Vec<String>,
}

/// Plays the scenes, and prints a table in Markdown.
pub fn run(args: &Args) -> Result<()> {
    let chosen = APPLICATIONS.iter().filter(|it| is_chosen(&args.only, it.name));
    let installed =
        chosen.map(|it| Ok((it, (it.install)().context(it.name)?))).collect::<Result<Vec<_>>>()?;
    let (mut table, mut failures) = (Vec::new(), Vec::new());
    if is_chosen(&args.scenes, secured::SCENE) != args.except {
        let played = secured::play(&args.subject.tested(), &installed, args.capture);
        failures.extend(played.err().map(|error| format!("{}: {error:#}", secured::SCENE)));
    }
    let known = Expected::load()?;
    for scene in SCENES.iter().filter(|it| is_chosen(&args.scenes, it.name) != args.except) {
        let mut rounds = Vec::new();
        for (number, held) in (1..=args.rounds).zip(HELD_COMMANDS.into_iter().cycle()) {
            println!("{}, round {number}", scene.name);
            match play(args, scene, held, &installed) {
                Ok(round) => rounds.push(round),
                Err(error) => failures.push(format!("{}, round {number}: {error:#}", scene.name)),
            }
        }
        if rounds.is_empty() {
            continue;
        }
        let is_planned = scene.is_planned(args.celery_retries);
        for Excess { count, text } in excesses(&rounds, is_planned) {
            match known.description(&format!("applications/{}/{count:?}", scene.name)) {
                Some(fault) => println!("known fault: {text} ({fault})"),
                None => failures.push(format!("{}: {text}", scene.name)),
            }
        }
        table.extend(rounds[0].keys().map(|route| row(scene, *route, &rounds)));
    }
    let titles = COLUMNS.map(|(_, title)| title).join(" | ");
    println!("\n| Scene | Set-up | Rounds | {titles} | Slowest request |");
    println!("|---|---|{}\n{}\n", "--:|".repeat(COLUMNS.len() + 2), table.join("\n"));
    ensure!(failures.is_empty(), "these scenes have failed:\n  {}", failures.join("\n  "));
    Ok(())
}

/// All sites play at the same time, so that they meet the same load on the machine.
fn play(
    args: &Args,
    scene: &Scene,
    held_command: Option<&'static str>,
    installed: &[(&Application, Programs)],
) -> Result<Round> {
    static VERSIONS: Once = Once::new();
    let peers = if args.without_valkey { &[] } else { scene.peers() };
    let own = if args.proxy { &[Route::Proxy][..] } else { &Route::OF_LARDER };
    let routes = own.iter().chain(peers).copied();
    let sites = side_by_side(routes, |route| {
        Ok((route, Site::start(route, &args.subject.tested()).context(route.title())?))
    })?;
    let stages = side_by_side(sites, |(route, site)| {
        let endpoint =
            Endpoint { held_command, ..site.endpoint(scene.is_sharded(), args.celery_retries) };
        Ok((route, Load::start(installed, &endpoint).context(route.title())?, site))
    })?;
    VERSIONS.call_once(|| println!("  {}", stages[0].1.versions().join("; ")));
    let counted = side_by_side(stages, |(route, mut load, mut site)| {
        let played =
            (scene.play)(&mut site, &mut load).and_then(|()| follow_primary(&site, &mut load));
        let tallies = played.and_then(|()| load.audit()).context(route.title())?;
        if let cut @ 1.. = site.cut_by_proxy() {
            println!("  {}: closed {cut} connections to a node that was down", route.title());
        }
        Ok((route, tallies))
    })?;
    for (route, tallies) in &counted {
        if let Some((name, tally)) = tallies.iter().max_by_key(|(_, tally)| tally.slowest) {
            println!("  {}, {name}: the slowest request, {:.1?}", route.title(), tally.slowest);
        }
        for (name, tally) in tallies {
            for (count, case) in &tally.examples {
                println!(
                    "  {}, {name}: {} {count:?}, first: {case}",
                    route.title(),
                    tally.get(*count)
                );
            }
        }
    }
    Ok(Round::from_iter(counted))
}

fn row(scene: &Scene, route: Route, rounds: &[Round]) -> String {
    let sum = Tally::sum(rounds.iter().flat_map(|round| round[&route].values()));
    let counts = COLUMNS.map(|(count, _)| sum.get(count).to_string()).join(" | ");
    let (name, slowest) = (scene.name.replace('-', " "), sum.slowest.as_secs_f64());
    format!("| {name} | {} | {} | {counts} | {slowest:.1} s |", route.title(), rounds.len())
}
