//! Tells clients when this node can no longer keep its promises, because they trust its silence.
//! `forwarding::links::probing` does the same for a single owner that is out of reach.

use larder_base::time::Millis;
use larder_cluster::routing::{ClusterState, DownReason};
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::session::{PortRole, Via};
use crate::cluster::disk;
use crate::node::client_slots::WorkerState;
use crate::server::shutdown;

/// A time in which the majority has not confirmed this node.
#[derive(Clone, Copy)]
pub(super) struct Doubt {
    since: Millis,
    next_flush: Millis,
}

impl Worker {
    /// Flushes the caches whose invalidations come from a node that has stopped its heartbeats. See `forwarding::redirects`.
    pub(super) fn review_relayed_caches(&self, state: &mut WorkerState) {
        let node = &self.server.node;
        if node.engine.tracking.is_idle() {
            return;
        }
        let period = node.config().cluster_node_timeout / 2;
        for Client { session, .. } in
            state.clients.iter_mut().filter_map(|it| it.client.as_deref_mut())
        {
            if let Some(tracker) = session.relaying_tracker()
                && self.now.since(session.active).unsigned_abs() >= period
            {
                tracker.invalidate(&node.engine, None);
                session.active = self.now;
            }
        }
    }

    pub(super) fn review_doubt(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let (server, now) = (&*self.server, self.now);
        if server.cluster.is_before_deadline(now) {
            self.doubt = None;
            return;
        }
        let period =
            i64::try_from(server.node.config().cluster_node_timeout / 2).unwrap_or(i64::MAX);
        let doubt = self.doubt.get_or_insert(Doubt { since: now, next_flush: now });
        // It is repeated, because a client may refill its cache over another connection.
        if now >= doubt.next_flush {
            doubt.next_flush = now.saturating_add(period);
            for tracker in state.with_tokens().filter_map(|(_, it)| it.session.tracker.as_ref()) {
                tracker.invalidate(&server.node.engine, None);
            }
        }
        let has_dropped_out = disk::has_dropped_out(server);
        if has_dropped_out {
            // A client that reconnected before the drain's next review would be accepted, and closed a second time.
            shutdown::refuse_forwarding(server);
        }
        let is_cut_off = now.since(doubt.since) >= period
            && server.cluster.table().state == ClusterState::Down(DownReason::Minority);
        if has_dropped_out || is_cut_off {
            let must_go =
                |client: &Client| listens(client) || has_dropped_out && is_stranded(client);
            let tokens: Vec<u64> =
                state.with_tokens().filter(|(_, it)| must_go(it)).map(|(token, _)| token).collect();
            tokens.into_iter().for_each(|token| self.close(state, token));
        }
        self.give_up_doubtful_writes(state);
    }
}

/// Whether a client waits for what happens on other nodes. The usual port behaves as in Redis.
fn listens(Client { connection, session }: &Client) -> bool {
    (session.via == Via::Forwarding || session.port == PortRole::Sentinel)
        && (session.subscription_count() > 0 || connection.replies.only_blocks())
}

/// Whether a client would wait for this node's disk, or for a new routing table.
fn is_stranded(Client { connection, session }: &Client) -> bool {
    connection.flow.awaits_commit()
        || matches!(connection.flow.held_by(), Some(Wait::Pause | Wait::Throttle))
        || session.waiting.as_ref().is_some_and(|it| !it.keys.is_empty())
        || session.via == Via::Forwarding
        || session.port == PortRole::Sentinel
}
