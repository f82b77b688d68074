//! `cargo xtask forward-cost`: what a forwarded GET costs beside nutcracker with a Redis behind it, and what a local key costs on
//! the forwarding port beside the usual port. The sides take turns, so that both meet the same machine.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use larder_base::rng::Rng;
use larder_testing::{Folder, Peer, free_port, until};

use super::compare::cpu::Cpu;
use super::compare::load::{Lanes, Pipeline, WORKLOADS};
use crate::check::forwarding::{one_shard, open_port};
use crate::foreign;
use crate::process::{Client, Server};

const KEYS: u64 = 10_000;
const ROUNDS: u32 = 5;

/// A port, and the processes that serve it.
type Side = (u16, Vec<u32>);

/// Prints one line for each load.
pub fn run(args: &[String]) -> Result<()> {
    let seconds = args
        .iter()
        .skip_while(|arg| *arg != "--seconds")
        .nth(1)
        .map_or(Ok(2.0), |text| text.parse())?;
    let time = Duration::from_secs_f64(seconds) / ROUNDS;
    let [owner, entry] = one_shard(&foreign::measured(args)?)?;
    let redis = Server::start(&foreign::peer(Peer::Redis74)?)?;
    let folder = Folder::new("nutcracker");
    let proxy = nutcracker(&folder, redis.port)?;
    for server in [&owner, &redis] {
        let mut client = server.connect()?;
        for key in 0..KEYS {
            client.expect(&["SET", &format!("key:{key:012}"), &"y".repeat(100)])?;
        }
    }
    let forwarded = [
        (entry.port, vec![entry.pid(), owner.pid()]),
        (proxy.port, vec![proxy.child.id(), redis.pid()]),
    ];
    println!(
        "A forwarded GET: Larder, nutcracker with Redis, and their ratio. CPU is that of all processes."
    );
    for load in [(1, 1), (50, 1), (1, 16), (50, 16)] {
        compare(&forwarded, "get", load, time)?;
    }
    println!("A local key: the forwarding port, the usual port, and their ratio.");
    let local = [open_port(&owner)?, owner.port].map(|port| (port, vec![owner.pid()]));
    for (name, depth) in [("get", 1), ("get", 16), ("set", 1), ("set", 16)] {
        compare(&local, name, (50, depth), time)?;
    }
    Ok(())
}

fn nutcracker(folder: &Folder, backend: u16) -> Result<larder_testing::Server> {
    let port = free_port();
    let pool = format!(
        "pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n   - 127.0.0.1:{backend}:1\n"
    );
    let mut command = Command::new("nutcracker");
    command.args([
        "-c",
        &folder.file("pool.yml", &pool),
        "-a",
        "127.0.0.1",
        "-s",
        &free_port().to_string(),
    ]);
    command.stderr(Stdio::null());
    let proxy = larder_testing::Server::launch(command, port)
        .context("nutcracker does not start (Debian: nutcracker)")?;
    until("nutcracker listens", || Client::connect(port).is_ok());
    Ok(proxy)
}

fn compare(
    sides: &[Side; 2],
    name: &str,
    (connections, depth): (usize, usize),
    time: Duration,
) -> Result<()> {
    let workload = WORKLOADS.iter().find(|workload| workload.name == name).context("a workload")?;
    let (mut pipeline, mut rng) = (Pipeline::new(*workload, depth, KEYS), Rng::new(1));
    let mut results: [(Cpu, Vec<u32>); 2] = Default::default();
    for _ in 0..ROUNDS {
        for ((port, pids), (cpu, took)) in sides.iter().zip(&mut results) {
            let mut lanes = Lanes::connect(*port, connections, false)?;
            lanes.drive(&mut pipeline, &mut rng, time / 4, &mut Vec::new())?;
            let before: Vec<Cpu> = pids.iter().map(|pid| Cpu::of(*pid)).collect::<Result<_>>()?;
            lanes.drive(&mut pipeline, &mut rng, time, took)?;
            for (pid, before) in pids.iter().zip(&before) {
                cpu.add(before, &Cpu::of(*pid)?);
            }
        }
    }
    let [(cpu, p50), (peer_cpu, peer_p50)] = results.map(|(cpu, mut took)| {
        took.sort_unstable();
        let ([micros, ..], median) = (cpu.micros(), took.get(took.len() / 2).copied().unwrap_or(0));
        (micros / (took.len() * depth) as f64, f64::from(median) / 1e3)
    });
    println!(
        "{name} {connections:>2} connections, pipeline {depth:>2}   CPU {cpu:>6.2} {peer_cpu:>6.2} µs {:.2}   p50 {p50:>7.1} {peer_p50:>7.1} µs {:.2}",
        cpu / peer_cpu,
        p50 / peer_p50
    );
    Ok(())
}
