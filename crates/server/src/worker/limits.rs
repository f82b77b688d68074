//! How a worker applies `server::client_limits` to its connections.

use std::sync::atomic::Ordering;

use larder_net::Interest;
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::connection::Client;
use crate::node::client_slots::WorkerState;
use crate::server::client_limits::Crowding;

impl Worker {
    /// Takes over a changed configuration, at the beginning of a turn.
    pub(super) fn refresh_limits(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        if self.limits.refresh(&self.server) {
            self.review_clients(state);
        }
    }

    #[cold]
    fn review_clients(&mut self, state: &mut WorkerState) {
        for client in state.clients.iter_mut().filter_map(|slot| slot.client.as_mut()) {
            self.limits.weigh(&self.server, client);
            client.session.review_limits();
        }
        // A connection whose rate is the same as before keeps its turn.
        self.waits.expire(|| u64::MAX);
    }

    /// Stops counting a client as unauthenticated once it has logged in.
    #[inline]
    pub(super) fn greet(&self, client: &mut Client) {
        if client.connection.unauthenticated && client.session.login.authenticated {
            client.connection.unauthenticated = false;
            self.server.node.connected.unauthenticated.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Closes those that hold most while all together hold too much. The caller holds no state.
    pub(super) fn evict_clients(&mut self) {
        if self.limits.clients_exceed(&self.server) && !self.is_put_off() {
            let server = &self.server;
            let done = server.node.exclusively_or_next(|states| self.limits.evict(server, states));
            self.note_exclusive(done.is_some());
            self.server.node.wake_all();
        }
    }

    /// Looks again at those who are not read: others, who took the room for what waits, may have left them some. They may write
    /// all that they have to say before they read, and no event tells of them then.
    pub(super) fn relieve_stalled(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        self.queues.stalled.sort_unstable();
        self.queues.stalled.dedup();
        let stays = |client: &mut Client| client.connection.interest == Interest::Write;
        self.queues.stalled.retain(|token| state.client(*token).is_some_and(stays));
        self.queues.dirty.extend(&self.queues.stalled);
    }

    /// Closes those whose time is over: a share of the connections at each tick, all once a second; and
    /// those above a soft limit.
    pub(super) fn close_overdue(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        const SHARES: usize = 10;
        let unauthenticated = self.server.protected.load(Ordering::Relaxed);
        self.server.node.connected.reserve.close_overdue(self.now);
        if self.limits.idle_ms > 0 || unauthenticated {
            // A calm node ticks only twice a second.
            let shares = if self.idling.awaits_beat { 2 } else { SHARES };
            self.queues.idle_share = (self.queues.idle_share + 1) % shares;
            let since = self.queues.blocked_since.unwrap_or(self.now);
            self.queues.blocked_since = self.server.is_full_of_unauthenticated().then_some(since);
            let crowding = Crowding {
                is_tight: self.server.is_nearly_full(),
                blocked_ms: self.queues.blocked_since.map(|since| self.now.since(since)),
            };
            for token in state.tokens_from(self.queues.idle_share, shares) {
                if state.client(token).is_some_and(|c| self.limits.overstays(c, self.now, crowding))
                {
                    self.close(state, token);
                }
            }
        }
        for token in std::mem::take(&mut self.queues.above_soft) {
            if let Some(client) = state.client(token)
                && client.connection.above_soft.is_some()
            {
                // Written again, and judged then.
                self.queues.dirty.push(token);
                self.queues.above_soft.push(token);
            }
        }
    }
}
