//! `cargo xtask measure cores`: how much of a second worker is lost to sharing.
//!
//! The *cost* of a load is the CPU time per request of one server with two workers, divided by that of two servers with one
//! worker each. 1 is perfect, and 2 means that the second worker adds nothing. Two cores are enough for this, because the
//! client fills the sockets while the servers are stopped, and sleeps while they work (`burst`).

mod burst;
mod curve;
mod rows;
mod threads;

use anyhow::{Result, ensure};
use larder_base::rng::Rng;
use larder_checks::{Subject, is_chosen, positive};

use self::burst::{Burst, Target};
use self::rows::{ROWS, Row};
use crate::foreign;

/// How many pairs of bursts may be tried for each one that is wanted.
const ATTEMPTS: usize = 2;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Another build of Larder, which is measured in the same run.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    baseline: Option<String>,
    /// The number of pairs of bursts of which the median is taken.
    #[arg(long, default_value_t = 15, value_parser = positive::<usize>())]
    pairs: usize,
    /// The rows to measure. The default is all of them, but `curve` only with at least four cores.
    #[arg(value_parser = names())]
    rows: Vec<String>,
}

fn names() -> Vec<&'static str> {
    ROWS.iter().map(|row| row.name).chain(["applier", "curve"]).collect()
}

/// Prints the chosen rows.
pub fn run(args: &Args) -> Result<()> {
    let cores = threads::allowed_cores()?;
    ensure!(cores.len() >= 2, "two cores are needed");
    let programs: Vec<String> =
        [args.subject.measured()?].into_iter().chain(args.baseline.clone()).collect();
    println!(
        "CPU ns per request of two servers and of two workers, and the workers' rate in millions a second."
    );
    println!(
        "The share is the workers' rate divided by the servers'. Unlike the cost, it shows waiting and uneven work."
    );
    println!("A cost with ? includes disturbed bursts. The baseline, if any, is on the right.");
    println!("{:<14}{}", "load", " | servers workers  rate share  cost ".repeat(programs.len()));
    for row in ROWS.iter().filter(|row| is_chosen(&args.rows, row.name)) {
        print_costs(row, &programs, &cores[..2], args.pairs)?;
    }
    if is_chosen(&args.rows, "applier") {
        print_applier(&programs, cores[0], args.pairs)?;
    }
    if is_chosen(&args.rows, "curve") && (cores.len() >= 4 || !args.rows.is_empty()) {
        curve::print(&programs[0], &cores)?;
    }
    Ok(())
}

/// The servers of one program, and their bursts so far: that of two servers, and that of two workers.
struct Contest {
    servers: [Target; 2],
    workers: [Target; 1],
    pairs: Vec<[Burst; 2]>,
}

impl Contest {
    fn start(program: &str, row: &Row, cores: &[usize], rng: &mut Rng) -> Result<Contest> {
        let mut start = |cores| Target::start(program, row, cores, rng);
        let servers = [start(&cores[..1])?, start(&cores[1..])?];
        Ok(Contest { servers, workers: [start(cores)?], pairs: Vec::new() })
    }

    fn undisturbed(&self) -> Vec<[Burst; 2]> {
        self.pairs.iter().filter(|pair| !pair.iter().any(|it| it.is_disturbed)).copied().collect()
    }

    fn summary(&self) -> String {
        let (pairs, mark) = match self.undisturbed() {
            few if few.len() * 4 < self.pairs.len() => (self.pairs.clone(), '?'),
            enough => (enough, ' '),
        };
        let [servers, workers] = [0, 1].map(|side| median(pairs.iter().map(|it| it[side].nanos)));
        let rate = median(pairs.iter().map(|[_, workers]| workers.rate)) / 1e6;
        let cost = median(pairs.iter().map(|[servers, workers]| workers.nanos / servers.nanos));
        let share = median(pairs.iter().map(|[servers, workers]| workers.rate / servers.rate));
        format!(" | {servers:>7.0} {workers:>7.0} {rate:>5.2} {share:>5.2} {cost:>5.2}{mark}")
    }
}

fn print_costs(row: &Row, programs: &[String], cores: &[usize], pairs: usize) -> Result<()> {
    let rng = &mut Rng::new(7);
    let contests = programs.iter().map(|program| Contest::start(program, row, cores, rng));
    let mut contests = contests.collect::<Result<Vec<_>>>()?;
    for _ in 0..ATTEMPTS * pairs {
        for contest in contests.iter_mut().filter(|it| it.undisturbed().len() < pairs) {
            let servers = burst::play(&mut contest.servers, row, rng)?;
            contest.pairs.push([servers, burst::play(&mut contest.workers, row, rng)?]);
        }
    }
    println!("{:<14}{}", row.name, contests.iter().map(Contest::summary).collect::<String>());
    Ok(())
}

/// Prints the CPU time per SET of a replica that has fallen behind.
fn print_applier(programs: &[String], core: usize, bursts: usize) -> Result<()> {
    let (row, rng) = (&rows::APPLIER, &mut Rng::new(7));
    let targets = programs.iter().map(|program| Target::start(program, row, &[core], rng));
    let mut targets = targets.collect::<Result<Vec<_>>>()?;
    let mut rounds = Vec::new();
    for _ in 0..bursts {
        let round = targets.iter_mut().map(|target| target.time_applier(row, rng));
        rounds.push(round.collect::<Result<Vec<f64>>>()?);
    }
    let nanos = |program: usize| median(rounds.iter().map(|round| round[program]));
    println!(
        "A replica applies a SET in {:.0} ns, or {:.2} million a second.",
        nanos(0),
        1e3 / nanos(0)
    );
    if programs.len() > 1 {
        let ratio = median(rounds.iter().map(|round| round[0] / round[1]));
        println!("That is {ratio:.2} of the baseline's {:.0} ns.", nanos(1));
    }
    Ok(())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
