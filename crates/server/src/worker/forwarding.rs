//! Where a worker's event loop meets its forwarder: requests go in, and connections with due replies come out.

use larder_base::Slot;
use larder_commands::rules::{ScriptForm, Special, Undo};
use larder_commands::{Args, Flags};
use larder_engine::registry::Entry;
use larder_forward::request::{Request, Route};
use larder_forward::scan;
use larder_forward::trunk::{BLOCKED_AS, FINAL};
use larder_net::Event;
use larder_protocol::encode_command;
use larder_script::ScriptDigest;
use parking_lot::MutexGuard;

use super::Worker;
use super::blocked_requests::{remaining_request, takes_job};
use super::serving::Ran;
use crate::blocking::Waiter;
use crate::client::connection::Client;
use crate::client::flow::Peer;
use crate::client::flow::Wait;
use crate::client::forwarding::Forwarding;
use crate::client::session::{Session, Via};
use crate::client::trunk::Multiplexed;
use crate::forwarding::{Taken, Turn};
use crate::node::Node;
use crate::node::client_slots::{self, WorkerState};
use crate::server::Server;
use crate::server::leaving::Reason;

/// A client is closed if this much output waits for it that nothing can hold back: messages behind a pending reply, or replies
/// over plain links, which must be read for the sake of their other clients.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// With `maxmemory`, a client of plain links may hold this much beyond a quarter of the budget for working memory.
const BACKLOG_BYTES_MIN: usize = 8 << 20;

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
        let Some(entry) = self.server.node.engine.registry.find(args.at(0)) else {
            unreachable!("only a known command is forwarded")
        };
        if client.session.is_lane {
            super::lanes::halt(client);
            return Ran::Forwarded;
        }
        if client.session.is_proxied {
            self.note_second_hop(client);
        }
        note_script(client, entry, args);
        let lent = (&mut state.stats, self.rng.next_u64());
        match self.forwarder.forward(turn!(self), (client, token), (entry, args), lent) {
            Taken::Pending => Ran::Forwarded,
            Taken::Answered => Ran::Here,
            Taken::NotYet => Ran::Held(Wait::Forwarded),
        }
    }

    /// Follows up a command that a forwarding client or a link ran on this node, and whose reply begins at `start`.
    #[inline]
    pub(super) fn follow_up(
        &mut self,
        (client, token): (&mut Client, u64),
        (entry, args): (Entry, Args<'_>),
        start: usize,
    ) {
        note_script(client, entry, args);
        let Client { connection, session } = &mut *client;
        // A message to a shard channel counts too.
        let is_sent = entry.command.flags.has(Flags::MAY_REPLICATE) && session.multi.is_none();
        if !connection.replies.is_empty() && (session.delivery.wrote || is_sent) {
            connection.replies.note_write();
        }
        match client.session.via {
            _ if entry.one_key => {}
            Via::Forwarding if entry.control.is_some() => {
                self.forwarder.mirror(turn!(self), (client, token), (entry, args), start);
            }
            Via::Link if entry.command.flags.has(Flags::LOCKS_INCREMENTALLY) => {
                bound_scan(
                    &self.server,
                    &mut client.session,
                    &Request::new(entry.command, args, false),
                    start,
                );
            }
            Via::Link if client.connection.is_stream() => {
                annotate(&mut client.session, entry, args, start);
                probe_for_waiter(client);
            }
            Via::Direct | Via::Forwarding | Via::Link => {}
        }
        let session = &mut client.session;
        if session.via == Via::Link && session.multi.is_none() {
            session.modes.sequence.note_output(session.out.get(start..).unwrap_or_default());
        }
    }

    /// A blocked command of a forwarding client has lost its slot, and goes on waiting at the new owner.
    pub(super) fn reroute(&mut self, state: &mut WorkerState, token: u64) {
        let Some(mut client) = state.take(token) else { return };
        if let Some(waiter) = client.session.waiting.take() {
            self.timers.cancel(&waiter, token);
            client.session.keep_unheard(&waiter);
            let args = remaining_request(&waiter, self.now);
            let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let ran = self.forward(state, (&mut client, token), Args::new(&words));
            debug_assert_eq!(ran.wait(), None, "a client blocks only while no reply is pending");
            self.queues.dirty.push(token);
            self.queues.again.push(token);
        }
        state.put_back(token, client);
    }

    /// A subscriber has moved here.
    pub(super) fn adopt_subscriber(&mut self, client: &mut Client, token: u64) {
        self.forwarder.adopt_subscriber(turn!(self), client, token);
    }

    /// Keeps the forwarder's view of the cluster current while it has nothing to do.
    pub(super) fn follow_cluster(&mut self) {
        if self.server.cluster.is_on() {
            self.forwarder.refresh(turn!(self));
        }
    }

    /// Handles an event of a link.
    pub(super) fn on_link_event(&mut self, state: &mut WorkerState, event: Event) {
        self.idling.load.note_forwarding();
        self.forwarder.on_event(turn!(self), state, event);
    }

    /// Sends the requests of this turn over the links, and moves the replies that are due to their connections.
    pub(super) fn serve_links(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let tokens = self.forwarder.begin_round(turn!(self), state);
        for token in tokens.iter().copied() {
            let WorkerState { clients, stats, .. } = &mut **state;
            let Some(client) = client_slots::find(clients, token) else { continue };
            let connection = &client.connection;
            let left_from =
                if client.session.via == Via::Forwarding { Peer::HungUp } else { Peer::Ended };
            let has_left = connection.flow.peer() >= left_from;
            let is_gone = connection.is_peer_gone() && connection.replies.blocks();
            if is_gone || has_left && !connection.replies.may_outlive_input() {
                self.close(state, token);
                continue;
            }
            if has_left {
                client.connection.replies.note_ending();
            }
            stats.forward_failures += self.forwarder.serve(turn!(self), client, token);
            if let Some(request) = client.connection.replies.take_recalled() {
                if client.connection.proxied().is_some_and(|it| it.trunk.is_silent(self.now)) {
                    self.suspend_request(client, token, request);
                } else {
                    client.connection.unread(request);
                    self.queues.again.push(token);
                }
            }
            if has_left {
                if !client.connection.replies.may_outlive_input() {
                    self.close(state, token);
                    continue;
                }
                self.forwarder.end_input(client);
                self.note_departed_streams(token);
            }
            if client.connection.codec.is_memcached() {
                client.connection.codec.memcached().take_counts(&mut stats.memcached);
            }
            if client.connection.flow.wait() == Some(Wait::Forwarded) {
                self.review_hold(client, token);
            }
            let connection = &client.connection;
            if connection.flow.peer() >= Peer::Ended && connection.replies.is_empty() {
                // The end of its stream was put off, and is read again.
                self.queues.unfinished.push((token, true));
            }
            client.session.active = self.now;
            self.queues.dirty.push(token);
        }
        self.forwarder.end_round(turn!(self), state, tokens);
    }

    /// Looks at a client whose next request waits for pending replies.
    fn review_hold(&mut self, client: &mut Client, token: u64) {
        if !client.takes_replies(&self.server.node.ledger) {
            // No more replies come until it reads, and it may be sending a long pipeline before it does. So it is treated like
            // any client that does not read, whose requests are taken in without being run.
            self.unpark(client, token);
            client.connection.flow.suspend(Wait::Output);
        } else if !client.connection.replies.is_full() {
            self.wake(client, token);
        }
    }

    /// Keeps the output that must follow pending replies from being sent. False if the client was closed instead.
    #[inline]
    pub(super) fn hold_back(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
    ) -> bool {
        let Some(client) = state.client(token) else { return false };
        if client.session.relay.is_some() {
            self.forwarder.serve_relay(turn!(self), client);
        }
        let Client { connection, session } = client;
        if connection.replies.is_empty() {
            return true;
        }
        connection.replies.hold_back(&mut session.out);
        if connection.replies.pass_invalidations(&mut session.out, self.now) {
            self.forwarder.touch_soon(token);
        }
        let waiting = session.unsent() + connection.replies.backlog();
        let waiting = waiting.saturating_sub(connection.replies.largest_reply());
        if waiting <= BACKLOG_BYTES_MIN
            || waiting <= backlog_max(&self.server.node, &connection.forwarding)
        {
            return true;
        }
        self.close_for(state, token, Reason::Output);
        false
    }
}

