//! Closes the forwarding clients of a node as `server::drain` orders it, so that they connect to another node. Every request
//! that has run is answered first, so a client can safely repeat the others.

use larder_base::time::Millis;
use larder_commands::rules::Special;
use larder_forward::trunk::Step;
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::forwarding::Parting;
use crate::client::session::{PortRole, Via};
use crate::node::client_slots::WorkerState;
use crate::server::drain::course::Scope;
use crate::server::drain::drain_ms_max;

/// For this long a client is closed only between two pipelines or transactions, because some clients would repeat a whole pipeline.
const GRACE_MS: i64 = 1000;
/// A client has this long to read its last replies before its further requests cause a reset.
const LINGER_MS: i64 = 250;

impl Worker {
    /// Takes the next step for each forwarding client. The replies of this turn have been written.
    #[cold]
    pub(super) fn drain_clients(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let orders = self.server.shutdown.drain.orders();
        if orders.pauses_pops && orders.closed_clients == Scope::Nothing {
            return self.cancel_blocked_requests(state);
        }
        if orders.closed_clients == Scope::Earlier {
            self.spare_from_spreading(state);
        }
        let (drain, is_leaving) =
            (&self.server.shutdown.drain, orders.closed_clients == Scope::All);
        // If a drain is called off, the clients that are half closed must still end.
        let leaving = state.with_tokens().filter(|(_, Client { connection, .. })| {
            drain.covers(orders.closed_clients, connection)
                || connection.forwarding.parting.is_some()
                || connection.forwarding.is_dismissed
        });
        let tokens: Vec<u64> = leaving.map(|(token, _)| token).collect();
        let since = self.queues.draining_since.unwrap_or(self.now);
        // The trunks need one more review after the drain has ended.
        let goes_on = !tokens.is_empty() || is_leaving && !self.trunks.is_empty();
        self.queues.draining_since = goes_on.then_some(since);
        self.review_owed_replies(state, is_leaving);
        for token in tokens {
            let Some(client) = state.client(token) else { continue };
            if !self.moves_instead(client, token, since) && self.part_from(client, token, since) {
                self.close(state, token);
            }
        }
    }

    /// Begins to close the readers after each unplanned promotion, as a sign for Sentinel clients. Those of a proxy move instead.
    pub(super) fn dismiss_readers(&mut self, state: &mut WorkerState) {
        let promoted = self.server.cluster.unplanned_promotion();
        if std::mem::replace(&mut self.queues.promoted, promoted) == promoted {
            return;
        }
        let readers = state.with_tokens().filter(|(_, Client { session, .. })| {
            session.port == PortRole::Reader
                && session.via == Via::Forwarding
                && session.since <= promoted
        });
        for token in readers.map(|(token, _)| token).collect::<Vec<_>>() {
            let Some(client) = state.client(token) else { continue };
            if client.session.is_proxied {
                self.proxied.ask(token, Step::Ask, self.now);
            } else {
                client.connection.forwarding.is_dismissed = true;
                self.queues.draining_since.get_or_insert(self.now);
            }
        }
    }

    /// A subscriber would miss messages while it reconnects, and an even spread of the clients is not worth that. A client of
    /// an unsharded database would only be forwarded back to this node.
    fn spare_from_spreading(&self, state: &mut WorkerState) {
        let (drain, keyspace) = (&self.server.shutdown.drain, &self.server.node.engine.keyspace);
        let spared = state.with_tokens().filter(|(_, Client { connection, session })| {
            (session.subscription_count() > 0 || keyspace.is_unsharded(session.db))
                && connection.forwarding.parting.is_none()
                && drain.covers(Scope::Earlier, connection)
        });
        for token in spared.map(|(token, _)| token).collect::<Vec<_>>() {
            if let Some(client) = state.client(token) {
                drain.spare(&mut client.connection);
            }
        }
    }

    /// Keeps the blocked clients from getting another job. Their connections stay open for now, because a queue's worker that
    /// loses one connection also gives up the others, on which it is still recording its last job.
    fn cancel_blocked_requests(&mut self, state: &mut WorkerState) {
        let blocked = state.with_tokens().filter(|(_, Client { connection, session })| {
            self.server.shutdown.drain.covers(Scope::Forwarding, connection)
                && (session.waiting.is_some() || connection.replies.only_blocks())
        });
        for token in blocked.map(|(token, _)| token).collect::<Vec<_>>() {
            if let Some(client) = state.client(token)
                && self.cancel_wait(client, token)
            {
                finish(client);
            }
        }
        // The grace begins when the pause ends.
        self.queues.draining_since = Some(self.now);
    }

    /// Returns whether the client is to be closed now.
    pub(super) fn part_from(&mut self, client: &mut Client, token: u64, since: Millis) -> bool {
        let elapsed = self.now.since(since);
        if let Some(Parting::Lingering(until)) = client.connection.forwarding.parting {
            return self.now >= until;
        }
        if client
            .session
            .waiting
            .as_ref()
            .is_some_and(|it| it.entry.command.rules.has(Special::ShutsDown))
        {
            // It hears of the shutdown by the end of the process, or gets the error.
            client.connection.forwarding.presence = None;
            return false;
        }
        let was_blocked = self.cancel_wait(client, token)
            || client.connection.flow.held_by() == Some(Wait::Pause)
                && !self.server.is_paused(true, self.now);
        let Client { connection, session } = &*client;
        let is_answered =
            connection.replies.is_empty() && session.waiting.is_none() && session.unsent() == 0;
        let has_more = !connection.input.is_empty()
            || connection.flow.has_unread
            || connection.codec.is_mid_request()
            || session.multi.is_some()
            || session.watches.changed.is_some();
        if was_blocked || is_answered && !has_more || elapsed >= GRACE_MS {
            finish(client);
        }
        let Client { connection, session } = client;
        if is_answered && connection.forwarding.parting.is_some() {
            if connection.is_stream() {
                return true;
            }
            self.forwarder.forget(token);
            connection.stream.end_output();
            let until = session.active.saturating_add(LINGER_MS);
            connection.forwarding.parting = Some(Parting::Lingering(until));
            return self.now >= until;
        }
        elapsed >= GRACE_MS && elapsed >= drain_ms_max(&self.server.node.config())
    }

    /// Ends a blocked request without a reply, unless it has just been served. Returns whether there was one.
    fn cancel_wait(&mut self, client: &mut Client, token: u64) -> bool {
        if let Some(waiter) = client.session.waiting.take_if(|it| !it.keys.is_empty() && it.end()) {
            self.server.node.engine.blocked.remove(&waiter);
            self.timers.cancel(&waiter, token);
            return true;
        }
        if !client.connection.replies.only_blocks() {
            return false;
        }
        match client.connection.replies.cancel_wait() {
            true => self.forwarder.forget(token),
            false => self.forwarder.end_input(client),
        }
        true
    }
}

/// Runs no further request of this client.
fn finish(Client { connection, session }: &mut Client) {
    if connection.forwarding.parting.is_none() {
        connection.forwarding.parting = Some(Parting::Finishing);
        connection.replies.note_ending();
        session.close();
    }
}
