//! `cargo xtask measure commands`: every row of the command table on small and on large values, beside Valkey and Redis.
//!
//! A case has two figures: the server's CPU time, and the longest wait of a neighbour's GET on another slot. They come from
//! separate runs, because the neighbour costs CPU time too. Each is the least of its rounds, and further rounds are played only
//! while Larder is over the bar. CPU times are usable on a busy machine; waits are not.

mod bench;
mod cases;
mod crowds;
mod neighbour;
mod report;
mod template;
mod written;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, is_chosen, positive};
use larder_testing::{Peer, Setup};
use xtask::foreign;

use bench::{Bench, Surroundings};
use cases::{Case, Effect};
use report::{Figures, RATIO_BAR, Report, cell, keep_least};
use template::SMALL;

const SERVERS: [&str; 3] = ["Larder", "Valkey", "Redis"];
/// A request is repeated until one of the servers has spent this much CPU time.
const SAMPLE: Duration = Duration::from_millis(3);

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Commands (`get`, `client`, `client|list`) or groups (`@sorted-set`); with --scenes, names of scenes. The default is all.
    names: Vec<String>,
    /// Play the scenes instead of the command table: keys, hgetall, zunionstore, zremrangebyscore, get, multi, script, and
    /// the crowds nothing, tls, pipelines, expiry, maxmemory, slot-move.
    #[arg(long, conflicts_with = "size")]
    scenes: bool,
    /// Use values of only this size.
    #[arg(long, value_parser = ["small", "large"])]
    size: Vec<String>,
    /// Take only this figure.
    #[arg(long, value_parser = ["cpu", "wait"])]
    only: Vec<String>,
    /// The elements of a large value. A string has 50 bytes for each. [default: 100000, and 500000 in scenes]
    #[arg(long, value_parser = clap::value_parser!(u32).range(100..))]
    elements: Option<u32>,
    /// The most rounds of a case.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    rounds: usize,
    /// Run Larder without the peers.
    #[arg(long)]
    alone: bool,
    /// An option for Larder.
    #[arg(long, num_args = 2, value_names = ["NAME", "VALUE"])]
    option: Vec<String>,
    /// Print each case's request and fixture.
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    surroundings: Surroundings,
}

/// Prints a line for each case, what was left out and why, and a summary.
pub fn run(args: &Args) -> Result<()> {
    let mut larder = Setup::new(args.subject.measured()?);
    for [name, value] in args.option.as_chunks().0 {
        larder = larder.option(name, value);
    }
    let mut setups = vec![larder];
    if !args.alone {
        setups.push(Setup::new(foreign::peer(Peer::Valkey91)?));
        if is_chosen(&args.only, "cpu") {
            setups.push(Setup::new(foreign::peer(Peer::Redis88)?));
        }
    }
    let elements = args.elements.unwrap_or(if args.scenes { 500_000 } else { 100_000 }) as usize;
    let mut run = Run { args, setups, elements, report: Report::default() };
    report::print_heading();
    if args.scenes { run.scenes() } else { run.table() }?;
    run.report.print();
    Ok(())
}

struct Run<'a> {
    args: &'a Args,
    /// In the order of [`SERVERS`].
    setups: Vec<Setup>,
    elements: usize,
    report: Report,
}