/// Remembers the script that a request of a proxy's client names, if it names one.
#[inline]
fn note_script(client: &mut Client, entry: Entry, args: Args<'_>) {
    if !client.session.is_proxied || entry.control.is_none() || client.session.is_lane {
        return;
    }
    let digest = match entry.command.rules.script {
        Some(ScriptForm::Source) => Some(ScriptDigest::of(args.at(1))),
        Some(ScriptForm::Digest) => ScriptDigest::parse(args.at(1)),
        None if entry.command.row(args).rules.has(Special::CachesScript) => {
            Some(ScriptDigest::of(args.at(2)))
        }
        Some(ScriptForm::Function) | None => None,
    };
    digest.into_iter().for_each(|digest| client.connection.forwarding.note_script(digest));
}

fn backlog_max(node: &Node, forwarding: &Forwarding) -> usize {
    match node.ledger.budget() {
        Some(budget) if forwarding.uses_plain_links => {
            BACKLOG_BYTES_MAX.min(BACKLOG_BYTES_MIN + budget / 4)
        }
        _ => BACKLOG_BYTES_MAX,
    }
}

/// Tells the entry node what the output of a stream's request, which begins at `start`, does not show.
fn annotate(session: &mut Session, entry: Entry, args: Args<'_>, start: usize) {
    // The reply to EXEC is an array once a script has run. An invalidation may stand before an error.
    let has_run_script = std::mem::take(&mut session.running.has_run_script) && entry.runs_scripts;
    if has_run_script && matches!(session.out.get(start), Some(b'-' | b'>')) {
        session.out.splice(start..start, FINAL.iter().copied());
    }
    if let Some(waiter) = session.waiting.as_ref().filter(|waiter| waiter.args != args.all()) {
        session.out.extend_from_slice(BLOCKED_AS);
        encode_command(&mut session.out, &waiter.args);
    }
}

/// A pop is held until its entry node has answered, and can be undone. Other requests for jobs need the silence to be known.
fn probe_for_waiter(Client { connection, session }: &Client) {
    let is_final = |it: &Waiter| takes_job(it) && it.entry.command.rules.undo == Undo::Nothing;
    if let Some(Multiplexed::Stream(stream)) = &connection.multiplexed
        && session.waiting.as_deref().is_some_and(is_final)
    {
        stream.trunk.begin_probing();
    }
}

/// Ends a link's SCAN before the first slot that this node does not serve.
#[cold]
fn bound_scan(server: &Server, session: &mut Session, request: &Request<'_>, start: usize) {
    if request.route() != Route::Scan || session.multi.is_some() {
        return;
    }
    let reply = session.out.get(start..).unwrap_or_default();
    let mask = server.node.engine.keyspace.routing_mask(session.db);
    let serves = |slot: Slot| server.cluster.is_open(slot.get() & mask);
    if let Some(bounded) = scan::bounded(reply, request.args.at(1), &serves) {
        session.out.truncate(start);
        session.out.extend_from_slice(&bounded);
    }
}
