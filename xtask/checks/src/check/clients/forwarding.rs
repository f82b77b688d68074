//! Clients without cluster support on the forwarding port.

use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::servers;
use larder_testing::{PATIENCE, Patience, Server};

use super::{Check, last_line, node, python, redis_benchmark, sentinel};
use crate::foreign::{self, DJANGO, JOBS};

/// Runs a check against a cluster of the program under test.
type Setting = fn(&str, Check) -> Result<String>;

/// The clients, which run only when `forwarding` is named.
pub const CHECKS: &[(&str, Setting, Check)] = &[
    ("forwarded-django", with_changes, |server| python(server, DJANGO, "django_forwarded.py")),
    ("forwarded-ioredis", with_changes, ioredis),
    ("forwarded-benchmark", with_changes, redis_benchmark),
    ("sentinel-redis-py", sentinel::with_failovers, sentinel::redis_py),
    ("sentinel-ioredis", sentinel::with_failovers, sentinel::ioredis),
    ("forwarded-bullmq", with_one_shard, |server| node(server, "bullmq.mjs")),
    ("forwarded-celery", with_one_shard, |server| python(server, JOBS, "celery_jobs.py")),
    ("forwarded-rq", with_one_shard, |server| python(server, JOBS, "rq_jobs.py")),
];

fn ioredis(server: &Server) -> Result<String> {
    let script = foreign::node_clients()?.join("ioredis_forwarded.mjs");
    last_line(Command::new("node").arg(script).arg(server.port.to_string()))
}

fn forwarded(entry: &Server) -> Result<u64> {
    Ok(entry.try_connect()?.try_field("forwarded_requests")?)
}

/// The entry node has no slots, so it forwards everything.
fn with_one_shard(subject: &str, check: Check) -> Result<String> {
    let [_owner, entry] = servers::one_shard(subject)?;
    check(&entry)
}

/// Three shards. While the client works, the last shard fails over and a thousand slots move from the second to the first. The key
/// `changed` then tells the client that it may stop.
fn with_changes(subject: &str, check: Check) -> Result<String> {
    let setup = servers::forwarding_setup(subject).option("forward-split-transactions", "yes");
    let mut cluster = setup.cluster(3, 1).try_start()?;
    let [entry, source, _, _, _, replica] = cluster.nodes.as_mut_slice() else {
        bail!("six nodes")
    };
    let (mut target, mut source, mut replica) =
        (entry.try_connect()?, source.try_connect()?, replica.try_connect()?);
    entry.port = servers::open_forwarding_port(entry)?;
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
            replica.try_ask("CLUSTER FAILOVER")?;
            until("the failover", &mut || {
                Ok(replica.try_ask("INFO replication")?.contains("role:master"))
            })?;
            let id = target.try_ask("CLUSTER MYID")?.text();
            source.try_ask([
                "CLUSTER",
                "MIGRATESLOTS",
                "SLOTSRANGE",
                "5461",
                "6460",
                "NODE",
                &id,
            ])?;
            until("the slot move", &mut || {
                Ok(target.try_ask("CLUSTER NODES")?.contains(" 0-6460"))
            })?;
            ensure!(!client.is_finished(), "the client ended before the cluster had changed");
            Ok(())
        };
        let changed = change();
        entry.try_ask("SET changed 1")?;
        let said = client.join().ok().context("the check panicked")??;
        changed.map(|()| said)
    })
}
