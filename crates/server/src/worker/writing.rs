//! What leaves: every connection that has something to send is written once a turn. Apart from
//! `large_values`, it is the one place where output becomes sendable.
//!
//! With io_uring, consecutive connections share one system call. They are written in the same order either way.

use std::io;

use larder_net::{Interest, Ring};
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::Worker;
use crate::client::connection::Client;
use crate::client::session::Via;
use crate::durability::data_folder::restart;
use crate::node::client_slots::{self, WorkerState};
use crate::server::leaving::Reason;
use crate::system::clock::now;
use crate::telemetry::stats::Stats;
use crate::working_memory::charge::Need;
use crate::working_memory::shared::SHARED_BYTES_MIN;
use crate::working_memory::{Ledger, SMALL_BYTES};

/// Buffers larger than this are given back when empty.
const KEEP_BUFFER: usize = 64 * 1024;
/// The same while keys must go for the memory.
const KEEP_SMALL: usize = 4 * 1024;
/// So much output is written at once instead of at the end of the turn, so that a crowd of clients never has it all in memory.
const EARLY_BYTES: usize = 64 * 1024;
/// Empty buffers kept for reuse.
const SPARE_MAX: usize = 64;

/// Whether a message behind earlier output needs nothing more: that output is about to be written, and its buffer has not grown.
#[inline]
pub(super) fn is_listed_and_charged(
    Client { connection, session }: &Client,
    ledger: &Ledger,
) -> bool {
    connection.charge.held().messages == session.out.capacity()
        && session.out.len() < EARLY_BYTES
        && connection.interest == Interest::Arrivals
        && connection.replies.is_empty()
        && !connection.flow.awaits_commit()
        && !ledger.is_short()
}

impl Worker {
    /// Keeps an empty buffer for the next who needs one; a large one only while memory is not short.
    #[inline]
    fn keep(&mut self, spare: Vec<u8>) {
        let fits = spare.capacity() <= KEEP_SMALL
            || (spare.capacity() <= KEEP_BUFFER && !self.server.node.is_out_of_memory());
        if fits && self.spare_out.len() < SPARE_MAX {
            self.spare_out.push(spare);
        }
    }

    /// Charges a client that has got output in the middle of a turn. Much output is sent or shared at once.
    #[inline(never)]
    pub(super) fn limit_output(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let (Some(client), ledger) = (state.client(token), &self.server.node.ledger) else {
            return;
        };
        let len = client.session.out.len();
        // Large replies leave while the processor's cache has them, and the next client reuses their buffer.
        let early = if client.session.delivery.heard > 0 { EARLY_BYTES } else { 2 * SMALL_BYTES };
        let is_socket_full = matches!(client.connection.interest, Interest::Write | Interest::Both);
        if len >= SHARED_BYTES_MIN && is_socket_full && client.connection.replies.is_empty() {
            client.move_to_backlog(ledger, 0);
            client.charge(ledger);
        } else if len >= early || (len >= SHARED_BYTES_MIN && ledger.is_short()) {
            client.charge(ledger);
            self.write_early(state, token);
        } else if client.has_uncharged_memory() {
            client.charge(ledger);
        }
        self.stop_excess(state);
    }

    /// Writes the replicas and the AOF, and then one connection, before the turn ends.
    pub(super) fn write_early(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        restart::notice_write(&*self.server, state);
        if !self.is_independent(state, token) {
            self.server.secure_journal();
        }
        self.write(state, token);
    }

    /// Writes the replicas and the AOF, and then every connection that has something to send, once.
    pub(super) fn flush(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        if self.begin_flush(state) {
            self.server.secure_journal();
        }
        self.end_flush(state);
    }

    /// Writes the connections that depend on no new write. Returns true if the journal must be secured before the others.
    #[inline]
    pub(super) fn begin_flush(&mut self, state: &mut MutexGuard<'_, WorkerState>) -> bool {
        restart::notice_write(&*self.server, state);
        // A write without a reply, such as an expiry, must reach the replicas too.
        let has_written = self.server.node.engine.journal.take_appended();
        self.queues.independent.is_empty() || !self.flush_independent(state) || has_written
    }

    #[inline]
    pub(super) fn end_flush(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let mut dirty = std::mem::take(&mut self.queues.dirty);
        self.write_each(state, &dirty);
        dirty.clear();
        self.queues.dirty = dirty;
        if !self.trunks.is_empty() {
            self.flush_trunks(state);
        }
    }

    /// Writes these connections, which may repeat.
    #[inline(always)]
    pub(super) fn write_each(&mut self, state: &mut MutexGuard<'_, WorkerState>, tokens: &[u64]) {
        match self.ring.is_some() && tokens.len() > 1 {
            true => self.write_all(state, tokens),
            false => tokens.iter().for_each(|token| self.write(state, *token)),
        }
    }

