//! Keeps a worker's proxies informed of the cluster, and stops the streams that are to move. A stream stops only between two
//! requests and after its last reply, so no request runs twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use larder_base::time::Millis;
use larder_forward::losses::Doubt;
use larder_forward::messages::Gap;
use larder_forward::ticket::Heard;
use larder_forward::trunk::Step;
use larder_forward::trunk::proxied::UNRUN_BYTES_MAX;
use larder_protocol::encode_command;
use parking_lot::MutexGuard;

use super::Worker;
use super::blocked_requests::remaining_request;
use crate::client::connection::Client;
use crate::client::flow::{Peer, Wait};
use crate::client::session::{ReplyMode, Session};
use crate::dispatch::forwarding::awaits_successor;
use crate::node::client_slots::WorkerState;
use crate::pubsub::Address;
use crate::server::drain::drain_ms_max;
use crate::system::log::verbose;

/// A stream that has not come to rest by then goes on here, until its proxy asks again.
const ATTEMPT_MS_MAX: i64 = 1000;
/// A subscriber that has moved here waits so long for the messages that its former node had already got.
const ARRIVAL_MS_MAX: i64 = 2000;

/// A worker's dealings with proxies.
#[derive(Default)]
pub(super) struct Proxied {
    /// The version of the routing table that they know, whether they know that this node is leaving, and the round of dials.
    announced: (u64, bool, u64),
    /// The clients that are to move, with the proxy's wish and its time.
    moving: BTreeMap<u64, (Step, Millis)>,
    /// The subscribers that wait for such messages, and since when.
    arriving: Vec<(u64, Millis)>,
    /// The homes whose proxies wait to hear whether they may use lanes, and since when.
    pub probed: Vec<(u64, Millis)>,
    /// The homes whose proxies have said something while a long request was running.
    pub with_lane_news: BTreeSet<u64>,
    /// The worker has read its mailbox since this was cleared.
    pub has_new_mail: bool,
}

impl Proxied {
    /// How long the worker may sleep. Nothing announces that a message has arrived for which this node has no subscriber.
    #[inline]
    pub(super) fn rest(&self) -> Duration {
        if self.arriving.is_empty() { Duration::MAX } else { Duration::from_millis(1) }
    }

    pub(super) fn ask(&mut self, token: u64, wish: Step, now: Millis) {
        self.moving.entry(token).or_insert((wish, now));
    }
}

/// The result of one look at a client that is to move.
enum Progress {
    /// Its stream is stopped or it must be closed.
    Leaves,
    Pending,
    Stays,
}

impl Worker {
    /// The replies of this turn have been written.
    pub(super) fn review_proxies(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let current = (
            self.server.cluster.table().version,
            self.server.is_leaving(),
            self.server.node.dial_round(),
        );
        if std::mem::replace(&mut self.proxied.announced, current) != current {
            for trunk in self.trunks.of_proxies() {
                trunk.announce(self.server.directory_for(trunk).encode());
            }
        }
        if !self.proxied.probed.is_empty() || !self.proxied.with_lane_news.is_empty() {
            self.answer_probes(state);
        }
        if !self.proxied.arriving.is_empty() {
            self.subscribe_arrivals(state);
        }
        if self.proxied.moving.is_empty() {
            return;
        }
        let heard = self.deliver_to_leaving_subscribers(state);
        for (token, (wish, since)) in std::mem::take(&mut self.proxied.moving) {
            let Some(client) = state.client(token) else { continue };
            match self.advance_move((client, token), (wish, since), heard.as_ref()) {
                Progress::Leaves => self.close(state, token),
                Progress::Pending => self.proxied.ask(token, wish, since),
                Progress::Stays => {
                    client.connection.proxied().into_iter().for_each(|it| it.pause(false))
                }
            }
        }
    }

