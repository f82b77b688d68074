//! The flow control of a stream, and the rule by which the windows on a proxy's trunk grow.

use std::collections::HashMap;

use larder_base::time::Millis;
use rustc_hash::FxBuildHasher;

use super::{Frame, StreamId, TrunkError};
use crate::buffer::Buffer;

/// How many bytes one side of a new stream may send before the other side grants more.
pub const WINDOW_BYTES: usize = 256 << 10;
/// No window grows beyond this.
pub const WINDOW_BYTES_MAX: usize = 16 << 20;

/// What a fast machine passes on in a microsecond. A window that exceeds a round trip's worth of this would only form a queue,
/// in which the small replies of other clients wait.
const BYTES_PER_MICROSECOND: usize = 2 << 10;
const GROWTH_FACTOR: usize = 8;
/// A window that was not used for so long is taken back when another stream needs the room.
const IDLE_MS: i64 = 1000;

/// The flow control of both directions of a stream, as one side sees it.
#[derive(Debug)]
pub struct Window {
    /// Bytes that were sent, and that the peer has not granted again.
    sent: usize,
    /// The most that the peer allows of those.
    sent_max: usize,
    /// Bytes that were received, and that this side has not granted again.
    received: usize,
    /// The most that this side has ever allowed, because bytes may be under way when a window shrinks.
    received_max: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window { sent: 0, sent_max: WINDOW_BYTES, received: 0, received_max: WINDOW_BYTES }
    }
}

impl Window {
    /// Whether the peer takes more bytes.
    pub fn has_credit(&self) -> bool {
        self.sent < self.sent_max
    }

    /// How many bytes it takes.
    #[inline]
    pub fn credit(&self) -> usize {
        self.sent_max.saturating_sub(self.sent)
    }

    /// Whether more is under way than a new stream could have sent.
    pub fn is_bulk(&self) -> bool {
        self.sent >= WINDOW_BYTES
    }

    /// Sends as many of `bytes` as the peer takes, and returns their number. One frame never exceeds [`WINDOW_BYTES`], so that other
    /// streams get their turn.
    #[inline]
    pub fn send(&mut self, stream: StreamId, bytes: &[u8], out: &mut Buffer) -> usize {
        let bytes = bytes.get(..self.credit().min(WINDOW_BYTES)).unwrap_or(bytes);
        if !bytes.is_empty() {
            self.sent += bytes.len();
            Frame::Data(bytes).encode(stream, out);
        }
        bytes.len()
    }

    /// Takes a [`Frame::Credit`].
    ///
    /// # Errors
    /// The peer grants more than was sent.
    pub fn add_credit(&mut self, bytes: usize) -> Result<(), TrunkError> {
        self.sent = self.sent.checked_sub(bytes).ok_or(TrunkError("it grants too much"))?;
        Ok(())
    }

    /// Takes a [`Frame::Resize`].
    pub fn resize(&mut self, bytes: usize) {
        self.sent_max = bytes.clamp(WINDOW_BYTES, WINDOW_BYTES_MAX);
    }

    /// This side has sent a [`Frame::Resize`].
    pub fn note_resized(&mut self, bytes: usize) {
        self.received_max = self.received_max.max(bytes);
    }

    /// Counts a [`Frame::Data`].
    ///
    /// # Errors
    /// The peer sends more than it was granted.
    #[inline]
    pub fn receive(&mut self, bytes: usize) -> Result<(), TrunkError> {
        self.received += bytes;
        if self.received > self.received_max {
            Err(TrunkError("it sends too much"))
        } else {
            Ok(())
        }
    }

    /// Whether credit is worth a frame, if `unread` of the received bytes are still held. A peer without credit is always due
    /// some once all its bytes are read.
    #[inline]
    pub fn is_due(&self, unread: usize) -> bool {
        self.received.saturating_sub(unread) >= WINDOW_BYTES / 2
    }

    /// Grants all received bytes again but the `unread` ones, and returns their number.
    pub fn grant(&mut self, stream: StreamId, unread: usize, out: &mut Buffer) -> usize {
        let read = self.received - unread;
        Frame::Credit(read).encode(stream, out);
        self.received = unread;
        read
    }
}

/// The windows of the streams that one end of a trunk receives. One grows when its reader takes all of it in about a round trip.
#[derive(Debug)]
pub struct Growth {
    size_max: usize,
    /// Reads that follow each other within this time belong to one transfer.
    gap_ms: i64,
    /// The bytes by which all windows together may still grow.
    room: usize,
    readers: HashMap<StreamId, Reader, FxBuildHasher>,
}

