//! The pings with which an owner finds out whether an entry node is there now. A pong follows all that the node has to say about
//! clients that have left.

use larder_base::time::Millis;

use super::Frame;
use crate::buffer::Buffer;

/// Bytes that end such a silence may have spent it in a cut network or a frozen node.
const SILENCE_MS_MIN: i64 = 1000;
/// A node that owes a pong for this long counts as silent.
const PONG_MS_MAX: i64 = 500;

/// The state of the pings on one trunk. They are numbered from 1.
#[derive(Default)]
pub struct Pings {
    sent: u64,
    answered: u64,
    /// Since when a pong is owed, counted from the last one.
    owed_since: Option<Millis>,
    heard: Option<Millis>,
    /// The ping whose answer shows that the input is current.
    awaited: u64,
    /// How many such pings were sent in a row.
    doubts: u32,
}

impl Pings {
    pub(super) fn send(&mut self, now: Millis, out: &mut Buffer) -> u64 {
        self.sent += 1;
        self.owed_since.get_or_insert(now);
        Frame::Ping.encode(self.sent, out);
        self.sent
    }

    pub(super) fn note_pong(&mut self, ping: u64) {
        self.answered = ping.clamp(self.answered, self.sent);
        self.owed_since = self.heard.filter(|_| self.answered < self.sent);
    }

    pub(super) fn note_arrival(&mut self, now: Millis, out: &mut Buffer) {
        if !self.may_be_stale() {
            self.doubts = 0;
        }
        // A pong can be stale too. The limit grows, so that a node that is always slow gets through.
        let limit = SILENCE_MS_MIN << self.doubts.min(8);
        if self.heard.replace(now).is_some_and(|heard| now.since(heard) >= limit) {
            (self.awaited, self.doubts) = (self.send(now, out), self.doubts.saturating_add(1));
        }
    }

    /// Whether the requests that arrive now may have been given up long ago.
    pub fn may_be_stale(&self) -> bool {
        !self.is_answered(self.awaited)
    }

    /// Whether the entry node has answered this ping or a later one.
    pub fn is_answered(&self, ping: u64) -> bool {
        self.answered >= ping
    }

    /// Whether something has arrived lately. A proxy pings twice a second.
    pub fn is_heard(&self, now: Millis) -> bool {
        self.heard.is_some_and(|heard| now.since(heard) < 2 * SILENCE_MS_MIN)
    }

    /// When something last arrived.
    pub fn heard(&self) -> Option<Millis> {
        self.heard
    }

    /// Whether nothing has arrived for longer than a proxy's pings leave.
    pub fn is_quiet(&self, now: Millis) -> bool {
        self.heard.is_none_or(|heard| now.since(heard) >= SILENCE_MS_MIN)
    }

    /// Whether all pings are answered, so that the other end is there, and has said which of its clients have left.
    pub fn are_answered(&self) -> bool {
        self.answered == self.sent
    }

    /// Whether it should have answered by now.
    pub fn is_overdue(&self, now: Millis) -> bool {
        self.owed_since.is_some_and(|since| now.since(since).abs() >= PONG_MS_MAX)
    }
}
