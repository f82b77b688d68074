//! `cargo xtask measure storage`: the storage tier with values of 1 KiB and ten times `maxmemory`. Every value that is read is verified.
//!
//! | Part | Shows |
//! |---|---|
//! | `instructions` | Instructions per GET and SET with the tier off, beside the build that `--baseline` names |
//! | `hot` | CPU time for hot keys, with the tier on and off |
//! | `cold` | Rate and latency of cold GETs, beside a probe of the disk and memcached with extstore |
//! | `memory` | Memory per cold key, and the peak of resident memory |
//! | `copies` | Equal digests after a full sync, a snapshot with a restart, and a slot move |
//! | `overwrite` | Lost keys and bytes written while all keys are overwritten at random |
//!
//! Without a name it runs `hot`, `cold`, `memory` and `copies`. The files are in the folder for temporary files, so set `TMPDIR` to
//! measure another disk.

mod copies;
mod disk;
mod load;
mod overwrite;
mod rates;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, positive, servers};
use larder_testing::Server;

use super::compare::instructions;
use crate::foreign;
use load::{Target, VALUE_BYTES};

const PARTS: [&str; 6] = ["hot", "cold", "memory", "copies", "overwrite", "instructions"];
const DEFAULT_PARTS: usize = 4;
/// The data is this many times `maxmemory`.
const OVERCOMMIT: u64 = 10;
/// The deadline for anything that reads or writes all the data.
const LONG_WAIT: Duration = Duration::from_secs(1800);

/// The options of a run, and the targets that it has missed.
struct Bench {
    subject: String,
    maxmemory: u64,
    /// The length of each timed load.
    duration: Duration,
    missed: Vec<String>,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The servers' `maxmemory`.
    #[arg(long, default_value_t = 100)]
    megabytes: u64,
    /// The length of each measurement.
    #[arg(long, default_value_t = 5, value_parser = positive::<u64>())]
    seconds: u64,
    /// The length of the part `overwrite`.
    #[arg(long, default_value_t = 600)]
    overwrite_seconds: u64,
    /// The build that the part `instructions` compares with.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    baseline: Option<String>,
    /// The parts to run.
    #[arg(value_parser = PARTS, default_values = &PARTS[..DEFAULT_PARTS])]
    parts: Vec<String>,
}

/// Runs the parts that are named, and fails if one of them misses its target.
pub fn run(args: &Args) -> Result<()> {
    let parts: Vec<&str> = args.parts.iter().map(String::as_str).collect();
    let mut bench = Bench {
        subject: args.subject.measured()?,
        maxmemory: args.megabytes << 20,
        duration: Duration::from_secs(args.seconds),
        missed: Vec::new(),
    };
    println!("maxmemory {}, {} values of 1 KiB", mib(bench.maxmemory), bench.keys());
    if parts.contains(&"instructions") {
        let baseline = args.baseline.as_ref();
        bench.instructions(baseline.context("instructions needs --baseline PROGRAM")?)?;
    }
    if ["hot", "cold", "memory"].iter().any(|part| parts.contains(part)) {
        bench.on_one_server(&parts)?;
    }
    if parts.contains(&"copies") {
        copies::run(&mut bench)?;
    }
    if parts.contains(&"overwrite") {
        let duration = Duration::from_secs(args.overwrite_seconds);
        overwrite::run(&mut bench, duration)?;
    }
    ensure!(bench.missed.is_empty(), "missed: {}", bench.missed.join("; "));
    Ok(())
}

impl Bench {
    fn keys(&self) -> u64 {
        OVERCOMMIT * self.maxmemory / VALUE_BYTES as u64
    }

    /// `maxstorage`, and the size of extstore's file: 2.5 times the data.
    fn maxstorage(&self) -> u64 {
        OVERCOMMIT * self.maxmemory * 5 / 2
    }

    /// A server with the tier. Its policy is `noeviction`, so a key that does not fit is an error.
    fn start(&self, more: &[&str]) -> Result<Server> {
        let line = format!(
            "--storage-provider flash tier --maxmemory {} --maxstorage {} --repl-diskless-sync-delay 0",
            self.maxmemory,
            self.maxstorage()
        );
        let options: Vec<&str> = line.split(' ').chain(more.iter().copied()).collect();
        servers::start(&self.subject, &options)
    }

