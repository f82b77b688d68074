//! The three rings of removals of one shard. They share their memory in chunks, so a ring may use what the others do not need.

use std::collections::VecDeque;

use larder_base::time::Millis;

use super::Reason;
use super::authors::{Author, ID_BITS};

const CHUNK_ENTRIES: usize = 32;
/// A chunk, and its place in a queue that may be half empty.
const CHUNK_BYTES: usize = CHUNK_ENTRIES * size_of::<Entry>() + 2 * size_of::<Vec<Entry>>();

const TIME_BITS: u32 = 42;
const ORDER_BITS: u32 = 7;
const REASON_BITS: u32 = 4;
/// The number of a command plus one, and a bit for a script.
const COMMAND_BITS: u32 = 11;
const IN_SCRIPT: u64 = 1 << (COMMAND_BITS - 1);
const PORT_BITS: u32 = 16;
/// An entry of a command has its client in place of so many bits of the hash.
const CLIENT_BITS: u32 = ID_BITS + PORT_BITS;

/// A time in milliseconds, followed by the order within that millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp(u64);

impl Stamp {
    /// The stamp for `now`, which is later than this one even if the clock is not.
    #[inline]
    pub fn next(self, now: Millis) -> Stamp {
        let time = now.0.cast_unsigned() & ((1 << TIME_BITS) - 1);
        Stamp(self.0.wrapping_add(1).max(time << ORDER_BITS))
    }

    pub fn time(self) -> Millis {
        Millis((self.0 >> ORDER_BITS).cast_signed())
    }
}

/// One removal in 16 bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The stamp, the reason and the command.
    event: u64,
    /// The key's hash, and perhaps the client.
    key: u64,
}

impl Entry {
    #[inline]
    pub fn new(stamp: Stamp, reason: Reason, hash: u64) -> Entry {
        Entry { event: (stamp.0 << REASON_BITS | reason as u64) << COMMAND_BITS, key: hash }
    }

    /// The same entry for [`Kind::Command`].
    pub fn by(self, author: Author, command: Option<usize>, is_in_script: bool) -> Entry {
        let command = command.map(|number| number as u64 + 1).filter(|it| *it < IN_SCRIPT);
        let client = u64::from(author.id()) << PORT_BITS | u64::from(author.port());
        Entry {
            event: self.event | command.unwrap_or(0) | if is_in_script { IN_SCRIPT } else { 0 },
            key: self.key >> CLIENT_BITS << CLIENT_BITS | client,
        }
    }

    pub fn stamp(self) -> Stamp {
        Stamp(self.event >> (REASON_BITS + COMMAND_BITS))
    }

    pub fn reason(self) -> Reason {
        let number = bits(self.event >> COMMAND_BITS, REASON_BITS);
        let reason = Reason::ALL.get(usize::from(number));
        *reason.unwrap_or_else(|| unreachable!("the entry was made of a reason"))
    }

    pub fn command(self) -> Option<usize> {
        usize::from(bits(self.event, COMMAND_BITS - 1)).checked_sub(1)
    }

    pub fn is_in_script(self) -> bool {
        self.event & IN_SCRIPT != 0
    }

    /// The author's ID and port. Only an entry of [`Kind::Command`] has them.
    pub fn author(self) -> (u16, u16) {
        (bits(self.key >> PORT_BITS, ID_BITS), bits(self.key, PORT_BITS))
    }
}

/// The lowest `count` bits, of at most 16.
fn bits(word: u64, count: u32) -> u16 {
    let [low, high, ..] = (word & ((1 << count) - 1)).to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// The ring that a removal belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A command or another region removed the key.
    Command,
    /// A kept key expired.
    Kept,
    /// Any other key expired or was evicted. A full cache fills this ring within a minute, however large it is.
    Other,
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Command, Kind::Kept, Kind::Other];

    /// The part of the chunks that its ring can claim.
    fn percent(self) -> usize {
        match self {
            Kind::Command | Kind::Kept => 45,
            Kind::Other => 10,
        }
    }
}

