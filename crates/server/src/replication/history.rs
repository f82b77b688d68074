//! Keeping the replication history for replicas that may come back, and giving it up.

use std::sync::atomic::Ordering;

use larder_cluster::replication::{Ancestry, Position};
use larder_store::DbIndex;

use super::host::ReplicationHost;
use crate::durability::journal::Mode;
use crate::durability::point::Point;

/// The point of a history that the data is now. Only in the exclusive section.
pub fn point(server: &dyn ReplicationHost) -> Option<Point> {
    let (history, synced) = {
        let state = server.replication().state();
        (state.history, state.synced && !state.differs)
    };
    if !synced || !server.replication().kept.load(Ordering::Acquire) {
        return None;
    }
    if server.engine().journal.records_effects() {
        // A replica that goes on from here knows no database.
        server.engine().journal.forget_database();
    }
    let database = server.engine().journal.database().unwrap_or(DbIndex(0));
    let offset = server.engine().journal.end();
    let quiet_since = server.engine().changed.last_change().map_or(offset, |last| last.min(offset));
    let ancestry =
        server.engine().settings.in_cluster.then(|| history.ancestry(offset, quiet_since));
    Some(Point { position: Position { id: history.id, offset }, database, ancestry })
}

/// The ancestors of a position in the present history, if this is a cluster node and there are any.
pub fn ancestry_at(server: &dyn ReplicationHost, position: Position) -> Option<Ancestry> {
    let history =
        server.engine().settings.in_cluster.then(|| server.replication().state().history)?;
    let has_ancestors = history.id == position.id && history.fork.is_some();
    has_ancestors.then(|| history.ancestry(position.offset, position.offset))
}

/// From now on the history is kept for those who come back. Only in the exclusive section.
pub fn keep_history(server: &dyn ReplicationHost) {
    if !server.replication().kept.swap(true, Ordering::AcqRel) {
        server.node().keep_backlog(&server.node().config());
    }
    if !server.engine().journal.is_active() {
        server.set_journal(Mode::Own, None);
    }
}

/// No replica came back for long: the past is not kept any more. One that comes later takes all data.
pub(super) fn forget_history(server: &dyn ReplicationHost) {
    server.node().exclusively(|_| {
        let replication = server.replication();
        if !replication.replicas.is_empty()
            || replication.is_replica()
            || server.durability().gate.awaits_replicas()
        {
            return;
        }
        replication.kept.store(false, Ordering::Release);
        server.engine().journal.set_backlog(0);
        server.engine().journal.set_reach(0);
        server.engine().changed.start(0, server.engine().journal.end());
        replication.begin_history();
        server.name_history();
        if !server.engine().journal.has_readers() {
            server.set_journal(Mode::Off, None);
        }
    });
    crate::system::log::notice(
        "Replication backlog freed: no replica was connected for repl-backlog-ttl seconds",
    );
}