    /// [`Worker::write`] for each of these connections, which may repeat, in few system calls.
    #[inline(never)]
    fn write_all(&mut self, state: &mut MutexGuard<'_, WorkerState>, tokens: &[u64]) {
        let mut group = SmallVec::<[u64; Ring::CAPACITY]>::new();
        for &token in tokens {
            if group.contains(&token)
                || !self.stays_open(state, token)
                || !self.may_send(state, token)
            {
                continue;
            }
            let Some(client) = state.client(token) else { continue };
            let is_plain = client.has_plain_output();
            if group.len() == Ring::CAPACITY || (!is_plain && client.session.unsent() > 0) {
                self.send_together(state, &group);
                group.clear();
            }
            if is_plain {
                group.push(token);
            } else {
                self.send(state, token);
                self.end_write(state, token);
            }
        }
        self.send_together(state, &group);
    }

    fn send_together(&mut self, state: &mut MutexGuard<'_, WorkerState>, group: &[u64]) {
        let Some(ring) = self.ring.as_mut().filter(|_| !group.is_empty()) else { return };
        let outcomes = ring.write(&mut group.iter().map(|token| {
            let Some(client) = state.peek(*token) else {
                unreachable!("writing one connection closes no other")
            };
            (&*client.connection.stream, client.session.out.as_slice())
        }));
        for (&token, outcome) in group.iter().zip(outcomes) {
            let WorkerState { clients, stats, .. } = &mut **state;
            let Some(client) = client_slots::find(clients, token) else { continue };
            let sent = client.note_written(&self.server.node.ledger, outcome);
            self.note_sent(client, token, stats, sent);
            self.end_write(state, token);
        }
    }

    fn write(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        if self.stays_open(state, token) && self.may_send(state, token) {
            self.send(state, token);
            self.end_write(state, token);
        }
    }

    /// Closes a connection whose output must never leave, and returns false then.
    #[inline]
    fn stays_open(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) -> bool {
        let WorkerState { clients, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return false };
        if client.connection.is_peer_gone() {
            let is_held =
                client.connection.flow.wait().is_some_and(|wait| !wait.runs_after_hangup());
            if client.session.waiting.is_some() || is_held {
                self.close(state, token);
                return false;
            }
            client.drop_output();
        }
        if client.session.delivery.wrote {
            match self.server.cluster.is_before_deadline(now()) {
                true => client.session.delivery.wrote = false,
                false => self.hold_in_doubt(client, token),
            }
        }
        if client.session.delivery.overflown || self.limits.output_exceeded(client, self.now) {
            self.close_for(state, token, Reason::Output);
            return false;
        }
        true
    }

    /// Decides how a connection goes on after it was written.
    fn end_write(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let WorkerState { clients, .. } = &mut **state;
        let Some(client) = client_slots::find(clients, token) else { return };
        if client.connection.charge.is_stale && !self.settle(client, token) {
            return self.close_for(state, token, Reason::State);
        }
        if let Some(claim) = &mut client.session.running.claim
            && !claim.is_in_use()
            && (client.session.delivery.backlog.is_empty() || !self.server.node.ledger.is_short())
        {
            claim.end_turn();
        }
        let takes_replies = client.takes_replies(&self.server.node.ledger);
        if !self.watch(client, token, takes_replies) {
            return self.close(state, token);
        }
        if client.connection.flow.is_behind() && takes_replies {
            self.wake(client, token);
        }
        self.limits.weigh(&self.server, client);
        // The client that asked for the end hears of it by the end of the process: only then is the port free, and all on disk.
        if client.session.is_closing()
            && client.session.unsent() == 0
            && client.connection.replies.is_empty()
            && !self.server.node.is_stopping()
            && client.connection.forwarding.parting.is_none()
        {
            self.close(state, token);
        }
    }

    /// False if a connection must wait at the commit gate, or is closed.
    #[inline]
    fn may_send(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) -> bool {
        self.hold_back(state, token) && !self.must_wait(state, token)
    }

    /// Sends as much as its socket takes. The caller has asked [`Worker::may_send`].
    fn send(&mut self, WorkerState { clients, stats, .. }: &mut WorkerState, token: u64) {
        if let Some(client) =
            client_slots::find(clients, token).filter(|it| it.session.unsent() > 0)
        {
            let sent = client.send_output(&self.server.node.ledger);
            self.note_sent(client, token, stats, sent);
        }
    }

