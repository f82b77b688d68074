//! `cargo xtask check size`: the recommended set-up, with a full cache of incompressible values and steady writes, goes through
//! everything whose duration grows with the data. After each scene all copies must be equal, and within the promised memory.

mod shard;
mod writer;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, is_chosen, positive};
use larder_testing::{Peer, Setup};

use crate::foreign;
use shard::{Shard, patiently};

type Scene = fn(&mut Shard, &Args) -> Result<()>;

const SCENES: [(&str, Scene); 7] = [
    ("crash", crash),
    ("rolling-restart", rolling_restart),
    ("new-replica", |shard, _| add_node(shard, true)),
    ("rewrite", rewrite),
    ("second-shard", |shard, _| add_node(shard, false)),
    ("backup", |shard, _| shard.tool(&format!("backup {} backup", shard.address()))),
    (RESTORE, restore),
];
/// It replaces all data, so no client writes meanwhile.
const RESTORE: &str = "restore";
const BESIDE_VALKEY: &str = "beside-valkey";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The `maxmemory` of each node. The machine needs five times as much, or three times for the first two scenes.
    #[arg(long, default_value_t = 200, value_parser = positive::<u64>())]
    megabytes: u64,
    /// How often the primary crashes.
    #[arg(long, default_value_t = 1)]
    crashes: usize,
    /// Delays each key and shortens the timeouts, so that each snapshot and each load outlasts them.
    #[arg(long)]
    slow: bool,
    /// The scenes to play; by default all but `beside-valkey`, which times a restart and a full sync of both servers.
    #[arg(value_parser = SCENES.iter().map(|it| it.0).chain([BESIDE_VALKEY]).collect::<Vec<_>>())]
    scenes: Vec<String>,
}

/// Plays the scenes, and prints a table in Markdown.
pub fn run(args: &Args) -> Result<()> {
    let (program, bytes) = (args.subject.tested(), args.megabytes << 20);
    if args.scenes.iter().any(|name| name == BESIDE_VALKEY) {
        println!("| Server | Keys | Restart | Full sync |\n|---|--:|--:|--:|");
        time_alone("Larder", &program, bytes)?;
        time_alone("Valkey", &foreign::peer(Peer::Valkey91)?, bytes)?;
    }
    let chosen: Vec<_> = SCENES.iter().filter(|(name, _)| is_chosen(&args.scenes, name)).collect();
    if chosen.is_empty() {
        return Ok(());
    }
    println!("Filling three nodes of {} MB", args.megabytes);
    let mut shard = Shard::start(&program, bytes, args.slow)?;
    println!("| Scene | Time | CPU time | Writes | Peak resident memory |\n|---|--:|--:|--:|--:|");
    for (name, play) in chosen {
        let (begun, cpu, ports) = (Instant::now(), shard.cpu_time()?, shard.forwarding_ports());
        let mut scene = || play(&mut shard, args).and_then(|()| shard.settle());
        let written =
            if *name == RESTORE { scene().map(|()| 0) } else { writer::during(&ports, scene) };
        let written = written.with_context(|| format!("{name}\n{}", shard.ends_of_logs()))?;
        let (took, cpu) = (begun.elapsed().as_secs_f64(), shard.cpu_time()?.saturating_sub(cpu));
        let (rate, peak) = (written as f64 / took / 1e6, shard.peak_resident()?);
        println!(
            "| {name} | {took:.1} s | {:.1} s | {rate:.1} MB/s | {} MB |",
            cpu.as_secs_f64(),
            peak >> 20
        );
        // The manual promises this for containers of at least 256 MiB.
        ensure!(
            peak <= (bytes * 100 / 70).max(256 << 20),
            "{name}: maxmemory is less than 70 % of the peak"
        );
        shard.compare_copies().context(*name)?;
    }
    Ok(())
}

fn crash(shard: &mut Shard, args: &Args) -> Result<()> {
    for _ in 0..args.crashes {
        std::thread::sleep(Duration::from_secs(2));
        let (old, before) = (shard.primary()?, shard.full_syncs());
        shard.nodes[old].signal("-KILL")?;
        shard.reap(old)?;
        patiently(|| shard.primary().map(drop))?;
        let fork: u64 =
            shard.nodes[shard.primary()?].try_connect()?.try_field("second_repl_offset")?;
        shard.nodes[old].start_again()?;
        shard.settle()?;
        let has_diverged = shard.refused_offset().is_some_and(|offset| offset >= fork);
        for (node, (now, before)) in shard.full_syncs().into_iter().zip(before).enumerate() {
            ensure!(
                now == before || (node == old && has_diverged),
                "node {node} took a full sync after the crash of {old}"
            );
        }
        if has_diverged {
            println!("The old primary's AOF held writes that the new one lacks.");
        }
        shard.await_rewrites()?;
    }
    Ok(())
}

fn rolling_restart(shard: &mut Shard, _: &Args) -> Result<()> {
    let before = shard.full_syncs();
    shard.tool(&format!("restart {}", shard.address()))?;
    ensure!(shard.full_syncs() == before, "a restart has caused a full sync");
    Ok(())
}

fn add_node(shard: &mut Shard, is_replica: bool) -> Result<()> {
    let primary = shard.nodes[shard.primary()?].address();
    let role =
        if is_replica { format!("--replica-of {primary}") } else { "--replicas 0".to_owned() };
    let new = shard.start_node()?;
    shard.tool(&format!("add {primary} {new} {role}"))
}

fn rewrite(shard: &mut Shard, _: &Args) -> Result<()> {
    let mut client = shard.nodes[shard.primary()?].try_connect()?;
    let before: u64 = client.try_field("aof_rewrites")?;
    // An automatic rewrite may have begun already.
    client.try_ask_any("BGREWRITEAOF")?;
    patiently(|| {
        ensure!(client.try_field::<u64>("aof_rewrites")? > before, "the rewrite does not end");
        Ok(())
    })
}

/// A backup under writes cannot be compared with anything, so this scene takes its own.
fn restore(shard: &mut Shard, _: &Args) -> Result<()> {
    // A cache that is full to the last byte would have to evict some of the restored keys.
    shard.make_room()?;
    let before = shard.compare_copies()?;
    shard.tool(&format!("backup {} quiet", shard.address()))?;
    shard.tool(&format!("restore {} quiet --replace", shard.address()))?;
    ensure!(shard.compare_copies()? == before, "the restored data differs");
    Ok(())
}

/// Times a restart from a rewritten AOF, and a full sync, of one server without clients.
fn time_alone(name: &str, program: &str, bytes: u64) -> Result<()> {
    let setup = Setup::new(program)
        .config("appendonly yes\nauto-aof-rewrite-percentage 0\nrepl-diskless-sync-delay 0");
    let mut server = setup.try_start()?;
    writer::fill(&mut server.try_connect()?, bytes)?;
    server.try_ask("BGREWRITEAOF")?;
    shard::await_rewrite(&server)?;
    let begun = Instant::now();
    server.signal("-TERM")?;
    server.start_again()?;
    let (restart, replica, begun) = (begun.elapsed(), setup.try_start()?, Instant::now());
    replica.try_ask(format!("REPLICAOF 127.0.0.1 {}", server.port))?;
    patiently(|| {
        ensure!(replica.try_ask("INFO replication")?.contains("link_status:up"), "no sync");
        Ok(())
    })?;
    println!(
        "| {name} | {} | {restart:.1?} | {:.1?} |",
        replica.try_ask("DBSIZE")?,
        begun.elapsed()
    );
    Ok(())
}
