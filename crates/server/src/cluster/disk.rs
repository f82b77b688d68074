//! What the state of this node's disk means for its part in the cluster.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::replication::SyncState;
use larder_engine::restrictions::Restriction;

use super::host::ClusterHost;
use super::settings::syncs_every_write;
use crate::durability::aof_log::wake_waiting;
use crate::replication::primary::LinkState;
use crate::system::clock::now;
use larder_cluster::policy::{self, Disk};
use larder_cluster::timers::Timers;

fn state(server: &dyn ClusterHost) -> Disk {
    let (has_save_failed, saving_ms) = server.cluster().saver.trouble();
    let stalled_ms = server.cluster().saving.lasts(0);
    Disk { fault_ms: fault_ms(server), saving_ms, has_save_failed, stalled_ms }
}

fn timers(server: &dyn ClusterHost) -> Timers {
    Timers::new(server.node().config().cluster_node_timeout)
}

/// Whether nodes.conf or the AOF has found the disk full.
pub(super) fn is_full(server: &dyn ClusterHost) -> bool {
    let durability = server.durability();
    server.cluster().saver.is_disk_full()
        || durability.gate.is_failing() && durability.aof.status().is_disk_full
}

/// For how many milliseconds the disk has kept writes from being acknowledged.
pub fn fault_ms(server: &dyn ClusterHost) -> Option<i64> {
    let (durability, config) = (server.durability(), server.node().config());
    let needs_snapshot = config.stop_writes_on_bgsave_error && !config.save.is_empty();
    let error = &server.cluster().disk_error;
    error.set(durability.gate.is_failing() || needs_snapshot && durability.saves.have_failed());
    error.lasts(0).max(durability.aof.hangs_ms())
}

/// Whether nodes.conf cannot be written, or not in time for an election.
pub(super) fn cannot_save(server: &dyn ClusterHost) -> bool {
    state(server).cannot_save(timers(server))
}

/// Whether this replica is in sync; `None` on a primary, and outside a cluster.
pub fn sync_state(server: &dyn ClusterHost) -> Option<SyncState> {
    let state = server.cluster().core.lock().as_ref()?.sync_state()?;
    // The core gets no reports while the bus waits for the disk.
    Some(if cannot_save(server) { SyncState::BadDisk } else { state })
}

/// Keeps the marker that lets this node revive its shard after a restart. The bus thread cannot do that, because it may be waiting
/// for the same disk.
pub fn review_marker(server: &dyn ClusterHost) {
    let cluster = server.cluster();
    let has_aof = server.durability().durable().is_some() && !server.durability().gate.is_failing();
    let is_linked = server.replication().state().link == LinkState::Connected;
    if let Some(wanted) =
        policy::wants_marker(sync_state(server), is_linked, has_aof && cluster.has_keepers())
    {
        cluster.saver.set_marker(wanted);
    }
}

/// Whether the disk has failed so recently that a replica may still be about to take over.
#[cold]
pub fn expects_handover(server: &dyn ClusterHost) -> bool {
    let table = server.cluster().table();
    let own = table.myself().map(|node| node.id);
    own.is_some()
        && table.nodes.iter().any(|node| node.primary == own && !node.is_failed)
        && state(server).may_cause_handover(timers(server))
}

/// Whether writes run although the disk fails, because the replica that is about to take over keeps them. They must not if their
/// replies would wait for this node's disk, since their clients would then never learn the outcome.
pub fn relies_on_replica(server: &dyn ClusterHost) -> bool {
    server.engine().restrictions.has(Restriction::Draining)
        && server.cluster().is_draining()
        && !syncs_every_write(&server.node().config())
        && !server.durability().gate.needs_disk()
}

/// Makes new blocking pops wait until that moment of the core's clock; `None` ends that.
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
    // Requests ask this, so a bus that is not saving is answered without a lock.
    server.cluster().saving.lasts(0).is_some()
        && state(server).has_dropped_out(server.cluster().is_before_deadline(now()))
}
