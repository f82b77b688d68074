//! The client's background task: keeps the map of the servers and the replicas' lag up to date. It ends with the
//! last clone of its client.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::client::Inner;
use crate::config::Config;
use crate::discovery::{Found, discover};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::replicas::{LagMonitor, clock};
use crate::topology::Topology;

/// Redirects in a burst ask for one refresh.
const REST: Duration = Duration::from_millis(50);
/// After so many refreshes in which newer epochs outvoted every answer, the cluster must have been set up anew.
const OUTDONE_MAX: u32 = 3;
/// Lag is watched while reads from replicas were asked for within this time.
const LAG_WATCHED: u64 = 10_000;

/// Starts the tasks of a client.
pub(crate) fn start(inner: &Arc<Inner>) {
    tokio::spawn(keep_map(Arc::downgrade(inner)));
    tokio::spawn(keep_lag(Arc::downgrade(inner)));
}

async fn keep_map(client: Weak<Inner>) {
    let mut outdone = 0;
    let mut next = Instant::now();
    loop {
        let Some(inner) = client.upgrade() else { return };
        let wait = next.saturating_duration_since(Instant::now()).min(Duration::from_secs(1));
        // Looks up every second whether the client is still there.
        let wanted = timeout(wait, inner.wanted.notified()).await.is_ok();
        if !wanted && Instant::now() < next {
            continue;
        }
        let found = refresh(&inner, outdone >= OUTDONE_MAX).await;
        inner.counters.refreshes.add(1);
        let error = match found {
            Ok(older) => {
                outdone = if older { outdone + 1 } else { 0 };
                None
            }
            Err(error) => {
                tracing::warn!(%error, "cannot ask any server for the others");
                Some(error)
            }
        };
        let failed = error.is_some();
        inner.refreshed.send_modify(|state| *state = (state.0 + 1, error));
        // Clients that started together do not go on asking together.
        let every = inner.config.refresh.mul_f64(0.75 + inner.unit() / 2.0);
        next = Instant::now() + if failed { every.min(Duration::from_millis(500)) } else { every };
        drop(inner);
        sleep(REST).await;
    }
}

/// Asks the servers and takes over what they say. Tells whether they said less than was known.
async fn refresh(inner: &Arc<Inner>, forget: bool) -> Result<bool> {
    let topology = inner.topology.load_full();
    let known = if forget && topology.cluster { Vec::new() } else { topology.claims() };
    let nodes = candidates(inner, &topology);
    let Found { cluster, shards, outdone, names } = discover(&inner.config, &nodes, known).await?;
    *inner.host_names.lock() = names;
    let map = Topology::new(cluster, &shards, |address| inner.node(address));
    if map.shards.is_empty() {
        return Err(Error::config("the servers have no slots"));
    }
    for node in map.nodes() {
        node.set_must_lead(false);
    }
    if !cluster && let Some(shard) = map.shards.first() {
        shard.primary.set_must_lead(true);
    }
    let map = Arc::new(map);
    let before = inner.topology.swap(map.clone());
    let changed = map.changed_since(&before);
    for slot in &changed {
        inner.slot_changed(*slot);
    }
    if !changed.is_empty() {
        let primaries = map.shards.len();
        tracing::info!(slots = changed.len(), primaries, cluster, "slots have other primaries");
    }
    // Servers that are gone from the map keep their handle while somebody uses it.
    let seeds = &inner.config.servers;
    inner.nodes.lock().retain(|node| {
        let used = map.nodes().any(|it| Arc::ptr_eq(it, node));
        used || seeds.contains(&node.address) || Arc::strong_count(node) > 1
    });
    Ok(outdone)
}

/// The nodes to ask: known nodes in random order, then those of the configuration.
fn candidates(inner: &Arc<Inner>, topology: &Topology) -> Vec<Arc<Node>> {
    if let Some(sentinel) = &inner.config.sentinel {
        let mut config = Config::clone(&inner.config);
        config.user = sentinel.user.clone();
        config.password = sentinel.password.clone();
        config.login_word = None;
        config.database = 0;
        let config = Arc::new(config);
        let node =
            |address: &Arc<str>| Node::new(address.clone(), config.clone(), inner.counters.clone());
        return inner.config.servers.iter().map(node).collect();
    }
    let mut nodes: Vec<Arc<Node>> = topology.nodes().cloned().collect();
    if topology.cluster {
        // Those that answer now come first: a dead one costs a time-out.
        nodes.sort_by_key(|node| (!node.is_open(), inner.random()));
    }
    for address in &inner.config.servers {
        if nodes.iter().all(|node| node.address != *address) {
            nodes.push(inner.node(address));
        }
    }
    nodes
}

async fn keep_lag(client: Weak<Inner>) {
    let mut monitor = LagMonitor::default();
    loop {
        let Some(inner) = client.upgrade() else { return };
        let bound = Duration::from_millis(inner.lag.load(Ordering::Relaxed));
        let asked = inner.lag_asked.load(Ordering::Relaxed);
        let watched = asked > 0 && clock().saturating_sub(asked) < LAG_WATCHED;
        let topology = inner.topology.load_full();
        if watched && !topology.shards.is_empty() {
            let patience = inner.config.timeout;
            monitor.look(&topology, patience, inner.config.zone.is_some());
        }
        drop((inner, topology));
        let often = Duration::from_millis(20)..=Duration::from_millis(500);
        sleep((bound / 4).clamp(*often.start(), *often.end())).await;
    }
}
