//! memcached's `flush_all` with a delay: the main thread's timer empties database 0 when that is due.

use larder_commands::Args;
use larder_diagnostics::timeline::Event;
use larder_store::DbIndex;
use larder_store::key_history::{Author, Reason};

use super::Server;
use crate::durability::{databases, record};
use crate::regions::invalidations;
use crate::system::clock::now;

/// The flush comes so much early, which is more than a round of the timer: no client may read an item after its time.
const EARLY_MS: i64 = 250;

/// Flushes if that is due.
pub fn tick(server: &Server) {
    let is_due = |at: &mut larder_base::time::Millis| at.since(now()) <= EARLY_MS;
    if !server.node.memcached.flush_at.lock().as_mut().is_some_and(is_due) {
        return;
    }
    server.node.exclusively_unless(&server.node.stopping, |states| {
        if server.is_paused(true, now()) {
            return;
        }
        // A replica's data is its primary's to change.
        if server.node.memcached.flush_at.lock().take_if(is_due).is_none()
            || server.replication.is_replica()
        {
            return;
        }
        let keys = databases::flush_unshared(server, DbIndex(0), now(), false);
        let history = server.node.engine.keyspace.history();
        history.record_mass(DbIndex(0), Reason::Flushed, Author::default(), now());
        server.note_event(Event::flush(Some(0), keys));
        databases::tell_flushed(&server.node.engine);
        record::record_request(
            server.node.engine.effect_log(),
            DbIndex(0),
            Args::new(&[b"FLUSHDB"]),
        );
        invalidations::record_flush(server, DbIndex(0), now());
        if let Some(state) = states.last_mut() {
            state.stats.dirty += keys;
        }
    });
    server.node.wake_all();
    server.node.engine.journal.wake();
}
