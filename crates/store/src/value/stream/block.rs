//! A block of a stream: up to some thousand bytes of entries in one listpack, laid out as Redis has it.
//!
//! ```text
//! live entries, deleted entries, number of names, names..., 0          the names of the first entry's fields
//! flags, ms, seq, values..., elements before this one                  an entry with the same names
//! flags, ms, seq, number of fields, (name, value)..., elements ...     another
//! ```
//!
//! `ms` and `seq` count from the block's own id, that of its first entry. A deleted entry stays, with a flag, until its
//! block goes. It knows no stream.

use std::sync::Arc;

use super::StreamId;
use super::listpack::{self, HEAD, next, next_integer, skip};
use super::tree::Keyed;
use crate::value::Text;
use crate::value::packed::Blob;

const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// See the head of this file. Its live entries may all be gone: what is trimmed up to a deleted entry leaves that in its
/// block, as in Redis.
#[derive(Clone)]
pub(super) struct Block {
    /// The id that the others count from.
    pub base: StreamId,
    bytes: Bytes,
}

/// Shared with snapshots and copies.
#[derive(Clone)]
enum Bytes {
    /// Entries are added.
    Open(Arc<Vec<u8>>),
    /// No entry is added any more: the bytes lie in the heap, which does not round them up to a size class.
    Closed(Arc<Blob>),
}

impl Keyed for Block {
    type Key = StreamId;
    type Mark = StreamId;
    fn key(&self) -> &StreamId {
        &self.base
    }
    fn mark(&self) -> StreamId {
        self.base
    }
}

/// What precedes the entries.
#[derive(Clone, Copy)]
struct Head {
    live: i64,
    deleted: i64,
    deleted_at: usize,
    names: usize,
    names_at: usize,
    entries_at: usize,
}

impl Head {
    fn of(bytes: &[u8]) -> Option<Head> {
        let (live, deleted_at) = next_integer(bytes, HEAD)?;
        let (deleted, at) = next_integer(bytes, deleted_at)?;
        let (names, names_at) = next_integer(bytes, at)?;
        let names = usize::try_from(names).ok()?;
        let mut at = names_at;
        for _ in 0..names {
            at = skip(bytes, at)?;
        }
        let (end, entries_at) = next_integer(bytes, at)?;
        (end == 0).then_some(Head { live, deleted, deleted_at, names, names_at, entries_at })
    }
}

/// One entry, to read.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// Its id.
    pub id: StreamId,
    bytes: &'a [u8],
    /// Where the names lie, if not beside the values.
    names_at: Option<usize>,
    at: usize,
    count: usize,
}

impl<'a> Entry<'a> {
    /// Number of fields.
    #[expect(clippy::len_without_is_empty, reason = "an entry has at least one field")]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Names and values, as they were given.
    pub fn fields(&self) -> impl Iterator<Item = (Text<'a>, Text<'a>)> + use<'a> {
        let (bytes, mut at, mut names_at, mut left) =
            (self.bytes, self.at, self.names_at, self.count);
        std::iter::from_fn(move || {
            left = left.checked_sub(1)?;
            let name = match &mut names_at {
                Some(names_at) => {
                    let (name, after) = next(bytes, *names_at)?;
                    *names_at = after;
                    name
                }
                None => {
                    let (name, after) = next(bytes, at)?;
                    at = after;
                    name
                }
            };
            let (value, after) = next(bytes, at)?;
            at = after;
            Some((name, value))
        })
    }
}

/// An entry as it lies in its block.
struct Found<'a> {
    entry: Entry<'a>,
    flags_at: usize,
    flags: i64,
    /// The listpack elements before the last one, which holds this number.
    elements: usize,
    end: usize,
}

impl Block {
    /// A block with its first entry.
    pub fn new(id: StreamId, fields: &[&[u8]]) -> Block {
        let mut bytes = listpack::empty();
        bytes.reserve_exact(fields.iter().map(|text| text.len() + 4).sum::<usize>() + 16);
        let names = fields.len() / 2;
        listpack::extend(&mut bytes, names + 4, |bytes| {
            for number in [0, 0, count(names)] {
                listpack::push_integer(bytes, number);
            }
            fields.iter().step_by(2).for_each(|name| listpack::push_text(bytes, name));
            listpack::push_integer(bytes, 0);
        });
        let mut block = Block { base: id, bytes: Bytes::Open(Arc::new(bytes)) };
        block.append(id, fields);
        block
    }

    /// All that it is, as files have it.
    pub fn bytes(&self) -> &[u8] {
        match &self.bytes {
            Bytes::Open(bytes) => bytes,
            Bytes::Closed(blob) => blob.bytes(),
        }
    }

