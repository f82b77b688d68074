//! The broad table: server CPU time per request for many kinds of everyday work, beside Valkey 9.1 and Redis 8.8.
//!
//! Each row starts the three servers afresh on core 0. They take turns in short slices, under a generator on core 1.

mod rows;
mod template;
mod traffic;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_testing::{Folder, PATIENCE, Peer};

use super::{Cpu, SLICE, pin, server};
use crate::foreign;
use crate::process::{Client, Patience, Server, wait_until_loaded};
use rows::{ROWS, Row, Setting, Traffic};
use traffic::Generator;

/// Slices of each server in one run.
const SLICES: usize = 3;
/// The login of the limited user.
const USER: [&str; 3] = ["AUTH", "app", "secret"];

struct Options {
    /// Larder, and then the peers.
    programs: [String; 3],
    runs: usize,
    /// Multiplies the keys and `maxmemory`.
    scale: u64,
}

/// Runs all rows, or those whose names contain one of the comma-separated texts of `--rows`.
pub fn run(args: &[String]) -> Result<()> {
    let value = |name: &str| args.iter().skip_while(|arg| *arg != name).nth(1);
    let known = ["--table", "--subject", "--rows", "--runs", "--scale"];
    let unknown = args.iter().find(|arg| arg.starts_with("--") && !known.contains(&arg.as_str()));
    ensure!(unknown.is_none(), "{unknown:?} is not one of {known:?}");
    let (valkey, redis) = (foreign::peer(Peer::Valkey91)?, foreign::peer(Peer::Redis88)?);
    let options = Options {
        programs: [foreign::measured(args)?, valkey, redis],
        runs: value("--runs").map_or(Ok(5), |runs| runs.parse()).context("--runs")?,
        scale: value("--scale").map_or(Ok(1), |scale| scale.parse()).context("--scale")?,
    };
    ensure!(options.runs > 0 && options.scale > 0, "--runs and --scale are at least 1");
    let is_asked = |row: &&Row| {
        value("--rows").is_none_or(|texts| texts.split(',').any(|text| row.name.contains(text)))
    };
    pin(std::process::id(), "1")?;
    println!("| Work | Pipeline | Larder, µs | Valkey 9.1, µs | Redis 8.8, µs | Ratio |");
    println!("|---|--:|--:|--:|--:|--:|");
    let mut ratios = Vec::new();
    for row in ROWS.iter().filter(is_asked) {
        let measure = if row.traffic == Traffic::Load { loads } else { serves };
        let runs = measure(row, &options).context(row.name)?;
        let [ours, valkey, redis] = [0, 1, 2].map(|at| median(runs.iter().map(|run| run[at])));
        let cheaper = if valkey < redis { 1 } else { 2 };
        let ratio = median(runs.iter().map(|run| run[0] / run[cheaper]));
        let depth =
            if row.traffic == Traffic::Load { String::new() } else { row.depth.to_string() };
        println!("| {} | {depth} | {ours:.2} | {valkey:.2} | {redis:.2} | {ratio:.2} |", row.name);
        ratios.push(ratio);
    }
    ensure!(!ratios.is_empty(), "no row has such a name");
    let mean = ratios.iter().map(|ratio| ratio.ln()).sum::<f64>() / ratios.len() as f64;
    println!("| Geometric mean | | | | | {:.2} |", mean.exp());
    Ok(())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// For each run, each server's microseconds of CPU per request.
fn serves(row: &Row, options: &Options) -> Result<Vec<[f64; 3]>> {
    let mut sides = Vec::new();
    for program in &options.programs {
        let (server, replica) = start(row, program, options.scale)?;
        let mut generator = Generator::connect(row, &server, options.scale)?;
        generator.fill()?;
        generator.drive(2 * SLICE)?;
        if row.setting != Setting::Plain {
            let stats = server.connect()?.text(&["INFO", "stats"])?;
            ensure!(!stats.contains("\nevicted_keys:0"), "the cache of {program} is not full");
        }
        sides.push((server, generator, replica));
    }
    let mut runs = Vec::new();
    for _ in 0..options.runs {
        let mut spent: [(Cpu, usize); 3] = Default::default();
        for _ in 0..SLICES {
            for ((server, generator, _), (cpu, requests)) in sides.iter_mut().zip(&mut spent) {
                let before = Cpu::of(server.pid())?;
                *requests += generator.drive(SLICE)?;
                cpu.add(&before, &Cpu::of(server.pid())?);
            }
        }
        runs.push(spent.map(|(cpu, requests)| cpu.micros()[0] / requests as f64));
    }
    Ok(runs)
}

/// A server in the row's setting, and its replica if it has one.
fn start(row: &Row, program: &str, scale: u64) -> Result<(Server, Option<Server>)> {
    let full = |policy: &str| {
        // The peers have no S3-FIFO.
        let policy = if program.ends_with("-server") {
            policy.replace("s3fifo", "lru")
        } else {
            policy.into()
        };
        format!("--maxmemory {}mb --maxmemory-policy {policy}", rows::MAXMEMORY_MB * scale)
    };
    let words = match row.setting {
        Setting::Plain => String::new(),
        Setting::Full(policy) => full(policy),
        Setting::Deployed => {
            full("allkeys-lru") + " --cluster-enabled yes --repl-diskless-sync-delay 0"
        }
    };
    let started = |words: &str| {
        server(program, 1, &words.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    };
    let primary = started(&words)?;
    pin(primary.pid(), "0")?;
    if row.setting != Setting::Deployed {
        return Ok((primary, None));
    }
    let mut client = primary.connect()?;
    client.expect(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    let [_, user, password] = USER;
    let rules = ["~app:*", "+@read", "+@write", "-@dangerous"];
    client
        .expect(&[&["ACL", "SETUSER", user, "on", &format!(">{password}")], &rules[..]].concat())?;
    // It stays on the generator's core.
    let replica = started(&format!("--replicaof 127.0.0.1 {}", primary.port))?;
    wait_for(&mut client, &["CLUSTER", "INFO"], "cluster_state:ok")?;
    wait_for(&mut client, &["INFO", "replication"], "state=online")?;
    Ok((primary, Some(replica)))
}

fn wait_for(client: &mut Client, request: &[&str], text: &str) -> Result<()> {
    let mut patience = Patience::of(PATIENCE);
    while !client.text(request)?.contains(text) {
        ensure!(patience.nap(Duration::from_millis(20)), "{request:?} never shows {text}");
    }
    Ok(())
}

/// For each run, each server's microseconds of CPU per key to start from a file. Redis 7.0 writes it, since all three read that.
fn loads(row: &Row, options: &Options) -> Result<Vec<[f64; 3]>> {
    let folder = Folder::new("table");
    let with = ["--dir".to_owned(), folder.0.display().to_string()];
    let writer = server(&foreign::peer(Peer::Redis70)?, 1, &with)?;
    Generator::connect(row, &writer, options.scale)?.fill()?;
    writer.connect()?.expect(&["SAVE"])?;
    drop(writer);
    let keys = row.keys * options.scale;
    let load = |program: &String| -> Result<f64> {
        let server = server(program, 1, &with)?;
        let mut client = server.connect()?;
        wait_until_loaded(&mut client)?;
        let seconds = Cpu::of(server.pid())?.lifetime_seconds();
        let keyspace = client.text(&["INFO", "keyspace"])?;
        ensure!(keyspace.contains(&format!("keys={keys},")), "{program} has loaded {keyspace}");
        Ok(seconds * 1e6 / keys as f64)
    };
    let [ours, valkey, redis] = &options.programs;
    (0..options.runs).map(|_| Ok([load(ours)?, load(valkey)?, load(redis)?])).collect()
}