    /// Sends the messages that this node has delivered so far, and says which they are; `None` if no subscriber is to move.
    fn deliver_to_leaving_subscribers(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
    ) -> Option<Heard> {
        let mut leaving = self.proxied.moving.keys().filter_map(|token| state.peek(*token));
        leaving.find(|client| client.session.subscription_count() > 0)?;
        let server = Arc::clone(&self.server);
        let me = server.cluster.table().myself()?.id;
        let history = server.node.messages.lock();
        self.fill_inbox();
        let heard = history.heard(me);
        drop(history);
        self.proxied.has_new_mail = false;
        self.empty_inbox(state);
        self.flush(state);
        (!self.proxied.has_new_mail).then_some(heard)
    }

    /// Holds a new stream's requests back while the subscriptions that it has brought are not in force.
    pub(super) fn await_messages(&mut self, state: &mut WorkerState, token: u64) {
        let is_subscriber = |it: &&mut Client| it.connection.forwarding.arriving.is_some();
        if let Some(client) = state.client(token).filter(is_subscriber) {
            self.suspend(client, token, Wait::Proxy, 0);
            self.proxied.arriving.push((token, self.now));
        }
    }

    fn subscribe_arrivals(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        for (token, since) in std::mem::take(&mut self.proxied.arriving) {
            let Some(client) = state.client(token).filter(|it| !it.session.is_gone()) else {
                continue;
            };
            let Some(listening) = client.connection.forwarding.arriving.take() else { continue };
            let subscriber = (&mut client.session, Address { worker: self.number, token });
            match self.server.resume_subscriptions(subscriber, &listening, self.now) {
                Ok(()) => {
                    client.connection.charge.is_stale = true;
                    self.adopt_subscriber(client, token);
                    self.wake(client, token);
                    self.queues.dirty.push(token);
                }
                Err(Gap::Behind) if self.now.since(since).abs() < ARRIVAL_MS_MAX => {
                    client.connection.forwarding.arriving = Some(listening);
                    self.proxied.arriving.push((token, since));
                }
                Err(gap) => {
                    let address = &client.session.remote.address;
                    verbose(&format!("The subscriber at {address} cannot move here: {gap}"));
                    self.close(state, token);
                }
            }
        }
    }

    /// Whether a client of a node that is leaving still gets time to move.
    pub(super) fn moves_instead(&mut self, client: &Client, token: u64, since: Millis) -> bool {
        let moves = client.session.is_proxied
            && client.connection.forwarding.parting.is_none()
            && !self.is_bound_here(&client.session)
            && self.now.since(since) < drain_ms_max(&self.server.node.config()) / 2;
        if moves {
            self.proxied.ask(token, Step::Ask, self.now);
        }
        moves
    }

    /// Whether a client would miss messages or invalidations in a move, and could not know it.
    fn is_bound_here(&self, session: &Session) -> bool {
        self.observes_node(session)
            || session.subscription_count() > 0
                && !self.server.can_move_subscriptions(session, self.now)
    }

    /// Whether a client hears of what this node itself does, which ends with its demotion.
    pub(super) fn observes_node(&self, session: &Session) -> bool {
        session.tracker.is_some()
            || session.modes.monitor
            || self.server.node.engine.tracking.is_target(session.id)
    }

    /// Decides about a client that cannot move. A former primary goes on relaying messages, so after a planned failover a
    /// subscriber has missed nothing.
    fn keep_or_close(&mut self, client: &mut Client, token: u64, since: Millis) -> Progress {
        let (server, session) = (&self.server, &client.session);
        let (table, losses) = (server.cluster.table(), &server.cluster.losses);
        let demotion = table
            .myself()
            .filter(|_| table.own_slots.is_empty())
            .and_then(|me| Some(losses.holders(me.id, losses.before_demotion(me.id)?, self.now)));
        let is_complete = !self.observes_node(session)
            && client.connection.forwarding.parting.is_none()
            && !server.node.messages.lock().has_missed_since(session.since);
        match demotion {
            Some(Ok(_) | Err(Doubt::Undecided)) if is_complete => Progress::Stays,
            _ if self.part_from(client, token, since) => Progress::Leaves,
            _ => Progress::Pending,
        }
    }