    /// Changes its bytes in any way.
    fn edit(&mut self, edit: impl FnOnce(&mut Vec<u8>)) {
        if let Bytes::Closed(blob) = &self.bytes {
            self.bytes = Bytes::Open(Arc::new(blob.bytes().to_vec()));
        }
        if let Bytes::Open(bytes) = &mut self.bytes {
            edit(Arc::make_mut(bytes));
        }
    }

    /// Bytes held on the heap, unless more than so many owners share them.
    pub fn memory(&self, owners: usize) -> usize {
        /// Two counts before what is shared.
        const COUNTS: usize = 16;
        match &self.bytes {
            Bytes::Open(bytes) if Arc::strong_count(bytes) <= owners => {
                COUNTS + size_of::<Vec<u8>>() + bytes.capacity()
            }
            Bytes::Closed(blob) if Arc::strong_count(blob) <= owners => {
                COUNTS + size_of::<Blob>() + blob.memory_usage()
            }
            Bytes::Open(_) | Bytes::Closed(_) => 0,
        }
    }

    /// Whether another entry with texts of so many bytes belongs into the next block.
    pub fn is_full(&self, more: usize, bytes_max: usize, entries_max: usize) -> bool {
        if self.bytes().len().saturating_add(more) >= bytes_max {
            return true;
        }
        let entries = Head::of(self.bytes()).map_or(0, |head| head.live + head.deleted);
        entries_max > 0 && usize::try_from(entries).is_ok_and(|entries| entries >= entries_max)
    }

    /// Adds an entry; names and values by turns.
    pub fn append(&mut self, id: StreamId, fields: &[&[u8]]) {
        let Some(head) = Head::of(self.bytes()) else { return };
        let names = fields.len() / 2;
        let is_same = names == head.names && {
            let mut at = head.names_at;
            fields.iter().step_by(2).all(|name| match next(self.bytes(), at) {
                Some((known, after)) => {
                    at = after;
                    known.is(name)
                }
                None => false,
            })
        };
        let base = self.base;
        let room = fields.iter().map(|text| text.len() + 6).sum::<usize>() + 16;
        self.edit(|bytes| {
            if bytes.capacity() - bytes.len() < room {
                // Doubling would leave half of a small stream empty.
                bytes.reserve_exact(room.max(bytes.len() / 4));
            }
            let elements = if is_same { 3 + names } else { 4 + 2 * names };
            listpack::extend(bytes, elements + 1, |bytes| {
                listpack::push_integer(bytes, if is_same { SAME_NAMES } else { 0 });
                push_id(bytes, id, base);
                if is_same {
                    fields
                        .iter()
                        .skip(1)
                        .step_by(2)
                        .for_each(|text| listpack::push_text(bytes, text));
                } else {
                    listpack::push_integer(bytes, count(names));
                    fields.iter().for_each(|text| listpack::push_text(bytes, text));
                }
                listpack::push_integer(bytes, count(elements));
            });
            listpack::set_integer(bytes, HEAD, head.live + 1);
        });
    }

    /// Number of live entries.
    pub fn live(&self) -> u64 {
        next_integer(self.bytes(), HEAD).and_then(|(live, _)| live.try_into().ok()).unwrap_or(0)
    }

    /// No more entries are added: no room is kept for them.
    pub fn close(&mut self) {
        if let Bytes::Open(bytes) = &self.bytes {
            self.bytes = Bytes::Closed(Arc::new(Blob::of(bytes)));
        }
    }

    /// Moves its bytes if the heap asks for that, unless they are shared.
    pub fn relocate(&mut self) {
        if let Bytes::Closed(blob) = &mut self.bytes
            && let Some(blob) = Arc::get_mut(blob)
        {
            blob.relocate();
        }
    }

