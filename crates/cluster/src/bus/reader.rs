//! Cuts the bytes of a link into frames, within bounds that depend on what is known of the sender.

use thiserror::Error;

use super::introduction::INTRODUCTION_VERSION;
use super::{
    CONTROL_FRAME_BYTES_MAX, GOSSIP_BYTES, HEADER_BYTES, Kind, LIGHT, LIGHT_HEADER_BYTES,
    PUBLISH_FRAME_BYTES_MAX, SHORT, SIGNATURE, UNKNOWN_SENDER_BYTES_MAX, VERSION,
};

/// Whether the node at the other end of a link is a member of this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderState {
    /// Not known yet: only heartbeats are read, and what is no longer than their header: a node that has just joined may ask for
    /// a vote before its next heartbeat names it on this link. Everything else is skipped without being held.
    Unknown,
    /// A member.
    Member,
}

/// The bytes are no frames of the bus, or longer than the sender may send. The link must be closed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum BadStream {
    /// Another signature.
    #[error("bad message signature")]
    Signature,
    /// A length that the kind of message cannot have.
    #[error("bad message length")]
    Length,
}

/// Collects the bytes of one link. It holds at most one frame and what came with its end.
#[derive(Clone, Debug, Default)]
pub struct FrameReader {
    buffer: Vec<u8>,
    /// Bytes at the head of `buffer` that were returned or skipped already.
    taken: usize,
    /// Bytes of a skipped frame that are still to come.
    skip: usize,
}

impl FrameReader {
    /// Adds bytes. Drain [`FrameReader::next`] afterwards, so that no more than a frame stays.
    pub fn push(&mut self, bytes: Vec<u8>) {
        self.buffer.drain(..self.taken);
        self.taken = 0;
        if self.buffer.is_empty() {
            self.buffer = bytes;
        } else {
            self.buffer.extend_from_slice(&bytes);
        }
    }

    /// Gives the memory of frames back that were all returned. A node has two links for each other one.
    pub fn free(&mut self) {
        if self.pending() == 0 {
            (self.buffer, self.taken) = (Vec::new(), 0);
        }
    }

    /// The next whole frame, or `None` until more bytes come.
    pub fn next(&mut self, sender: SenderState) -> Result<Option<&[u8]>, BadStream> {
        loop {
            let skipped = self.skip.min(self.pending());
            self.skip -= skipped;
            self.taken += skipped;
            let waiting = self.buffer.get(self.taken..).unwrap_or_default();
            let Some(start) = waiting.first_chunk::<LIGHT_HEADER_BYTES>() else {
                // A wrong signature is told by the first bytes that differ.
                let same = waiting.iter().zip(SIGNATURE).all(|(byte, expected)| byte == expected);
                return if same { Ok(None) } else { Err(BadStream::Signature) };
            };
            match framing(start, sender)? {
                Framing::Skip(len) => self.skip = len,
                Framing::Read(len) if waiting.len() < len => return Ok(None),
                Framing::Read(len) => {
                    let from = self.taken;
                    self.taken += len;
                    return Ok(self.buffer.get(from..self.taken));
                }
            }
        }
    }

    /// Bytes that were pushed and not returned or skipped yet.
    #[must_use]
    pub const fn pending(&self) -> usize {
        self.buffer.len() - self.taken
    }
}

/// What to do with a frame of this length.
pub(super) enum Framing {
    Read(usize),
    Skip(usize),
}

pub(super) fn framing(
    start: &[u8; LIGHT_HEADER_BYTES],
    sender: SenderState,
) -> Result<Framing, BadStream> {
    let [s0, s1, s2, s3, l0, l1, l2, l3, v0, v1, _, _, k0, k1, c0, c1] = *start;
    if [s0, s1, s2, s3] != *SIGNATURE {
        return Err(BadStream::Signature);
    }
    let len = usize::try_from(u32::from_be_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    let number = u16::from_be_bytes([k0, k1]);
    // Of other versions only the length is understood.
    let version_known = u16::from_be_bytes([v0, v1]) == VERSION;
    let light = version_known && number & LIGHT != 0;
    let kind = Kind::from_number(number & !LIGHT).filter(|_| version_known);
    let heartbeat = match light {
        true => number == SHORT | LIGHT,
        false => matches!(kind, Some(Kind::Ping | Kind::Pong | Kind::Meet)),
    };
    let votes = matches!(kind, Some(Kind::VoteRequest | Kind::Vote | Kind::ManualFailover));
    let short = (!light && votes) || u16::from_be_bytes([v0, v1]) == INTRODUCTION_VERSION;
    let gossip = usize::from(u16::from_be_bytes([c0, c1])) * GOSSIP_BYTES;
    let min = match (light, heartbeat) {
        (true, _) => LIGHT_HEADER_BYTES,
        (false, true) => HEADER_BYTES + gossip,
        (false, false) => HEADER_BYTES,
    };
    let max = match kind {
        Some(Kind::Publish | Kind::PublishShard) => PUBLISH_FRAME_BYTES_MAX,
        _ if sender == SenderState::Unknown => UNKNOWN_SENDER_BYTES_MAX,
        _ => CONTROL_FRAME_BYTES_MAX,
    };
    match (min..=max).contains(&len) {
        false => Err(BadStream::Length),
        true if heartbeat || (short && len == HEADER_BYTES) || sender == SenderState::Member => {
            Ok(Framing::Read(len))
        }
        true => Ok(Framing::Skip(len)),
    }
}
