//! Calls to the membership state machine that first tell it the present state of the data and of replication.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::membership::{
    Command, CommandError, Core, DataReport, Event, NotReady, SlotChange, SyncRefusal,
};
use larder_cluster::replication::{PrimaryDescription, Source};

use super::host::ClusterHost;
use super::settings::{persistence, syncs_every_write};
use super::{Cluster, Request, moves};
use crate::replication::primary::LinkState;
use crate::system::clock::{now, uptime_ms};

impl Cluster {
    /// Whether SETSLOT would do this now.
    pub(super) fn check_slot_change(
        &self,
        server: &dyn ClusterHost,
        slot: u16,
        change: &SlotChange,
    ) -> Result<(), CommandError> {
        let report = report(server);
        let Some(core) = &mut *self.core.lock() else { return Ok(()) };
        core.handle(self.clock(), Event::Data(report));
        core.check_slot_change(slot, change)
    }

    /// Runs a command within a transaction, which answers at once; the bus thread does what follows from it right behind.
    ///
    /// # Errors
    /// The reason, without a code word.
    pub fn command_at_once(
        &self,
        server: &dyn ClusterHost,
        command: Command,
    ) -> Result<String, CommandError> {
        let report = report(server);
        let result = match &mut *self.core.lock() {
            Some(core) => {
                core.handle(self.clock(), Event::Data(report));
                core.command(self.clock(), command.clone())
            }
            None => Err(CommandError("The node is still starting".to_owned())),
        };
        if result.is_ok() {
            moves::tell_later(server, &command);
        }
        self.send(Request::Look);
        result
    }

    /// Checks the server that this replica's link has reached, before PSYNC is sent.
    ///
    /// # Errors
    /// Why that server must not be replicated.
    pub fn check_source(
        &self,
        server: &dyn ClusterHost,
        source: Source,
    ) -> Result<(), SyncRefusal> {
        self.tell(Event::Data(report(server)));
        self.tell(Event::Source(source));
        self.core.lock().as_ref().map_or(Ok(()), Core::check_source)
    }

    /// What this primary reports to a replica that connects.
    ///
    /// # Errors
    /// The error reply.
    pub fn describe_primary(
        &self,
        server: &dyn ClusterHost,
    ) -> Result<PrimaryDescription, NotReady> {
        self.tell(Event::Data(report(server)));
        self.core.lock().as_ref().map_or(Err(NotReady::Recovering), Core::describe_primary)
    }
}

/// What the core must know of the data.
pub(super) fn report(server: &dyn ClusterHost) -> DataReport {
    let cluster = server.cluster();
    let slots_with_keys = server.engine().keyspace.occupied_anywhere();
    let (source, synced, link_up, history, loaded) = {
        let state = server.replication().state();
        let source = state.primary.as_ref().map(|primary| (primary.host.clone(), primary.port));
        let loaded = state.loaded.map(|point| point.position);
        (source, state.synced, state.link == LinkState::Connected, state.history.id, loaded)
    };
    let is_replica = source.is_some();
    let ancestors = server.replication().state().history.ancestors();
    let is_idle = is_replica && synced && !link_up;
    let quiet_since =
        is_idle.then(|| server.engine().changed.last_change()).flatten().map(|it| it.0);
    let aof = server.durability().aof.status();
    let reached = {
        let state = server.replication().state();
        if state.link == LinkState::Handshake { Some(uptime_ms()) } else { state.handshake_ended }
    };
    let heard = server.replication().heard.load(Ordering::Relaxed);
    let silent_ms = uptime_ms().since(Millis(heard)).max(0);
    let offset = match (is_replica, synced) {
        (true, false) => 0,
        // Other kinds of primaries send their first full sync at offset 0, which would mean that there is no data.
        (true, true) => server.engine().journal.end().0.max(u64::from(!slots_with_keys.is_empty())),
        (false, _) => server.engine().journal.end().0,
    };
    let has_unreplicated_writes = server.replication().in_sync.lock().has_unreplicated_writes;
    let config = server.node().config();
    let script = server.node().scripts.slow.stall().filter(|_| config.cluster_end_busy_scripts);
    let in_core_time = |at: Millis| cluster.clock().saturating_add(at.since(uptime_ms()));
    DataReport {
        unsharded: Some(server.engine().keyspace.unsharded()),
        slots_with_keys,
        offset,
        history: Some(history),
        ancestors,
        quiet_since,
        loaded,
        written: cluster.written.load(Ordering::Relaxed),
        source,
        primary_link_up: is_replica && link_up,
        primary_last_heard: (is_replica && heard != 0)
            .then(|| Millis(cluster.clock().0.saturating_sub(silent_ms))),
        writes_paused: cluster.pauses_writes(now()),
        operator_present: cluster.operators.any(),
        // A replica's AOF begins again with each full sync, and reports no offset until it has a base.
        syncs: syncs_every_write(&config)
            && (is_replica || server.durability().durable().is_some()),
        has_aof: server.durability().durable().is_some(),
        lacks_aof_base: aof.on && aof.begins,
        is_disk_full: super::disk::is_full(server),
        disk_fault_ms: super::disk::fault_ms(server),
        replicas_keep_up: server.replication().replicas.all_keep_up(),
        has_unreplicated_writes,
        primary_reached: reached.map(in_core_time),
        has_stale_files: !cluster.saver.has_marker(),
        cannot_save: super::disk::cannot_save(server),
        persistence: server.stored_persistence().max(persistence(&config)),
        stall: [server.node().stalls.of_workers(), script]
            .into_iter()
            .flatten()
            .max_by_key(|stall| stall.lasted_ms),
        replica_heard: server.replication().replicas.last_heard().map(in_core_time),
    }
}

/// The link to the primary broke or stands again. The core hears of it at once: whatever the primary is from now on, it must show
/// that it still has its data before this replica gives up its own.
pub fn replication_changed(server: &dyn ClusterHost) {
    let cluster = server.cluster();
    if !cluster.on {
        return;
    }
    cluster.tell(Event::Data(report(server)));
}
