//! The broad table: server CPU time per request for many kinds of everyday work, beside Valkey 9.1 and Redis 8.8.
//!
//! Each row starts the three servers afresh on core 0. They take turns in short slices, under a generator on core 1.

mod rows;
mod template;
mod traffic;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, positive, servers};
use larder_testing::{Folder, Peer, Server, free_ports};

use super::{Cpu, SLICE, pin, server};
use crate::foreign;
use crate::tls::Certificates;
use rows::{FURTHER_ROWS, ROWS, Row, Setting, Traffic};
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
    certificates: Certificates,
    without_io_uring: bool,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Only the rows whose names contain one of these texts. `TLS` and `SINTER` name rows that do not run by default.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// The number of runs.
    #[arg(long, default_value_t = 5, value_parser = positive::<usize>())]
    runs: usize,
    /// A factor for the number of keys.
    #[arg(long, default_value_t = 1, value_parser = positive::<u64>())]
    scale: u64,
    /// Runs Larder without io_uring, which the default profile of containers refuses.
    #[arg(long)]
    without_io_uring: bool,
}

/// Runs all rows, or those whose names contain one of the comma-separated texts of `--rows`.
pub fn run(args: &Args) -> Result<()> {
    let (valkey, redis) = (foreign::peer(Peer::Valkey91)?, foreign::peer(Peer::Redis88)?);
    let larder = args.subject.measured()?;
    let options = Options {
        certificates: Certificates::create(&larder)?,
        programs: [larder, valkey, redis],
        runs: args.runs,
        scale: args.scale,
        without_io_uring: args.without_io_uring,
    };
    let further = if args.rows.is_empty() { &[] } else { FURTHER_ROWS };
    let is_asked =
        |row: &&Row| args.rows.is_empty() || args.rows.iter().any(|text| row.name.contains(text));
    pin(std::process::id(), "1")?;
    println!("| Work | Pipeline | Larder, µs | Valkey 9.1, µs | Redis 8.8, µs | Ratio |");
    println!("|---|--:|--:|--:|--:|--:|");
    let mut ratios = Vec::new();
    for row in ROWS.iter().chain(further).filter(is_asked) {
        let measure = if row.traffic == Traffic::Load { loads } else { serves };
        let runs = measure(row, &options).context(row.name)?;
        let [ours, valkey, redis] = [0, 1, 2].map(|at| median(runs.iter().map(|run| run[at])));
        let cheaper = if valkey < redis { 1 } else { 2 };
        let ratio = median(runs.iter().map(|run| run[0] / run[cheaper]));
        let depth =
            if row.traffic == Traffic::Load { String::new() } else { row.depth.to_string() };
        println!("| {} | {depth} | {ours:.2} | {valkey:.2} | {redis:.2} | {ratio:.2} |", row.name);
        ratios.push((row, ratio));
    }
    ensure!(!ratios.is_empty(), "no row has such a name");
    for (name, depth_max) in
        [("Geometric mean", usize::MAX), ("Geometric mean without a pipeline", 1)]
    {
        let rows = ratios.iter().filter(|(row, _)| row.depth <= depth_max);
        let logs: Vec<f64> = rows.map(|(_, ratio)| ratio.ln()).collect();
        if !logs.is_empty() {
            println!(
                "| {name} | | | | | {:.2} |",
                (logs.iter().sum::<f64>() / logs.len() as f64).exp()
            );
        }
    }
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
        let (server, replica) = start(row, program, options)?;
        let tls = (row.setting == Setting::Tls).then_some(&options.certificates.client);
        let mut generator = Generator::connect(row, &server, tls, options.scale)?;
        generator.fill()?;
        generator.drive(2 * SLICE)?;
        if row.setting.is_full() {
            let stats = server.try_ask("INFO stats")?.text();
            ensure!(!stats.contains("\nevicted_keys:0"), "the cache of {program} is not full");
        }
        sides.push((server, generator, replica));
    }
    let mut runs = Vec::new();
    for _ in 0..options.runs {
        let mut spent: [(Cpu, usize); 3] = Default::default();
        for _ in 0..SLICES {
            for ((server, generator, _), (cpu, requests)) in sides.iter_mut().zip(&mut spent) {
                let before = Cpu::of(server.child.id())?;
                *requests += generator.drive(SLICE)?;
                cpu.add(&before, &Cpu::of(server.child.id())?);
            }
        }
        runs.push(spent.map(|(cpu, requests)| cpu.micros()[0] / requests as f64));
    }
    Ok(runs)
}

