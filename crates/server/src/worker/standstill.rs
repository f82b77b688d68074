//! What a worker does after it has stood still. Its forwarding clients may have given up meanwhile, and written newer values
//! through other nodes. Their requests must then not be forwarded any more.

use std::time::Duration;

use larder_net::ReadOutcome;
use parking_lot::MutexGuard;

use super::Worker;
use crate::client::connection::Client;
use crate::client::flow::Peer;
use crate::client::session::Via;
use crate::node::client_slots::{self, WorkerState};
use crate::node::worker_messages::WorkerMessage;

/// A turn that comes this late shows that the worker stood still.
const STANDSTILL_MS_MIN: i64 = 1000;
/// Less input than this cannot have filled a socket.
const FILLING_BYTES_MIN: usize = 16 << 10;
/// A client that has sent this much was still sending, because its own socket cannot have held it all.
const SENT_BYTES_MAX: usize = 8 << 20;
/// The pause between two rounds of reading.
const ROUND: Duration = Duration::from_millis(1);
/// The rest of a departed client's input follows within so many rounds, which is longer than a round trip.
const QUIET_ROUNDS: u32 = 50;
const ROUNDS_MAX: u32 = 250;

/// Whether it is a forwarding client on a socket of its own, and not known to have left. A proxy says itself which of its clients
/// have given up.
fn is_watched(Client { connection, session }: &Client) -> bool {
    session.via == Via::Forwarding
        && connection.flow.peer() == Peer::Present
        && !connection.is_stream()
}

/// The tokens of the watched clients that seem present, and have input waiting.
fn with_waiting_input(state: &WorkerState) -> Vec<u64> {
    let waits = |Client { connection, .. }: &Client| {
        !connection.stream.has_hung_up() && connection.stream.has_unread_data()
    };
    let clients = state.with_tokens().filter(|(_, client)| is_watched(client) && waits(client));
    clients.map(|(token, _)| token).collect()
}

impl Worker {
    #[inline]
    pub(super) fn notice_standstill(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let gap = self.last_turn.replace(self.now).map_or(0, |last| self.now.since(last));
        if gap >= STANDSTILL_MS_MIN {
            self.close_abandoned(state, gap);
            self.give_up_departed(state, gap);
        }
    }

    /// After a standstill in which the cluster may have gone on without this node, it runs none of the requests that have waited.
    /// Some clients leave a connection open when they repeat its request elsewhere. A long command alone does not count.
    #[cold]
    fn close_abandoned(&mut self, state: &mut MutexGuard<'_, WorkerState>, gap_ms: i64) {
        let is_long = gap_ms.unsigned_abs() >= self.server.node.config().cluster_node_timeout;
        if is_long && self.server.cluster.has_doubted(self.now.saturating_add(-gap_ms), self.now) {
            with_waiting_input(state).into_iter().for_each(|token| self.close(state, token));
        }
    }

    #[cold]
    fn give_up_departed(&mut self, state: &mut MutexGuard<'_, WorkerState>, gap_ms: i64) {
        let period = i64::try_from(self.period().as_millis()).unwrap_or(i64::MAX);
        if gap_ms - period < STANDSTILL_MS_MIN || !self.server.cluster.is_on() {
            return;
        }
        self.uncover_hangups(state);
        for client in state.clients.iter_mut().filter_map(|it| it.client.as_deref_mut()) {
            if is_watched(client) && client.connection.stream.has_hung_up() {
                self.forwarder.give_up(client, self.now);
            }
        }
        self.long.note_standstill(|token| self.hangups.has(token));
        // A connection may also have been accepted just before, and still be in the mailbox.
        if let Some(own) = self.server.node.workers.get(self.number) {
            own.mailbox.drain_if(&mut self.inbox, |it| matches!(it, WorkerMessage::Accepted(..)));
        }
        for message in &mut self.inbox {
            if let WorkerMessage::Accepted(stream, admitted) = message {
                admitted.has_given_up |= admitted.service.forwards() && stream.has_hung_up();
            }
        }
        self.accept_overdue();
    }

    /// A hang-up waits in the client's machine behind the input for which this socket had no room. So that input is read before
    /// any of it runs. A client for whose input there is no memory is closed.
    fn uncover_hangups(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let mut readers: Vec<_> = with_waiting_input(state).into_iter().map(|it| (it, 0)).collect();
        let mut last_input = 0;
        for round in 0..ROUNDS_MAX {
            readers.retain_mut(|(token, total)| {
                let Some(count) = self.take_input(state, *token, SENT_BYTES_MAX - *total) else {
                    return false;
                };
                *total += count;
                if count > 0 {
                    last_input = round;
                }
                if *total >= FILLING_BYTES_MIN && self.server.node.ledger.is_short() {
                    self.close(state, *token);
                }
                let is_present = |it: &Client| !it.connection.stream.has_hung_up();
                (FILLING_BYTES_MIN..SENT_BYTES_MAX).contains(total)
                    && state.peek(*token).is_some_and(is_present)
            });
            if readers.is_empty() || round - last_input >= QUIET_ROUNDS {
                break;
            }
            std::thread::sleep(ROUND);
        }
        self.take_time();
    }

    /// Moves up to `most` bytes from a client's socket to its input, and returns their number.
    fn take_input(&mut self, state: &mut WorkerState, token: u64, most: usize) -> Option<usize> {
        let client = client_slots::find(&mut state.clients, token)?;
        let Client { connection, session } = client;
        // A login must precede large input, and a batch may have the input of a stand-in's clients.
        if connection.shows_certificate
            || !session.login.authenticated
            || connection.flow.is_running()
        {
            return None;
        }
        let (mut buffer, mut total) = ([0; 16 << 10], 0);
        while let room @ 1.. = buffer.len().min(most - total)
            && let ReadOutcome::Bytes(count) = connection.read(buffer.split_at_mut(room).0)
        {
            connection.input.add(buffer.split_at(count).0);
            total += count;
        }
        session.totals.received += total as u64;
        state.stats.bytes_in += total as u64;
        connection.flow.has_unread = true;
        if connection.flow.is_reading() && connection.flow.wake() {
            self.queues.first.push(token);
        }
        client.charge(&self.server.node.ledger);
        Some(total)
    }
}
