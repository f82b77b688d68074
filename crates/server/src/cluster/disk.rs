//! What the state of this node's disk means for its part in the cluster.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::replication::SyncState;
use larder_engine::restrictions::Restriction;

use super::host::ClusterHost;
use super::settings::syncs_every_write;
use crate::durability::aof_log::wake_waiting;
use crate::system::clock::now;

/// A disk that takes less for nodes.conf, and shows no other sign of a fault, may only be slow.
const SLOW_MS_MAX: i64 = 3000;

/// For how many milliseconds the disk has kept writes from being acknowledged.
pub(super) fn fault_ms(server: &dyn ClusterHost) -> Option<i64> {
    let (durability, config) = (server.durability(), server.node().config());
    let needs_snapshot = config.stop_writes_on_bgsave_error && !config.save.is_empty();
    let error = &server.cluster().disk_error;
    error.set(durability.gate.is_failing() || needs_snapshot && durability.saves.have_failed());
    error.lasts(0).max(durability.aof.hangs_ms())
}

/// Whether nodes.conf cannot be written, or not in time for an election.
pub(super) fn cannot_save(server: &dyn ClusterHost) -> bool {
    let timeout = server.node().config().cluster_node_timeout;
    server.cluster().saver.is_stuck(timeout.cast_signed().max(SLOW_MS_MAX))
}

/// Whether this replica is in sync; `None` on a primary, and outside a cluster.
pub fn sync_state(server: &dyn ClusterHost) -> Option<SyncState> {
    let state = server.cluster().core.lock().as_ref()?.sync_state()?;
    // The core gets no reports while the bus waits for the disk.
    Some(if cannot_save(server) { SyncState::BadDisk } else { state })
}

/// Keeps the marker that lets this replica revive its shard after a restart. The bus thread cannot do that, because it may be waiting
/// for the same disk.
pub fn review_marker(server: &dyn ClusterHost) {
    let cluster = server.cluster();
    let has_aof = server.durability().durable().is_some() && !server.durability().gate.is_failing();
    match sync_state(server).filter(|_| has_aof && cluster.has_keepers()) {
        // Only the keepers know whether the primary goes on without this replica.
        Some(SyncState::Disconnected) => {}
        state => cluster.saver.set_marker(state == Some(SyncState::InSync)),
    }
}

/// Whether the disk has failed so recently that a replica may still be about to take over.
#[cold]
pub fn expects_handover(server: &dyn ClusterHost) -> bool {
    /// A handover begins after two thirds of the node timeout, and at least 2 s.
    const WAIT_MS_MIN: u64 = 3000;
    let (table, timeout) = (server.cluster().table(), server.node().config().cluster_node_timeout);
    let own = table.myself().map(|node| node.id);
    own.is_some()
        && table.nodes.iter().any(|node| node.primary == own && !node.is_failed)
        && fault_ms(server).is_some_and(|ms| ms.unsigned_abs() < timeout.max(WAIT_MS_MIN))
}

/// Whether writes run although the disk fails, because the replica that is about to take over keeps them. They must not if their
/// replies would wait for this node's disk, since their clients would then never learn the outcome.
pub fn relies_on_replica(server: &dyn ClusterHost) -> bool {
    server.engine().restrictions.has(Restriction::Draining)
        && server.cluster().is_draining(now())
        && !syncs_every_write(&server.node().config())
        && !server.durability().gate.needs_disk()
}

/// Makes new blocking pops wait until then; `None` ends that.
pub fn hold_pops(server: &dyn ClusterHost, until: Option<Millis>) {
    server.cluster().drains_until.store(until.map_or(0, Millis::get), Ordering::Relaxed);
    server.engine().restrictions.set(Restriction::Draining, until.is_some());
}

/// Lets the replies that wait for a late disk leave until then, because a replica takes over.
pub(super) fn release_replies(server: &dyn ClusterHost, until: Millis) {
    let gate = &server.durability().gate;
    gate.hand_over_until(until);
    wake_waiting(server.node(), gate);
}

/// Whether this node has dropped out of its cluster because it cannot save nodes.conf. It learns of
/// no failover meanwhile, so its clients must go to another node.
pub fn has_dropped_out(server: &dyn ClusterHost) -> bool {
    const FAULTY_MS_MAX: i64 = 200;
    let cluster = server.cluster();
    cluster
        .saving
        .lasts(FAULTY_MS_MAX)
        .is_some_and(|ms| ms >= SLOW_MS_MAX || fault_ms(server).is_some())
        && !cluster.is_before_deadline(now())
}
