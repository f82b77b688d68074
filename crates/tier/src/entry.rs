//! The format of a segment. It does not know what a value means.
//!
//! A segment is a sequence of batches. A batch is a sequence of entries, padded with zeros to a multiple of [`BLOCK`].
//!
//! ```text
//! 0   marker, never 0
//! 1   length of the key, u32
//! 5   length of the value, u32
//! 9   checksum, u64
//! 17  the key, and then the value
//! ```
//!
//! Numbers are little-endian. The checksum also covers the segment's serial number and the entry's offset, so a valid entry
//! in the wrong place counts as damaged.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use twox_hash::XxHash3_64;

/// Writes begin and end at multiples of this, as direct I/O demands.
pub const BLOCK: usize = 4096;
/// Bytes before the key.
pub const HEAD: usize = 17;
/// A shared value is written in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;
const MARKER: u8 = 0xc7;
const CHECKSUM_AT: usize = 9;

/// Where an entry lies. The number of a deleted segment is used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The segment's number.
    pub segment: u16,
    /// The entry's first byte.
    pub offset: u32,
    /// The entry's length, with head and key.
    pub len: u32,
}

/// A key with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
}

/// Entries that are written together.
#[derive(Default)]
pub struct Batch {
    bytes: Vec<u8>,
    spans: Vec<Range<usize>>,
    /// The value of its only entry, if `bytes` has only the head and the key.
    shared: Option<Arc<Vec<u8>>>,
}

impl Batch {
    /// A batch of one entry, whose value is not copied. It takes no further entries.
    pub fn of_shared(key: &[u8], value: Arc<Vec<u8>>) -> Batch {
        let mut batch = Batch::default();
        batch.begin_entry(key, value.len());
        batch.spans.push(0..batch.bytes.len() + value.len());
        Batch { shared: Some(value), ..batch }
    }

    /// Adds an entry whose value is these parts in a row. Key and value must each be shorter than 4 GiB.
    pub fn push(&mut self, key: &[u8], value: &[&[u8]]) {
        assert!(self.shared.is_none(), "a shared value is alone in its batch");
        self.bytes.truncate(self.len());
        let start = self.bytes.len();
        self.begin_entry(key, value.iter().map(|part| part.len()).sum());
        value.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.spans.push(start..self.bytes.len());
    }

    fn begin_entry(&mut self, key: &[u8], value_len: usize) {
        self.bytes.push(MARKER);
        for len in [key.len(), value_len] {
            let Ok(len) = u32::try_from(len) else { unreachable!("the caller bounds its entries") };
            self.bytes.extend_from_slice(&len.to_le_bytes());
        }
        self.bytes.extend_from_slice(&[0; HEAD - CHECKSUM_AT]);
        self.bytes.extend_from_slice(key);
    }

    /// The bytes of its entries.
    pub fn len(&self) -> usize {
        self.spans.last().map_or(0, |last| last.end)
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Its entries, in the order in which they were added.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.spans.iter().map(|span| {
            let entry = match &self.shared {
                Some(value) => self.bytes.get(HEAD..).map(|key| Entry { key, value }),
                None => self.bytes.get(span.clone()).and_then(split),
            };
            entry.unwrap_or_else(|| unreachable!("a batch holds whole entries"))
        })
    }

    pub(crate) fn spans(&self) -> &[Range<usize>] {
        &self.spans
    }

    /// Passes its bytes for this offset of this segment to `write`, in whole blocks, each piece with its offset.
    pub(crate) fn write(
        &mut self,
        (serial, base): (u64, u64),
        mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let offsets = self.spans.iter().map(|span| base + span.start as u64);
        let sums: Vec<u64> =
            self.entries().zip(offsets).map(|(it, offset)| checksum(it, serial, offset)).collect();
        for (span, sum) in self.spans.iter().zip(sums) {
            let place = self.bytes.split_at_mut(span.start + CHECKSUM_AT).1;
            place.split_at_mut(HEAD - CHECKSUM_AT).0.copy_from_slice(&sum.to_le_bytes());
        }
        let Some(value) = &self.shared else {
            self.bytes.resize(self.len().next_multiple_of(BLOCK), 0);
            return write(base, &self.bytes);
        };
        let (mut pending, mut offset) = (self.bytes.clone(), base);
        for piece in value.chunks(PIECE_BYTES) {
            pending.extend_from_slice(piece);
            let whole = pending.len() / BLOCK * BLOCK;
            write(offset, pending.split_at(whole).0)?;
            pending.drain(..whole);
            offset += whole as u64;
        }
        pending.resize(pending.len().next_multiple_of(BLOCK), 0);
        write(offset, &pending)
    }
}

/// The length that the entry at the start of `bytes` claims to have. `None` if there is no head.
pub fn claimed_len(bytes: &[u8]) -> Option<usize> {
    let (key_len, value_len) = lengths(bytes)?;
    HEAD.checked_add(key_len)?.checked_add(value_len)
}

/// The entry that `bytes` are, if it is intact and was written at this offset of this segment.
pub fn decode(bytes: &[u8], serial: u64, offset: u64) -> Option<Entry<'_>> {
    let entry = split(bytes)?;
    let stored = u64::from_le_bytes(*bytes.get(CHECKSUM_AT..)?.first_chunk()?);
    (stored == checksum(entry, serial, offset)).then_some(entry)
}

fn lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let [MARKER, a, b, c, d, e, f, g, h, ..] = *bytes.first_chunk::<HEAD>()? else { return None };
    Some((u32::from_le_bytes([a, b, c, d]) as usize, u32::from_le_bytes([e, f, g, h]) as usize))
}

fn split(bytes: &[u8]) -> Option<Entry<'_>> {
    let (key_len, value_len) = lengths(bytes)?;
    let (key, value) = bytes.get(HEAD..)?.split_at_checked(key_len)?;
    (value.len() == value_len).then_some(Entry { key, value })
}

fn checksum(entry: Entry<'_>, serial: u64, offset: u64) -> u64 {
    let place = [serial, offset, XxHash3_64::oneshot(entry.key)].map(u64::to_le_bytes);
    XxHash3_64::oneshot(place.as_flattened()) ^ XxHash3_64::oneshot(entry.value)
}
