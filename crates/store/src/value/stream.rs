//! Streams: entries in the order of their ids, in packed blocks, and consumer groups. A block ends where Redis ends it, so
//! that approximate trimming removes the same entries. Copies share all blocks until they change.
//! This module knows no keys, no replies and no blocked clients.

mod block;
mod group;
mod id;
mod listpack;
mod producers;
mod range;
#[cfg(test)]
mod tests;
mod tree;

use self::block::{Block, Cursor};
pub use self::block::{Entry, Place};
pub use self::group::{Consumer, Group, Name, Pending, RELEASED};
pub use self::id::StreamId;
pub use self::producers::{ProducerTotals, Producers, Retention, Sent};
pub use self::range::{Backward, Forward};
use self::tree::{Keyed, Tree};
use super::{Kind, Progress, Thresholds, Typed, Value, ValueMut, ValueRef};

/// No block is longer, whatever the thresholds say, nor are the texts of one entry.
pub const BLOCK_BYTES_MAX: usize = 1 << 30;

/// A stream. Its key stays when its last entry goes.
#[derive(Clone)]
pub struct Stream {
    body: Box<Body>,
}

#[derive(Clone, Default)]
struct Body {
    /// All blocks but the last.
    full: Tree<Block>,
    /// The last block, to which entries are added; `None` if there is no entry.
    tail: Option<Block>,
    len: u64,
    counters: Counters,
    groups: Tree<Group>,
    /// `None` until the stream gets an idempotent producer, or settings for one.
    producers: Option<Box<Producers>>,
}

/// Counters that outlive the entries they describe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The greatest id that was ever there: the next one must be greater.
    pub last_id: StreamId,
    /// The greatest id that was deleted, other than by trimming.
    pub max_deleted_id: StreamId,
    /// How many entries were ever added.
    pub entries_added: u64,
}

/// The limit of a trim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// All but so many of the latest entries.
    Len(u64),
    /// All entries before this id.
    Id(StreamId),
}

impl Default for Stream {
    fn default() -> Stream {
        Stream::new()
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("len", &self.body.len).finish_non_exhaustive()
    }
}

impl Typed for Stream {
    const KIND: Kind = Kind::Stream;
    fn fresh() -> Stream {
        Stream::new()
    }
    fn wrap(self) -> Value {
        Value::Stream(self)
    }
    fn of(value: ValueRef<'_>) -> Option<&Stream> {
        if let ValueRef::Stream(stream) = value { Some(stream) } else { None }
    }
    fn of_mut(value: ValueMut<'_>) -> Option<&mut Stream> {
        if let ValueMut::Stream(stream) = value { Some(stream) } else { None }
    }
    /// Never: an empty stream keeps its key, with counters and groups.
    fn is_empty(&self) -> bool {
        false
    }
}

// ---- entries ----

impl Stream {
    /// One without entries and groups.
    pub fn new() -> Stream {
        Stream { body: Box::default() }
    }

    /// Number of entries.
    pub fn len(&self) -> u64 {
        self.body.len
    }

    /// Whether there is no entry. Its key stays all the same.
    pub fn is_empty(&self) -> bool {
        self.body.len == 0
    }

    /// The counters.
    pub fn counters(&self) -> Counters {
        self.body.counters
    }

    /// Sets the counters. The last id must not be below that of an entry.
    pub fn set_counters(&mut self, counters: Counters) {
        if counters.last_id < self.body.counters.last_id {
            self.drop_deleted(|id| id > counters.last_id);
            // Ids will be used again, so a block may get the id of an earlier one with other entries.
            for name in self.groups().map(Keyed::mark).collect::<Vec<_>>() {
                self.group_mut(name.as_bytes()).into_iter().for_each(|group| group.place = None);
            }
        }
        self.body.counters = counters;
    }

    /// Removes deleted entries from the end if their ids are in the way of new ones, because all stored ids must ascend.
    fn drop_deleted(&mut self, is_in_way: impl Fn(StreamId) -> bool) {
        while let Some(tail) = self.body.tail.take_if(|tail| is_in_way(tail.last_id())) {
            self.body.tail = tail.compacted();
            if self.body.tail.is_some() {
                return;
            }
            self.open_last();
        }
    }