/// A server in the row's setting, and its replica if it has one.
fn start(row: &Row, program: &str, options: &Options) -> Result<(Server, Option<Server>)> {
    let full = |policy: &str| {
        // The peers have no adaptive policy.
        let policy = if program.ends_with("-server") {
            policy.replace("adaptive", "lru")
        } else {
            policy.into()
        };
        format!("--maxmemory {}mb --maxmemory-policy {policy}", rows::MAXMEMORY_MB * options.scale)
    };
    let is_restricted = options.without_io_uring && *program == options.programs[0];
    let io = if is_restricted { &["--io-uring", "no"][..] } else { &[] };
    let words = match row.setting {
        Setting::Plain => String::new(),
        Setting::Tls => {
            let port = free_ports(2);
            let setup = servers::setup(program).args(io).config(&options.certificates.config());
            let server = setup.port(port).option("tls-port", port + 1).try_start()?;
            pin(server.child.id(), "0")?;
            return Ok((server, None));
        }
        Setting::Events => "--notify-keyspace-events KEA".into(),
        Setting::Full(policy) => full(policy),
        Setting::Deployed => {
            full("allkeys-lru") + " --cluster-enabled yes --repl-diskless-sync-delay 0"
        }
    };
    // A server inherits the generator's single core, so Larder has one worker by default.
    let started = |words: &str| {
        servers::start(program, &[io, &words.split_whitespace().collect::<Vec<_>>()].concat())
    };
    let primary = started(&words)?;
    pin(primary.child.id(), "0")?;
    if row.setting != Setting::Deployed {
        return Ok((primary, None));
    }
    let mut client = primary.try_connect()?;
    client.try_ask("CLUSTER ADDSLOTSRANGE 0 16383")?;
    let [_, user, password] = USER;
    let rules = ["~app:*", "+@read", "+@write", "-@dangerous"];
    client
        .try_ask([&["ACL", "SETUSER", user, "on", &format!(">{password}")], &rules[..]].concat())?;
    // It stays on the generator's core.
    let replica = started(&format!("--replicaof 127.0.0.1 {}", primary.port))?;
    servers::wait_for(&primary, "CLUSTER INFO", "cluster_state:ok")?;
    servers::wait_for(&primary, "INFO replication", "state=online")?;
    Ok((primary, Some(replica)))
}

/// For each run, each server's microseconds of CPU per key to start from a file. Redis 7.0 writes it, since all three read that.
fn loads(row: &Row, options: &Options) -> Result<Vec<[f64; 3]>> {
    let folder = Folder::new("table");
    let with = ["--dir".to_owned(), folder.0.display().to_string()];
    let writer = server(&foreign::peer(Peer::Redis70)?, 1, &with)?;
    Generator::connect(row, &writer, None, options.scale)?.fill()?;
    writer.try_ask("SAVE")?;
    drop(writer);
    let keys = row.keys * options.scale;
    let load = |program: &String| -> Result<f64> {
        let server = server(program, 1, &with)?;
        let mut client = server.try_connect()?;
        let seconds = Cpu::of(server.child.id())?.lifetime_seconds();
        let keyspace = client.try_ask("INFO keyspace")?.text();
        ensure!(keyspace.contains(&format!("keys={keys},")), "{program} has loaded {keyspace}");
        Ok(seconds * 1e6 / keys as f64)
    };
    let [ours, valkey, redis] = &options.programs;
    (0..options.runs).map(|_| Ok([load(ours)?, load(valkey)?, load(redis)?])).collect()
}
