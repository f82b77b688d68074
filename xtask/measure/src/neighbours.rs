//! `cargo xtask measure neighbours`: the latency of one client's GETs while a second client floods the owner, a third runs slow scripts and
//! a fourth waits at the commit gate. All four use the forwarding port of another node, or all four the owner's own port.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Client, Server, until};

const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(2);
/// Takes 100 ms.
const SLOW: &str = "local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end \
                    local over = now() + 1e5 while now() < over do for _ = 1, 1e4 do end end";
/// The slot of the keys that fill the entry node.
const FILLED_SLOT: &str = "15495";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
}

/// Prints the percentiles of both ports, and fails if a key was evicted.
pub fn run(args: &Args) -> Result<()> {
    let [owner, entry] = servers::one_shard(&args.subject.measured()?)?;
    prepare(&owner, &entry)?;
    let mut latencies = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (node, took) in [&entry, &owner].into_iter().zip(&mut latencies) {
            measure(node.port, took)?;
        }
    }
    for took in &mut latencies {
        took.sort_unstable();
    }
    println!("GET beside three careless clients: forwarded, on the owner's port, and their ratio.");
    for (name, share) in [("p50", 500), ("p99", 990), ("p99.9", 999)] {
        let [forwarded, direct] =
            latencies.each_ref().map(|took| took[took.len() * share / 1000].as_secs_f64() * 1e6);
        println!("{name:<6} {forwarded:>8.0} {direct:>8.0} µs {:.2}", forwarded / direct);
    }
    for node in [&entry, &owner] {
        let stats = node.try_ask("INFO stats")?.text();
        ensure!(
            stats.contains("evicted_keys:0\r"),
            "the node on port {} has evicted keys",
            node.port
        );
    }
    println!("No key was evicted.");
    Ok(())
}

/// Gives both nodes `maxmemory 100mb` and the entry node 20 MB of keys, and makes the owner's writes wait for its disk.
fn prepare(owner: &Server, entry: &Server) -> Result<()> {
    let (mut direct, mut forwarded) = (owner.try_connect()?, entry.try_connect()?);
    let nodes = direct.try_ask("CLUSTER NODES")?.text();
    let other = nodes.lines().find(|line| !line.contains("myself")).context("the entry node")?;
    let id = other.split(' ').next().unwrap_or_default();
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", FILLED_SLOT, FILLED_SLOT, "NODE", id];
    until("the move begins", || direct.try_ask(words).is_ok());
    until("the slot has moved", || {
        direct.try_ask_any("GET a").is_ok_and(|reply| reply.as_error().is_some())
    });
    for client in [&mut direct, &mut forwarded] {
        client.try_ask("CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru")?;
    }
    direct.try_ask("CONFIG SET appendonly yes appendfsync always")?;
    for key in 0..200 {
        forwarded.try_ask(["SETRANGE", &format!("{{a}}{key}"), "99999", "x"])?;
    }
    direct.try_ask("SETRANGE large 999999 x")?;
    direct.try_ask(["SET", "small", &"y".repeat(100)])?;
    Ok(())
}

fn measure(port: u16, took: &mut Vec<Duration>) -> Result<()> {
    let is_over = &AtomicBool::new(false);
    let repeat = |words: &[&str]| {
        let mut client = Client::try_to(port)?;
        while !is_over.load(Ordering::Relaxed) {
            client.try_ask(words)?;
        }
        anyhow::Ok(())
    };
    let flood = || {
        while !is_over.load(Ordering::Relaxed) {
            let mut client = Client::try_to(port)?;
            client.try_send_all(["GET large"; 256])?;
            thread::sleep(Duration::from_millis(250));
        }
        anyhow::Ok(())
    };
    let mut read = || {
        let (mut client, begun) = (Client::try_to(port)?, Instant::now());
        while begun.elapsed() < ROUND {
            let sent = Instant::now();
            client.try_ask("GET small")?;
            took.push(sent.elapsed());
            // Without a pause, the many fast requests between two stalls would hide the stalls.
            thread::sleep(Duration::from_millis(1));
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let others = [
            scope.spawn(flood),
            scope.spawn(|| repeat(&["EVAL", SLOW, "1", "scripted"])),
            scope.spawn(|| repeat(&["INCR", "gated"])),
        ];
        let result = read();
        is_over.store(true, Ordering::Relaxed);
        for other in others {
            other.join().ok().context("a client has panicked")??;
        }
        result
    })
}
