//! Keeps a job from being lost to an entry node or a proxy whose silence is not known yet. A blocked pop of a stream is served as any
//! other, so it keeps its place among the waiters and is atomic with the push. But its reply leaves only when the trunk has answered a
//! ping. Otherwise the element goes back, which cannot double it, and the request runs again if the trunk ever returns.

use std::sync::Arc;

use larder_commands::rules::Undo;
use parking_lot::MutexGuard;

use super::Worker;
use crate::blocking::Waiter;
use crate::client::trunk::{Multiplexed, Trunk};
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::ServedReply;

/// A reply that waits for a pong. A stream has at most one.
pub(super) struct HeldPop {
    token: u64,
    reply: ServedReply,
    waiter: Arc<Waiter>,
    trunk: Arc<Trunk>,
    ping: u64,
}

impl Worker {
    /// Takes the reply to a blocked request.
    pub(super) fn hold_or_serve(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
        reply: ServedReply,
        waiter: Option<Arc<Waiter>>,
    ) {
        if let Some(waiter) =
            waiter.as_ref().filter(|it| it.entry.command.rules.undo != Undo::Nothing)
            && let Some(client) = state.client(token)
            && let Some(Multiplexed::Stream(stream)) = &client.connection.multiplexed
        {
            let ping = stream.trunk.ping(self.now);
            let (waiter, trunk) = (Arc::clone(waiter), Arc::clone(&stream.trunk));
            return self.trunks.held_pops.push(HeldPop { token, reply, waiter, trunk, ping });
        }
        self.on_served(state, token, &reply.into_bytes(), waiter);
        self.limit_output(state, token);
    }

    /// Sends the replies whose pong has come, and undoes those whose client is gone or whose node is silent.
    pub(super) fn review_held_pops(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        // The last element that was taken goes back first.
        for held in std::mem::take(&mut self.trunks.held_pops).into_iter().rev() {
            let is_present = state.client(held.token).is_some_and(|it| !it.session.is_gone());
            let (is_answered, is_silent) =
                held.trunk.pings(|it| (it.is_answered(held.ping), it.is_overdue(self.now)));
            let trunk = Arc::clone(&held.trunk);
            if is_present && is_answered || !self.still_owns(&held.waiter) {
                if is_present {
                    self.on_served(state, held.token, &held.reply.into_bytes(), Some(held.waiter));
                    self.limit_output(state, held.token);
                }
            } else if is_present && !is_silent || self.server.is_paused(true, self.now) {
                self.trunks.held_pops.push(held);
                continue;
            } else {
                self.undo_pop(state, held);
            }
            // A closed trunk is forgotten only once nothing refers to it.
            trunk.put_on_agenda();
        }
        self.trunks.held_pops.reverse();
    }

    /// Whether this node may put the element back. If not, sending it is its only chance.
    fn still_owns(&self, waiter: &Waiter) -> bool {
        let (cluster, keyspace) = (&self.server.cluster, &self.server.node.engine.keyspace);
        let mut slots = waiter.keys.iter().map(|key| keyspace.routing_slot_of(waiter.db, key));
        cluster.is_before_deadline(self.now) && slots.all(|slot| cluster.is_open(slot.get()))
    }

    fn undo_pop(&mut self, state: &mut MutexGuard<'_, WorkerState>, held: HeldPop) {
        self.return_element(&mut state.stats, held.waiter, &held.reply.into_bytes());
        self.repeat_later(state, held.token);
    }
}
