//! A trunk: one connection between two Larder nodes that carries a stream for each forwarding client.
//!
//! The owner serves each stream as a client of its own. A request that waits there, for a pause, a script or the commit gate,
//! therefore delays no other client, while the requests of all clients still share system calls. Each direction of a stream has
//! a [`Window`], so a client that does not read holds back its own replies only.
//!
//! A connection becomes a trunk with `CLIENT FORWARDING username STREAMS`. After the reply, both sides send frames. A frame's
//! header has 13 bytes: the stream (8), the kind (1) and a number (4), all little-endian. The bytes of a stream are plain RESP.
//!
//! A proxy uses the same frames for the connections of applications, and a few more: see [`proxied`].

pub mod lanes;
pub mod pings;
pub mod proxied;
pub mod scripts;
pub mod served;
#[cfg(test)]
mod tests;
mod window;

use self::lanes::Signal;
pub use self::window::{Growth, WINDOW_BYTES, WINDOW_BYTES_MAX, Window};
use crate::buffer::Buffer;

/// A trunk with this many unsent bytes takes no more data. That bounds its memory, and how long a small reply queues.
pub const UNSENT_BYTES_MAX: usize = 256 << 10;
/// The streams of one trunk.
pub const STREAMS_MAX: usize = 1 << 18;
/// The capacity that an empty buffer keeps, for a trunk and for a stream.
pub const TRUNK_KEPT_BYTES: usize = 64 << 10;
pub(crate) const STREAM_KEPT_BYTES: usize = 2 << 10;

const HEADER_BYTES: usize = 13;
/// The kind of the bytes that belong to the next frame.
const ATTACHMENT: u8 = 8;
/// The largest one has a ticket and a whole window of requests.
const ATTACHMENT_BYTES_MAX: usize = WINDOW_BYTES_MAX + 4 * WINDOW_BYTES;

/// The status with which a node accepts a trunk. Its streams can [stand by](crate::subscriptions).
pub const STANDS_BY: &str = "OK STANDBY";
/// The owner sends this push before an error that is a request's result, and no refusal, whatever its text says.
pub const FINAL: &[u8] = b">1\r\n+final\r\n";
/// The owner sends a push of these bytes and an encoded request when a request blocks and is to be repeated in that form.
pub const BLOCKED_AS: &[u8] = b">2\r\n+blocked\r\n";

/// The number of a stream. The entry node chooses it, and never uses it again.
pub type StreamId = u64;

/// How CLIENT UNBLOCK ends a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblock {
    /// As if its time were over.
    Timeout,
    /// With [`Unblock::ERROR`].
    Error,
}

impl Unblock {
    /// The reply for [`Unblock::Error`].
    pub const ERROR: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
}

/// The steps in which a proxy's stream leaves a node. Only [`Step::Done`] lets it go on elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// From the proxy: stop the stream if it can move.
    Ask,
    /// The same, but close a client that listens for messages or invalidations.
    Insist,
    /// From the node, after the last reply: no further request runs here.
    Stop,
    /// From the proxy: no further bytes follow.
    Confirm,
    /// From the node, with [`proxied::Remains`]: the stream is over.
    Done,
}

/// One message about a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'b> {
    /// From the entry node: the stream begins.
    Open,
    /// Its next bytes. The decoder may report one frame in several pieces.
    Data(&'b [u8]),
    /// The receiver of this frame may send so many more bytes.
    Credit(usize),
    /// From the entry node: the client sends nothing more, and may still read.
    End,
    /// The stream is over. The owner drops the requests that it has not run.
    Close,
    /// From the entry node: ends the wait of a blocked request. It does nothing if none is blocked.
    Unblock(Unblock),
    /// Asks whether the trunk works. The answer repeats the number in place of the stream.
    Ping,
    /// The answer.
    Pong,
    /// From the entry node, as its first frame: the owner may send pings too.
    AnswersPings,
    /// From the entry node: the client has timed out, so its requests must not run if they arrive late.
    GivenUp,
    /// The owner's answer to [`Frame::AnswersPings`]: its streams can run [in sequence](crate::sequence).
    OffersSequence,
    /// Between a proxy and a node.
    Move(Step),
    /// From a node to a proxy, with a [`proxied::Directory`].
    Directory,
    /// From a proxy whose node has [a run](proxied::Directory::run): both know the frames that follow here. The number is the trunk's
    /// round trip in microseconds.
    Upgrade(usize),
    /// The receiver of this frame may have so many bytes under way.
    Resize(usize),
    /// From a proxy: the client has gone, so its replies are not wanted. Its requests still run.
    Deaf,
    /// With the [scripts] of a stream, before its [`Step::Stop`] or its [`Frame::Open`].
    Scripts,
    /// Between a proxy and a node.
    Lanes(Signal),
}

