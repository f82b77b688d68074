//! Writes a client's output to its connection. Commands append to `Session::out`, and what the connection does not take moves to
//! the backlog, which is sent first. The caller decides whether output may leave.

use std::io::{self, IoSlice};
use std::sync::Arc;

use larder_base::limits::{KIB, MIB};
use larder_net::WriteOutcome;
use smallvec::SmallVec;

use super::connection::Client;
use crate::working_memory::backlog::Backlog;
use crate::working_memory::shared::SHARED_BYTES_MIN;
use crate::working_memory::{Account, Ledger};

/// The most pieces in one system call.
const PARTS_MAX: usize = 64;
/// TLS keeps what it has encrypted until the socket takes it, so it gets only this much at a time while memory is short.
const TLS_PORTION_BYTES: usize = 8 * KIB;
/// Output above this size is not written together with that of other connections.
const PLAIN_BYTES_MAX: usize = 256 * KIB;
/// After so many bytes other clients have their turn. A socket reports that it is still writable.
/// One system call is not offered more either: it would go on for as long as the peer keeps reading.
const TURN_BYTES_MAX: usize = MIB;
/// Output up to this size is offered whole, which saves waiting for the socket.
const WHOLE_BYTES_MAX: usize = 2 * MIB + 64 * KIB;

/// How many of so many unsent bytes are offered to a socket in one turn.
pub fn turn_bytes(unsent: usize) -> usize {
    if unsent > WHOLE_BYTES_MAX { TURN_BYTES_MAX } else { WHOLE_BYTES_MAX }
}

impl Client {
    /// Writes as much as the connection takes, and returns how much that was.
    ///
    /// # Errors
    /// The peer cannot read any more.
    #[inline]
    pub fn send_output(&mut self, ledger: &Arc<Ledger>) -> io::Result<usize> {
        let Client { connection, session } = self;
        let (count, of_buffer) =
            if session.delivery.backlog.is_empty() && session.out.len() <= TLS_PORTION_BYTES {
                let count = count_of(connection.write(&session.out))?;
                (count, count)
            } else {
                self.send_in_parts(ledger)?
            };
        Ok(self.forget_sent(ledger, count, of_buffer))
    }

    /// Whether all its output is `Session::out`, which may be offered to its socket in one piece.
    #[inline]
    pub fn has_plain_output(&self) -> bool {
        self.connection.is_plain()
            && self.session.delivery.backlog.is_empty()
            && (1..=PLAIN_BYTES_MAX).contains(&self.session.out.len())
    }

    /// Like [`Client::send_output`], after the caller has made the write of such output.
    ///
    /// # Errors
    /// The peer cannot read any more.
    #[inline]
    pub fn note_written(
        &mut self,
        ledger: &Arc<Ledger>,
        outcome: WriteOutcome,
    ) -> io::Result<usize> {
        count_of(outcome).map(|count| self.forget_sent(ledger, count, count))
    }

    #[inline]
    fn forget_sent(&mut self, ledger: &Arc<Ledger>, count: usize, of_buffer: usize) -> usize {
        let Client { connection, session } = self;
        session.totals.sent += count as u64;
        if of_buffer == session.out.len() && session.delivery.backlog.is_empty() {
            session.out.clear();
            (session.delivery.heard, connection.above_soft) = (0, None);
        } else if session.delivery.backlog.is_empty() || session.out.len() >= SHARED_BYTES_MIN {
            self.move_to_backlog(ledger, of_buffer);
        }
        count
    }

    /// Returns the bytes that were sent, and how many of them came from `Session::out`.
    #[inline(never)]
    fn send_in_parts(&mut self, ledger: &Ledger) -> io::Result<(usize, usize)> {
        let Client { connection, session } = self;
        let is_socket = connection.multiplexed.is_none();
        let is_sparing = is_socket && connection.stream.is_tls() && ledger.is_short();
        let portion = if is_sparing { TLS_PORTION_BYTES } else { usize::MAX };
        let (mut sent, mut of_buffer) = (0, 0);
        // A subscriber is closed if it falls behind, so it gets what its socket takes.
        let most = match is_socket {
            true if session.delivery.heard > 0 => 4 * MIB,
            true => turn_bytes(session.unsent()),
            false => usize::MAX,
        };
        while sent < most {
            let rest = session.out.get(of_buffer..).filter(|rest| !rest.is_empty());
            let parts = session.delivery.backlog.parts().chain(rest).take(PARTS_MAX);
            let parts = limited(parts, most - sent);
            let Some(first) = parts.first() else { break };
            let first = first.get(..portion).unwrap_or(first);
            let gathers = is_socket && parts.len() > 1;
            let (offered, outcome) = match gathers.then(|| connection.stream.write_parts(&parts)) {
                Some(Some(outcome)) => (parts.iter().map(|part| part.len()).sum(), outcome),
                _ => (first.len(), connection.write(first)),
            };
            drop(parts);
            let count = count_of(outcome)?;
            sent += count;
            of_buffer += session.delivery.backlog.advance(count);
            if count < offered {
                break;
            }
        }
        Ok((sent, of_buffer))
    }

    /// Moves `Session::out` to the backlog, apart from its first `sent` bytes. None of it may be waiting behind a forwarded reply.
    #[cold]
    pub fn move_to_backlog(&mut self, ledger: &Arc<Ledger>, sent: usize) {
        let Client { connection, session } = self;
        let account = if session.delivery.heard > 0 { Account::Messages } else { Account::Replies };
        let (out, mut backlog) =
            (std::mem::take(&mut session.out), std::mem::take(&mut session.delivery.backlog));
        backlog.push_output(ledger, account, session.username(), out, sent);
        session.delivery.backlog = backlog;
        connection.charge.is_stale = true;
    }

    /// Takes out all that has not been sent, for a connection that leaves its worker.
    pub fn take_output(&mut self) -> Vec<u8> {
        let parts = self.session.delivery.backlog.parts().chain([&*self.session.out]);
        let output = parts.collect::<Vec<_>>().concat();
        self.drop_output();
        output
    }

    /// Forgets what was to be sent.
    pub fn drop_output(&mut self) {
        let Client { connection, session } = self;
        (session.out, session.delivery.backlog) = (Vec::new(), Backlog::default());
        (session.delivery.heard, connection.above_soft) = (0, None);
        connection.replies.note_output(0);
    }
}

/// The first `most` bytes of these parts.
pub fn limited<'b>(
    parts: impl IntoIterator<Item = &'b [u8]>,
    mut most: usize,
) -> SmallVec<[IoSlice<'b>; 8]> {
    let take = |part: &'b [u8]| {
        let taken = (most > 0).then(|| part.get(..most).unwrap_or(part))?;
        most -= taken.len();
        Some(IoSlice::new(taken))
    };
    parts.into_iter().map_while(take).collect()
}

#[inline]
fn count_of(outcome: WriteOutcome) -> io::Result<usize> {
    match outcome {
        WriteOutcome::Bytes(count) => Ok(count),
        WriteOutcome::Failed(error) => Err(error),
    }
}
