//! `cargo xtask measure forward-cost`: what a forwarded GET costs beside nutcracker with a Redis behind it, and what a local key costs on
//! the forwarding and reader ports beside the usual port. The sides take turns, so that both meet the same machine.
//! `--peer PROGRAM` compares with another build of Larder in place of nutcracker.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use larder_base::rng::Rng;
use larder_checks::{Subject, servers};
use larder_testing::{Client, Folder, Peer, Server, free_port, until};

use super::compare::cpu::Cpu;
use super::compare::load::{Lanes, Pipeline, WORKLOADS};
use crate::foreign;

const KEYS: u64 = 10_000;
const ROUNDS: u32 = 5;

/// A port, and the processes that serve it.
type Side = (u16, Vec<u32>);

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The length of each measurement.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Another build of Larder, in place of nutcracker.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Option<String>,
}

/// Prints one line for each load.
pub fn run(args: &Args) -> Result<()> {
    let time = Duration::from_secs_f64(args.seconds) / ROUNDS;
    let [owner, entry] = servers::one_shard(&args.subject.measured()?)?;
    fill(&owner)?;
    let forwarded: Side = (entry.port, vec![entry.child.id(), owner.child.id()]);
    let beside = |peer: Side| {
        println!(
            "A forwarded GET: Larder, the peer, and their ratio. CPU is that of all processes."
        );
        let sides = [forwarded.clone(), peer];
        let loads = [(1, 1), (50, 1), (1, 16), (50, 16)];
        loads.into_iter().try_for_each(|load| compare(&sides, ["get"; 2], load, time))
    };
    if let Some(program) = &args.peer {
        let [owner, entry] = servers::one_shard(program)?;
        fill(&owner)?;
        beside((entry.port, vec![entry.child.id(), owner.child.id()]))?;
    } else {
        let (redis, folder) =
            (servers::start(&foreign::peer(Peer::Redis74)?, &[])?, Folder::new("nutcracker"));
        let proxy = nutcracker(&folder, redis.port)?;
        fill(&redis)?;
        beside((proxy.port, vec![proxy.child.id(), redis.child.id()]))?;
    }
    let mut client = owner.try_connect()?;
    for key in 0..KEYS {
        client.try_ask([
            "CACHE.SET",
            &format!("ent:{key:012}"),
            &"y".repeat(100),
            "TTL",
            "3600000",
        ])?;
    }
    println!("Forwarded: CACHE.GET with WAIT, GET, and their ratio.");
    for load in [(50, 1), (50, 16)] {
        compare(&[forwarded.clone(), forwarded.clone()], ["cache-get", "get"], load, time)?;
    }
    println!("A local key: the forwarding port, the usual port, and their ratio.");
    let local = [servers::open_forwarding_port(&owner)?, owner.port]
        .map(|port| (port, vec![owner.child.id()]));
    for (name, depth) in [("get", 1), ("get", 16), ("set", 1), ("set", 16)] {
        compare(&local, [name; 2], (50, depth), time)?;
    }
    compare_reader(&args.subject.measured()?, time)
}

fn compare_reader(program: &str, time: Duration) -> Result<()> {
    println!(
        "A local key: the reader port of a replica, the usual port of its primary, and their ratio."
    );
    let port = free_port();
    let setup = servers::forwarding_setup(program).cluster(1, 1);
    let nodes = setup.node(1, |node| node.option("reader-port", port)).try_start()?;
    fill(&nodes[0])?;
    nodes.try_settled()?;
    let sides = [(port, vec![nodes[1].child.id()]), (nodes[0].port, vec![nodes[0].child.id()])];
    [1, 16].into_iter().try_for_each(|depth| compare(&sides, ["get"; 2], (50, depth), time))
}

fn fill(server: &Server) -> Result<()> {
    let mut client = server.try_connect()?;
    for key in 0..KEYS {
        client.try_ask(["SET", &format!("key:{key:012}"), &"y".repeat(100)])?;
    }
    Ok(())
}

fn nutcracker(folder: &Folder, backend: u16) -> Result<Server> {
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
    let proxy =
        Server::launch(command, port).context("nutcracker does not start (Debian: nutcracker)")?;
    until("nutcracker listens", || Client::try_to(port).is_ok());
    Ok(proxy)
}

fn compare(
    sides: &[Side; 2],
    names: [&str; 2],
    (connections, depth): (usize, usize),
    time: Duration,
) -> Result<()> {
    let ([name, _], mut rng) = (names, Rng::new(1));
    let mut results: [(Cpu, Vec<u32>); 2] = Default::default();
    for _ in 0..ROUNDS {
        for (((port, pids), name), (cpu, took)) in sides.iter().zip(names).zip(&mut results) {
            let workload = WORKLOADS.iter().find(|it| it.name == name).context("a workload")?;
            let mut pipeline = Pipeline::new(*workload, depth, KEYS);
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
