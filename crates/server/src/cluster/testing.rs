//! Stands in for the bus thread in tests that write their own routing tables.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_cluster::routing::RoutingTable;

use super::host::ClusterHost;
use super::slots;

/// Lets a node serve by this table for ever. Returns false if long work has to end first.
pub fn try_install(server: &dyn ClusterHost, table: &Arc<RoutingTable>) -> bool {
    let installed = server.node().exclusively_or_next(|states| {
        *server.cluster().newest.write() = Arc::clone(table);
        server.cluster().deadline.store(i64::MAX, Ordering::Relaxed);
        slots::reroute(server, states, Arc::clone(table));
    });
    installed.is_some()
}

/// Pauses writes as a planned failover does, or ends that pause.
pub fn pause_writes(server: &dyn ClusterHost, is_paused: bool) {
    let until = if is_paused { i64::MAX } else { 0 };
    server.cluster().paused_until.store(until, std::sync::atomic::Ordering::Relaxed);
}