    /// Adds an entry; names and values by turns. False, and nothing is added, if its id is not greater than every one before.
    pub fn add(&mut self, id: StreamId, fields: &[&[u8]], limits: &Thresholds) -> bool {
        if id <= self.body.counters.last_id {
            return false;
        }
        let texts = fields.iter().map(|text| text.len()).sum();
        let bytes_max = match limits.stream_bytes {
            1..BLOCK_BYTES_MAX => limits.stream_bytes,
            _ => BLOCK_BYTES_MAX,
        };
        match &mut self.body.tail {
            Some(tail) if !tail.is_full(texts, bytes_max, limits.stream_entries) => {
                tail.append(id, fields);
            }
            tail => {
                if let Some(mut full) = tail.replace(Block::new(id, fields)) {
                    full.close();
                    self.body.full.insert(full);
                }
            }
        }
        self.body.len += 1;
        self.body.counters.last_id = id;
        self.body.counters.entries_added = self.body.counters.entries_added.saturating_add(1);
        true
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    /// The ids of the first and the last entry.
    pub fn ends(&self) -> Option<(StreamId, StreamId)> {
        let first = self.range(StreamId::MIN, StreamId::MAX).next()?;
        let last = self.range_back(StreamId::MIN, StreamId::MAX).next()?;
        Some((first.id, last.id))
    }

    /// The id of the first entry; 0-0 if there is none.
    pub fn first_id(&self) -> StreamId {
        self.range(StreamId::MIN, StreamId::MAX).next().map_or(StreamId::MIN, |entry| entry.id)
    }

    /// Deletes an entry; false if there is none with this id.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let body = &mut *self.body;
        if let Some(tail) = body.tail.as_mut().filter(|tail| tail.base <= id) {
            if !tail.delete(id) {
                return false;
            }
            if tail.live() == 0 {
                body.tail = None;
                self.open_last();
            }
        } else {
            let Some(base) = body.full.back_from(&id).next().map(|block| block.base) else {
                return false;
            };
            let Some(block) = body.full.get_mut(&base) else { return false };
            if !block.delete(id) {
                return false;
            }
            if block.live() == 0 {
                body.full.remove(&base);
            }
        }
        self.body.len -= 1;
        true
    }

    /// Notes that an entry was deleted by its id, not by trimming: what is behind it can no longer be counted from its end.
    pub fn note_deleted(&mut self, id: StreamId) {
        let greatest = &mut self.body.counters.max_deleted_id;
        *greatest = id.max(*greatest);
    }

    /// Entries are added to the last block: it is taken out of the others.
    fn open_last(&mut self) {
        let last = self.body.full.last().map(|block| block.base);
        self.body.tail = last.and_then(|base| self.body.full.remove(&base));
    }

    /// Removes the oldest entries; `whole`: only whole blocks. It stops before it would remove more than `limit`, if there
    /// is one. Returns how many went.
    pub fn trim(&mut self, bound: Bound, whole: bool, limit: Option<u64>) -> u64 {
        let mut removed = 0;
        loop {
            let body = &mut *self.body;
            if matches!(bound, Bound::Len(max) if body.len <= max) {
                break;
            }
            let Some(first) = body.full.first().or(body.tail.as_ref()) else { break };
            let (base, live) = (first.base, first.live());
            if limit.is_some_and(|limit| removed + live > limit) {
                break;
            }
            let goes = match bound {
                Bound::Len(max) => body.len.saturating_sub(live) >= max,
                Bound::Id(id) => first.last_id() < id,
            };
            if goes {
                if body.full.remove(&base).is_none() {
                    body.tail = None;
                }
                body.len = body.len.saturating_sub(live);
                removed += live;
                continue;
            }
            if !whole {
                let gone = self.trim_first(base, bound);
                self.body.len = self.body.len.saturating_sub(gone);
                removed += gone;
            }
            break;
        }
        removed
    }

    /// The entries that a trim removes if it may take only those up to `last` for which `goes` is true. Like `trim`, it stops
    /// before a block that could take it beyond `limit`, and after the block in which the bound lies.
    pub fn choose_for_trim(
        &self,
        bound: Bound,
        limit: Option<u64>,
        last: StreamId,
        goes: impl Fn(StreamId) -> bool,
    ) -> Vec<StreamId> {
        let mut chosen = Vec::new();
        for block in self.body.full.iter().chain(&self.body.tail) {
            if limit.is_some_and(|limit| chosen.len() as u64 + block.live() > limit) {
                break;
            }
            let left = self.body.len - chosen.len() as u64 - block.live();
            let holds_bound = matches!(bound, Bound::Len(max) if left < max);
            let mut cursor = Cursor::front(block);
            while let Some(Entry { id, .. }) = cursor.next() {
                let is_reached = match bound {
                    Bound::Len(max) => self.body.len - chosen.len() as u64 <= max,
                    Bound::Id(min) => id >= min,
                };
                if is_reached || id > last {
                    return chosen;
                }
                if goes(id) {
                    chosen.push(id);
                }
            }
            if holds_bound {
                break;
            }
        }
        chosen
    }

