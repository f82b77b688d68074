//! What arrives: each connection is read once per loop turn, in the order in which their bytes came. So what a program
//! sent first on one connection runs before what it sent later on another. It knows no command.

use larder_net::{Event, Interest, ReadOutcome, Token};
use parking_lot::MutexGuard;

use super::{HEAVY_MAX, LISTENERS, Worker, trunks};
use crate::client::connection::Client;
use crate::client::flow::Wait;
use crate::client::flow::{Output, Peer};
use crate::client::session::Via;
use crate::forwarding;
use crate::node::client_slots::{self, WorkerState};
use crate::server::leaving::Reason;

impl Worker {
    pub(super) fn on_event(&mut self, state: &mut MutexGuard<'_, WorkerState>, event: Event) {
        let Token(token) = event.token;
        if token >= LISTENERS {
            return match token {
                forwarding::TOKENS.. => self.on_link_event(state, event),
                trunks::TOKENS.. => self.on_trunk_event(state, event),
                _ => self.accept(token - LISTENERS),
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
        let WorkerState { clients, stats, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return };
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
        match self.batch.read(&self.server, (client, token), room, is_crowded) {
            ReadOutcome::Bytes(count) => {
                if client.connection.flow.is_ready() {
                    self.queues.shares.left_over.push_back(token);
                }
                if len >= HEAVY_MAX && count > capacity {
                    // All of it had to move to a larger place.
                    self.heavy += len;
                }
                client.session.active = self.now;
                stats.bytes_in += count as u64;
                stats.reads += 1;
                if client.session.via == Via::Link {
                    self.idling.load.note_forwarding();
                }
                if self.limits.input_exceeded(client, len + count) {
                    self.close_for(state, token, Reason::Input);
                } else if count == room || ended || client.connection.holds_input() {
                    self.queues.unfinished.push((token, ended));
                }
            }
            ReadOutcome::WouldBlock => {}
            ReadOutcome::Closed => self.on_end(state, token, takes_replies, false),
            ReadOutcome::Failed(_) => self.on_end(state, token, takes_replies, true),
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
            false => {
                !client.session.delivery.backlog.is_empty() && client.session.waiting.is_none()
            }
        };
        let is_behind = !takes_replies || client.connection.flow.is_behind() || has_rest;
        if !is_behind && client.connection.replies.is_empty() {
            return self.close(state, token);
        }
        client.connection.flow.note_peer(Peer::Ended);
        if client.connection.input.is_empty() {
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
        if client.connection.flow.held_by().is_some_and(|wait| wait != Wait::Pause) {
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