impl Run<'_> {
    fn table(&mut self) -> Result<()> {
        let mut rows = cases::rows(&mut self.setups[0].try_start()?.try_connect()?)?;
        let names = &self.args.names;
        for name in names {
            ensure!(rows.iter().any(|row| row.is_named(name)), "no command or group {name}");
        }
        rows.retain(|row| names.is_empty() || names.iter().any(|name| row.is_named(name)));
        rows.sort_by_key(cases::Row::needs_cluster);
        // MIGRATE sends its keys here.
        let sink = self.setups[0].try_start()?;
        for rows in rows.chunk_by(|one, other| one.needs_cluster() == other.needs_cluster()) {
            let elements = self.elements;
            let start = |setup: &Setup, surroundings| {
                let mut bench = match rows[0].needs_cluster() {
                    true => Bench::of(setup.cluster(1, 0).try_start()?.nodes.remove(0))?,
                    false => Bench::start(setup, surroundings, elements)?,
                };
                bench.named.push(("SINK", sink.port.to_string().into()));
                anyhow::Ok(bench)
            };
            let cases = self.derive(rows, start(&self.setups[0], Surroundings::default())?)?;
            for (size, elements) in [("small", SMALL), ("large", elements)] {
                let fits = |case: &&Case| elements == SMALL || case.fixture.grows();
                if !is_chosen(&self.args.size, size) || !cases.iter().any(|case| fits(&case)) {
                    continue;
                }
                let benches = self.setups.iter().map(|setup| start(setup, self.args.surroundings));
                let mut benches = benches.collect::<Result<Vec<_>>>()?;
                for case in cases.iter().filter(fits) {
                    let name = format!("{}, {size}", case.name);
                    self.measure(&mut benches, case, elements, &name).context(name)?;
                }
            }
        }
        Ok(())
    }

    /// The valid cases, ordered so that each fixture is built once.
    fn derive(&mut self, rows: &[cases::Row], mut spare: Bench) -> Result<Vec<Case>> {
        let mut cases = Vec::new();
        for row in rows {
            for case in row.cases(&mut spare)? {
                match case {
                    Ok(case) => cases.push(case),
                    Err(reason) => self.report.omit(&row.name, format!("Not run ({reason})")),
                }
            }
        }
        cases.sort_by_key(|case| (case.fixture, case.effect != Effect::Reads));
        Ok(cases)
    }

    fn scenes(&mut self) -> Result<()> {
        let Args { names, surroundings, .. } = self.args;
        for name in names {
            let heavy = written::SCENES.iter().map(|scene| scene.0);
            let mut all = heavy.chain(crowds::CROWDS.iter().map(|crowd| crowd.0));
            ensure!(all.any(|known| known == name), "no scene {name}");
        }
        let benches = self.setups.iter().map(|it| Bench::start(it, *surroundings, self.elements));
        let mut benches = benches.collect::<Result<Vec<_>>>()?;
        for &(name, fixture, consumes, line) in written::SCENES {
            if is_chosen(names, name) {
                let effect = if consumes { Effect::Consumes } else { Effect::Reads };
                let fixture = cases::fixture(fixture)?;
                let case = Case { name: name.into(), line: line.into(), fixture, effect };
                self.measure(&mut benches, &case, self.elements, name).context(name)?;
            }
        }
        drop(benches);
        if is_chosen(&self.args.only, "wait") {
            println!("\n{:38}{:>22}{:>22}", "", "p99, ms", "longest wait, ms");
            println!("{:38}{}", "", "     Larder     Valkey".repeat(2));
            for &(name, crowd) in crowds::CROWDS.iter().filter(|it| is_chosen(names, it.0)) {
                self.crowd(name, crowd).context(name)?;
            }
        }
        Ok(())
    }

    fn crowd(&self, name: &str, crowd: crowds::Crowd) -> Result<()> {
        let (mut p99, mut longest, mut stalls) = ([None; 2], [None; 2], true);
        for _ in 0..self.args.rounds {
            for (number, setup) in self.setups.iter().enumerate().take(2) {
                let waits = crowd(setup, self.args.surroundings, self.elements);
                let waits = waits.context(SERVERS[number])?;
                keep_least(&mut p99[number], waits.p99());
                keep_least(&mut longest[number], waits.longest());
            }
            stalls = p99[0] > Some(Duration::from_millis(2).max(p99[1].unwrap_or_default() / 10));
            if !stalls {
                break;
            }
        }
        let cells: String = p99.into_iter().chain(longest).map(|time| cell(time, 1e3)).collect();
        println!("{name:<38}{cells}{}", if stalls { " WAIT" } else { "" });
        Ok(())
    }

    fn measure(
        &mut self,
        benches: &mut [Bench],
        case: &Case,
        elements: usize,
        name: &str,
    ) -> Result<()> {
        if self.args.verbose {
            println!("# {} on {}", case.line, case.fixture.name);
        }
        let mut trial = Trial { benches, refusals: Default::default() };
        let mut figures = Figures { name: name.to_owned(), ..Figures::default() };
        trial.on_each::<_, 3>(|bench| bench.begin(case, elements))?;
        let mut requests = 1;
        for _ in (0..self.args.rounds).filter(|_| is_chosen(&self.args.only, "cpu")) {
            let times = trial.cpu(case, elements, &mut requests)?;
            keep_least_of_each(&mut figures.cpu, times);
            // A ratio just under the bar may be luck, so it gets further rounds too.
            if figures.ratio() < Some(RATIO_BAR * 0.8) {
                break;
            }
        }
        for _ in (0..self.args.rounds).filter(|_| is_chosen(&self.args.only, "wait")) {
            let waits = trial.on_each(|bench| {
                if requests == 1 {
                    bench.remove_copies()?;
                }
                bench.wait(case)
            })?;
            keep_least_of_each(&mut figures.wait, waits);
            if !figures.stalls() {
                break;
            }
        }
        match &trial.refusals {
            [Some(own), ..] => self.report.omit(name, format!("Cut short (Larder: {own:.70})")),
            [_, Some(valkey), Some(redis)] => {
                let reason = format!("Not compared (Valkey: {valkey:.50}; Redis: {redis:.50})");
                self.report.omit(&case.name, reason);
            }
            _ => {}
        }
        figures.print();
        self.report.cases.push(figures);
        Ok(())
    }
}