    #[inline]
    fn note_sent(
        &mut self,
        client: &mut Client,
        token: u64,
        stats: &mut Stats,
        sent: io::Result<usize>,
    ) {
        let Ok(count) = sent else { return self.lose_peer(client, token) };
        stats.bytes_out += count as u64;
        if client.session.via == Via::Link {
            stats.link_bytes_out += count as u64;
        } else if client.session.is_observer {
            stats.monitoring_bytes_out += count as u64;
        }
        stats.writes += 1;
        if count > 0 {
            // A client that takes a long reply is not idle.
            client.session.active = self.now;
            if !client.connection.forwarding.owed.is_empty() {
                self.forwarder.touch(token);
            }
        }
        if client.session.unsent() == 0 {
            let spare = std::mem::take(&mut client.session.out);
            self.keep(spare);
        } else if self.limits.is_above_soft(client) && !self.queues.above_soft.contains(&token) {
            self.queues.above_soft.push(token);
        }
        client.connection.replies.note_output(client.session.out.len());
    }

    /// Whether a connection has more to read than it may, though it was given all that its socket takes: while this worker was
    /// busy with others, nobody could read anything.
    pub(super) fn is_left_unread(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
    ) -> bool {
        // What was cut short must never leave: it may look whole.
        if state.client(token).is_some_and(|client| client.session.delivery.overflown) {
            return true;
        }
        let exceeds = |worker: &Worker, state: &mut MutexGuard<'_, WorkerState>| {
            state.client(token).is_some_and(|c| worker.limits.output_exceeded(c, worker.now))
        };
        if !exceeds(self, state) {
            return false;
        }
        self.server.secure_journal();
        if !self.may_send(state, token) {
            return true;
        }
        self.send(state, token);
        exceeds(self, state)
    }

    /// Waits for what a connection may do next; false if that is impossible.
    fn watch(&mut self, client: &mut Client, token: u64, takes_replies: bool) -> bool {
        let reads_on = (takes_replies || self.limits.may_ask_on(&self.server, client))
            && !client.connection.charge.awaits(Need::Input);
        let flow = &mut client.connection.flow;
        if flow.has_unread && reads_on && flow.parked.is_none() {
            flow.has_unread = false;
            self.queues.unfinished.push((token, true));
        }
        let wanted = flow.interest(client.session.unsent() > 0, reads_on);
        if wanted != client.connection.interest {
            if wanted == Interest::Write {
                self.queues.stalled.push(token);
            }
            if client.connection.holds_input() {
                // The system reports anew what is in the socket, but not what was decrypted already.
                self.queues.unfinished.push((token, false));
            }
            return client.connection.set_interest(&self.reactor, token, wanted).is_ok();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::time::Duration;

    use larder_base::time::Millis;
    use larder_net::{Reactor, Stream};
    use parking_lot::Mutex;

    use super::*;
    use crate::config::Config;
    use crate::durability::apply::tests::server_with;
    use crate::pubsub::Message;

    /// Hears so many messages of 100,000 bytes in one turn, nothing of which is written at its end yet; whether it is still there. Then
    /// what the other side can read.
    fn hears(times: usize, overflown: bool) -> (bool, usize) {
        let limit: (&[u8], &[u8]) = (b"client-output-buffer-limit", b"pubsub 250000 0 0");
        let server = Arc::new(server_with(Config::default().set(&[limit]).unwrap().0));
        let mut worker = Worker::new(server, 0, Reactor::new().unwrap(), 1);
        let states = Mutex::new(WorkerState::default());
        let mut state = states.lock();
        worker.refresh_limits(&mut state);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let stream = Stream::connect("127.0.0.1", port, None, Duration::from_secs(60)).unwrap();
        let (mut reader, _) = listener.accept().unwrap();
        reader.set_nonblocking(true).unwrap();
        let mut client = Client::new(stream, 1, true, Millis(0));
        client.session.subscriptions[0].insert(b"news");
        client.session.delivery.overflown = overflown;
        let token = state.add_client(Box::new(client));
        let message = Message::Channel(b"news".to_vec(), vec![b'x'; 100_000]);
        (0..times).for_each(|_| worker.deliver(&mut state, token, &message, true));
        (state.client(token).is_some(), reader.read(&mut [0; 1000]).unwrap_or(0))
    }

    #[test]
    fn who_could_not_read_yet_is_not_closed_for_that() {
        assert_eq!(hears(5, false), (true, 1000), "the socket has room");
        assert_eq!(hears(1000, false), (false, 1000), "it reads nothing");
    }

    #[test]
    fn a_reply_that_was_cut_short_never_leaves() {
        assert_eq!(hears(5, true), (false, 0));
    }
}
