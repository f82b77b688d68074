//! What no-loss mode costs: a shard of three nodes with the mode and one without, in alternating slices, and Valkey with `WAIT`.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::{Subject, servers};
use larder_testing::{Client, Peer, Server};

use super::load::{Lanes, Pipeline};
use super::{Total, preload, slices, workloads};
use crate::foreign;

const KEYS: u64 = 10_000;
const SET: &[&str] = &["SET", "written", "value"];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The length of each measurement.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
}

/// Runs it: `--seconds T` for each figure of each side.
pub fn run(args: &Args) -> Result<()> {
    let turns = slices(args.seconds);
    let subject = args.subject.measured()?;
    let shards = [shard(&subject, &["--no-loss"])?, shard(&subject, &[])?];
    let [with, without] = shards.each_ref().map(|nodes| nodes.first().context("a primary"));
    let primaries = [with?, without?];
    primaries.iter().try_for_each(|primary| preload(primary, KEYS, "SET key: VALUE"))?;

    let [[with, ..], [without, ..]] = under_load(primaries, "set", turns)?;
    println!(
        "SET at pipeline 16: {with:.0}/s with the mode, {without:.0}/s without; ratio {:.2} (at least 0.7)",
        with / without
    );
    let [[.., with, _, _], [.., without, _, _]] = under_load(primaries, "get", turns)?;
    println!(
        "GET: {with:.3} us of CPU with the mode, {without:.3} us without; ratio {:.2} (at most 1.1)",
        with / without
    );

    let (valkey, _replicas) = valkey()?;
    let [with, waited] =
        latencies([(primaries[0], &[SET]), (&valkey, &[SET, &["WAIT", "1", "0"]])], turns)?;
    println!(
        "A lone SET: {with:.0} us with the mode, {waited:.0} us with WAIT 1 on Valkey; ratio {:.2} (at most 1)",
        with / waited
    );

    let ends = &AtomicBool::new(false);
    let [with, without] = std::thread::scope(|scope| {
        for primary in primaries {
            scope.spawn(move || -> Result<()> {
                let mut client = primary.try_connect()?;
                while !ends.load(Ordering::Acquire) {
                    client.try_ask(SET)?;
                }
                Ok(())
            });
        }
        let medians = latencies(
            primaries.map(|primary| (primary, &[&["GET", "quiet"] as &[_]] as &[_])),
            turns,
        );
        ends.store(true, Ordering::Release);
        medians
    })?;
    println!(
        "A lone GET beside a writer of another key: {with:.0} us with the mode, {without:.0} us without"
    );
    Ok(())
}

/// Three nodes, the primary first.
fn shard(subject: &str, options: &[&str]) -> Result<Vec<Server>> {
    let own = ["--cluster-enabled", "yes", "--workers", "1", "--repl-diskless-sync-delay", "0"];
    let mut nodes: Vec<Server> =
        (0..3).map(|_| servers::start(subject, &own)).collect::<Result<_>>()?;
    let mut create = Command::new(subject);
    create.args(["cluster", "create", "--replicas", "2", "--yes"]).args(options);
    create.args(options.is_empty().then_some("--no-keepers"));
    let output =
        create.args(nodes.iter().map(|node| format!("127.0.0.1:{}", node.port))).output()?;
    ensure!(output.status.success(), "{output:?}");
    nodes.sort_by_cached_key(|node| !replication(node).contains("role:master"));
    Ok(nodes)
}

fn replication(node: &Server) -> String {
    node.try_ask("INFO replication").map(|info| info.text()).unwrap_or_default()
}

fn valkey() -> Result<(Server, [Server; 2])> {
    let setup = servers::setup(&foreign::peer(Peer::Valkey91)?);
    let primary = setup.try_start()?;
    let replicas = [setup.try_start_replica_of(&primary)?, setup.try_start_replica_of(&primary)?];
    Ok((primary, replicas))
}

fn under_load(primaries: [&Server; 2], name: &str, turns: u64) -> Result<[[f64; 7]; 2]> {
    let workload = workloads(name)?.pop().context("a workload")?;
    let (mut pipeline, mut rng) = (Pipeline::new(workload, 16, KEYS), Rng::new(1));
    let [one, other] = primaries.map(|primary| Lanes::connect(primary.port, 50, false));
    let mut sides = [(one?, Total::default()), (other?, Total::default())];
    for _ in 0..turns {
        for (primary, (lanes, total)) in primaries.iter().zip(&mut sides) {
            total.slice(primary, lanes, &mut pipeline, &mut rng)?;
        }
    }
    let [one, other] = sides.map(|(_, total)| total.figures(16));
    Ok([one?.0, other?.0])
}

/// For each server, the median microseconds of its commands, which are sent in one write.
fn latencies(sides: [(&Server, &[&[&str]]); 2], turns: u64) -> Result<[f64; 2]> {
    let [one, other] = sides.map(|(server, _)| server.try_connect());
    let mut all: [(Client, Vec<Duration>); 2] = [(one?, Vec::new()), (other?, Vec::new())];
    for _ in 0..turns {
        for ((_, commands), (client, took)) in sides.iter().zip(&mut all) {
            for _ in 0..100 {
                let begun = Instant::now();
                client.try_pipeline(*commands)?;
                took.push(begun.elapsed());
            }
        }
    }
    Ok(all.map(|(_, mut took)| {
        took.sort_unstable();
        took.get(took.len() / 2).map_or(0.0, |median| median.as_secs_f64() * 1e6)
    }))
}
