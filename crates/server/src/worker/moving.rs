//! Moves connections to the workers that `placement` has chosen. It knows no command.
//!
//! A connection moves between two turns, with its unparsed input and its unsent output. The move locks the states of both
//! workers, so the exclusive section sees each connection exactly once. Replies from other nodes arrive over the links of the
//! old worker, so a leaving connection forwards nothing more until it has them all.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use larder_engine::Engine;
use larder_net::Interest;
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::connection::Client;
use crate::client::flow::Peer;
use crate::client::flow::Wait;
use crate::client::session::Role;
use crate::node::Node;
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Space};
use crate::system::clock::Instant;

/// The connections that one turn examines, and so the most that move at once.
const MOVES_MAX: usize = 128;
/// A connection that is not ready within this time stays.
const PATIENCE: Duration = Duration::from_millis(250);
/// Connections that become ready one by one stop their new workers only this often.
const GAP: Duration = Duration::from_millis(1);
/// How long a worker waits for the turns of the new workers to end,
const LOCK_WAIT: Duration = Duration::from_millis(5);
/// and how long it serves its connections before it tries again.
const RETRY_GAP: Duration = Duration::from_millis(20);

/// The connections that are to leave a worker, each with its new worker.
#[derive(Default)]
pub(super) struct Moves {
    planned: VecDeque<(u64, usize)>,
    planned_at: Option<Instant>,
    /// No connection moves before this moment.
    next: Option<Instant>,
    /// The last step has probably left connections behind that are ready.
    pub has_more: bool,
}

impl Worker {
    /// Replaces the planned moves.
    pub(super) fn plan_moves(&mut self, state: &mut WorkerState, moves: Vec<(u64, usize)>) {
        let own = &mut self.placement.moves;
        let old = std::mem::replace(&mut own.planned, moves.into());
        (own.planned_at, own.has_more) = (Some(Instant::now()), false);
        for (list, is_leaving) in [(&old, false), (&own.planned, true)] {
            for (token, _) in list {
                let Some(Client { connection, .. }) = state.client(*token) else { continue };
                connection.forwarding.is_leaving = is_leaving;
                if connection.flow.held_by() == Some(Wait::Forwarded) && !is_leaving {
                    self.forwarder.touch(*token);
                }
            }
        }
    }

    /// Gives up the moves that have waited for too long.
    pub(super) fn drop_overdue_moves(&mut self, state: &mut WorkerState) {
        if self.placement.moves.planned_at.is_none_or(|at| at.elapsed() > PATIENCE) {
            self.plan_moves(state, Vec::new());
        }
    }

    /// Whether it is worth planning a move of this connection.
    pub(super) fn may_move_soon(&self, token: u64, client: &Client) -> bool {
        (client.session.totals.recent > 0 || is_ready(client)) && !self.is_tied(token, client)
    }

    /// Whether a connection depends on a trunk or on links of this worker.
    fn is_tied(&self, token: u64, Client { connection, .. }: &Client) -> bool {
        connection.multiplexed.is_some()
            || connection.forwarding.watch.is_some()
            || connection.forwarding.profile.is_some() && self.forwarder.has_state_for(token)
    }

    fn may_move(&self, state: &mut WorkerState, token: u64) -> bool {
        state.client(token).is_some_and(|client| is_ready(client) && !self.is_tied(token, client))
    }

    /// A connection is no longer blocked. One that is nearly always blocked would not be ready at any beat.
    pub(super) fn send_home(&mut self, token: u64) {
        let (width, planned) = (self.server.spread.width(), &mut self.placement.moves.planned);
        if self.number >= width && planned.len() < MOVES_MAX {
            planned.push_front((token, self.number % width));
        }
    }

    /// Moves some of the planned connections that are ready. The caller holds no state.
    #[inline]
    pub(super) fn move_connections(&mut self) {
        if !self.placement.moves.planned.is_empty() {
            self.move_ready();
        }
    }

    #[cold]
    fn move_ready(&mut self) {
        let moves = &mut self.placement.moves;
        moves.has_more = false;
        // While a stand-in runs this loop, another thread holds the worker's state.
        if moves.next.is_some_and(|at| Instant::now() < at) || !self.long_scripts.is_empty() {
            return;
        }
        let server = Arc::clone(&self.server);
        let Some(own) = server.node.workers.get(self.number) else { return };
        let mut ready = self.take_ready(&mut own.state.lock());
        if ready.is_empty() {
            return;
        }
        ready.sort_by_key(|(_, to)| *to);
        let (until, mut has_failed) = (Instant::now() + LOCK_WAIT, false);
        for group in ready.chunk_by(|a, b| a.1 == b.1) {
            if self.move_group(group, until).is_none() {
                self.placement.moves.planned.extend(group);
                has_failed = true;
            }
        }
        let moves = &mut self.placement.moves;
        moves.has_more = !has_failed && ready.len() > MOVES_MAX / 2 && !moves.planned.is_empty();
        let gap = if has_failed { RETRY_GAP } else { GAP };
        moves.next = (!moves.has_more).then(|| Instant::now() + gap);
    }

