//! The table of records: linear hashing over buckets of one cache line.
//!
//! It grows and shrinks one bucket at a time, so no insert ever pays for the whole (a slot that one hash
//! tag swells to millions of keys grows as smoothly as a small one), and it stays about equally full.
//! It serves the keyspace (one table a slot) and the big hashes, sets and sorted sets.
//! It knows nothing of expiry, policies or types; an 8-bit *mark* beside each record belongs to its user.
//!
//! A bucket holds words. A word is `tag (8) | mark (8) | address (48)`; the tag is the hash's high bits, and never 0.
//!
//! Linear hashing also keeps SCAN cursors valid while a table grows.
#![allow(unsafe_code)]
#![expect(clippy::indexing_slicing, reason = "positions are bounded by the invariants above")]

pub(crate) mod addressing;
mod bucket;
pub(crate) mod groups;
mod sampling;

use std::num::NonZero;

use larder_base::hash::KeyHasher;
use larder_base::rng::Rng;
use larder_heap::Heap;

use self::addressing::{bucket_of, scan_step, twin_of};
use self::bucket::Bucket;
pub(crate) use self::sampling::{Identity, Marks};
use crate::record::{Raw, Record, RecordMut, RecordRef};

const ADDRESS: u64 = (1 << 48) - 1;
const MARK_SHIFT: u32 = 48;
/// Bytes that a table spends on a key besides its record.
pub const BYTES_PER_KEY: usize = 12;

/// Grow when there are more records than this many per bucket, on average.
const FILL_MAX: usize = 6;
/// Shrink below this many per bucket.
const FILL_MIN: usize = 2;
/// Buckets in one segment: segments are never moved once full.
const SEGMENT: usize = 256;

type Segment = larder_heap::Vec<Bucket>;

/// A table of records. It grows and shrinks by one bucket at a time.
pub struct Table {
    /// Buckets 0..256, in one allocation that grows by a sixteenth.
    first: Segment,
    /// The buckets beyond, in segments of 256. Never empty.
    #[expect(clippy::box_collection, reason = "few tables have any, and each slot has a table")]
    more: Option<Box<Vec<Segment>>>,
    len: usize,
    /// The walks through the buckets in order (a bit each): none may go.
    held: u8,
}

impl Default for Table {
    fn default() -> Table {
        Table::new()
    }
}

/// Where a record sits; valid until the table changes. A stale place names another record or causes a panic.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    bucket: usize,
    word: usize,
}

impl Table {
    /// An empty table; allocates nothing.
    pub const fn new() -> Table {
        Table { first: Segment::new_in(Heap), more: None, len: 0, held: 0 }
    }

    /// Number of records.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether it has no record, and no walk holds it.
    pub(crate) fn is_unused(&self) -> bool {
        self.len == 0 && self.held == 0
    }

