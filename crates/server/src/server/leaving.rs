//! Removes a client from everything that other clients and threads know of it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_engine::Engine;

use super::Server;
use crate::by_slot;
use crate::client::connection::Client;
use crate::client::session::{Life, Session, Standing};
use crate::node::Node;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Space};

/// Lets a connection be gone for everybody, at once: the next command finds that it waits for nothing, listens to nothing and
/// runs nothing more. Its worker closes it soon. Only in the exclusive section.
pub fn dismiss(server: &Server, at: Address, client: &mut Client) {
    client.session.life = Life::Gone;
    client.connection.departs = None;
    // No other client pays for what it holds until then.
    server
        .buffers
        .total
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
    session.set_standing(Standing::Exempt);
    session.login.guest = None;
    if let Some(tracker) = session.tracker.take() {
        node.engine.tracking.end(&tracker);
        node.observe();
    }
    if !node.engine.tracking.is_idle() {
        node.engine.tracking.closed(&node.engine, session.id);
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
    let mut watch = engine.watch.lock();
    (session.watches.bytes, session.watches.is_remote) = (0, false);
    for (db, key) in std::mem::take(&mut session.watches.keys).into_keys() {
        let name = by_slot::name(db, &key);
        if let Some(flags) = watch.get_mut(&name) {
            flags.retain(|other| !Arc::ptr_eq(other, &flag));
            if flags.is_empty() {
                watch.remove(&name);
            }
        }
    }
}
