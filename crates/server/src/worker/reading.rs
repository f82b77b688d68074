//! What arrives: each connection is read once per loop turn, in the order in which their bytes came. So what a program
//! sent first on one connection runs before what it sent later on another. It knows no command.

use larder_net::{Event, Interest, ReadOutcome, Token};
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::{HEAVY_MAX, LISTENERS, Worker, trunks};
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::flow::{Output, Peer};
use crate::client::session::Via;
use crate::forwarding;
use crate::node::client_slots::{self, WorkerState};
use crate::server::leaving::Reason;
use crate::working_memory::{Ledger, SMALL_BYTES};

/// One read, and the state of its connection before it.
#[derive(Clone, Copy, Default)]
struct Read {
    token: u64,
    /// The bytes that it may take.
    room: usize,
    /// The bytes of input that wait already.
    held: usize,
    /// The end of the stream is known to come.
    ended: bool,
    /// The client has too many unread replies.
    is_behind: bool,
}

/// Whether a client's next bytes begin a request, and nothing speaks against reading them straight from its socket.
#[inline]
fn begins_request(client: &Client, ledger: &Ledger) -> bool {
    let connection = &client.connection;
    connection.is_plain()
        && connection.input.is_empty()
        && !connection.codec.is_split()
        && connection.flow.is_reading()
        && !connection.flow.awaits_commit()
        && connection.charge.held().input_needed <= SMALL_BYTES
        && client.takes_replies(ledger)
}

impl Worker {
    /// Handles the events of a turn in their order.
    #[inline]
    pub(super) fn on_events(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        mut events: &[Event],
    ) {
        while let [first, rest @ ..] = events {
            let together = if rest.is_empty() { 0 } else { self.read_together(state, events) };
            if together == 0 {
                self.on_event(state, *first);
            }
            events = events.split_at(together.max(1)).1;
        }
    }

    /// Reads the connections of the first events with one system call, and returns their number. No request runs before all their
    /// bytes are in the batch, so nothing can make one of them wait in between.
    #[inline(never)]
    fn read_together(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        events: &[Event],
    ) -> usize {
        let ledger = &self.server.node.ledger;
        let Some(ring) = self.ring.as_mut().filter(|_| !self.batch.is_full() && !ledger.is_short())
        else {
            return 0;
        };
        let portions = self.batch.portions().len();
        let mut reads = SmallVec::<[Read; 16]>::new();
        for &Event { token: Token(token), readable, ended, writable, .. } in
            events.iter().take(portions + 1)
        {
            let has_only_input = token < LISTENERS && readable && !ended && !writable;
            let Some(client) =
                state.peek(token).filter(|it| has_only_input && begins_request(it, ledger))
            else {
                break;
            };
            reads.push(Read {
                token,
                room: self.batch.room_for(ledger, client),
                ..Read::default()
            });
        }
        let lacks_room = reads.len() > portions;
        reads.truncate(if reads.len().min(portions) > 1 { portions } else { 0 });
        if !reads.is_empty() {
            let mut positions = SmallVec::<[usize; 16]>::new();
            let outcomes = ring.read(&mut reads.iter().zip(self.batch.portions()).map(
                |(read, (at, portion))| {
                    let Some(client) = state.peek(read.token) else {
                        unreachable!("it was just found")
                    };
                    positions.push(at);
                    (&*client.connection.stream, portion.split_at_mut(read.room).0)
                },
            ));
            for ((read, at), outcome) in reads.iter().zip(positions).zip(outcomes) {
                self.idling.load.note(read.token);
                let Some(client) = state.client(read.token) else { continue };
                let is_crowded = !self.queues.shares.left_over.is_empty();
                let outcome =
                    self.batch.take_in(&self.server, (client, read.token), at, outcome, is_crowded);
                self.end_read(state, *read, outcome);
            }
        }
        if lacks_room && self.batch.grow(&self.server.node.ledger) {
            self.charge_buffers();
        }
        reads.len()
    }

    pub(super) fn on_event(&mut self, state: &mut MutexGuard<'_, WorkerState>, event: Event) {
        let Token(token) = event.token;
        if token >= LISTENERS {
            return match token {
                forwarding::TOKENS.. => self.on_link_event(state, event),
                trunks::TOKENS.. => self.on_trunk_event(state, event),
                _ => self.accept(token - LISTENERS, false),
            };
        }
        if event.ended {
            self.on_hangup(state, token);
        }
        if event.readable {
            self.idling.load.note(token);
            self.read(state, token, event.ended);
        }
        if !event.writable && !event.closed {
            return;
        }
        let WorkerState { clients, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return };
        if !client.connection.flow.awaits_commit() {
            self.queues.dirty.push(token);
        } else if event.closed {
            // What it waits for cannot reach it any more.
            self.lose_peer(client, token);
            self.queues.dirty.push(token);
        } else {
            // There is room for the rest of its output, which waits.
            self.look_away(state, token);
        }
    }

    /// Reads on where the last turn left something in a socket.
    pub(super) fn read_on(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        for (token, ended) in std::mem::take(&mut self.queues.unfinished) {
            // Every other interest was registered since, which reports what is in the socket. What was decrypted already is
            // not there; it is left alone while the connection may not be read.
            let is_left = |client: &mut Client| {
                client.connection.is_peer_gone()
                    || client.connection.interest == Interest::Arrivals
                    || client.connection.interest == Interest::Both
                        && client.connection.holds_input()
            };
            if state.client(token).is_some_and(is_left) {
                self.read(state, token, ended);
            }
        }
    }