    /// Where the record with this key is.
    #[inline(always)]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<Place> {
        self.find_where(hash, |record| record.key() == key)
    }

    /// Where the record with exactly this hash is (two of them are as good as impossible).
    pub(crate) fn find_by_hash(&self, hash: u64, hasher: &KeyHasher) -> Option<Place> {
        self.find_where(hash, |record| hasher.hash(record.key()) == hash)
    }

    #[inline(always)]
    fn find_where(&self, hash: u64, is_wanted: impl Fn(RecordRef<'_>) -> bool) -> Option<Place> {
        let (index, bucket) = self.home(hash)?;
        // SAFETY: the table owns the record and is borrowed.
        let is_wanted = |word| is_wanted(unsafe { raw_of(word).borrow() });
        let (word, _) = bucket.find(tag_of(hash), is_wanted)?;
        Some(Place { bucket: index, word })
    }

    /// The record with this key, for a caller that needs no [`Place`].
    #[inline(always)]
    pub fn find_mut(&mut self, hash: u64, key: &[u8]) -> Option<RecordMut<'_>> {
        // SAFETY: the table owns the record and is borrowed.
        let has_key = |word| unsafe { raw_of(word).borrow() }.key() == key;
        let (_, word) = self.home(hash)?.1.find(tag_of(hash), has_key)?;
        // SAFETY: the table owns the record and is borrowed exclusively.
        Some(unsafe { raw_of(word).borrow_mut() })
    }

    /// The bucket of a hash with its number; `None` if the table has no buckets.
    #[inline(always)]
    fn home(&self, hash: u64) -> Option<(usize, &Bucket)> {
        if self.more.is_some() {
            let index = bucket_of(hash, self.buckets());
            return Some((index, self.bucket(index)));
        }
        let index = bucket_of(hash, NonZero::new(self.first.len())?.get());
        Some((index, self.first.get(index)?))
    }

    /// Asks the processor to fetch the bucket of this hash.
    #[inline(always)]
    pub fn prefetch_bucket(&self, hash: u64) {
        if let Some((_, bucket)) = self.home(hash) {
            prefetch(std::ptr::from_ref(bucket).cast());
        }
    }

    /// Asks the processor to fetch the records that may be the one of this hash (its bucket should
    /// have been fetched before).
    #[inline(always)]
    pub fn prefetch_record(&self, hash: u64) {
        let Some((_, bucket)) = self.home(hash) else { return };
        let mut candidates = bucket.tagged(tag_of(hash));
        if candidates == 0 {
            prefetch(bucket.overflow().as_ptr().cast());
        }
        while candidates != 0 {
            let word = bucket.get(candidates.trailing_zeros() as usize);
            let at = std::ptr::with_exposed_provenance::<u8>((word & ADDRESS) as usize);
            prefetch(at);
            prefetch(at.wrapping_add(56));
            prefetch(at.wrapping_add(120));
            candidates &= candidates - 1;
        }
    }

    /// Asks the processor to fetch what the record of this hash points to (the record should have been
    /// fetched before).
    #[inline]
    pub fn prefetch_value(&self, hash: u64) {
        let Some((_, bucket)) = self.home(hash) else { return };
        let candidates = bucket.tagged(tag_of(hash));
        if candidates == 0 {
            return;
        }
        let word = bucket.get(candidates.trailing_zeros() as usize);
        // SAFETY: the table owns the record and is borrowed.
        if let Some(value) = unsafe { raw_of(word).borrow() }.value() {
            let at = value.address();
            prefetch(at);
            prefetch(at.wrapping_add(64));
        }
    }

    /// The record at a place.
    #[inline(always)]
    pub fn at(&self, place: Place) -> RecordRef<'_> {
        // SAFETY: the table owns the record and is borrowed for as long as the reference lives.
        unsafe { raw_of(self.word(place)).borrow() }
    }

    /// The record at a place, to change.
    #[inline(always)]
    pub fn at_mut(&mut self, place: Place) -> RecordMut<'_> {
        // SAFETY: the table owns the record and is borrowed exclusively.
        unsafe { raw_of(self.word(place)).borrow_mut() }
    }

    /// The user's mark at a place.
    #[inline]
    pub fn mark(&self, place: Place) -> u8 {
        mark_of(self.word(place))
    }

    /// Sets the user's mark.
    #[inline]
    pub fn set_mark(&mut self, place: Place, mark: u8) {
        let word = self.word_mut(place);
        *word = *word & !(0xff << MARK_SHIFT) | u64::from(mark) << MARK_SHIFT;
    }

    /// Puts a record in the place of another with the same key, and returns the old one. The mark
    /// becomes `mark`.
    #[inline]
    pub fn replace(&mut self, place: Place, record: Record, mark: u8) -> Record {
        debug_assert!(self.at(place).key() == record.key(), "a replacement has the same key");
        let word = self.word_mut(place);
        let old = raw_of(*word);
        *word = *word & (0xff << 56) | u64::from(mark) << MARK_SHIFT | record.into_raw().address();
        // SAFETY: its word was just overwritten, so the table owns it no longer.
        unsafe { old.own() }
    }

    /// Replaces a record by what `change` makes of it (same key).
    pub fn update(&mut self, place: Place, change: impl FnOnce(Record) -> Record) {
        /// Dropped by a panic alone.
        struct Abort;
        impl Drop for Abort {
            fn drop(&mut self) {
                std::process::abort();
            }
        }
        let word = self.word(place);
        let unless_done = Abort;
        // SAFETY: taken out, and put back below: a panic in between, which would leave the word of a freed record behind,
        // ends the process.
        let old = unsafe { raw_of(word).own() };
        let fresh = change(old).into_raw().address();
        std::mem::forget(unless_done);
        *self.word_mut(place) = word & !ADDRESS | fresh;
    }

    /// Adds a record whose key is not in the table yet.
    pub fn insert(&mut self, hash: u64, record: Record, mark: u8, hasher: &KeyHasher) -> Place {
        debug_assert!(hash == hasher.hash(record.key()), "growing finds the same bucket");
        debug_assert!(self.find(hash, record.key()).is_none(), "a table holds a key once");
        if self.len >= self.buckets() * FILL_MAX {
            self.grow(hasher);
        }
        let index = bucket_of(hash, self.buckets());
        let word = tag_of(hash) << 56 | u64::from(mark) << MARK_SHIFT | record.into_raw().address();
        self.len += 1;
        Place { bucket: index, word: self.bucket_mut(index).push(word) }
    }

    /// Makes room at once for about so many records, where there are none yet: growing to that would mean to read every
    /// key again and again.
    pub fn expect(&mut self, records: usize) {
        if self.first.is_empty() {
            let buckets = (records / FILL_MAX).min(SEGMENT);
            self.first.reserve_exact(buckets);
            self.first.resize_with(buckets, Bucket::default);
        }
    }

    /// An empty table with the buckets for exactly so many records, which the caller is about to insert.
    pub(crate) fn with_room(records: usize, hasher: &KeyHasher) -> Table {
        let mut table = Table::new();
        table.expect(records);
        while table.buckets() * FILL_MAX < records {
            table.grow(hasher);
        }
        table
    }

    /// Takes the record at a place out.
    pub fn remove(&mut self, place: Place) -> Record {
        let raw = raw_of(self.word(place));
        self.bucket_mut(place.bucket).swap_remove(place.word);
        self.len -= 1;
        if self.is_too_wide() {
            self.shrink();
        }
        self.leave_nothing();
        // SAFETY: its word is gone, so the table owns it no longer.
        unsafe { raw.own() }
    }

    /// Keeps every bucket, so that a walk by [`Table::walk`] misses no record: growing only moves records
    /// behind it. To be let go afterwards.
    pub(crate) fn hold(&mut self, walker: usize, on: bool) {
        let bit = 1 << (walker & 7);
        self.held = if on { self.held | bit } else { self.held & !bit };
    }

    /// There are more buckets than its records need, and nobody holds them.
    #[inline]
    fn is_too_wide(&self) -> bool {
        self.held == 0 && self.len < self.buckets().saturating_sub(1) * FILL_MIN
    }

    /// Takes back some of the buckets that are too many since they were held. Returns whether there are more of them: whoever
    /// let the table go calls again, since afterwards each removal takes back one, and to draw a record takes as many
    /// tries as there are buckets for it.
    pub(crate) fn trim(&mut self) -> bool {
        const WORK_MAX: usize = 8192;
        /// Of a bucket that is not empty, whose records move, in empty ones.
        const FULL: usize = 8;
        let mut work = 0;
        while work < WORK_MAX && self.is_too_wide() {
            let last = self.bucket(self.buckets() - 1);
            work += if last.len() == 0 { 1 } else { FULL };
            self.shrink();
        }
        self.leave_nothing();
        self.is_too_wide()
    }

    /// There are many tables: what all of them keep for nothing, eviction could not get at.
    #[inline]
    fn leave_nothing(&mut self) {
        if self.len == 0 && self.held == 0 && self.more.is_none() {
            debug_assert!(self.iter().next().is_none(), "the length counts every record");
            self.first = Segment::new_in(Heap);
        }
    }

    /// Visits the records of whole buckets from number `from` on, until `budget` is used up by what `visit` says that each
    /// has cost. Returns the next number; `None` at the end.
    pub(crate) fn walk(
        &mut self,
        from: usize,
        budget: usize,
        mut visit: impl FnMut(RecordMut<'_>) -> usize,
    ) -> Option<usize> {
        let (buckets, mut cost) = (self.buckets(), 0);
        for index in from..buckets {
            for word in self.bucket(index).iter() {
                // SAFETY: the table owns its records and is borrowed exclusively; no other reference
                // to this record is alive.
                cost += visit(unsafe { raw_of(word).borrow_mut() });
            }
            // An empty bucket is not free either.
            cost += 1;
            if cost >= budget && index + 1 < buckets {
                return Some(index + 1);
            }
        }
        None
    }

    /// Moves what the heap asks for of one bucket and its records. `moved` sees each new record while the old one is still
    /// valid, so that it can update an index. False if there is no such bucket.
    pub(crate) fn relocate(&mut self, index: usize, mut moved: impl FnMut(RecordRef<'_>)) -> bool {
        if index >= self.buckets() {
            return false;
        }
        if index.is_multiple_of(SEGMENT) {
            larder_heap::relocate(self.segment_mut(index));
        }
        let bucket = self.bucket_mut(index);
        bucket.iter().for_each(prefetch_word);
        bucket.relocate();
        for at in 0..bucket.len() {
            let word = bucket.get_mut(at);
            let old = raw_of(*word);
            // SAFETY: the table owns the record, and its word names the copy before the old one is freed.
            unsafe {
                if let Some(new) = old.copy_if_asked() {
                    *word = *word & !ADDRESS | new.address();
                    moved(new.borrow());
                    old.free();
                }
            }
        }
        true
    }

    /// Lets `judge` see each record of a bucket, and give another with the same key for it. False if there is no such bucket.
    pub(crate) fn exchange(
        &mut self,
        index: usize,
        mut judge: impl FnMut(RecordMut<'_>) -> Option<Record>,
    ) -> bool {
        if index >= self.buckets() {
            return false;
        }
        self.bucket(index).iter().for_each(prefetch_word);
        for word in 0..self.bucket(index).len() {
            let place = Place { bucket: index, word };
            if let Some(record) = judge(self.at_mut(place)) {
                drop(self.replace(place, record, self.mark(place)));
            }
        }
        true
    }

    /// All records, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        self.segments()
            .flat_map(|segment| prefetching(segment))
            .flat_map(Bucket::iter)
            // SAFETY: the table owns its records and is borrowed.
            .map(|word| unsafe { raw_of(word).borrow() })
    }

    /// All records with their marks.
    pub fn marked(&self) -> impl Iterator<Item = (RecordRef<'_>, u8)> {
        self.segments()
            .flatten()
            .flat_map(Bucket::iter)
            // SAFETY: the table owns its records and is borrowed.
            .map(|word| (unsafe { raw_of(word).borrow() }, mark_of(word)))
    }

    /// The places of a bucket with their marks.
    #[inline]
    fn places(&self, bucket: usize) -> impl Iterator<Item = (Place, u8)> {
        let words = self.bucket(bucket).iter().enumerate();
        words.map(move |(at, word)| (Place { bucket, word: at }, mark_of(word)))
    }

    /// The first record that is wanted in `count` buckets from number `from` on; the first bucket follows the last.
    pub fn first_where(
        &self,
        from: usize,
        count: usize,
        wanted: impl Fn(Place, u8) -> bool,
    ) -> Option<Place> {
        let buckets = self.buckets();
        let indexes = (from..from + count).filter_map(|index| index.checked_rem(buckets));
        let mut places = indexes.flat_map(|index| self.places(index));
        places.find(|(place, mark)| wanted(*place, *mark)).map(|(place, _)| place)
    }

    /// Whether a walker holds the buckets.
    pub(crate) fn is_held(&self, walker: usize) -> bool {
        self.held & 1 << (walker & 7) != 0
    }

    /// One step of a scan that returns every record present throughout at least once, whatever the
    /// table does between steps.
    /// Start with 0; 0 comes back at the end.
    pub fn scan(&self, cursor: u64, mut visit: impl FnMut(RecordRef<'_>)) -> u64 {
        let buckets = self.buckets();
        if buckets == 0 {
            return 0;
        }
        let (bucket, next) = scan_step(cursor, buckets);
        self.places(bucket).for_each(|(place, _)| visit(self.at(place)));
        next
    }

    /// A random record, nearly uniform; `None` when empty.
    pub fn random(&self, rng: &mut Rng) -> Option<Place> {
        if self.len == 0 {
            return None;
        }
        /// With as many records as buckets are kept for, each try finds one in six times at least.
        const TRIES: usize = 100;
        let buckets = self.buckets();
        for _ in 0..TRIES {
            let index = rng.below_usize(buckets);
            // Rejection by length keeps records of full buckets from being disfavoured.
            let len = self.bucket(index).len();
            let word = rng.below_usize(len.max(2 * FILL_MAX));
            if word < len {
                return Some(Place { bucket: index, word });
            }
        }
        // Most records went while somebody held the buckets.
        self.first_where(rng.below_usize(buckets), buckets, |_, _| true)
    }

    /// Bytes of the table itself, without the records.
    pub fn memory_usage(&self) -> usize {
        /// Overflow is counted in about so many buckets, spread evenly: each may lie in a page that nobody touched for
        /// long, which can cost 0.1 ms where the machine is a virtual one.
        const SAMPLE: usize = 16;
        let stride = self.buckets().div_ceil(SAMPLE).max(1);
        let sampled =
            (0..self.buckets()).step_by(stride).map(|index| self.bucket(index).overflow());
        let buckets = self.first.capacity() + self.later().len() * SEGMENT;
        buckets * size_of::<Bucket>() + sampled.map(size_of_val).sum::<usize>() * stride
    }

    /// The segments after the first.
    #[inline]
    fn later(&self) -> &[Segment] {
        self.more.as_deref().map_or(&[], Vec::as_slice)
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        std::iter::once(&self.first).chain(self.later())
    }

    /// Number of buckets.
    #[inline(always)]
    pub(crate) fn buckets(&self) -> usize {
        match self.later().last() {
            None => self.first.len(),
            Some(last) => SEGMENT * self.later().len() + last.len(),
        }
    }

    #[inline(always)]
    fn bucket(&self, index: usize) -> &Bucket {
        if index < SEGMENT {
            &self.first[index]
        } else {
            &self.later()[index / SEGMENT - 1][index % SEGMENT]
        }
    }

    /// The segment of a bucket.
    #[inline]
    fn segment_mut(&mut self, index: usize) -> &mut Segment {
        if index < SEGMENT {
            &mut self.first
        } else {
            &mut self.more.get_or_insert_default()[index / SEGMENT - 1]
        }
    }

    #[inline]
    fn bucket_mut(&mut self, index: usize) -> &mut Bucket {
        &mut self.segment_mut(index)[index % SEGMENT]
    }

    #[inline(always)]
    fn word(&self, place: Place) -> u64 {
        let word = self.bucket(place.bucket).get(place.word);
        assert!(word != 0, "a place was used after its table changed");
        word
    }

    #[inline]
    fn word_mut(&mut self, place: Place) -> &mut u64 {
        let word = self.bucket_mut(place.bucket).get_mut(place.word);
        assert!(*word != 0, "a place was used after its table changed");
        word
    }

    /// Adds one bucket and moves what belongs there.
    fn grow(&mut self, hasher: &KeyHasher) {
        let fresh = self.buckets();
        if fresh < SEGMENT && fresh == self.first.capacity() {
            self.first.reserve_exact((fresh / 16).clamp(1, SEGMENT - fresh));
        } else if fresh >= SEGMENT && fresh.is_multiple_of(SEGMENT) {
            self.more.get_or_insert_default().push(Segment::with_capacity_in(SEGMENT, Heap));
        }
        self.segment_mut(fresh).push(Bucket::default());
        if fresh == 0 {
            return;
        }
        let source = std::mem::take(self.bucket_mut(twin_of(fresh)));
        // Each key is to be read: they are fetched together, not one by one.
        source.iter().for_each(prefetch_word);
        for word in source.iter() {
            // SAFETY: the table owns the record, which only changes its bucket.
            let hash = hasher.hash(unsafe { raw_of(word).borrow() }.key());
            self.bucket_mut(bucket_of(hash, fresh + 1)).push(word);
        }
    }

    /// Takes the last bucket away and moves its records to its twin.
    fn shrink(&mut self) {
        let Some(last) = self.pop_bucket() else {
            unreachable!("a table that is too wide has buckets")
        };
        if self.first.capacity() > self.first.len() * 5 / 4 + 2 {
            self.first.shrink_to_fit();
        }
        let twin = twin_of(self.buckets());
        for word in last.iter() {
            self.bucket_mut(twin).push(word);
        }
    }

    fn pop_bucket(&mut self) -> Option<Bucket> {
        let Some(more) = &mut self.more else { return self.first.pop() };
        let bucket = more.last_mut()?.pop();
        more.pop_if(|segment| segment.is_empty());
        self.more.take_if(|more| more.is_empty());
        bucket
    }

    /// Hands out what is in the last bucket and takes that away, without moving anything: the table can only be torn
    /// further or dropped after that. False when none is left.
    pub(crate) fn tear(&mut self, mut gone: impl FnMut(Record)) -> bool {
        let Some(last) = self.pop_bucket() else { return false };
        // Those of the next step, so that they come while the ones at hand are freed.
        if let Some(next) = self.buckets().checked_sub(1) {
            self.bucket(next).iter().for_each(prefetch_word);
        }
        for word in last.iter() {
            self.len -= 1;
            // SAFETY: every word is a record that this table owns; its bucket was taken out.
            gone(unsafe { raw_of(word).own() });
        }
        self.buckets() > 0
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        while self.tear(drop) {}
        debug_assert!(self.len == 0, "the length counts no other records");
    }
}

impl Clone for Table {
    fn clone(&self) -> Table {
        let copy = |segment: &Segment| {
            let mut fresh = Segment::with_capacity_in(segment.capacity(), Heap);
            fresh.extend(prefetching(segment).map(copy_bucket));
            fresh
        };
        let more = self.more.as_ref().map(|more| Box::new(more.iter().map(copy).collect()));
        Table { first: copy(&self.first), more, len: self.len, held: 0 }
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("len", &self.len).field("buckets", &self.buckets()).finish()
    }
}

/// Walks through buckets, and fetches the records of later ones meanwhile. Records lie scattered, so each would be a cache miss.
fn prefetching(buckets: &[Bucket]) -> impl Iterator<Item = &Bucket> {
    const AHEAD: usize = 2;
    buckets.iter().enumerate().map(move |(at, bucket)| {
        if let Some(later) = buckets.get(at + 2 * AHEAD).filter(|it| !it.overflow().is_empty()) {
            prefetch(later.overflow().as_ptr().cast());
        }
        if let Some(soon) = buckets.get(at + AHEAD) {
            soon.iter().for_each(prefetch_word);
        }
        bucket
    })
}

fn copy_bucket(bucket: &Bucket) -> Bucket {
    let mut fresh = Bucket::default();
    for word in bucket.iter() {
        // SAFETY: the table owns the record and is borrowed.
        let record = unsafe { raw_of(word).borrow() };
        let mut copy = record.copy_as(record.key());
        copy.as_mut().set_eviction_bits(record.eviction_bits());
        fresh.push(word & !ADDRESS | copy.into_raw().address());
    }
    fresh
}

#[inline]
fn tag_of(hash: u64) -> u64 {
    (hash >> 56).max(1)
}

#[inline]
fn mark_of(word: u64) -> u8 {
    (word >> MARK_SHIFT).to_le_bytes()[0]
}

#[inline]
fn raw_of(word: u64) -> Raw {
    debug_assert!(word != 0);
    // SAFETY: words hold addresses of live records only.
    unsafe { Raw::from_address(word & ADDRESS) }
}

#[inline]
pub(crate) fn prefetch_word(word: u64) {
    prefetch(std::ptr::with_exposed_provenance((word & ADDRESS) as usize));
}

#[inline]
pub(crate) fn prefetch(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint: it never faults, whatever the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: likewise.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) at, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = at;
}

#[cfg(test)]
mod tests;
