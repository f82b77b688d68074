//! Reads and writes the open socket of a link or a trunk.

use larder_base::bytes::Exactly;
use larder_forward::part::LinkId;
use larder_net::{Event, Interest, Reactor, ReadOutcome, Stream, Token, WriteOutcome};

use super::{Fault, TOKENS};

/// The bytes of one read.
const READ_BYTES: usize = 64 << 10;
/// The reads of one socket in one turn.
const READS_MAX: usize = 16;

/// A connection to another node, and what the reactor watches it for.
pub(super) struct Socket {
    stream: Stream,
    interest: Interest,
    /// The TLS handshake may not be complete. Asking the stream takes a lock.
    may_shake: bool,
}

impl Socket {
    /// A stream that has just connected, and is watched for room to write.
    pub(super) fn new(stream: Stream) -> Socket {
        Socket { stream, interest: Interest::Write, may_shake: true }
    }

    fn is_shaking(&mut self) -> bool {
        self.may_shake = self.may_shake && self.stream.is_handshaking();
        self.may_shake
    }

    /// Hands what has arrived to `take`.
    pub(super) fn read(
        &mut self,
        buffer: &mut Vec<u8>,
        event: Event,
        take: &mut dyn FnMut(&[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        const CLOSED: Fault = Fault::Other("the node closed the connection");
        if self.is_shaking() {
            return match self.stream.shake() {
                ReadOutcome::Bytes(_) | ReadOutcome::WouldBlock => Ok(()),
                ReadOutcome::Closed => Err(CLOSED),
                ReadOutcome::Failed(error) => Err(error.into()),
            };
        }
        // The worker frees it while memory is short.
        buffer.resize(READ_BYTES, 0);
        // The reactor reports again what stays in the socket, but not what TLS has decrypted already.
        let (mut reads, mut has_more) = (0, event.readable);
        while has_more && reads < READS_MAX || self.stream.holds_input() {
            let count = match self.stream.read(buffer) {
                ReadOutcome::Bytes(count) => count,
                ReadOutcome::WouldBlock => break,
                ReadOutcome::Closed => return Err(CLOSED),
                ReadOutcome::Failed(error) => return Err(error.into()),
            };
            take(buffer.exactly(..count))?;
            (reads, has_more) = (reads + 1, count == buffer.len() || event.ended);
        }
        Ok(())
    }

    /// Sends as many of `bytes` as the socket takes, and returns their number. The reactor reports when there is room for the rest.
    pub(super) fn write(
        &mut self,
        reactor: &Reactor,
        id: LinkId,
        bytes: &[u8],
    ) -> Result<usize, Fault> {
        let bytes = if self.is_shaking() { &[] } else { bytes };
        let count = match (!bytes.is_empty()).then(|| self.stream.write(bytes)) {
            None => 0,
            Some(WriteOutcome::Bytes(count)) => count,
            Some(WriteOutcome::Failed(error)) => return Err(error.into()),
        };
        let wanted = if count == bytes.len() { Interest::Read } else { Interest::Both };
        if std::mem::replace(&mut self.interest, wanted) != wanted {
            reactor.modify(&self.stream, Token(TOKENS + id.0), wanted)?;
        }
        Ok(count)
    }
}