#[derive(Default)]
struct Ring {
    /// The oldest first.
    full: VecDeque<Vec<Entry>>,
    open: Vec<Entry>,
}

#[derive(Default)]
pub(super) struct Rings {
    commands: Ring,
    kept: Ring,
    others: Ring,
    chunks: usize,
    chunks_max: usize,
    /// The newest stamp that any ring has dropped.
    forgotten: Stamp,
}

impl Rings {
    fn ring(&self, kind: Kind) -> &Ring {
        match kind {
            Kind::Command => &self.commands,
            Kind::Kept => &self.kept,
            Kind::Other => &self.others,
        }
    }

    #[inline(always)]
    fn ring_mut(&mut self, kind: Kind) -> &mut Ring {
        match kind {
            Kind::Command => &mut self.commands,
            Kind::Kept => &mut self.kept,
            Kind::Other => &mut self.others,
        }
    }

    /// Sets the memory of all three rings. Without any, they forget everything.
    pub fn limit(&mut self, bytes: usize) {
        if bytes == 0 {
            *self = Rings::default();
        }
        self.chunks_max = bytes / CHUNK_BYTES;
        while self.chunks > self.chunks_max && self.take_oldest().is_some() {
            self.chunks -= 1;
        }
        Kind::ALL.into_iter().for_each(|kind| self.ring_mut(kind).full.shrink_to_fit());
    }

    pub fn memory(&self) -> usize {
        self.chunks * CHUNK_BYTES
    }

    pub fn forgotten(&self) -> Stamp {
        self.forgotten
    }

    /// Returns whether the rings have grown.
    #[inline(always)]
    pub fn push(&mut self, kind: Kind, entry: Entry) -> bool {
        let open = &mut self.ring_mut(kind).open;
        if open.len() == open.capacity() {
            return self.push_to_next_chunk(kind, entry);
        }
        open.push(entry);
        false
    }

    #[cold]
    fn push_to_next_chunk(&mut self, kind: Kind, entry: Entry) -> bool {
        let reused = if self.chunks >= self.chunks_max { self.take_oldest() } else { None };
        let has_grown = reused.is_none();
        self.chunks += usize::from(has_grown);
        let mut chunk = reused.unwrap_or_else(|| Vec::with_capacity(CHUNK_ENTRIES));
        chunk.clear();
        chunk.push(entry);
        let ring = self.ring_mut(kind);
        let full = std::mem::replace(&mut ring.open, chunk);
        if !full.is_empty() {
            ring.full.push_back(full);
        }
        has_grown
    }

    /// Takes the oldest chunk of the ring that is furthest above its part.
    fn take_oldest(&mut self) -> Option<Vec<Entry>> {
        let excess = |kind: &Kind| self.ring(*kind).full.len() * 100 / kind.percent();
        let kind = Kind::ALL.into_iter().max_by_key(excess)?;
        let full = &mut self.ring_mut(kind).full;
        let chunk = full.pop_front()?;
        if full.len() < full.capacity() / 4 {
            full.shrink_to_fit();
        }
        self.forgotten = self.forgotten.max(chunk.last()?.stamp());
        Some(chunk)
    }

    /// The newest entry of a key, among the newest `depth` entries of each ring.
    pub fn find(&self, hash: u64, depth: usize) -> Option<(Kind, Entry)> {
        let newest_in = |kind| {
            let ring = self.ring(kind);
            let ignored = if kind == Kind::Command { CLIENT_BITS } else { 0 };
            let chunks = ring.full.iter().chain([&ring.open]).rev();
            let mut chunks = chunks.take(depth.div_ceil(CHUNK_ENTRIES));
            let is_of_key = |entry: &&Entry| (entry.key ^ hash) >> ignored == 0;
            Some((kind, *chunks.find_map(|chunk| chunk.iter().rfind(is_of_key))?))
        };
        Kind::ALL.into_iter().filter_map(newest_in).max_by_key(|(_, entry)| entry.stamp())
    }
}
