//! Instructions per command, counted by callgrind. Unlike CPU time, the count does not depend on what else the machine does.
//! It leaves out the kernel's work and all waiting for memory.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::{Subject, servers};
use larder_testing::Server;

use super::load::{Lanes, Pipeline, Workload};
use super::{preload, workloads};
use crate::foreign;

const DEFAULT: &str = "get,set,incr,hset,lpush,zadd,script";
const KEYS: u64 = 100_000;
const CONNECTIONS: usize = 50;
const DEPTH: usize = 16;
/// In each round every connection sends one pipeline. The first rounds create the keys and are not counted.
const WARM_UP_ROUNDS: usize = 400;
const COUNTED_ROUNDS: usize = 50;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The workloads, separated by commas.
    #[arg(long, default_value = DEFAULT)]
    workloads: String,
}

/// Prints the count for each workload, and keeps the profiles in target/instructions.
pub fn run(args: &Args) -> Result<()> {
    counts(&args.subject.measured()?, &args.workloads).map(drop)
}

/// Does the same for a program and a list of workloads, and returns the counts.
pub fn counts(program: &str, names: &str) -> Result<Vec<u64>> {
    let (workloads, mut counts) = (workloads(names)?, Vec::new());
    let folder = foreign::built("instructions");
    fs::create_dir_all(&folder)?;
    let profile = format!("{folder}/callgrind.{}", std::process::id());
    let output = format!("--callgrind-out-file={profile}");
    let tool = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", &output];
    let server = servers::setup(program).under(&tool).option("workers", 1).try_start()?;
    preload(&server, KEYS, "SET key: VALUE")?;
    println!("{CONNECTIONS} connections, pipeline {DEPTH}, {KEYS} keys; profiles are in {folder}");
    for (workload, dump) in workloads.into_iter().zip(1..) {
        count(&server, workload)?;
        let kept = Path::new(&folder).join(workload.name);
        fs::rename(format!("{profile}.{dump}"), &kept)?;
        let commands = (COUNTED_ROUNDS * CONNECTIONS * DEPTH) as u64;
        let each = total(&kept)? / commands;
        println!("{:<10} {each:>6}", workload.name);
        counts.push(each);
    }
    Ok(counts)
}

/// Plays a workload, and has callgrind write its next profile.
fn count(server: &Server, workload: Workload) -> Result<()> {
    let mut lanes = Lanes::connect(server.port, CONNECTIONS, false)?;
    let (mut pipeline, mut rng) = (Pipeline::new(workload, DEPTH, KEYS), Rng::new(7));
    let mut play = |rounds: usize| {
        let round = |_| lanes.drive(&mut pipeline, &mut rng, Duration::ZERO, &mut Vec::new());
        (0..rounds).try_for_each(round)
    };
    play(WARM_UP_ROUNDS)?;
    tell_callgrind(server, &["instrumentation", "on"])?;
    // Valgrind translates the code again, and timers catch up meanwhile.
    play(2)?;
    tell_callgrind(server, &["zero"])?;
    play(COUNTED_ROUNDS)?;
    tell_callgrind(server, &["dump"])?;
    tell_callgrind(server, &["instrumentation", "off"])
}

fn tell_callgrind(server: &Server, request: &[&str]) -> Result<()> {
    let mut vgdb = Command::new("vgdb");
    // Without ptrace, which containers may forbid. The server then takes the request at its next timer.
    vgdb.args([&format!("--pid={}", server.child.id()), "--max-invoke-ms=0"]).args(request);
    let output = vgdb.output().context("vgdb, which comes with Valgrind, is needed")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn total(profile: &Path) -> Result<u64> {
    let text = fs::read_to_string(profile)?;
    let count = text.lines().find_map(|line| line.strip_prefix("totals: "));
    Ok(count.context("the profile has no total")?.trim().parse()?)
}
