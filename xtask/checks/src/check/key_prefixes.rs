//! `larder keys` on five million keys: it must answer within five seconds, with each prefix within three points of the truth.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Client, checks_timing};

use crate::foreign;

const TIME_MAX: Duration = Duration::from_secs(5);
const POINTS_MAX: f64 = 3.0;
/// The true size of a prefix is the mean of so many keys, spread evenly over its numbers.
const PROBES: usize = 200;

struct Prefix {
    name: &'static str,
    keys: usize,
    value_bytes: usize,
}

/// One prefix lies in a single slot, and one has few but large keys. Both mislead a naive sample.
const PREFIXES: [Prefix; 6] = [
    Prefix { name: "session", keys: 2_000_000, value_bytes: 40 },
    Prefix { name: "{shop}:cart", keys: 1_500_000, value_bytes: 20 },
    Prefix { name: "user:profile", keys: 1_000_000, value_bytes: 60 },
    Prefix { name: "page", keys: 400_000, value_bytes: 200 },
    Prefix { name: "rate", keys: 90_000, value_bytes: 8 },
    Prefix { name: "report", keys: 10_000, value_bytes: 8000 },
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Another server to hold the keys.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    server: Option<String>,
}

/// `--server PROGRAM` measures another server than the subject.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();

    let server = servers::start(args.server.as_ref().unwrap_or(&subject), &[])?;
    let mut client = server.try_connect()?;
    let sizes: Vec<f64> = PREFIXES.iter().map(|it| fill(&mut client, it)).collect::<Result<_>>()?;

    let began = Instant::now();
    let output = Command::new(&subject).args(["keys", &server.port.to_string()]).output()?;
    let (took, table) = (began.elapsed(), String::from_utf8(output.stdout)?);
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    println!("{table}\nIt took {took:.2?}.");
    for (Prefix { name, .. }, size) in PREFIXES.iter().zip(&sizes) {
        let truth = 100.0 * size / sizes.iter().sum::<f64>();
        let row = table.lines().find(|line| line.starts_with(&format!("{name}:* ")));
        let share = row.and_then(|row| row.split(' ').find_map(|cell| cell.strip_suffix('%')));
        let share: f64 = share.with_context(|| format!("{name} has no row"))?.parse()?;
        println!("{name}: {share:.1} % of the bytes, and in truth {truth:.1} %");
        ensure!((share - truth).abs() <= POINTS_MAX, "the share of {name} is too far off");
    }
    ensure!(took <= TIME_MAX || !checks_timing(), "it took longer than {TIME_MAX:?}");
    Ok(())
}

/// Stores the keys of a prefix, and returns their bytes.
fn fill(client: &mut Client, Prefix { name, keys, value_bytes }: &Prefix) -> Result<f64> {
    client.set_timeout(Duration::from_secs(600))?;
    client.try_ask(["DEBUG", "POPULATE", &keys.to_string(), name, &value_bytes.to_string()])?;

    let mut bytes = 0;
    for number in (0..*keys).step_by(keys / PROBES) {
        let usage = client.try_ask(["MEMORY", "USAGE", &format!("{name}:{number}")])?;
        bytes += usage.as_integer().context("a key is missing")?;
    }
    Ok(bytes as f64 * (keys / PROBES) as f64)
}
