//! Deletes keys whose deadlines clients set in this replica, when they are due, and nothing else. It must never touch a key
//! whose deadline is another by then.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_engine::counts::Counts;
use larder_engine::reporting;
use larder_engine::restrictions::Restriction;
use larder_store::ExpiryMode;

use super::host::ReplicationHost;

/// Deletes what is due; to be called some times a second, with no lock held.
pub fn tick(server: &dyn ReplicationHost, now: Millis) {
    let own = &server.engine().own_deadlines;
    if !own.some.load(Ordering::Acquire) {
        return;
    }
    if !server.replication().is_replica() {
        // What is due goes of itself again.
        return own.clear();
    }
    if server.engine().restrictions.has(Restriction::Paused)
        || !server.node().switches.sweeps.load(Ordering::Relaxed)
    {
        return;
    }
    let due = own.take_due(now);
    if due.is_empty() {
        return;
    }
    let (mut state, mut ready) = (server.node().applier_state.lock(), Vec::new());
    for (when, (db, key)) in due {
        let slot = server.engine().keyspace.locate(&key).slot;
        let mut view =
            server.engine().keyspace.view_slots(&server.engine().settings, db, &[slot], now);
        view.set_expiry_mode(ExpiryMode::Keep);
        if view.deadline(&key) == Some(Some(when)) {
            view.set_expiry_mode(ExpiryMode::Delete);
            view.contains(&key);
        }
        state.stats.count(&view.tally);
        reporting::publish_changes(server.engine(), &mut view, 0, &mut ready);
    }
    drop(state);
    server.node().wake_all();
}

#[cfg(test)]
mod tests {
    use crate::client::connection::Client;
    use crate::dispatch::tests::run_as_sent;
    use crate::durability::apply::tests::server;
    use crate::system::clock::now;

    #[test]
    fn a_key_is_remembered_once_and_as_long_as_it_has_a_deadline() {
        let server = server();
        server.node.engine.keyspace.suspend_expiry(true);
        let mut client = Client::unconnected(now());
        let mut count_after = |line: &str| {
            assert!(run_as_sent(&mut client.session, &server, line));
            server.node.engine.own_deadlines.count()
        };
        let lines = [
            ("SET a 1 EX 100", 1),
            ("EXPIRE a 200", 1),
            ("EXPIRE a 50", 1),
            ("SET b 1 EX 100", 2),
            ("SET c 1", 2),
            ("PERSIST a", 1),
            ("DEL b", 0),
        ];
        for (line, count) in lines {
            assert_eq!(count_after(line), count, "{line}");
        }
    }
}