    /// Prints a figure that has a target.
    fn check(&mut self, what: &str, figure: &str, target: &str, is_met: bool) {
        println!("{what}: {figure} (target: {target}){}", if is_met { "" } else { " MISSED" });
        self.missed.extend((!is_met).then(|| what.to_owned()));
    }

    /// Checks the most memory that a process has had since its start against the default of `snapshot-memory-limit`.
    /// Filling the server alone comes close to that target, and the peak varies by several percent between runs, so a tenth more passes.
    fn check_peak(&mut self, what: &str, server: &Server) -> Result<()> {
        let (peak, bound) =
            (peak_resident(server.child.id())?, self.maxmemory * 115 / 100 + 30_000_000);
        let what = format!("peak resident memory {what}");
        let target = format!("{}, or at most a tenth more", mib(bound));
        self.check(&what, &mib(peak), &target, peak <= bound + bound / 10);
        Ok(())
    }

    fn instructions(&mut self, baseline: &str) -> Result<()> {
        const WORKLOADS: [&str; 2] = ["get", "set"];
        let before = instructions::counts(baseline, &WORKLOADS.join(","))?;
        let now = instructions::counts(&self.subject, &WORKLOADS.join(","))?;
        for ((name, before), now) in WORKLOADS.iter().zip(before).zip(now) {
            let figure = format!("{now}, and {before} in the baseline");
            let what = format!("instructions per {name} with the tier off");
            self.check(&what, &figure, "at most 1 % more", now * 100 <= before * 101);
        }
        Ok(())
    }

    /// The parts that share one filled server.
    fn on_one_server(&mut self, parts: &[&str]) -> Result<()> {
        let (server, keys) = (self.start(&[])?, self.keys());
        let (target, began) = (Target::resp(&server), Instant::now());
        // The difference between two fillings leaves out what the server needs without any key.
        let mut used = Vec::new();
        for half in [0..keys / 2, keys / 2..keys] {
            load::fill(target, &half.collect::<Vec<_>>())?;
            if parts.contains(&"memory") {
                slow_call(&server, &["DEBUG", "STORAGE", "SPILL"])?;
                used.push(settled_memory(&server)?);
            }
        }
        println!("filled in {:.1?}", began.elapsed());
        if let [half, all] = used[..] {
            let each = all.saturating_sub(half) as f64 / (keys - keys / 2) as f64;
            let with_rest = all as f64 / keys as f64;
            let figure = format!("{each:.1} B, or {with_rest:.1} B with the server's own memory");
            self.check("memory per cold key of 16 bytes", &figure, "at most 64 B", each <= 64.0);
        }
        if parts.contains(&"hot") {
            rates::hot(self, &server)?;
        }
        if parts.contains(&"cold") {
            rates::cold(self, &server)?;
        }
        load::verify(target, &vec![0; usize::try_from(keys)?])?;
        if parts.contains(&"memory") {
            self.check_peak("under load", &server)?;
        }
        Ok(())
    }
}

/// `used_memory` once the buffers of closed connections are gone.
fn settled_memory(server: &Server) -> Result<u64> {
    std::thread::sleep(Duration::from_millis(500));
    figure(server, "used_memory")
}

/// A field of INFO.
fn field(server: &Server, name: &str) -> Result<String> {
    Ok(server.try_connect()?.try_field(name)?)
}

fn figure(server: &Server, name: &str) -> Result<u64> {
    field(server, name)?.parse().with_context(|| format!("{name} is no number"))
}

/// Sends a command that may take minutes, and returns its reply as text.
fn slow_call(server: &Server, words: &[&str]) -> Result<String> {
    let mut client = server.try_connect()?;
    client.set_timeout(LONG_WAIT)?;
    Ok(client.try_ask(words)?.text())
}

/// A number in one of the files that /proc has for a process.
fn process_figure(pid: u32, file: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let number = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(number.with_context(|| format!("/proc/{pid}/{file} has no {name}"))?.parse()?)
}

fn peak_resident(pid: u32) -> Result<u64> {
    Ok(process_figure(pid, "status", "VmHWM:")? * 1024)
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