fn keep_least_of_each<const N: usize>(
    least: &mut [Option<Duration>; N],
    times: [Option<Duration>; N],
) {
    for (least, time) in least.iter_mut().zip(times) {
        time.into_iter().for_each(|time| keep_least(least, time));
    }
}

/// The servers during one case. A server takes no further part after an error reply.
struct Trial<'b> {
    benches: &'b mut [Bench],
    refusals: [Option<String>; 3],
}

impl Trial<'_> {
    /// Takes a step on the first `N` servers.
    fn on_each<T: Copy, const N: usize>(
        &mut self,
        step: impl Fn(&mut Bench) -> bench::Answer<T>,
    ) -> Result<[Option<T>; N]> {
        let mut results = [None; N];
        for (number, bench) in self.benches.iter_mut().enumerate().take(N) {
            if self.refusals[number].is_none() {
                match step(bench).context(SERVERS[number])? {
                    Ok(result) => results[number] = Some(result),
                    Err(refusal) => self.refusals[number] = Some(refusal),
                }
            }
        }
        Ok(results)
    }

    /// One round's CPU time per request. It raises the number of requests until the sample is long enough.
    fn cpu(
        &mut self,
        case: &Case,
        elements: usize,
        requests: &mut u32,
    ) -> Result<[Option<Duration>; 3]> {
        let most = match case.effect {
            // A request such as FLUSHALL cannot be given a copy.
            Effect::Consumes if case.fixture.grows() && !case.line.contains('$') => 1,
            Effect::Consumes if elements > SMALL => 4,
            Effect::Writes if elements > SMALL => (elements as u32 / 4).min(4096),
            _ => 4096,
        };
        loop {
            let times = self.on_each(|bench| {
                if *requests == 1 {
                    bench.remove_copies()?;
                }
                bench.cpu(case, *requests as usize)
            })?;
            let longest = times.into_iter().flatten().max().unwrap_or(SAMPLE);
            if longest >= SAMPLE || *requests == most {
                return Ok(times.map(|time| Some(time? / *requests)));
            }
            let factor = (2 * SAMPLE).div_duration_f64(longest) as u32;
            *requests = requests.saturating_mul(factor).min(most);
        }
    }
}
