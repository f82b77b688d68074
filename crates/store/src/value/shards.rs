//! The middle form of sets and hashes: a hash table whose buckets, the *shards*, each hold about a dozen packed entries. An
//! entry so costs about two bytes beside its text, where a record in a table costs eighteen.
//!
//! A snapshot copies such a collection whole, which is why its size is limited. Entries are placed as in a table of records,
//! so a scan's cursor stays valid when the collection outgrows this form.
//!
//! A collection of more than 4,096 entries has a record per member, because a snapshot must save it piece by piece.

use larder_base::hash::KeyHasher;
use larder_base::rng::Rng;
use larder_heap::Heap;

use super::packed::{Encoded, Gathered, Plain};
use super::{Text, Thresholds};
use crate::table::addressing::{bucket_of, scan_step, twin_of};

/// A shard is added when there are more entries than this for each.
const LOAD_MAX: usize = 12;
/// One goes when there are fewer than this.
const LOAD_MIN: usize = 4;
/// Bytes of one entry. Longer ones would make a change move too much of their shard.
const ENTRY_MAX: usize = 1024;
/// Bytes of all entries.
const BYTES_MAX: usize = 192 << 10;

/// A large set or hash: in shards while it fits them, and then in a table.
#[derive(Clone)]
pub(super) enum Large<const WIDTH: usize, T> {
    Sharded(Shards<WIDTH>),
    Table(T),
}

/// Entries of `WIDTH` texts each, of which the first is the key.
#[derive(Clone)]
pub(super) struct Shards<const WIDTH: usize> {
    /// Never empty.
    shards: larder_heap::Vec<Plain>,
    hasher: KeyHasher,
    len: usize,
    bytes: usize,
}

/// The entries of a shard from a position on.
#[inline]
fn entries<const WIDTH: usize>(
    shard: &Plain,
    at: usize,
) -> impl Iterator<Item = [Text<'_>; WIDTH]> {
    let mut elements = shard.as_view().from(at);
    std::iter::from_fn(move || {
        let mut entry = [Text::Bytes(b""); WIDTH];
        for text in &mut entry {
            *text = elements.next()?;
        }
        Some(entry)
    })
}

