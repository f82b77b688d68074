//! How far replicas lag, as a bound that holds: a replica that has the primary's offset of a moment has every
//! write acknowledged before that moment.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::command::cmd;
use crate::error::{Error, Result};
use crate::node::{Node, Purpose};
use crate::topology::Topology;
use crate::value::Value;

/// Offsets kept for each primary.
const SAMPLES_MAX: usize = 64;

/// Milliseconds since this process first asked, plus one: zero is before everything.
pub(crate) fn clock() -> u64 {
    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    millis(START.elapsed()).saturating_add(1)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Offsets of the primaries at known moments.
#[derive(Default)]
pub(crate) struct LagMonitor {
    /// By the address of the primary. The task that asks a shard holds its lock.
    samples: HashMap<Arc<str>, Arc<tokio::sync::Mutex<VecDeque<Sample>>>>,
    /// A missing right has been logged.
    warned: Arc<AtomicBool>,
}

/// Every write acknowledged before `at` lies below `offset` in the history `id`.
#[derive(Clone, Debug, PartialEq)]
struct Sample {
    at: u64,
    id: String,
    offset: u64,
}

impl LagMonitor {
    /// Asks all servers once and notes on each replica's node how far it has come. Each shard is asked by a task of its
    /// own, so that a server that hangs does not make the replicas of other shards look outdated.
    pub(crate) fn look(&mut self, topology: &Topology, patience: Duration, zones: bool) {
        self.samples.retain(|address, _| {
            topology.shards.iter().any(|shard| shard.primary.address == *address)
        });
        for shard in topology.shards.iter().filter(|shard| !shard.replicas.is_empty()) {
            let samples = self.samples.entry(shard.primary.address.clone()).or_default();
            let Ok(mut samples) = samples.clone().try_lock_owned() else { continue };
            let (primary, replicas) = (shard.primary.clone(), shard.replicas.clone());
            let warned = self.warned.clone();
            tokio::spawn(async move {
                let refused = sample(&primary, &replicas, &mut samples, patience).await;
                if let Some(error) = refused.filter(|_| !warned.swap(true, Ordering::Relaxed)) {
                    tracing::warn!(%error, "cannot use replicas: reads go to the primary");
                }
                for node in replicas.iter().chain([&primary]) {
                    if zones && node.zone.get().is_none() {
                        learn_zone(node, patience).await;
                    }
                }
            });
        }
    }
}

/// Asks the servers of one shard for their offsets. Returns a refusal that will not pass by itself, if there was one.
async fn sample(
    primary: &Arc<Node>,
    replicas: &[Arc<Node>],
    samples: &mut VecDeque<Sample>,
    patience: Duration,
) -> Option<Error> {
    let (at, mut errors) = (clock(), Vec::new());
    match offset(primary, Purpose::Shared, patience).await {
        Ok((id, offset)) => {
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(Sample { at, id, offset });
        }
        Err(error) => errors.push(error),
    }
    for replica in replicas {
        match offset(replica, Purpose::Reading, patience).await {
            Ok((id, offset)) => {
                let at = covered(samples, &id, offset).unwrap_or(0);
                replica.covered.fetch_max(at, Ordering::Relaxed);
            }
            Err(error) => errors.push(error),
        }
    }
    errors.into_iter().find(|error| matches!(error, Error::Login { .. }))
}

/// The last moment whose writes a replica at `offset` surely has.
fn covered(samples: &VecDeque<Sample>, id: &str, offset: u64) -> Option<u64> {
    let has = |sample: &&Sample| sample.id == id && sample.offset <= offset;
    samples.iter().rev().find(has).map(|sample| sample.at)
}

/// The name of a server's history and its place in it.
async fn offset(node: &Arc<Node>, purpose: Purpose, patience: Duration) -> Result<(String, u64)> {
    let text = info(node, purpose, "replication", patience).await?;
    let field = |name: &str| field(&text, name).unwrap_or_default();
    let own = if field("role") == "master" { "master_repl_offset" } else { "slave_repl_offset" };
    Ok((field("master_replid").to_owned(), field(own).parse().unwrap_or(0)))
}

async fn learn_zone(node: &Arc<Node>, patience: Duration) {
    if let Ok(text) = info(node, Purpose::Reading, "server", patience).await {
        // A server that names none keeps an empty one, and is not asked again.
        let zone = field(&text, "availability_zone").unwrap_or_default();
        node.zone.get_or_init(|| zone.into());
    }
}

async fn info(
    node: &Arc<Node>,
    purpose: Purpose,
    section: &str,
    patience: Duration,
) -> Result<String> {
    let deadline = Instant::now() + patience;
    let connection = node.connection(purpose, deadline).await?;
    match connection.send(&cmd("INFO").arg(section), deadline)?.await? {
        Value::Error(refusal) if refusal.code() == "NOPERM" => {
            Err(Error::missing_right(&node.address, "+info", &refusal))
        }
        text => text.into(),
    }
}

fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_covers_what_lies_below_its_offset() {
        let sample = |at, offset| Sample { at, id: "a".to_owned(), offset };
        let samples = VecDeque::from([sample(10, 100), sample(20, 200), sample(30, 200)]);
        assert_eq!(covered(&samples, "a", 99), None);
        assert_eq!(covered(&samples, "a", 150), Some(10));
        assert_eq!(covered(&samples, "a", 200), Some(30));
        assert_eq!(covered(&samples, "other", 500), None);
    }
}