    /// Moves connections that have the same new worker. `None` if the two states cannot be locked in time.
    fn move_group(&mut self, group: &[(u64, usize)], until: Instant) -> Option<()> {
        let (server, to) = (Arc::clone(&self.server), group.first()?.1);
        let workers = &server.node.workers;
        let other = workers.get(to).filter(|other| other.stand_ins.lock().is_empty())?;
        let mut target =
            other.state.try_lock_for(until.saturating_duration_since(Instant::now()))?;
        // Waiting here could deadlock with the exclusive section, or with a move in the other direction.
        let mut source = workers.get(self.number)?.state.try_lock()?;
        for (token, _) in group {
            if !self.move_one(&mut source, &mut target, *token, to) {
                self.placement.moves.planned.push_back((*token, to));
            }
        }
        server.report_together([(self.number, &*source), (to, &*target)]);
        drop((source, target));
        server.node.wake_recipients();
        Some(())
    }

    fn take_ready(&mut self, state: &mut WorkerState) -> Vec<(u64, usize)> {
        let mut ready = Vec::new();
        for _ in 0..self.placement.moves.planned.len().min(MOVES_MAX) {
            let Some((token, to)) = self.placement.moves.planned.pop_front() else { break };
            if self.may_move(state, token) {
                ready.push((token, to));
            } else if state.client(token).is_some() {
                self.placement.moves.planned.push_back((token, to));
            }
        }
        ready
    }

    /// Hands a connection to another worker, with the messages that wait for it. Returns false if it cannot move.
    fn move_one(
        &mut self,
        source: &mut WorkerState,
        target: &mut WorkerState,
        token: u64,
        to: usize,
    ) -> bool {
        let node = &Arc::clone(&self.server).node;
        let Some(own) = node.workers.get(self.number) else { return false };
        if !self.may_move(source, token) {
            return false;
        }
        let Some(mut client) = source.remove(token) else { return false };
        client.connection.deregister(&self.reactor);
        self.forwarder.forget(token);
        client.connection.forwarding.leave_worker();
        self.unpark(&mut client, token);
        client.connection.flow.become_idle();
        let new = Address { worker: to, token: target.add_client(client) };
        let Some(client) = target.client(new.token) else { unreachable!("it was just added") };
        // Other threads go on publishing. Their messages must not precede this one, and the old
        // mailbox is complete only once the address has changed.
        node.post(to, WorkerMessage::Moved(new.token));
        if is_told(&node.engine, client) {
            readdress(node, client, Address { worker: self.number, token }, new);
        }
        let mut inbox = Vec::new();
        own.mailbox.drain_if(&mut inbox, |mail| mail.token() == Some(token));
        for mail in inbox {
            if let WorkerMessage::Deliver(_, message, first) = mail {
                own.hand_over(&message, first);
                self.server.deliver(&mut client.session, &message);
                continue;
            }
            if let WorkerMessage::Overrun(_) = mail {
                own.forget_overrun(token);
                // Its output has a gap, and must not be sent.
                client.session.delivery.overflown = true;
            }
            node.post(to, mail.readdressed(new.token));
        }
        true
    }

    /// A connection has come from another worker, or back from a long script.
    pub(super) fn take_over(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        self.make_counts(state);
        let Some(client) = state.client(token) else { return };
        // A connection that is back from a long script is registered already.
        client.connection.deregister(&self.reactor);
        if client.connection.register(&self.reactor, token).is_err() {
            return self.close(state, token);
        }
        // This worker may have taken over new limits before the connection came.
        client.session.review_limits();
        // It may have been taken off the list of waiting clients while it was away.
        (client.connection.charge.is_listed, client.connection.charge.is_stale) = (false, true);
        if client.connection.holds_input() {
            // The socket does not tell of it.
            self.queues.unfinished.push((token, false));
        }
        self.resume_input(client, token);
        if client.connection.interest == Interest::Write {
            self.queues.stalled.push(token);
        }
        self.queues.dirty.push(token);
        if client.connection.flow.awaits_commit() {
            self.adopt_at_gate(state, token);
        }
    }
}

/// Whether a connection is between two requests, and waits for nothing that only its present worker would learn of.
fn is_ready(Client { connection, session }: &Client) -> bool {
    let waits = session.waiting.is_some()
        || !matches!(connection.flow.held_by(), None | Some(Wait::Forwarded))
        || connection.charge.is_listed
        || !connection.replies.is_empty();
    let ends = session.is_gone() || session.is_closing() || connection.flow.peer() != Peer::Present;
    let follows = connection.departs.is_some() || session.replication.role != Role::Client;
    !(waits || ends || follows || connection.flow.is_running())
}

/// Whether others may have something to tell a connection.
fn is_told(engine: &Engine, client: &Client) -> bool {
    client.session.subscription_count() > 0
        || client.session.modes.monitor
        || !engine.tracking.is_idle()
}

/// Tells everybody who sends messages to a connection where it is now.
fn readdress(node: &Node, client: &Client, old: Address, new: Address) {
    if client.session.subscription_count() > 0 {
        let mut pubsub = node.engine.pubsub.write();
        let spaces = [Space::Channel, Space::Pattern, Space::Shard];
        for (space, names) in spaces.into_iter().zip(&client.session.subscriptions) {
            names.iter().for_each(|name| pubsub.readdress(space, name, old, new));
        }
    }
    if client.session.modes.monitor {
        node.monitors.readdress(old, new);
    }
    if !node.engine.tracking.is_idle() {
        node.engine.tracking.readdress(client.session.tracker.as_deref(), client.session.id, new);
    }
}