    /// Marks an entry as deleted; false if there is none with this id.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let mut cursor = Cursor::front(self);
        let found = loop {
            match cursor.next_found() {
                Some(found) if found.entry.id < id => {}
                found => break found.filter(|found| found.entry.id == id),
            }
        };
        let Some(place) = found.map(|found| (found.flags_at, found.flags)) else { return false };
        self.mark_deleted(&[place]);
        true
    }

    /// Marks entries from the front as deleted for as long as `goes` says so; returns how many.
    pub fn delete_front(&mut self, mut goes: impl FnMut(StreamId) -> bool) -> u64 {
        let (mut cursor, mut places) = (Cursor::front(self), Vec::new());
        while let Some(found) = cursor.next_found().filter(|found| goes(found.entry.id)) {
            places.push((found.flags_at, found.flags));
        }
        self.mark_deleted(&places);
        places.len() as u64
    }

    /// Marks the entries whose flags lie there.
    fn mark_deleted(&mut self, places: &[(usize, i64)]) {
        let Some(head) = Head::of(self.bytes()).filter(|_| !places.is_empty()) else { return };
        let gone = count(places.len());
        // Flags keep their size; the numbers before them may not, and so come last.
        let mut changes: Vec<(usize, i64)> =
            places.iter().map(|(at, flags)| (*at, flags | DELETED)).collect();
        changes.push((head.deleted_at, head.deleted + gone));
        changes.push((HEAD, head.live - gone));
        if let Bytes::Closed(blob) = &mut self.bytes
            && changes.iter().all(|(at, value)| listpack::keeps_size(blob.bytes(), *at, *value))
        {
            let bytes = Arc::make_mut(blob).bytes_mut();
            changes.iter().for_each(|(at, value)| listpack::overwrite(bytes, *at, *value));
            return;
        }
        let is_closed = matches!(self.bytes, Bytes::Closed(_));
        self.edit(|bytes| {
            changes.iter().for_each(|(at, value)| listpack::set_integer(bytes, *at, *value));
        });
        if is_closed {
            self.close();
        }
    }

    /// The id of the last entry, deleted or not.
    pub fn last_id(&self) -> StreamId {
        let found = Head::of(self.bytes()).and_then(|head| {
            let at = last_entry(self.bytes(), self.bytes().len().saturating_sub(1))?;
            self.entry_at(&head, at)
        });
        found.map_or(self.base, |found| found.entry.id)
    }

    /// Foreign bytes as a block, if they are one in every respect. Also tells whether its ids ascend from its own. After XSETID,
    /// that may hold only for its live entries.
    pub fn checked(base: StreamId, bytes: Vec<u8>) -> Option<(Block, bool)> {
        let bytes = listpack::checked(bytes)?;
        let head = Head::of(&bytes)?;
        let block = Block { base, bytes: Bytes::Open(Arc::new(bytes)) };
        let (mut at, mut live, mut deleted) = (head.entries_at, 0, 0);
        let (mut last, mut last_live, mut ascends) = (None, None, true);
        while next(block.bytes(), at).is_some() {
            let found = block.entry_at(&head, at).filter(|found| found.entry.count > 0)?;
            let id = found.entry.id;
            ascends &= last.replace(id) < Some(id) && id >= base;
            if found.flags & DELETED != 0 {
                deleted += 1;
            } else if last_live.replace(id) < Some(id) {
                live += 1;
            } else {
                return None;
            }
            at = found.end;
        }
        let is_valid = live == head.live && deleted == head.deleted && last.is_some();
        (is_valid && (ascends || deleted > 0)).then_some((block, ascends))
    }

    /// A block of its live entries alone; `None` if it has none. Entries keep sharing their names, so they hardly grow.
    pub fn compacted(&self) -> Option<Block> {
        let (old, head) = (self.bytes(), Head::of(self.bytes())?);
        let (base, mut bytes) = (Cursor::front(self).next()?.id, listpack::empty());
        let names = old.get(skip(old, head.deleted_at)?..head.entries_at)?;
        listpack::extend(&mut bytes, head.names + 4, |bytes| {
            listpack::push_integer(bytes, head.live);
            listpack::push_integer(bytes, 0);
            bytes.extend_from_slice(names);
        });
        let mut cursor = Cursor::front(self);
        while let Some(Found { entry, flags_at, flags, elements, end }) = cursor.next_found() {
            let after_id = (0..3).try_fold(flags_at, |at, _| skip(old, at))?;
            let rest = old.get(after_id..end)?;
            listpack::extend(&mut bytes, elements + 1, |bytes| {
                listpack::push_integer(bytes, flags);
                push_id(bytes, entry.id, base);
                bytes.extend_from_slice(rest);
            });
        }
        Some(Block { base, bytes: Bytes::Open(Arc::new(bytes)) })
    }

    /// The id of the entry at `at`, deleted or not, and where it ends.
    fn pass(&self, head: &Head, at: usize) -> Option<(StreamId, usize)> {
        let bytes = self.bytes();
        let (flags, at) = next_integer(bytes, at)?;
        let (ms, at) = next_integer(bytes, at)?;
        let (seq, at) = next_integer(bytes, at)?;
        let (texts, mut at) = if flags & SAME_NAMES != 0 {
            (head.names, at)
        } else {
            let (count, at) = next_integer(bytes, at)?;
            (usize::try_from(count).ok()?.checked_mul(2)?, at)
        };
        for _ in 0..=texts {
            at = skip(bytes, at)?;
        }
        let id = StreamId {
            ms: self.base.ms.wrapping_add(ms.cast_unsigned()),
            seq: self.base.seq.wrapping_add(seq.cast_unsigned()),
        };
        Some((id, at))
    }

    /// The entry whose flags lie at `at`.
    fn entry_at(&self, head: &Head, flags_at: usize) -> Option<Found<'_>> {
        let bytes = self.bytes();
        let (flags, at) = next_integer(bytes, flags_at)?;
        let (ms, at) = next_integer(bytes, at)?;
        let (seq, at) = next_integer(bytes, at)?;
        let id = StreamId {
            ms: self.base.ms.wrapping_add(ms.cast_unsigned()),
            seq: self.base.seq.wrapping_add(seq.cast_unsigned()),
        };
        let is_same = flags & SAME_NAMES != 0;
        let (count, at) = if is_same {
            (head.names, at)
        } else {
            let (count, at) = next_integer(bytes, at)?;
            (usize::try_from(count).ok()?, at)
        };
        let elements = if is_same { 3 + count } else { 4 + count.checked_mul(2)? };
        let mut end = at;
        for _ in 0..if is_same { count } else { count * 2 } {
            end = skip(bytes, end)?;
        }
        let (before, end) = next_integer(bytes, end)?;
        if usize::try_from(before) != Ok(elements) {
            return None;
        }
        let names_at = is_same.then_some(head.names_at);
        let entry = Entry { id, bytes, names_at, at, count };
        Some(Found { entry, flags_at, flags, elements, end })
    }
}

