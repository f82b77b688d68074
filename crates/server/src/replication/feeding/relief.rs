//! Keeps a slow replica from slowing clients. Before its lag fills its share of the memory, the stream
//! moves to a spool on disk. So does the rest of its snapshot, if the old values that it needs pile up.
//! This needs nothing of the replica, so it also serves Redis and Valkey.
//!
//! Without a usable disk the replica is dropped before writes would wait. A Larder replica first
//! finishes its snapshot, because it can then catch up by the changed keys.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_cluster::replication::Offset;
use larder_engine::journal::Reader;
use larder_net::Until;

use super::{End, LOOK_SOON, ReplicaSender};
use crate::replication::host::ReplicationHost;
use crate::replication::spool::Spool;
use crate::system::clock::Instant;
use crate::system::log::warning;

/// Spooling begins when this part of the room is used, because a burst of writes outruns the disk.
const SPOOL_FROM_PART: u64 = 8;
const PORTION_BYTES: usize = 1 << 20;
/// A replica lags if it takes longer to acknowledge a write. Replicas report at least once a second.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_millis(1500);
/// A replica that has kept up for this long is no longer known as slow.
const RECOVERED_MS: i64 = 10_000;

#[derive(Default)]
pub(super) struct Relief {
    /// The journal from what was sent up to the reader's position.
    pub stream: Spool,
    pub snapshot: Spool,
    /// The journal is no longer kept for this replica.
    pub has_gap: bool,
    has_disk_failed: bool,
    /// An offset that the replica has yet to acknowledge, and since when.
    awaited: Option<(Offset, Instant)>,
}

impl ReplicaSender<'_> {
    /// Whether writes may wait for this receiver instead. They do for a backup, as for a save.
    pub(super) fn may_throttle(&self) -> bool {
        self.server.node().config().repl_throttle_writes
            || self.replica.replica_state.lock().snapshot_only
    }

    fn has_disk(&self) -> bool {
        !self.relief.has_disk_failed && self.server.durability().aof.hangs_ms().is_none()
    }

    /// Returns whether the spool has taken the bytes.
    fn check_spooled(&mut self, result: io::Result<()>) -> bool {
        let Err(error) = result else { return true };
        warning(&format!(
            "The data for the slow replica {} cannot be buffered in `dir`: {error}",
            self.address()
        ));
        self.relief.has_disk_failed = true;
        false
    }

    /// Takes the replica's lag out of memory, if it has grown large.
    pub(super) fn relieve(&mut self, reader: &Reader) -> Result<(), End> {
        let (node, journal) = (self.server.node(), &self.server.engine().journal);
        let is_syncing = self.transfer.is_some();
        // A transfer reserves half of the bound.
        let room = if is_syncing { Some(node.snapshot_threshold() / 2) } else { node.lag_room() };
        let Some(room) = room.filter(|room| *room > 0).map(|room| room as u64) else {
            return Ok(());
        };
        // While it keeps up, the workers use the reader.
        if self.relief.has_gap || self.replica.outlet.keeps_up() {
            return Ok(());
        }
        let (end, kept) =
            (journal.end(), if is_syncing { 0 } else { node.config().repl_backlog_size as u64 });
        let lag = || end.since(reader.position()).saturating_sub(kept);
        while lag() > room / SPOOL_FROM_PART && self.has_disk() {
            let parts = reader.read(journal, PORTION_BYTES)?;
            let Some(part) = parts.first() else { break };
            let spooled = self.relief.stream.push(part.bytes(), || disk_reserve(&**self.server));
            if self.check_spooled(spooled) {
                reader.advance(part.end());
            }
        }
        if lag() < room / 4 * 3 {
            return Ok(());
        }
        if !is_syncing || !self.replica.replica_state.lock().is_larder {
            return Err(End::OutOfMemory);
        }
        reader.release();
        (self.relief.has_gap, self.relief.stream) = (true, Spool::default());
        Ok(())
    }

    /// The socket is full in the middle of a snapshot. Returns whether the spool has taken these bytes instead.
    pub(super) fn spool_snapshot(&mut self, bytes: &[u8]) -> Result<bool, End> {
        let node = self.server.node();
        if self.transfer.is_none() || self.may_throttle() {
            return Ok(false);
        }
        let (room, preserved) =
            (node.snapshot_threshold() as u64 / 2, node.engine.keyspace.snapshot_bytes() as u64);
        if self.has_disk()
            && (self.relief.snapshot.len() > 0
                || room > 0 && preserved > room / SPOOL_FROM_PART
                || node.are_writes_waiting())
        {
            let spooled = self.relief.snapshot.push(bytes, || disk_reserve(&**self.server));
            return Ok(self.check_spooled(spooled));
        }
        if !self.has_disk() && node.are_writes_waiting() {
            node.budget.dropped.fetch_add(1, Ordering::Relaxed);
            return Err(End::OverBudget);
        }
        Ok(false)
    }

    /// Gives the socket what it takes of a spool at once, and returns the number of bytes.
    pub(super) fn send_spooled(
        &mut self,
        spool: fn(&mut Relief) -> &mut Spool,
    ) -> Result<usize, End> {
        let mut taken = std::mem::take(spool(&mut self.relief));
        let count = self.write(taken.front().map_err(End::Spool)?)?;
        taken.consume(count);
        *spool(&mut self.relief) = taken;
        Ok(count)
    }

    /// Sends all of a spool, which may grow meanwhile.
    pub(super) fn drain(
        &mut self,
        spool: fn(&mut Relief) -> &mut Spool,
        reader: &Reader,
    ) -> Result<(), End> {
        while spool(&mut self.relief).len() > 0 {
            if self.send_spooled(spool)? == 0 {
                self.replica.client.connection.stream.wait(Until::Writable, LOOK_SOON);
            }
            self.judge(Some(reader))?;
        }
        Ok(())
    }

    /// Notes whether a crash of this process would cost the replica any write.
    pub(super) fn review_pace(&mut self) {
        let acked = self.replica.replica_state.lock().acked;
        self.relief.awaited.take_if(|(offset, _)| acked >= *offset);
        let (_, since) = *self
            .relief
            .awaited
            .get_or_insert((self.server.engine().journal.end(), Instant::now()));
        self.replica
            .keeping_up
            .set(self.replica.outlet.keeps_up() && since.elapsed() < ACKNOWLEDGED_WITHIN);
        self.server.replication().review_pacing(self.server.node());
        if self.replica.keeping_up.lasts(RECOVERED_MS).is_some() {
            self.server.replication().replicas.drops.forget(&self.address());
        }
    }

    /// The address at which the replica serves.
    pub(super) fn address(&self) -> String {
        let state = self.replica.replica_state.lock();
        format!("{}:{}", self.replica.host(&state), state.port)
    }
}

/// The free space that the node's own files will need: for the AOF to grow and be rewritten, and for the next save.
fn disk_reserve(server: &dyn ReplicationHost) -> u64 {
    let aof = server.durability().aof.status();
    let saved =
        if server.node().config().save.is_empty() { 0 } else { (server.node().memory.used)() };
    (3 * aof.base_size).saturating_sub(aof.size).max(aof.size / 2) + saved as u64
}
