//! Removes a client from everything that other clients and threads know of it.

use std::sync::atomic::Ordering;

use larder_base::limits::ERROR_ECHO_BYTES_MAX;
use larder_engine::Engine;

use super::Server;
use crate::client::connection::Client;
use crate::client::session::{Life, Session, Standing};
use crate::node::Node;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Space};
use crate::system::log;
use crate::telemetry::stats::Stats;

/// Why the server closes a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// `client-output-buffer-limit`, or a fixed limit on output.
    Output,
    /// `client-query-buffer-limit`.
    Input,
    /// `maxmemory-clients`.
    Evicted,
    /// Its worker's mailbox was full.
    Overrun,
    /// Its unread messages exceed the budget for working memory.
    BehindMessages,
    /// It holds working memory that is needed, and makes no progress.
    Stalled,
    /// Its subscriptions or watched keys exceed the budget.
    State,
    /// It sends more requests before it reads than the machine has room for.
    Pipeline,
}

impl Reason {
    /// Counts and logs that a client is closed.
    #[cold]
    pub fn report(self, client: &Client, stats: &mut Stats) {
        let (counter, text) = match self {
            Reason::Output => {
                (&mut stats.dropped, "it does not read its output (client-output-buffer-limit)")
            }
            Reason::Input => {
                (&mut stats.overfed, "too much of its input waits (client-query-buffer-limit)")
            }
            Reason::Evicted => (
                &mut stats.evicted_clients,
                "all clients together hold too much (maxmemory-clients)",
            ),
            Reason::Overrun => {
                (&mut stats.dropped, "too many messages arrived while its worker was busy")
            }
            Reason::BehindMessages => {
                (&mut stats.closed_for_memory, "it reads its messages too slowly (memory-headroom)")
            }
            Reason::Stalled => (
                &mut stats.closed_for_memory,
                "it has stalled while memory is short (memory-headroom)",
            ),
            Reason::Pipeline => (
                &mut stats.closed_for_memory,
                "its pipeline is too long to wait in memory until it reads",
            ),
            Reason::State => (
                &mut stats.closed_for_memory,
                "it subscribes to or watches too much (memory-headroom)",
            ),
        };
        *counter += 1;
        let session = &client.session;
        let line = format!(
            "Client {} is closed: {text}. addr={} name={} user={} cmd={} tot-mem={}",
            session.id,
            session.remote.address,
            session.name.get(..ERROR_ECHO_BYTES_MAX).unwrap_or(&session.name).escape_ascii(),
            session.username().escape_ascii(),
            session.last_command.0,
            client.view().memory(),
        );
        // Clients without a login must not be able to fill the log.
        if session.login.authenticated { log::warning(&line) } else { log::verbose(&line) }
    }
}

/// Lets a connection be gone for everybody, at once: the next command finds that it waits for nothing, listens to nothing and
/// runs nothing more. Its worker closes it soon. Only in the exclusive section.
pub fn dismiss(server: &Server, at: Address, client: &mut Client) {
    client.session.life = Life::Gone;
    client.connection.departs = None;
    // No other client pays for what it holds until then.
    server
        .client_bytes
        .fetch_sub(std::mem::take(&mut client.connection.accounted), Ordering::Relaxed);
    forget(&server.node, at, &mut client.session);
    server.node.post(at.worker, WorkerMessage::Close(at.token));
}

/// Undoes everything that others know of a connection.
pub(crate) fn forget(node: &Node, at: Address, session: &mut Session) {
    // It stays, since its worker has noted when it gives up.
    if let Some(waiter) = &session.waiting {
        waiter.end();
        node.engine.blocked.remove(waiter);
    }
    forget_watches(&node.engine, session);
    node.engine.import_guards.leave(session.id, &node.engine.restrictions);
    session.set_standing(Standing::Exempt);
    session.login.guest = None;
    // Invalidations may have been lost with the link.
    if let Some(tracker) = session.relaying_tracker() {
        tracker.invalidate(&node.engine, None);
    }
    session.relay = None;
    if let Some(tracker) = session.tracker.take() {
        node.engine.tracking.end(&tracker);
        node.observe();
    }
    if !node.engine.tracking.is_idle() {
        node.engine.tracking.closed(&node.engine, session.id);
    }
    if session.modes.reports_subscribers {
        node.change_census(|census| census.forget(session.id));
    }
    if session.modes.monitor {
        node.monitors.remove(at);
    }
    if session.subscription_count() > 0 {
        let mut pubsub = node.engine.pubsub.write();
        let spaces = [Space::Channel, Space::Pattern, Space::Shard];
        for (space, names) in spaces.into_iter().zip(&mut session.subscriptions) {
            for name in names.drain() {
                pubsub.unsubscribe(space, &name, at);
            }
        }
    }
}

/// Forgets a client's watched keys.
pub fn forget_watches(engine: &Engine, session: &mut Session) {
    let Some(flag) = session.watches.changed.take() else { return };
    (session.watches.bytes, session.watches.is_remote) = (0, false);
    for (db, key) in std::mem::take(&mut session.watches.keys).into_keys() {
        engine.watch.remove(db, &key, &flag);
    }
}