#[expect(
    clippy::indexing_slicing,
    reason = "an entry has a key, and `addressing` gives only shards that exist"
)]
impl<const WIDTH: usize> Shards<WIDTH> {
    /// These entries, whose keys differ. `None` if they are too many or too long.
    pub fn of<'t>(
        entries: impl Iterator<Item = [Text<'t>; WIDTH]>,
        limits: &Thresholds,
    ) -> Option<Self> {
        let mut shards = larder_heap::Vec::with_capacity_in(1, Heap);
        shards.push(Plain::new());
        let mut all = Shards { shards, hasher: limits.hasher, len: 0, bytes: 0 };
        for entry in entries {
            let shard = entry[0].with_bytes(|key| all.shard_of(key));
            all.add(shard, &entry.map(Encoded::of), limits).then_some(())?;
        }
        Some(all)
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn shard_of(&self, key: &[u8]) -> usize {
        bucket_of(self.hasher.hash(key), self.shards.len())
    }

    /// The shard of a key, and the position of its entry if it has one.
    #[inline]
    fn find(&self, key: &[u8]) -> (usize, Option<usize>) {
        let shard = self.shard_of(key);
        (shard, self.shards[shard].as_view().find(&Encoded::text(key), 0, WIDTH))
    }

    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<[Text<'_>; WIDTH]> {
        let (shard, at) = self.find(key);
        entries(&self.shards[shard], at?).next()
    }

    /// Adds an entry, or replaces that with the same key. Returns whether it is new; `None`, changing nothing, if it does not
    /// fit this form.
    pub fn put(&mut self, entry: [&[u8]; WIDTH], limits: &Thresholds) -> Option<bool> {
        let ((shard, at), elements) = (self.find(entry[0]), entry.map(Encoded::text));
        let Some(at) = at else { return self.add(shard, &elements, limits).then_some(true) };
        if WIDTH > 1 {
            self.has_room(&elements).then_some(())?;
            self.change(shard, |shard| shard.replace(at, WIDTH, &elements));
        }
        Some(false)
    }

    fn has_room(&self, entry: &[Encoded<'_>; WIDTH]) -> bool {
        let size: usize = entry.iter().map(Encoded::size).sum();
        size <= ENTRY_MAX && self.bytes + size <= BYTES_MAX
    }

    fn add(&mut self, shard: usize, entry: &[Encoded<'_>; WIDTH], limits: &Thresholds) -> bool {
        if self.len >= limits.sharded_entries || !self.has_room(entry) {
            return false;
        }
        self.change(shard, |shard| shard.push(entry));
        self.len += 1;
        if self.len > self.shards.len() * LOAD_MAX {
            self.split();
        }
        true
    }

    /// False if there is no such entry.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let (shard, Some(at)) = self.find(key) else { return false };
        self.change(shard, |shard| shard.remove(at, WIDTH));
        self.len -= 1;
        if self.len < (self.shards.len() - 1) * LOAD_MIN
            && let Some(last) = self.shards.pop()
        {
            let twin = twin_of(self.shards.len());
            self.shards[twin].append(&last);
            self.shards.shrink_to(2 * self.shards.len());
        }
        true
    }

    fn change(&mut self, shard: usize, change: impl FnOnce(&mut Plain)) {
        let shard = &mut self.shards[shard];
        self.bytes -= shard.end();
        change(shard);
        self.bytes += shard.end();
    }

    /// Adds a shard, and moves the entries that belong there.
    fn split(&mut self) {
        let count = self.shards.len();
        let (source, mut halves) = (twin_of(count), [Gathered::default(), Gathered::default()]);
        for entry in entries::<WIDTH>(&self.shards[source], 0) {
            let home = bucket_of(entry[0].with_bytes(|key| self.hasher.hash(key)), count + 1);
            let half = &mut halves[usize::from(home != source)];
            entry.into_iter().for_each(|text| half.push(&Encoded::of(text)));
        }
        self.shards[source] = halves[0].pack();
        if count == self.shards.capacity() {
            self.shards.reserve_exact(1 + count / 4);
        }
        self.shards.push(halves[1].pack());
    }

    /// All entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = [Text<'_>; WIDTH]> {
        self.shards.iter().flat_map(|shard| entries(shard, 0))
    }

    /// A random entry, each about as likely; `None` when empty.
    pub fn random(&self, rng: &mut Rng) -> Option<[Text<'_>; WIDTH]> {
        // Drawing again where the number lies beyond the shard's entries keeps those of small shards from being favoured.
        // A shard that is next to be split has twice the average load.
        const DRAWN_AMONG: usize = 3 * LOAD_MAX;
        if self.len <= DRAWN_AMONG {
            return self.iter().nth(rng.below_usize(self.len));
        }
        loop {
            let shard = &self.shards[rng.below_usize(self.shards.len())];
            let count = shard.count() / WIDTH;
            let number = rng.below_usize(count.max(DRAWN_AMONG));
            if number < count {
                return entries(shard, shard.as_view().skip(0, number * WIDTH)).next();
            }
        }
    }

    /// Visits whole shards until about `count` entries were seen, and returns the next cursor.
    pub fn scan(
        &self,
        mut cursor: u64,
        count: usize,
        mut visit: impl FnMut([Text<'_>; WIDTH]),
    ) -> u64 {
        let mut seen = 0;
        loop {
            let (shard, next) = scan_step(cursor, self.shards.len());
            entries(&self.shards[shard], 0).for_each(&mut visit);
            (cursor, seen) = (next, seen + self.shards[shard].count() / WIDTH);
            if cursor == 0 || seen >= count {
                return cursor;
            }
        }
    }

    /// Bytes held on the heap, estimated.
    pub fn memory_usage(&self) -> usize {
        /// A shard's address, its head, and rounding.
        const SHARD: usize = 24;
        size_of::<Self>() + self.bytes + self.shards.len() * SHARD
    }

    /// How many allocations there are to free.
    pub fn deep_len(&self) -> usize {
        1 + self.shards.len()
    }

    /// Moves one shard if the heap asks for that. False if there is no such shard.
    pub fn relocate(&mut self, shard: usize) -> bool {
        if shard == 0 {
            larder_heap::relocate(&mut self.shards);
        }
        self.shards.get_mut(shard).map(Plain::relocate).is_some()
    }
}
