//! `larder up --shards 1 --replicas 2 --no-loss`: a client that knows no cluster counts on the forwarding ports, while the
//! primary is killed again and again.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use larder_checks::Subject;
use larder_testing::{Client, Patience, Reply, Server, free_ports};

const NODES: u16 = 3;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// How often the primary is killed.
    #[arg(long, default_value_t = 20)]
    kills: u32,
}

/// Runs it: `--kills N`.
pub fn run(args: &Args) -> Result<()> {
    let kills = args.kills;
    let (port, forward) = (free_ports(NODES), free_ports(NODES));
    let line =
        format!("up --shards 1 --replicas 2 --no-loss --port {port} --forward-port {forward}");
    let mut command = Command::new(args.subject.tested());
    command.args(line.split(' ')).stdout(Stdio::piped());
    let mut up = Server::launch_cluster(command, port)?;
    let output = up.child.stdout.take().context("its output is not piped")?;
    // Until it is ready, `up` takes the end of a node for a failed start.
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);
    ensure!(lines.any(|line| line.starts_with("Ready after")), "larder up has ended");
    std::thread::spawn(|| lines.count());
    let (last, ends) = (AtomicI64::new(0), AtomicBool::new(false));
    let unknown = std::thread::scope(|scope| {
        let counter = scope.spawn(|| count(forward, &last, &ends));
        let killed = (0..=kills).try_for_each(|round| {
            let (before, mut patience) =
                (last.load(Ordering::Acquire), Patience::of(Duration::from_secs(60)));
            let pid = primary_of_whole_shard(port)?;
            while last.load(Ordering::Acquire) < before + 20 && !counter.is_finished() {
                ensure!(patience.nap(Duration::from_millis(20)), "the counter stands still");
            }
            if round < kills {
                larder_testing::signal(pid.parse()?, "-KILL")?;
            }
            Ok(())
        });
        ends.store(true, Ordering::Release);
        let unknown = counter.join().map_err(|_| anyhow!("the client panicked"))??;
        killed.map(|()| unknown)
    })?;
    println!(
        "{kills} kills: counted to {last:?}; no increment lost or doubled, {unknown} with an unknown outcome"
    );
    Ok(())
}

/// Waits until all nodes are members, and returns the process ID of the primary.
fn primary_of_whole_shard(first: u16) -> Result<String> {
    let mut patience = Patience::of(Duration::from_secs(90));
    loop {
        let info = |port| {
            Client::try_to(port)?.try_ask("INFO server replication cluster").map(|it| it.text())
        };
        let infos: Vec<String> =
            (first..first + NODES).filter_map(|port| info(port).ok()).collect();
        let members = infos.iter().filter(|info| info.contains("no_loss_in_sync:1")).count();
        let primary = infos.iter().find(|info| info.contains("role:master"));
        let pid =
            primary.and_then(|info| info.lines().find_map(|line| line.strip_prefix("process_id:")));
        if let Some(pid) = pid.filter(|_| members == usize::from(NODES)) {
            return Ok(pid.to_owned());
        }
        ensure!(patience.nap(Duration::from_millis(50)), "the shard does not become whole");
    }
}

/// Returns how many increments ended with a closed connection. Only those may or may not count.
fn count(first: u16, last: &AtomicI64, ends: &AtomicBool) -> Result<i64> {
    let (mut unknown, mut open) = (0, 0);
    for port in (first..first + NODES).cycle().take_while(|_| !ends.load(Ordering::Acquire)) {
        let Ok(mut client) = Client::try_to(port) else { continue };
        while !ends.load(Ordering::Acquire) {
            match client.try_ask_any("INCR counter") {
                Ok(Reply::Integer(value)) => {
                    let step = value - last.swap(value, Ordering::AcqRel);
                    ensure!(
                        (1..=1 + open).contains(&step),
                        "a step of {step} to {value}, after {open} unknown outcomes"
                    );
                    open = 0;
                }
                Ok(_) => {}
                Err(_) => {
                    (unknown, open) = (unknown + 1, open + 1);
                    break;
                }
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    Ok(unknown)
}