#[derive(Debug)]
struct Reader {
    size: usize,
    /// The bytes of the present transfer since the window last grew.
    read: usize,
    read_at: Millis,
}

impl Growth {
    /// The rule for a trunk with this round trip, whose windows may grow by `room` bytes in all.
    pub fn new(round_trip_us: usize, room: usize) -> Growth {
        let useful = round_trip_us.saturating_mul(BYTES_PER_MICROSECOND).min(WINDOW_BYTES_MAX);
        Growth {
            size_max: useful.max(WINDOW_BYTES),
            gap_ms: i64::try_from(round_trip_us / 500).unwrap_or(i64::MAX).saturating_add(2),
            room,
            readers: HashMap::default(),
        }
    }

    /// A stream's reader has taken so many bytes. Returns its new size, if it has sent one. `unread_of` gives the bytes that a
    /// stream holds, or `None` once it is over.
    pub fn note_read(
        &mut self,
        (id, bytes): (StreamId, usize),
        now: Millis,
        unread_of: impl Fn(StreamId) -> Option<usize>,
        out: &mut Buffer,
    ) -> Option<usize> {
        if self.size_max == WINDOW_BYTES {
            return None;
        }
        if !self.readers.contains_key(&id) {
            self.readers.retain(|_, it| it.size > WINDOW_BYTES || now.since(it.read_at) < IDLE_MS);
        }
        let new = Reader { size: WINDOW_BYTES, read: 0, read_at: now };
        let reader = self.readers.entry(id).or_insert(new);
        let goes_on = now.since(std::mem::replace(&mut reader.read_at, now)) <= self.gap_ms;
        reader.read = bytes + if goes_on { reader.read } else { 0 };
        let size = reader.size;
        // A reader that falls behind is not limited by its window.
        if reader.read < size / 4 * 3 || unread_of(id)? > size / 2 {
            return None;
        }
        reader.read = 0;
        let wanted = (size * GROWTH_FACTOR).min(self.size_max) - size;
        if wanted > self.room {
            self.take_back(now, unread_of, out);
        }
        let added = Some(wanted.min(self.room)).filter(|added| *added > 0)?;
        self.room -= added;
        self.readers.get_mut(&id)?.size += added;
        Frame::Resize(size + added).encode(id, out);
        Some(size + added)
    }

    fn take_back(
        &mut self,
        now: Millis,
        unread_of: impl Fn(StreamId) -> Option<usize>,
        out: &mut Buffer,
    ) {
        self.readers.retain(|id, reader| {
            match unread_of(*id) {
                Some(0) if now.since(reader.read_at) >= IDLE_MS => {
                    Frame::Resize(WINDOW_BYTES).encode(*id, out);
                }
                Some(_) => return true,
                None => {}
            }
            self.room += reader.size - WINDOW_BYTES;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn read(growth: &mut Growth, id: StreamId, bytes: usize, now: i64) -> Option<usize> {
        let unread_of = |id| Some(if id == 9 { WINDOW_BYTES } else { 0 });
        growth.note_read((id, bytes), Millis(now), unread_of, &mut Buffer::default())
    }

    #[test]
    fn only_a_window_that_limits_its_reader_grows() {
        let far = &mut Growth::new(10_000, 64 * MIB);
        assert_eq!(read(far, 1, WINDOW_BYTES, 0), Some(2 * MIB));
        assert_eq!([read(far, 1, MIB, 10), read(far, 1, MIB, 20)], [None, Some(16 * MIB)]);
        assert!((1..20).all(|at| read(far, 2, WINDOW_BYTES / 2, at * 100).is_none()));
        assert_eq!(read(far, 9, WINDOW_BYTES, 0), None);
        assert_eq!(read(&mut Growth::new(50, 64 * MIB), 1, WINDOW_BYTES, 0), None);
    }

    #[test]
    fn windows_share_the_room_and_idle_ones_give_it_back() {
        let growth = &mut Growth::new(10_000, 2 * MIB - WINDOW_BYTES);
        assert_eq!(read(growth, 1, WINDOW_BYTES, 0), Some(2 * MIB));
        assert_eq!(read(growth, 2, WINDOW_BYTES, 500), None);
        assert_eq!(read(growth, 2, WINDOW_BYTES, 1000), Some(2 * MIB));
    }
}
