//! The note of a string: what memcached keeps beside a value. It knows no record and no protocol.
//!
//! Only a memcached client's write adds a note. A string without one shows a hash of its value as its CAS value, so a read
//! never has to write.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

static HAS_LASTING_ITEMS: AtomicBool = AtomicBool::new(false);

/// Whether this process has ever held an item without a deadline. Until then, eviction need not look at keys without one.
#[inline]
pub(crate) fn has_lasting_items() -> bool {
    HAS_LASTING_ITEMS.load(Relaxed)
}

/// Records that an item has no deadline.
#[inline]
pub(crate) fn see_lasting_item() {
    if !has_lasting_items() {
        HAS_LASTING_ITEMS.store(true, Relaxed);
    }
}

/// The flags, CAS value and marks of a string that a memcached client stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Note {
    /// Changes with every store. 0 means that the CAS value is derived from the string, as for a string without a note.
    pub cas: u64,
    /// The client's own 32 bits. Most clients keep the type or the compression of the value there.
    pub flags: u32,
    /// A set of [`Note::STALE`] and the other marks.
    pub marks: u8,
}

impl Note {
    /// The size of a note in a record, a file or a payload.
    pub const BYTES: usize = 13;
    /// The value was invalidated, and is served until a client replaces it.
    pub const STALE: u8 = 1;
    /// One client was told to compute a new value.
    pub const CLAIMED: u8 = 1 << 1;
    /// A client chose the CAS value.
    pub const DICTATED: u8 = 1 << 2;
    /// The value was read since it was stored.
    pub const FETCHED: u8 = 1 << 3;
    /// The item has no expiry, and only its note makes it evictable. So files and replicas need the note.
    pub const EVICTABLE: u8 = 1 << 4;

    /// Whether the note has one of these marks.
    #[inline]
    pub fn has(self, marks: u8) -> bool {
        self.marks & marks != 0
    }

    /// Whether copies of the data need the note. Without any other note, a copy only refuses the old CAS value.
    #[inline]
    pub fn is_durable(self) -> bool {
        self.flags != 0 || self.has(Note::STALE | Note::CLAIMED | Note::DICTATED | Note::EVICTABLE)
    }

    /// The note after a Redis command has changed a part of the value: the flags stay, and the old CAS value no longer matches.
    pub fn edited(self) -> Note {
        Note { cas: 0, flags: self.flags, marks: self.marks & Note::EVICTABLE }
    }

    /// The CAS value, the flags and the marks, little-endian.
    #[inline]
    pub fn to_bytes(self) -> [u8; Note::BYTES] {
        let ([a, b, c, d, e, f, g, h], [i, j, k, l]) =
            (self.cas.to_le_bytes(), self.flags.to_le_bytes());
        [a, b, c, d, e, f, g, h, i, j, k, l, self.marks]
    }

    /// The inverse of [`Note::to_bytes`].
    #[inline]
    pub fn from_bytes(bytes: [u8; Note::BYTES]) -> Note {
        let [cas @ .., i, j, k, l, marks] = bytes;
        Note { cas: u64::from_le_bytes(cas), flags: u32::from_le_bytes([i, j, k, l]), marks }
    }
}
