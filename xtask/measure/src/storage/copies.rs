//! The part `copies`: the data passes through a full sync, a snapshot with a restart, and a slot move.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_testing::{Patience, Server, try_settled};

use super::load::{self, Target, on_threads};
use super::{Bench, LONG_WAIT, field, slow_call};

const CLUSTER: &[&str] = &["--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no"];

/// Waits for a condition, and prints how long that took.
fn wait(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    let (began, mut patience) = (Instant::now(), Patience::of(LONG_WAIT));
    while !holds()? {
        ensure!(patience.nap(Duration::from_millis(50)), "{what} does not end");
    }
    println!("{what} took {:.1?}", began.elapsed());
    Ok(())
}

fn digest(server: &Server) -> Result<String> {
    slow_call(server, &["DEBUG", "DIGEST"])
}

fn compare(
    bench: &mut Bench,
    what: &str,
    server: &Server,
    found: &str,
    wanted: &str,
) -> Result<()> {
    bench.check(&format!("digest {what}"), found, wanted, found == wanted);
    bench.check_peak(what, server)
}

/// Compares the digests after each step, and verifies every value after the last.
pub fn run(bench: &mut Bench) -> Result<()> {
    let mut source = bench.start(CLUSTER)?;
    source.try_ask("CLUSTER ADDSLOTSRANGE 0 16383")?;
    try_settled([&source])?;
    load::fill(Target::resp(&source), &(0..bench.keys()).collect::<Vec<_>>())?;

    let replica = bench.start(&["--replicaof", "127.0.0.1", &source.port.to_string()])?;
    wait("the full sync", || Ok(field(&replica, "master_link_status")? == "up"))?;
    let digests = on_threads(2, |number| digest([&source, &replica][number]))?;
    let wanted = &digests[0];
    compare(bench, "after the full sync", &replica, &digests[1], wanted)?;
    drop(replica);

    source.try_ask("BGSAVE")?;
    wait("the snapshot", || Ok(field(&source, "rdb_bgsave_in_progress")? == "0"))?;
    ensure!(field(&source, "rdb_last_bgsave_status")? == "ok", "the snapshot has failed");
    bench.check_peak("of the source of both", &source)?;
    let began = Instant::now();
    source.restart()?;
    println!("the restart took {:.1?}", began.elapsed());
    compare(bench, "after the restart", &source, &digest(&source)?, wanted)?;

    let target = bench.start(CLUSTER)?;
    target.try_ask(["CLUSTER", "MEET", "127.0.0.1", &source.port.to_string()])?;
    try_settled([&source, &target])?;
    let id = target.try_ask("CLUSTER MYID")?.text();
    let line = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "16383", "NODE", &id];
    source.try_ask(line)?;
    wait("the slot move", || {
        let moves = source.try_ask("CLUSTER GETSLOTMIGRATIONS")?;
        let words = moves.texts();
        ensure!(!words.iter().any(|word| word == "failed"), "the move has failed: {words:?}");
        let nodes = target.try_ask("CLUSTER NODES")?.text();
        Ok(nodes.lines().any(|line| line.contains("myself") && line.ends_with("0-16383")))
    })?;
    bench.check_peak("of the source of the move", &source)?;
    compare(bench, "after the slot move", &target, &digest(&target)?, wanted)?;
    load::verify(Target::resp(&target), &vec![0; usize::try_from(bench.keys())?])
}
