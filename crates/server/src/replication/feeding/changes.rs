//! A replica of our kind that was away for longer than the backlog lasts is sent the keys that changed since, and
//! nothing else: `durability::changed` knows which.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use larder_cluster::layout::WorkKind;
use larder_cluster::replication::{Offset, Position, ReplicationId, Stage, SyncRequest};
use larder_persist::rdb;
use larder_store::DbIndex;
use larder_store::snapshot::Snapshot;

use super::{End, ReplicaSender, Wire, failed, mark, may_follow, version_for};
use crate::durability::changed::{Gathered, KeyFingerprint};
use crate::durability::cut::{Cut, cut};
use crate::durability::journal::Reader;
use crate::durability::point::Point;
use crate::durability::rdb_file;
use crate::node::Node;
use crate::system::log::notice;

/// From now on changes are noted for replicas, if one of them is of our kind and none are yet. Only in the exclusive
/// section.
pub(super) fn note_from_now(node: &Node, is_larder: bool) {
    let writes = node.engine.journal.records_effects();
    if is_larder && writes && !node.engine.changed.is_on() {
        node.log_changed_keys(&node.config());
    }
}

impl ReplicaSender<'_> {
    /// Sends the keys that changed since the replica's position, if that is known so far back and they are few;
    /// returns a reader of what happens since.
    pub(super) fn changes(&mut self, request: &SyncRequest) -> Result<Option<Reader>, End> {
        let server = self.server;
        let replica_state = self.replica.replica_state.lock().clone();
        let Some(position) = request.position else { return Ok(None) };
        if !replica_state.is_larder
            || !replica_state.capabilities.eof
            || replica_state.snapshot_only
        {
            return Ok(None);
        }
        let Some(gathered) = server.engine().changed.gather(position.offset) else {
            return Ok(None);
        };
        let taken = server.node().exclusively(|_| self.cut_since(position, gathered));
        let Some((taken, tags, id)) = taken else { return Ok(None) };
        let Cut { mut snapshot, offset, database, reader } = taken;
        let sent = match reader {
            Some(reader) => {
                self.transfer = Some(server.node().budget.begin_transfer());
                reader.set_budgeted(true);
                let at = Position { id, offset };
                let database = database.map_or(0, |db| db.0).to_string();
                self.send_changes(at, &tags, &database, &mut snapshot, &reader).map(|()| reader)
            }
            None => Err(End::OutOfReach),
        };
        rdb_file::finish(server.engine(), snapshot);
        let reader = sent?;
        self.drain(|it| &mut it.snapshot, &reader)?;
        self.wait_until_loaded(&reader)?;
        Ok(Some(reader))
    }

    fn cut_since(
        &self,
        from: Position,
        gathered: Gathered,
    ) -> Option<(Cut, HashSet<KeyFingerprint>, ReplicationId)> {
        let server = self.server;
        let history = server.replication().state().history;
        let writes = server.engine().journal.records_effects() && may_follow(&**server);
        if !writes || !history.can_continue(from, Offset(0), server.engine().journal.end()) {
            return None;
        }
        let tags = server.engine().changed.complete(gathered)?;
        let dbs = (0..server.engine().keyspace.databases()).filter_map(|db| u8::try_from(db).ok());
        let keys: usize = dbs.map(|db| server.engine().keyspace.len(DbIndex(db))).sum();
        // In a full cache, half of the changed keys were evicted, and cost only their fingerprints.
        let few = tags.len() < 2 * keys;
        few.then(|| cut(server.node()).ok()).flatten().map(|taken| (taken, tags, history.id))
    }

    fn send_changes(
        &mut self,
        position: Position,
        tags: &HashSet<KeyFingerprint>,
        database: &str,
        snapshot: &mut Snapshot,
        reader: &Reader,
    ) -> Result<(), End> {
        let (server, config) = (self.server, self.server.node().config());
        let replica_state = {
            let mut replica_state = self.replica.replica_state.lock();
            replica_state.stage = Stage::Sending;
            replica_state.clone()
        };
        let peer = self.replica.client.connection.stream.peer();
        let (count, offset) = (tags.len(), position.offset);
        notice(&format!("{peer} is sent {count} changed keys, as of offset {offset}"));
        server.replication().counts.changes.fetch_add(1, Ordering::Relaxed);
        self.replica.outlet.note_sent(offset);
        let mark = mark();
        let line = format!("+CHANGES {} {offset}\r\n", position.id);
        self.send(&[line.as_bytes(), b"$EOF:", &mark, b"\r\n"].concat(), Some(reader))?;
        let options = rdb::Options {
            version: version_for(&**server, &replica_state),
            compress: config.rdbcompression,
            checksum: config.rdbchecksum,
        };
        let open_slots = server.routing_table().open_slots();
        let imports = server.routing_table().slot_imports();
        let ancestry = server.ancestry_at(position).map(|it| it.to_string());
        let mut notes = vec![
            ("repl-stream-db", database),
            ("cluster-slot-states", &*open_slots),
            ("larder-slot-imports", &*imports),
        ];
        notes.extend(ancestry.as_deref().map(|text| (Point::ANCESTRY, text)));
        let transfer = self.transfer.clone();
        let meter = server.node().long_work.begin(WorkKind::Changes);
        let progress = |seen, all| {
            transfer.iter().for_each(|it| it.advance(seen, all));
            meter.advance(seen as u64, all as u64);
        };
        let mut wire = Wire { feed: self, reader, end: None };
        let written = rdb_file::write_changes(
            &**server, snapshot, tags, options, &notes, &mut wire, progress,
        );
        let end = wire.end.take();
        written.map_err(|error| end.unwrap_or_else(|| failed(&**server, &error)))?;
        self.send(&mark, Some(reader))
    }
}