fn push_id(bytes: &mut Vec<u8>, id: StreamId, base: StreamId) {
    listpack::push_integer(bytes, id.ms.wrapping_sub(base.ms).cast_signed());
    listpack::push_integer(bytes, id.seq.wrapping_sub(base.seq).cast_signed());
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Where the entry begins that ends at `at`.
fn last_entry(bytes: &[u8], at: usize) -> Option<usize> {
    let mut at = listpack::before(bytes, at)?;
    let (elements, _) = next_integer(bytes, at)?;
    for _ in 0..elements {
        at = listpack::before(bytes, at)?;
    }
    Some(at)
}

/// Where the entry behind one that was read begins. Entries keep their places as long as their block is there: others come after
/// them, and those that are deleted stay, with a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The entry that was read.
    pub(super) behind: StreamId,
    /// The id of the block that it is in.
    block: StreamId,
    /// Bytes between the block's first entry and the place.
    offset: usize,
}

/// Goes through the live entries of a block, from either end.
#[derive(Clone)]
pub(super) struct Cursor<'a> {
    block: &'a Block,
    /// `None` only of bytes that are no block.
    head: Option<Head>,
    at: usize,
}

impl<'a> Cursor<'a> {
    pub fn front(block: &'a Block) -> Cursor<'a> {
        let head = Head::of(block.bytes());
        Cursor { block, head, at: head.map_or(0, |head| head.entries_at) }
    }

    pub fn back(block: &'a Block) -> Cursor<'a> {
        Cursor { block, head: Head::of(block.bytes()), at: block.bytes().len().saturating_sub(1) }
    }

    /// Goes to a place, if that is in this block.
    pub fn resume(&mut self, place: &Place) {
        if let Some(head) = self.head.filter(|_| place.block == self.block.base) {
            self.at = head.entries_at + place.offset;
        }
    }

    /// Where it is, behind the entry that it gave last.
    pub fn place(&self, behind: StreamId) -> Option<Place> {
        let offset = self.at.checked_sub(self.head?.entries_at)?;
        Some(Place { behind, block: self.block.base, offset })
    }

    /// Goes to the first entry with this id or a later one, without a look at the fields of those before.
    pub fn seek(&mut self, id: StreamId) {
        let Some(head) = &self.head else { return };
        while let Some((passed, end)) = self.block.pass(head, self.at)
            && passed < id
        {
            self.at = end;
        }
    }

    pub fn next(&mut self) -> Option<Entry<'a>> {
        self.next_found().map(|found| found.entry)
    }

    fn next_found(&mut self) -> Option<Found<'a>> {
        loop {
            let found = self.block.entry_at(self.head.as_ref()?, self.at)?;
            self.at = found.end;
            if found.flags & DELETED == 0 {
                return Some(found);
            }
        }
    }

    pub fn next_back(&mut self) -> Option<Entry<'a>> {
        let head = self.head.as_ref()?;
        loop {
            if self.at <= head.entries_at {
                return None;
            }
            self.at = last_entry(self.block.bytes(), self.at)?;
            let found = self.block.entry_at(head, self.at)?;
            if found.flags & DELETED == 0 {
                return Some(found.entry);
            }
        }
    }
}