    /// Reads a connection once; `ended`: the end of its stream is known to come.
    fn read(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64, ended: bool) {
        if self.batch.is_full() {
            self.take_messages(state);
            self.execute(state);
            if self.batch.grow(&self.server.node.ledger) {
                self.charge_buffers();
            }
        }
        let Some(client) = state.client(token) else { return };
        if client.connection.flow.awaits_commit() {
            return self.look_away(state, token);
        }
        if !client.connection.flow.is_reading() {
            return self.read_later(state, token, ended);
        }
        let takes_replies = client.takes_replies(&self.server.node.ledger);
        if !takes_replies {
            if self.limits.is_endless(&self.server, client) {
                return self.close_for(state, token, Reason::Pipeline);
            }
            // What it sends only waits: it is weighed, and watched for what it may do then.
            self.queues.dirty.push(token);
        }
        if !(takes_replies || self.limits.may_ask_on(&self.server, client))
            || !client.has_room_for_input(&self.server.node.ledger)
        {
            client.connection.flow.has_unread = true;
            return self.queues.dirty.push(token);
        }
        let (len, capacity) = (client.connection.input.len(), client.connection.input.room());
        if self.heavy >= HEAVY_MAX && len >= HEAVY_MAX {
            return self.queues.unfinished.push((token, ended));
        }
        let room = self.batch.room_for(&self.server.node.ledger, client);
        let is_crowded = !self.queues.shares.left_over.is_empty();
        let outcome = self.batch.read(&self.server, (client, token), room, is_crowded);
        if len >= HEAVY_MAX && matches!(outcome, ReadOutcome::Bytes(count) if count > capacity) {
            // All of it had to move to a larger place.
            self.heavy += len;
        }
        self.end_read(
            state,
            Read { token, room, held: len, ended, is_behind: !takes_replies },
            outcome,
        );
    }

    /// Counts a read whose bytes the batch has taken, and decides when the connection is read again.
    fn end_read(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        Read { token, room, held, ended, is_behind }: Read,
        outcome: ReadOutcome,
    ) {
        let WorkerState { clients, stats, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return };
        match outcome {
            ReadOutcome::Bytes(count) => {
                if client.connection.flow.is_ready() {
                    self.queues.shares.left_over.push_back(token);
                }
                client.session.active = self.now;
                stats.bytes_in += count as u64;
                stats.reads += 1;
                if client.session.via == Via::Link {
                    stats.link_bytes_in += count as u64;
                    self.idling.load.note_forwarding();
                }
                if self.limits.input_exceeded(client, held + count) {
                    self.close_for(state, token, Reason::Input);
                } else if count == room || ended || client.connection.holds_input() {
                    self.queues.unfinished.push((token, ended));
                }
            }
            ReadOutcome::WouldBlock => {}
            ReadOutcome::Closed => self.on_end(state, token, !is_behind, false),
            ReadOutcome::Failed(_) => self.on_end(state, token, !is_behind, true),
        }
    }

    /// A read has found the end of a connection's stream; `is_broken`: the peer cannot read either.
    #[cold]
    fn on_end(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
        takes_replies: bool,
        is_broken: bool,
    ) {
        let Some(client) = state.client(token) else { return };
        // A stream has no socket buffer that would deliver the rest of its replies after it is closed.
        let has_rest = match client.connection.is_stream() {
            true => client.session.unsent() > 0,
            false if client.session.waiting.is_some() => false,
            // Replies that were released in this turn, as by the commit gate, are written at its end.
            false if client.connection.replies.is_empty() => client.session.unsent() > 0,
            false => !client.session.delivery.backlog.is_empty(),
        };
        let is_behind = !takes_replies || client.connection.flow.is_behind() || has_rest;
        if !is_behind && client.connection.replies.is_empty() {
            if client.session.unsent() > 0 {
                // A blocked client must be gone before it can take an element, so its earlier replies cannot wait.
                self.write_early(state, token);
            }
            return self.close(state, token);
        }
        client.connection.flow.note_peer(Peer::Ended);
        // A forwarded write may still come back to this node.
        if client.connection.input.is_empty() && client.connection.replies.is_empty() {
            self.end_departure(token);
        }
        if !is_behind {
            // Its forwarded requests are completed first. Then its end is read again.
            if is_broken {
                client.connection.flow.note_peer(Peer::Gone);
            }
            return self.forwarder.touch(token);
        }
        // What it has sent runs as it reads, or now if others have left it room since. Then its end is found again.
        self.queues.dirty.push(token);
        match is_broken {
            true => self.lose_peer(client, token),
            false => self.queues.unfinished.push((token, true)),
        }
    }

    /// A client that has sent more than has run yet is not read. One that waits for a script or for its rate is looked at when that is over.
    fn read_later(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64, ended: bool) {
        let Some(client) = state.client(token) else { return };
        // A proxy tells a client that has timed out from one that has only closed its sending side.
        let still_reads = ended && client.connection.proxied().is_some_and(|it| !it.has_given_up());
        if client.connection.flow.held_by().is_some_and(|wait| wait != Wait::Pause || still_reads) {
            client.connection.flow.has_unread = true;
            return;
        }
        if client.connection.is_held() && client.connection.interest == Interest::End && ended {
            // The client left during a pause: its held-back commands are dropped.
            return self.close(state, token);
        }
        self.queues.unfinished.push((token, ended));
    }

    /// The peer is gone, but the commands that arrived whole before that are run all the same; their replies are dropped. The
    /// connection is closed when its socket is empty.
    pub(super) fn lose_peer(&mut self, client: &mut Client, token: u64) {
        client.connection.flow.note_peer(Peer::Gone);
        client.drop_output();
        if !client.connection.replies.is_empty() {
            self.forwarder.touch(token);
        }
        if std::mem::take(&mut client.connection.flow.output) == Output::Commit {
            self.server.durability.gate.unpark();
        }
        self.resume_input(client, token);
        self.queues.unfinished.push((token, true));
    }
}