    /// Removes entries of the first block, which is to stay.
    fn trim_first(&mut self, base: StreamId, bound: Bound) -> u64 {
        let body = &mut *self.body;
        let block =
            if body.full.is_empty() { body.tail.as_mut() } else { body.full.get_mut(&base) };
        let Some(block) = block else { return 0 };
        match bound {
            Bound::Len(max) => {
                let mut excess = body.len.saturating_sub(max);
                block.delete_front(|_| {
                    let goes = excess > 0;
                    excess = excess.saturating_sub(1);
                    goes
                })
            }
            Bound::Id(min) => block.delete_front(|id| id < min),
        }
    }

    /// Number of blocks, and of the nodes that a compressed radix tree of their ids has: what XINFO tells of a stream.
    pub fn shape(&self) -> (usize, usize) {
        let bases = self.body.full.iter().chain(&self.body.tail).map(|block| block.base);
        (self.body.full.len() + usize::from(self.body.tail.is_some()), id::radix_nodes(bases))
    }
}

// ---- groups ----

impl Stream {
    /// Number of groups.
    pub fn groups_len(&self) -> usize {
        self.body.groups.len()
    }

    /// All groups, by name.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.body.groups.iter()
    }

    /// A group.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.body.groups.get(name)
    }

    /// A group to change.
    pub fn group_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        self.body.groups.get_mut(name)
    }

    /// Adds a group; false if there is one of its name.
    pub fn add_group(&mut self, group: Group) -> bool {
        let is_new = self.group(group.name().as_bytes()).is_none();
        if is_new {
            self.body.groups.insert(group);
        }
        is_new
    }

    /// Removes a group. It is returned as a stream without entries, so that the background can free it like a value.
    pub fn take_group(&mut self, name: &[u8]) -> Option<Stream> {
        let group = self.body.groups.remove(name)?;
        let mut rest = Stream::new();
        rest.body.groups.insert(group);
        Some(rest)
    }

    /// Whether a group still needs the entry with this id: the group has not read that far, or has not acknowledged it.
    pub fn is_referenced(&self, id: StreamId) -> bool {
        self.groups().any(|group| group.last_id < id || group.pending_at(id).is_some())
    }

    /// Whether an entry at or after this id was deleted, so that entries cannot be counted from there.
    fn has_gaps_from(&self, id: StreamId) -> bool {
        let deleted = self.body.counters.max_deleted_id;
        deleted != StreamId::MIN && id <= deleted && !self.is_empty()
    }

    /// How many entries were ever added up to this id, if that can be told.
    pub fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        let Counters { last_id, max_deleted_id, entries_added } = self.body.counters;
        if entries_added == 0 {
            return Some(0);
        }
        if self.is_empty() && id < last_id || id == last_id {
            return Some(entries_added);
        }
        let first = self.first_id();
        let has_gaps = max_deleted_id != StreamId::MIN && max_deleted_id >= first;
        if id > last_id || has_gaps || id != StreamId::MIN && id < max_deleted_id {
            return None;
        }
        let before = entries_added.saturating_sub(self.body.len);
        match id.cmp(&first) {
            std::cmp::Ordering::Less => Some(before),
            std::cmp::Ordering::Equal => Some(before + 1),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// What `entries_read` of a group is once it has read these entries, too, which are its next ones.
    pub fn entries_read_after(&self, group: &[u8], ids: &[StreamId]) -> Option<u64> {
        let group = self.group(group)?;
        let (mut read, mut previous) = (group.entries_read, group.last_id);
        // Entries that were trimmed before the group came to them count as read.
        let mut is_behind = previous < self.first_id();
        for id in ids {
            read = match read {
                Some(read) if !is_behind && !self.has_gaps_from(previous) => {
                    // Copies are told this number, and take none beyond.
                    Some(read.saturating_add(1).min(i64::MAX.cast_unsigned()))
                }
                _ if self.body.counters.entries_added == 0 => read,
                Some(_) | None => self.entries_up_to(*id),
            };
            (previous, is_behind) = (*id, false);
        }
        read
    }

    /// How many entries a group has yet to read, if that can be told. Negative if it was told to have read more than there
    /// ever were.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let added = self.body.counters.entries_added;
        if added == 0 || self.is_empty() {
            return Some(0);
        }
        if group.last_id.max(self.body.counters.max_deleted_id) < self.first_id() {
            return Some(self.len().cast_signed());
        }
        let read = group.entries_read.filter(|_| !self.has_gaps_from(group.last_id));
        let read = read.or_else(|| self.entries_up_to(group.last_id))?;
        Some(added.wrapping_sub(read).cast_signed())
    }
}

