//! What copying to a replica costs: a full synchronisation beside redis-server's, in seconds and bytes, and what a
//! replica of our kind is sent that was away for longer than the backlog lasts while one key in a hundred changed.
//! It measures from outside: INFO.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use larder_base::rng::Rng;
use larder_checks::{Subject, servers};
use larder_testing::Client;

use crate::foreign;
use crate::saving::set;
use crate::stall::{Request, exchange, request};

const BATCH: usize = 500;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The server to compare with.
    #[arg(long, default_value = "redis-server", value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: String,
    /// The number of keys.
    #[arg(long, default_value_t = 5_000_000)]
    keys: usize,
}

/// Measures and prints.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.measured()?;
    for program in [&subject, &args.peer] {
        measure(program, args.keys, *program == subject).with_context(|| program.clone())?;
    }
    Ok(())
}

/// Waits until the replica follows the stream and has all of it; the seconds since `begun`.
fn until_linked(primary: &mut Client, replica: &mut Client, begun: Instant) -> Result<f64> {
    while begun.elapsed() < Duration::from_secs(120) {
        let link: String = replica.try_info("replication")?.parse("master_link_status")?;
        if link == "up" {
            let sent: u64 = primary.try_info("replication")?.parse("master_repl_offset")?;
            let has: u64 = replica.try_info("replication")?.parse("slave_repl_offset")?;
            if has >= sent {
                return Ok(begun.elapsed().as_secs_f64());
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    bail!("the replica does not get there")
}

fn equal(a: &mut Client, b: &mut Client) -> Result<()> {
    if a.try_ask("DEBUG DIGEST")? != b.try_ask("DEBUG DIGEST")? {
        bail!("the copies differ");
    }
    Ok(())
}

fn measure(program: &str, keys: usize, is_ours: bool) -> Result<()> {
    let backlog = ["--repl-backlog-size", "1mb", "--repl-diskless-sync-delay", "0"];
    let workers: &[&str] = if is_ours { &["--workers", "1"] } else { &[] };
    let options = [&backlog[..], workers].concat();
    let (primary, replica) =
        (servers::start(program, &options)?, servers::start(program, &options)?);
    let (mut one, mut other) = (primary.try_connect()?, replica.try_connect()?);
    for first in (0..keys).step_by(BATCH) {
        let batch: Vec<Request> =
            (first..first + BATCH).map(|number| set(number as u64, 0)).collect();
        exchange(&mut one, &batch)?;
    }
    // Counted on the replica: a primary of Redis 8 leaves out what its child process sends.
    let received =
        |client: &mut Client| client.try_info("stats")?.parse::<u64>("total_net_repl_input_bytes");
    let port = primary.port.to_string();
    let follow = request(&["REPLICAOF", "127.0.0.1", &port]);
    let (begun, before) = (Instant::now(), received(&mut other)?);
    exchange(&mut other, std::slice::from_ref(&follow))?;
    let full_seconds = until_linked(&mut one, &mut other, begun)?;
    let full = received(&mut other)? - before;
    equal(&mut one, &mut other)?;
    let name = program.rsplit('/').next().unwrap_or(program);
    println!("{name:<14} full synchronisation of {keys} keys: {full_seconds:.2} s, {full} bytes");
    // Away: it follows somebody who is not there.
    exchange(
        &mut other,
        &[request(&["REPLICAOF", "127.0.0.1", &larder_testing::free_port().to_string()])],
    )?;
    std::thread::sleep(Duration::from_millis(200));
    let mut rng = Rng::new(11);
    for _ in (0..keys / 100).step_by(BATCH) {
        let batch: Vec<Request> = (0..BATCH).map(|_| set(rng.below(keys as u64), 1)).collect();
        exchange(&mut one, &batch)?;
    }
    let (begun, before) = (Instant::now(), received(&mut other)?);
    exchange(&mut other, &[follow])?;
    let seconds = until_linked(&mut one, &mut other, begun)?;
    let bytes = received(&mut other)? - before;
    equal(&mut one, &mut other)?;
    println!(
        "{name:<14} after 1 % changed beyond the backlog: {seconds:.2} s, {bytes} bytes, {:.2} % of a full one",
        bytes as f64 / full.max(1) as f64 * 100.0
    );
    Ok(())
}