/// The peer broke the rules of a trunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node broke the protocol: {0}")]
pub struct TrunkError(pub &'static str);

impl Frame<'_> {
    /// Appends the frame for this stream.
    #[inline]
    pub fn encode(self, stream: StreamId, out: &mut Buffer) {
        let (kind, number) = match self {
            Frame::Open => (0, 0),
            Frame::Data(bytes) => (1, bytes.len()),
            Frame::Credit(bytes) => (2, bytes),
            Frame::End => (3, 0),
            Frame::Close => (4, 0),
            Frame::Unblock(how) => (5, usize::from(how == Unblock::Error)),
            Frame::Ping => (6, 0),
            Frame::AnswersPings => (6, 1),
            Frame::GivenUp => (6, 2),
            Frame::Pong => (7, 0),
            Frame::OffersSequence => (7, 1),
            Frame::Move(step) => (9, step as usize),
            Frame::Directory => (10, 0),
            Frame::Upgrade(micros) => (11, micros),
            Frame::Resize(bytes) => (12, bytes),
            Frame::Deaf => (13, 0),
            Frame::Scripts => (14, 0),
            Frame::Lanes(signal) => (15, signal as usize),
        };
        put_header(stream, kind, number, out);
        if let Frame::Data(bytes) = self {
            out.end().extend_from_slice(bytes);
        }
    }
}

/// Appends bytes that belong to the next frame.
pub fn attach(bytes: &[u8], out: &mut Buffer) {
    put_header(0, ATTACHMENT, bytes.len(), out);
    out.end().extend_from_slice(bytes);
}

#[inline]
fn put_header(stream: StreamId, kind: u8, number: usize, out: &mut Buffer) {
    let Ok(number) = u32::try_from(number) else { unreachable!("a window bounds the number") };
    let out = out.end();
    out.extend_from_slice(&stream.to_le_bytes());
    out.push(kind);
    out.extend_from_slice(&number.to_le_bytes());
}

/// Finds the frames in the bytes of a trunk. It copies no data.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The beginning of a header.
    partial: Vec<u8>,
    /// The stream whose data comes next, and how many bytes of it.
    data: (StreamId, usize),
    attachment: Vec<u8>,
    /// The bytes that the attachment still lacks.
    awaited: usize,
}

impl Decoder {
    /// The attachment of the frame that was just reported.
    pub fn take_attachment(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.attachment)
    }

    /// Takes the next frame from `bytes`; `None` when they are used up.
    ///
    /// # Errors
    /// The frame is of an unknown kind.
    #[inline]
    pub fn next<'b>(
        &mut self,
        bytes: &mut &'b [u8],
    ) -> Result<Option<(StreamId, Frame<'b>)>, TrunkError> {
        while self.data.1 == 0 {
            if self.awaited > 0 {
                let piece;
                (piece, *bytes) = bytes.split_at(self.awaited.min(bytes.len()));
                self.attachment.extend_from_slice(piece);
                self.awaited -= piece.len();
            }
            let Some([id @ .., kind, a, b, c, d]) = self.header(bytes) else { return Ok(None) };
            let (stream, number) = (u64::from_le_bytes(id), u32::from_le_bytes([a, b, c, d]));
            let frame = match kind {
                0 => Frame::Open,
                1 => {
                    self.data = (stream, number as usize);
                    continue;
                }
                2 => Frame::Credit(number as usize),
                3 => Frame::End,
                4 => Frame::Close,
                5 => Frame::Unblock(if number == 0 { Unblock::Timeout } else { Unblock::Error }),
                6 if number == 1 => Frame::AnswersPings,
                6 if number == 2 => Frame::GivenUp,
                6 => Frame::Ping,
                7 if number == 1 => Frame::OffersSequence,
                7 => Frame::Pong,
                ATTACHMENT if number as usize <= ATTACHMENT_BYTES_MAX => {
                    (self.attachment, self.awaited) = (Vec::new(), number as usize);
                    continue;
                }
                9 if number == 0 => Frame::Move(Step::Ask),
                9 if number == 1 => Frame::Move(Step::Insist),
                9 if number == 2 => Frame::Move(Step::Stop),
                9 if number == 3 => Frame::Move(Step::Confirm),
                9 if number == 4 => Frame::Move(Step::Done),
                10 => Frame::Directory,
                11 => Frame::Upgrade(number as usize),
                12 => Frame::Resize(number as usize),
                13 => Frame::Deaf,
                14 => Frame::Scripts,
                15 if let Some(signal) = Signal::ALL.get(number as usize) => Frame::Lanes(*signal),
                _ => return Err(TrunkError("a frame is of an unknown kind")),
            };
            return Ok(Some((stream, frame)));
        }
        let data;
        (data, *bytes) = bytes.split_at(self.data.1.min(bytes.len()));
        self.data.1 -= data.len();
        Ok((!data.is_empty()).then_some((self.data.0, Frame::Data(data))))
    }

    #[inline]
    fn header(&mut self, bytes: &mut &[u8]) -> Option<[u8; HEADER_BYTES]> {
        if self.partial.is_empty()
            && let Some((header, rest)) = bytes.split_first_chunk()
        {
            *bytes = rest;
            return Some(*header);
        }
        let more;
        (more, *bytes) = bytes.split_at((HEADER_BYTES - self.partial.len()).min(bytes.len()));
        self.partial.extend_from_slice(more);
        let header = *self.partial.first_chunk()?;
        self.partial.clear();
        Some(header)
    }
}
