//! Times an import from Redis against a full sync between the same servers, and measures the tool's memory.

use std::time::Instant;

use anyhow::{Result, ensure};
use larder_checks::servers;
use larder_testing::{Client, Folder, Peer, Server};

use super::tool::Tool;
use super::{Setup, load};
use crate::foreign;

const PEAK_BYTES_MAX: u64 = 200_000_000;
/// With fewer keys, the tool's start outweighs the copy, and the times are only shown.
const TIMED_KEYS_MIN: usize = 1_000_000;
/// Each method, and how many full syncs it may take.
const METHODS: [(&str, f64); 2] = [("replica", 2.0), ("scan", 3.0)];

pub fn run(setup: &Setup) -> Result<()> {
    let folder = Folder::new("import-speed");

    let source = servers::start(&foreign::peer(Peer::Redis88)?, &[])?;
    // Returns the seconds and the tool's peak memory.
    let import = |method: &str, question: &str| -> Result<(f64, u64)> {
        let (target, begun) = (servers::start(&setup.server, &[])?, Instant::now());
        let mut tool = Tool::start(
            &setup.tool,
            &format!("import {} {} --method {method}", source.port, target.port),
            &folder,
        )?;
        tool.succeed()?;
        let seconds = begun.elapsed().as_secs_f64();
        ensure!(
            target.try_ask(question)?.text() == setup.keys.to_string(),
            "{question} differs after the import by {method}"
        );
        Ok((seconds, tool.peak_bytes))
    };
    let mut misses = Vec::new();
    let mut judge = |line: String, is_slow: bool, peak_bytes: u64| {
        let line = format!("{line}, {} MB", peak_bytes / 1_000_000);
        println!("{line}");
        misses.extend((is_slow || peak_bytes > PEAK_BYTES_MAX).then_some(line));
    };

    source.try_ask(format!("DEBUG POPULATE {} key 64", setup.keys))?;
    let sync = full_sync(setup, &source)?;
    println!("{} keys, full sync: {sync:.1} s", setup.keys);
    for (method, ratio_max) in METHODS {
        let (seconds, peak_bytes) = import(method, "DBSIZE")?;
        let is_slow = setup.keys >= TIMED_KEYS_MIN && seconds > ratio_max * sync;
        judge(
            format!("{method}: {seconds:.1} s, {:.2} times the full sync", seconds / sync),
            is_slow,
            peak_bytes,
        );
    }
    source.try_ask("FLUSHALL")?;
    load::store(
        &mut Client::try_to(source.port)?,
        (0..setup.keys).map(|number| format!("SADD large member:{number}")),
    )?;
    for (method, _) in METHODS {
        let (seconds, peak_bytes) = import(method, "SCARD large")?;
        judge(
            format!("a set of {} members by {method}: {seconds:.1} s", setup.keys),
            false,
            peak_bytes,
        );
    }
    ensure!(misses.is_empty(), "too slow or too large: {misses:?}");
    Ok(())
}

fn full_sync(setup: &Setup, source: &Server) -> Result<f64> {
    let (replica, begun) = (servers::start(&setup.server, &[])?, Instant::now());
    replica.try_ask(format!("REPLICAOF 127.0.0.1 {}", source.port))?;
    servers::wait_for(&replica, "INFO replication", "link_status:up")?;
    Ok(begun.elapsed().as_secs_f64())
}