// ---- for files ----

impl Stream {
    /// The blocks in order: the id that each counts from, and its bytes.
    pub fn blocks(&self) -> impl Iterator<Item = (StreamId, &[u8])> {
        let blocks = self.body.full.iter().chain(&self.body.tail);
        blocks.map(|block| (block.base, block.bytes()))
    }

    /// Number of blocks.
    pub fn blocks_len(&self) -> usize {
        self.body.full.len() + usize::from(self.body.tail.is_some())
    }

    /// Adds a block as a file has it. False, and nothing is added, if it contradicts itself or does not follow the others.
    pub fn add_block(&mut self, base: StreamId, bytes: Vec<u8>) -> bool {
        let Some((mut block, ascends)) = Block::checked(base, bytes) else { return false };
        let overlaps = |body: &Body, id| body.tail.as_ref().is_some_and(|it| it.last_id() >= id);
        if !ascends || overlaps(&self.body, base) {
            // Other servers keep the deleted entries beyond an id that XSETID has set.
            let Some(live) = block.compacted() else { return true };
            block = live;
            self.drop_deleted(|id| id >= block.base);
            if overlaps(&self.body, block.base) {
                return false;
            }
        }
        self.body.len += block.live();
        let last = block.last_id();
        if let Some(mut full) = self.body.tail.replace(block) {
            full.close();
            self.body.full.insert(full);
        }
        let counters = &mut self.body.counters;
        counters.last_id = counters.last_id.max(last);
        true
    }
}

// ---- idempotent producers ----

impl Stream {
    /// Its idempotent producers, if it ever had one or was configured for them.
    pub fn producers(&self) -> Option<&Producers> {
        self.body.producers.as_deref()
    }

    /// The same to change; they are created if there are none.
    pub fn producers_mut(&mut self) -> &mut Producers {
        self.body.producers.get_or_insert_default()
    }

    /// A copy that shares everything but the producers.
    #[must_use]
    pub fn without_producers(&self) -> Stream {
        let mut copy = self.clone();
        copy.body.producers = None;
        copy
    }
}

// ---- for the keyspace ----

impl Stream {
    /// Where its body begins, to fetch it ahead.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        std::ptr::from_ref(&*self.body).cast()
    }

    /// Bytes held on the heap, without what more than so many owners share. Estimated from some dozen places.
    pub fn memory_owned(&self, owners: usize) -> usize {
        let size = |block: &Block| block.memory(owners);
        let tail = self.body.tail.as_ref().map_or(0, size);
        let groups = self.body.groups.memory(owners, |group| group.memory(owners));
        let producers = self.producers().map_or(0, |producers| producers.memory(owners));
        size_of::<Body>() + self.body.full.memory(owners, size) + tail + groups + producers
    }

    /// Moves the last block if the heap asks for that. Returns whether there are other blocks.
    pub(super) fn relocate(&mut self) -> bool {
        if let Some(tail) = &mut self.body.tail {
            tail.relocate();
        }
        !self.body.full.is_empty()
    }

    /// Does the same for the next of the other blocks. False when none was left.
    pub(super) fn relocate_part(&mut self, progress: &mut Progress) -> bool {
        let full = &mut self.body.full;
        let Some(base) = full.from(&progress.block).next().map(|block| block.base) else {
            return false;
        };
        // A block that a snapshot or a copy shares stays where it is.
        if let Some(block) = full.get_unshared(&base) {
            block.relocate();
        }
        base.next().map(|next| progress.block = next).is_some()
    }

    /// About how many allocations there are to free.
    pub fn deep_len(&self) -> usize {
        /// So many groups say what the others are like.
        const SAMPLE: usize = 16;
        let groups = self.body.groups.iter().take(SAMPLE).map(Group::deep_len);
        let groups = groups.sum::<usize>() * self.groups_len().div_ceil(SAMPLE);
        self.blocks_len() + groups + self.producers().map_or(0, Producers::deep_len)
    }

    /// Frees about a leaf of what it holds, without counting; returns about how many allocations, 0 when nothing is left.
    pub(super) fn free_some(&mut self) -> usize {
        let blocks = self.body.full.free_leaf();
        if blocks > 0 {
            return blocks;
        }
        if self.body.producers.as_mut().is_some_and(|producers| producers.free_some()) {
            return 1;
        }
        let Some(name) = self.body.groups.last().map(Keyed::mark) else { return 0 };
        if !self.body.groups.get_mut(name.as_bytes()).is_some_and(Group::free_some) {
            self.body.groups.remove(name.as_bytes());
        }
        1
    }
}
