//! Clients without cluster support on the forwarding port.

use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_testing::PATIENCE;

use super::{Check, last_line, node, python, redis_benchmark};
use crate::check::forwarding::{NODE_OPTIONS, one_shard, open_port};
use crate::cluster::Cluster;
use crate::foreign::{self, DJANGO, JOBS};
use crate::process::{Patience, Server};

/// Runs a check against a cluster of the program under test.
type Setting = fn(&str, Check) -> Result<String>;

/// The clients, which run only when `forwarding` is named.
pub const CHECKS: &[(&str, Setting, Check)] = &[
    ("forwarded-django", with_changes, |server| python(server, DJANGO, "django_forwarded.py")),
    ("forwarded-ioredis", with_changes, ioredis),
    ("forwarded-benchmark", with_changes, redis_benchmark),
    ("forwarded-bullmq", with_one_shard, |server| node(server, "bullmq.mjs")),
    ("forwarded-celery", with_one_shard, |server| python(server, JOBS, "celery_jobs.py")),
    ("forwarded-rq", with_one_shard, |server| python(server, JOBS, "rq_jobs.py")),
];

fn ioredis(server: &Server) -> Result<String> {
    let script = foreign::node_clients()?.join("ioredis_forwarded.mjs");
    last_line(Command::new("node").arg(script).arg(server.port.to_string()))
}

fn forwarded(entry: &Server) -> Result<u64> {
    let info = entry.connect()?.text(&["INFO", "stats"])?;
    let count = info.lines().find_map(|line| line.strip_prefix("forwarded_requests:"));
    Ok(count.context("no forwarded_requests")?.parse()?)
}

/// The entry node has no slots, so it forwards everything.
fn with_one_shard(subject: &str, check: Check) -> Result<String> {
    let [_owner, entry] = one_shard(subject)?;
    check(&entry)
}

/// Three shards. While the client works, the last shard fails over and a thousand slots move from the second to the first. The key
/// `changed` then tells the client that it may stop.
fn with_changes(subject: &str, check: Check) -> Result<String> {
    let options = [NODE_OPTIONS, &["--forward-split-transactions", "yes"]].concat();
    let mut cluster = Cluster::start(subject, &options)?;
    let [entry, source, _, _, _, replica] = cluster.nodes.as_mut_slice() else {
        bail!("six nodes")
    };
    let (mut target, mut source, mut replica) =
        (entry.connect()?, source.connect()?, replica.connect()?);
    entry.port = open_port(entry)?;
    let entry = &*entry;
    thread::scope(|scope| {
        let client = scope.spawn(move || check(entry));
        let until = |what: &str, holds: &mut dyn FnMut() -> Result<bool>| {
            // The client's packages may have to be installed first.
            let mut patience = Patience::of(5 * PATIENCE);
            while !holds()? {
                ensure!(patience.nap(Duration::from_millis(20)), "waited in vain: {what}");
            }
            Ok(())
        };
        let mut change = || -> Result<()> {
            until(
                "the client works",
                &mut || Ok(client.is_finished() || forwarded(entry)? > 1000),
            )?;
            replica.expect(&["CLUSTER", "FAILOVER"])?;
            until("the failover", &mut || {
                Ok(replica.text(&["INFO", "replication"])?.contains("role:master"))
            })?;
            let id = target.text(&["CLUSTER", "MYID"])?;
            source.expect(&[
                "CLUSTER",
                "MIGRATESLOTS",
                "SLOTSRANGE",
                "5461",
                "6460",
                "NODE",
                &id,
            ])?;
            until("the slot move", &mut || {
                Ok(target.text(&["CLUSTER", "NODES"])?.contains(" 0-6460"))
            })?;
            ensure!(!client.is_finished(), "the client ended before the cluster had changed");
            Ok(())
        };
        let changed = change();
        entry.connect()?.expect(&["SET", "changed", "1"])?;
        let said = client.join().ok().context("the check panicked")??;
        changed.map(|()| said)
    })
}
