//! Where a worker's event loop meets its forwarder: requests go in, and connections with due replies come out.

use larder_base::Slot;
use larder_commands::{Args, Flags};
use larder_engine::registry::Entry;
use larder_forward::request::{Request, Route};
use larder_forward::scan;
use larder_forward::subscriptions::is_event_channel;
use larder_net::Event;
use parking_lot::MutexGuard;

use super::Worker;
use super::execution::Ran;
use crate::client::connection::{Client, Hold, PeerState};
use crate::client::session::{ReplyMode, Session, Via};
use crate::forwarding::{Taken, Turn};
use crate::node::client_slots::{self, WorkerState};
use crate::pubsub::Message;
use crate::server::Server;

/// A client is closed if it has this many unread bytes and still more replies under way. A link must be read for the sake of its
/// other clients, so it cannot hold one client's replies back.
const BACKLOG_BYTES_MAX: usize = 256 << 20;

/// What the worker lends to its forwarder. It borrows only these fields.
macro_rules! turn {
    ($worker:ident) => {
        Turn { server: &$worker.server, reactor: &$worker.reactor, now: $worker.now }
    };
}

impl Worker {
    /// Forwards a request that dispatch did not run.
    pub(super) fn forward(
        &mut self,
        state: &mut WorkerState,
        (client, token): (&mut Client, u64),
        args: Args<'_>,
    ) -> Ran {
        let Some(entry) = self.server.registry.find(args.at(0)) else {
            unreachable!("only a known command is forwarded")
        };
        let lent = (&mut state.stats, self.rng.next_u64());
        match self.forwarder.forward(turn!(self), (client, token), (entry, args), lent) {
            Taken::Pending => Ran::Forwarded,
            Taken::Answered => Ran::Here,
            Taken::NotYet => self.hold_for_replies(),
        }
    }

    /// The request that was just tried waits for its client's pending replies.
    pub(super) fn hold_for_replies(&mut self) -> Ran {
        self.queues.is_last_behind_replies = true;
        Ran::Held
    }

    /// Follows up a command that a forwarding client or a link ran on this node, and whose reply begins at `start`.
    #[inline]
    pub(super) fn follow_up(
        &mut self,
        (client, token): (&mut Client, u64),
        (entry, args): (Entry, Args<'_>),
        start: usize,
    ) {
        match client.session.via {
            _ if entry.one_key => {}
            Via::Forwarding if entry.control.is_some() => {
                self.forwarder.mirror(turn!(self), (client, token), (entry, args), start);
            }
            Via::Link if entry.command.flags.has(Flags::LOCKS_INCREMENTALLY) => {
                bound_scan(
                    &self.server,
                    &mut client.session,
                    &Request::new(entry.command, args),
                    start,
                );
            }
            Via::Direct | Via::Forwarding | Via::Link => {}
        }
    }

    /// A blocked command of a forwarding client has lost its slot, and goes on waiting at the new owner.
    pub(super) fn reroute(&mut self, state: &mut WorkerState, token: u64) {
        let Some(mut client) = state.take(token) else { return };
        if let Some(waiter) = client.session.waiting.take() {
            self.timers.cancel(&waiter, token);
            let mode = &mut client.session.modes.reply_mode;
            if *mode == ReplyMode::On && waiter.unheard.load(std::sync::atomic::Ordering::Relaxed) {
                *mode = ReplyMode::SkipNext;
            }
            let words: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
            let ran = self.forward(state, (&mut client, token), Args::new(&words));
            debug_assert_ne!(ran, Ran::Held, "a client blocks only while no reply is pending");
            self.queues.dirty.push(token);
            self.queues.again.push(token);
        }
        state.put_back(token, client);
    }

    /// Handles an event of a link.
    pub(super) fn on_link_event(&mut self, state: &mut WorkerState, event: Event) {
        self.load.note_forwarding();
        self.forwarder.on_event(turn!(self), state, event);
    }

    /// A client has closed its side of the connection.
    #[cold]
    pub(super) fn note_end(&mut self, state: &mut WorkerState, token: u64) {
        if let Some(client) = state.client(token).filter(|one| one.session.via == Via::Forwarding) {
            client.connection.forwarding.peer_has_ended = true;
            self.forwarder.touch(token);
        }
    }

    /// Sends the requests of this turn over the links, and moves the replies that are due to their connections.
    pub(super) fn serve_links(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let tokens = self.forwarder.begin_round(turn!(self), state);
        for token in tokens.iter().copied() {
            let WorkerState { clients, stats, .. } = &mut **state;
            let Some(client) = client_slots::find(clients, token) else { continue };
            let connection = &client.connection;
            let has_left =
                connection.forwarding.peer_has_ended || connection.peer != PeerState::Present;
            if has_left && connection.replies.blocks() {
                self.close(state, token);
                continue;
            }
            stats.forward_failures += self.forwarder.serve(turn!(self), client, token);
            if client.connection.codec.is_memcached() {
                client.connection.codec.memcached().take_counts(&mut stats.memcached);
            }
            let connection = &client.connection;
            if connection.hold == Hold::Replies && !connection.replies.is_full() {
                self.queues.again.push(token);
            }
            if connection.peer != PeerState::Present && connection.replies.is_empty() {
                // The end of its stream was put off, and is read again.
                self.queues.unfinished.push((token, true));
            }
            client.session.active = self.now;
            self.queues.dirty.push(token);
        }
        self.forwarder.end_round(turn!(self), state, tokens);
    }

    /// Keeps the output that must follow pending replies from being sent. False if the client was closed instead.
    #[inline]
    pub(super) fn hold_back(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
    ) -> bool {
        let Some(Client { connection, session }) = state.client(token) else { return false };
        if connection.replies.is_empty() {
            return true;
        }
        connection.replies.hold_back(&mut session.out);
        if session.unsent() + connection.replies.backlog() <= BACKLOG_BYTES_MAX {
            return true;
        }
        let id = session.id;
        crate::system::log::warning(&format!("Client {id} is closed: it does not read its output"));
        state.stats.dropped += 1;
        self.close(state, token);
        false
    }
}

/// Whether a message is a replica's own keyspace event. A forwarding client gets the primary's over a link instead.
#[inline]
pub(super) fn is_relayed(server: &Server, session: &Session, message: &Message) -> bool {
    session.via == Via::Forwarding
        && matches!(message, Message::Channel(name, _) | Message::Pattern(_, name, _) if is_event_channel(name))
        && server.replication.is_replica()
}

/// Ends a link's SCAN before the first slot that this node does not serve.
#[cold]
fn bound_scan(server: &Server, session: &mut Session, request: &Request<'_>, start: usize) {
    if request.route() != Route::Scan || session.multi.is_some() {
        return;
    }
    let reply = session.out.get(start..).unwrap_or_default();
    let serves = |slot: Slot| server.cluster.is_open(slot.get());
    if let Some(bounded) = scan::bounded(reply, request.args.at(1), &serves) {
        session.out.truncate(start);
        session.out.extend_from_slice(&bounded);
    }
}