    fn advance_move(
        &mut self,
        (client, token): (&mut Client, u64),
        (wish, since): (Step, Millis),
        heard: Option<&Heard>,
    ) -> Progress {
        // Its proxy closes a lane that it no longer needs.
        if client.session.is_lane {
            return Progress::Stays;
        }
        if self.is_bound_here(&client.session) {
            return match wish {
                Step::Insist => self.keep_or_close(client, token, since),
                _ => Progress::Stays,
            };
        }
        let Client { connection, session } = &*client;
        if session.is_closing()
            || connection.flow.peer() != Peer::Present
            || self.now.since(since).abs() >= ATTEMPT_MS_MAX
        {
            return Progress::Stays;
        }
        // A client may need further input to come to rest, and may read only after it has sent all of that.
        let room = UNRUN_BYTES_MAX.checked_sub(connection.unrun_len());
        let is_settling = has_portable_state(session)
            && (session.unsent() == 0 || connection.flow.awaits_commit())
            && (room.is_some() || connection.is_held());
        connection.proxied().into_iter().for_each(|stream| stream.pause(is_settling));
        let Some(room) = room.filter(|_| is_settling && is_between_requests(client)) else {
            return Progress::Pending;
        };
        if !client.connection.replies.is_empty() {
            if client.connection.replies.recall(room, self.now) {
                self.forwarder.touch(token);
            }
            return Progress::Pending;
        }
        if client.session.subscription_count() > 0 && heard.is_none()
            || awaits_successor(&self.server, &client.session.replication, self.now)
            // Its scripts would go beyond the bound on the trunk's output.
            || client.connection.proxied().is_some_and(|stream| stream.trunk.is_full())
        {
            return Progress::Pending;
        }
        let Some((ticket, scripts)) = self.server.ticket_for(client, heard, self.now) else {
            // It has a login and the cluster has no secret, or its names or scripts are huge.
            return if wish == Step::Insist { Progress::Leaves } else { Progress::Stays };
        };
        let Some(blocked) = self.take_blocked_request(client, token, room) else {
            return Progress::Pending;
        };
        client.connection.unread(blocked);
        let unrun = std::mem::take(&mut client.connection.input).into_bytes();
        let Some(stream) = client.connection.proxied() else {
            unreachable!("only a proxy's stream is asked to move")
        };
        let scripts: Vec<_> =
            scripts.iter().map(|it| (it.digest().digits(), it.source())).collect();
        stream.stop(ticket, &scripts, unrun);
        Progress::Leaves
    }

    /// Ends the client's wait for keys, and returns the request that goes on with it, or no bytes if it does not wait. `None` if
    /// the wait cannot move, or has just been served.
    fn take_blocked_request(
        &mut self,
        client: &mut Client,
        token: u64,
        room: usize,
    ) -> Option<Vec<u8>> {
        let mut request = Vec::new();
        if let Some(waiter) = &client.session.waiting {
            let is_heard = !waiter.unheard.load(std::sync::atomic::Ordering::Relaxed);
            encode_command(&mut request, &remaining_request(waiter, self.now));
            if waiter.keys.is_empty() || !is_heard || request.len() > room || !waiter.end() {
                return None;
            }
            self.server.node.engine.blocked.remove(waiter);
            self.timers.cancel(waiter, token);
            client.session.waiting = None;
        }
        Some(request)
    }
}

/// Whether a ticket can hold all that the session's next request may depend on.
pub(super) fn has_portable_state(session: &Session) -> bool {
    let modes = &session.modes;
    session.multi.is_none()
        && session.watches.changed.is_none()
        && !session.watches.is_remote
        && modes.reply_mode == ReplyMode::On
        && !modes.asking
        && !modes.owes_script_flush
        && modes.operator.is_none()
}

/// Whether all replies that this node has made are sent, and no request has run in part.
pub(super) fn is_between_requests(Client { connection, session }: &Client) -> bool {
    let has_not_begun = |wait| matches!(wait, Wait::Pause | Wait::Rate | Wait::Forwarded);
    session.unsent() == 0
        && !session.delivery.overflown
        && session.running.unfinished.is_none()
        && connection.forwarding.watch.is_none()
        && connection.answered == 0
        && !connection.flow.is_running()
        && !connection.flow.awaits_commit()
        && connection.flow.held_by().is_none_or(has_not_begun)
}
