//! Lets invalidations overtake the replies that a slow or silent node owes. A client would serve old values of all shards meanwhile.
//!
//! Only a copy goes ahead. The original keeps its position, because an overtaken reply may hold the old value, which the client would
//! cache again.

use larder_base::time::Millis;
use larder_protocol::token::Framer;

use super::Queue;

/// The beginning of an invalidation. A connection in RESP2 gets them only while it is subscribed, and then reads no keys.
const INVALIDATION: &[u8] = b">2\r\n$10\r\ninvalidate\r\n";
/// A working node answers within this time, and its client is spared the second invalidation.
const PATIENCE_MS: i64 = 50;

/// The copies of the invalidations behind one pending reply.
pub(super) struct Copies {
    /// The number of that reply's place.
    place: u64,
    /// When the first of them was seen.
    since: Option<Millis>,
    /// Those that have not gone ahead yet.
    bytes: Vec<u8>,
}

impl Queue {
    /// Copies the invalidations among the last `len` bytes that were held back.
    pub(super) fn copy_invalidations(&mut self, len: usize) {
        let Some(last) = self.places.back() else { return };
        let (_, mut rest) = last.after.split_at(last.after.len().saturating_sub(len));
        if !rest.contains(&b'>') || memchr::memmem::find(rest, INVALIDATION).is_none() {
            return;
        }
        let place = self.first + self.places.len() as u64 - 1;
        while let Ok(Some(len)) = Framer::default().next(rest)
            && let Some((frame, behind)) = rest.split_at_checked(len)
        {
            rest = behind;
            match self.copies.last_mut() {
                _ if !frame.starts_with(INVALIDATION) => {}
                Some(copies) if copies.place == place => copies.bytes.extend_from_slice(frame),
                _ => self.copies.push(Copies { place, since: None, bytes: frame.to_vec() }),
            }
        }
    }

    /// Drops the copies whose originals have left.
    pub(super) fn drop_copies(&mut self) {
        if !self.copies.is_empty() {
            self.copies.retain(|copies| copies.place >= self.first);
            self.copies.shrink_to(2 * self.copies.len());
        }
    }

    /// The last pending reply has a further step, whose place gets the next number.
    pub(super) fn renumber_copies(&mut self) {
        let ended = self.copies.last_mut().filter(|copies| copies.place + 1 == self.first);
        ended.into_iter().for_each(|copies| copies.place += 1);
    }

    pub(super) fn copied_bytes(&self) -> usize {
        self.copies.iter().map(|copies| copies.bytes.len()).sum()
    }

    /// Sends the copies ahead once an invalidation has waited too long. Call it after [`Queue::hold_back`]. Returns whether some
    /// still wait for that.
    pub fn pass_invalidations(&mut self, out: &mut Vec<u8>, now: Millis) -> bool {
        self.copies.iter_mut().for_each(|copies| _ = copies.since.get_or_insert(now));
        let Some(since) = self.copies.first().and_then(|copies| copies.since) else { return false };
        // The system's clock can jump in both directions.
        if now.since(since).abs() < PATIENCE_MS || self.is_mid_reply() {
            return true;
        }
        self.copies.iter_mut().for_each(|copies| out.extend(std::mem::take(&mut copies.bytes)));
        self.ordered = out.len();
        false
    }
}
