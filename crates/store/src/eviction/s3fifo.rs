//! The queues of S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023): a small
//! queue of the newest keys, and a ghost of fingerprints of those that it let go. The main queue is no
//! queue here: it is sampled (`super`), which loses little and needs no list.
//!
//! Both are bounded by the number of keys: about 2 bytes a key for the small queue, 2 to 4 for the ghost,
//! and nothing at all before the policy is chosen.
//!
//! The queues are arrays of hashes instead of linked lists, so a record needs no pointers for them.
//!
//! A thread queues its new keys in batches. The locks come after those of slots, in this order: `ghost`, a batch, `small`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use larder_base::time::Millis;
use parking_lot::Mutex;

use super::bits::{self, Moment, Times};
use super::ghost::Ghost;
use super::patience::Patience;
use super::{Choice, Victim};
use crate::keyspace::{Ahead, DbIndex, Located};
use crate::lock::Brief;
use crate::per_thread::{Padded, PerThread};

/// The small queue aims at this share of the keys.
pub(super) const SMALL_SHARE: usize = 10;
/// Uses in the small queue that earn a place in the main one.
pub(super) const USES_MIN: u32 = 1;
/// The most keys of one batch.
const BATCH_MAX: usize = 64;
/// The small queue grows by segments of so many keys, so that it is never copied.
const SEGMENT: usize = 128;
/// The keys of the cache are counted again after so many new ones.
const COUNT_EVERY: usize = 256;
/// Recent ticks whose beginning is known.
const TIMES: usize = 4096;
/// Ticks in the time in which as many keys are born as there are.
pub(super) const TICKS_A_ROUND: u64 = 1024;
/// One turn of the cache in units of the logical clock.
const ROUND: u64 = 1 << 30;

/// A key in the small queue. Its database is a physical one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newborn {
    hash: u64,
    slot: u16,
    db: DbIndex,
}

impl Newborn {
    fn place(&self) -> Located {
        Located { slot: self.slot, hash: self.hash }
    }
}

/// The small queue, the ghost and the logical time of one keyspace.
#[derive(Default)]
pub(crate) struct S3Fifo {
    batches: OnceLock<PerThread<Brief<Batch>>>,
    small: Padded<Brief<Small>>,
    /// Locked only to check or change the ghost's size.
    ghost: Padded<Mutex<Arc<Ghost>>>,
    /// The whole ticks of the logical time, which every access reads.
    tick: AtomicU32,
    times: OnceLock<Box<[AtomicI64]>>,
}

/// The new keys of one thread that are not queued yet.
#[derive(Default)]
struct Batch {
    newborns: Vec<Newborn>,
    /// Includes the keys that the ghost remembered.
    born: usize,
    /// The batch is queued at this size, which is at most a tick's worth.
    limit: usize,
    /// The thread's own handle of the common ghost.
    ghost: Option<Arc<Ghost>>,
}

#[derive(Default)]
struct Small {
    /// No segment is empty.
    segments: VecDeque<VecDeque<Newborn>>,
    len: usize,
    /// Logical time: a turn of the cache is `ROUND`.
    clock: u64,
    /// Keys in scope, counted now and then.
    keys: usize,
    /// New keys until they are counted again.
    count_in: usize,
}

impl Small {
    fn push(&mut self, newborn: Newborn) {
        if self.segments.back().is_none_or(|last| last.len() == SEGMENT) {
            self.segments.push_back(VecDeque::with_capacity(SEGMENT));
        }
        if let Some(last) = self.segments.back_mut() {
            last.push_back(newborn);
            self.len += 1;
        }
    }

    fn pop(&mut self) -> Option<Newborn> {
        let oldest = self.segments.front_mut()?.pop_front();
        self.segments.pop_front_if(|first| first.is_empty());
        self.len -= 1;
        oldest
    }
}

impl S3Fifo {
    /// The logical time.
    #[inline]
    pub fn tick(&self) -> u32 {
        self.tick.load(Ordering::Relaxed)
    }

    /// The present with this logical time.
    #[inline]
    pub fn moment(&self, now: Millis) -> Moment<'_> {
        let times = self.times.get().map_or(&[][..], |times| times);
        Moment { now, tick: self.tick(), times: Times(times) }
    }

    /// A key was born: queues it, unless it is remembered as one that went too early. `keys`: asked now and
    /// then for their number.
    pub fn born(
        &self,
        db: DbIndex,
        at: Located,
        now: Millis,
        keys: impl FnOnce() -> usize,
    ) -> bool {
        let mut batch = self.batches().own().lock();
        let is_remembered = batch.ghost.as_ref().is_some_and(|ghost| ghost.take(at.hash));
        if !is_remembered {
            batch.newborns.push(Newborn { hash: at.hash, slot: at.slot, db });
        }
        batch.born += 1;
        if batch.born >= batch.limit {
            self.queue(&mut batch, now, keys);
        }
        is_remembered
    }

    fn batches(&self) -> &PerThread<Brief<Batch>> {
        self.batches.get_or_init(PerThread::default)
    }

    fn queue(&self, batch: &mut Batch, now: Millis, keys: impl FnOnce() -> usize) {
        let (mut small, born) = (self.small.lock(), std::mem::take(&mut batch.born));
        match small.count_in.checked_sub(born) {
            Some(left) => small.count_in = left,
            None => (small.keys, small.count_in) = (keys(), COUNT_EVERY - 1),
        }
        self.advance(&mut small, born, now);
        let cap = (2 * small.keys / SMALL_SHARE).max(64) + 64;
        for newborn in batch.newborns.drain(..) {
            small.push(newborn);
            // Without pressure nobody takes from it: then the oldest count as of the main queue.
            if small.len > cap {
                small.pop();
            }
        }
        let per_tick = usize::try_from(small.keys as u64 / TICKS_A_ROUND).unwrap_or(BATCH_MAX);
        batch.limit = per_tick.min(BATCH_MAX);
    }

    fn advance(&self, small: &mut Small, born: usize, now: Millis) {
        let (before, step) = (small.clock, (ROUND / small.keys.max(64) as u64).max(1));
        small.clock = before.wrapping_add(step * born as u64);
        let tick = small.clock / (ROUND / TICKS_A_ROUND);
        let tick = u32::try_from(tick & u64::from(u32::MAX)).unwrap_or(0);
        if tick != self.tick() || before == 0 {
            let times = self.times.get_or_init(|| (0..TIMES).map(|_| AtomicI64::new(0)).collect());
            if let Some(time) = times.get(tick as usize % TIMES) {
                time.store(now.0, Ordering::Relaxed);
            }
            self.tick.store(tick, Ordering::Relaxed);
        }
    }

    /// The oldest key of the small queue that was not used, if the queue is over its share; used ones are
    /// promoted on the way. Keys leave the queue `wanted` at a time, and wait in `taken`.
    pub(super) fn take_unused(
        &self,
        choice: &Choice<'_>,
        taken: &mut Vec<Newborn>,
        wanted: usize,
        patience: &mut Patience,
    ) -> Option<Victim> {
        const LOOK_MAX: usize = 128;
        let keyspace = choice.keyspace;
        for _ in 0..LOOK_MAX {
            if taken.is_empty() {
                self.take_oldest(choice, taken, wanted);
            }
            let newborn = taken.pop()?;
            let Some(db) = keyspace.logical(newborn.db) else { continue };
            // Not the next one: a script may hold the slot, and many keys of it may follow.
            let mut data =
                patience.lock(keyspace.slot_for_command(db, newborn.slot)?, choice.now)?;
            let hasher = keyspace.hasher();
            let Some(place) = data.table.find_by_hash(newborn.hash, hasher) else { continue };
            let record = data.table.at(place);
            let seen = record.eviction_bits();
            if !bits::is_small(seen) || keyspace.is_hidden(newborn.slot) || !choice.may_take(record)
            {
                continue;
            }
            if bits::uses(seen) >= USES_MIN {
                data.table.at_mut(place).set_eviction_bits(bits::promoted(self.tick()));
                continue;
            }
            let victim = choice.victim(db, newborn.place(), record);
            drop(data);
            if let Some(ghost) = &self.batches().own().lock().ghost {
                ghost.add(newborn.hash);
            }
            return Some(victim);
        }
        None
    }

    /// Takes up to `wanted` keys that the small queue has beyond its share, and prefetches what judging them reads.
    fn take_oldest(&self, choice: &Choice<'_>, taken: &mut Vec<Newborn>, wanted: usize) {
        let keyspace = choice.keyspace;
        let keys: usize = choice.databases().map(|(_, keys)| keys).sum();
        let mut small = self.small.lock();
        small.keys = keys;
        let surplus = small.len.saturating_sub(keys / SMALL_SHARE);
        taken.extend(std::iter::from_fn(|| small.pop()).take(surplus.min(wanted)));
        drop(small);
        taken.reverse();
        // Nearly all are of one database.
        let Some(db) = taken.first().and_then(|first| keyspace.logical(first.db)) else { return };
        let slots = keyspace.ahead(db);
        for fetch in [Ahead::slot, Ahead::bucket, Ahead::record] {
            taken.iter().for_each(|newborn| fetch(slots, newborn.place()));
        }
        self.fit_ghost(keys);
        if let Some(ghost) = &self.batches().own().lock().ghost {
            let sets = taken.iter().filter_map(|newborn| ghost.address_of(newborn.hash));
            sets.for_each(crate::table::prefetch);
        }
    }

    /// Replaces the ghost with an empty one if the number of keys calls for another size.
    fn fit_ghost(&self, keys: usize) {
        // A thread that holds the lock is doing the same.
        if let Some(mut ghost) = self.ghost.try_lock()
            && let Some(resized) = ghost.resized(keys)
        {
            *ghost = Arc::new(resized);
            self.batches().all().for_each(|batch| batch.lock().ghost = Some(Arc::clone(&ghost)));
        }
    }

    /// Empties the batches of all threads.
    fn take_unqueued(&self) -> Vec<Newborn> {
        let batches = self.batches.get().into_iter().flat_map(PerThread::used);
        batches.flat_map(|batch| std::mem::take(&mut batch.lock().newborns)).collect()
    }

    /// Goes on where another one stands; what it calls a database is this one here now. The ghost stays: it knows hashes.
    pub fn adopt(&self, other: &S3Fifo, place: impl Fn(DbIndex) -> DbIndex) {
        let mut small = std::mem::take(&mut *other.small.lock());
        other.take_unqueued().into_iter().for_each(|newborn| small.push(newborn));
        small.segments.iter_mut().flatten().for_each(|newborn| newborn.db = place(newborn.db));
        self.take_unqueued();
        *self.small.lock() = small;
        self.tick.store(other.tick(), Ordering::Relaxed);
        if let Some(theirs) = other.times.get() {
            let ours = self.times.get_or_init(|| (0..TIMES).map(|_| AtomicI64::new(0)).collect());
            for (ours, theirs) in ours.iter().zip(theirs) {
                ours.store(theirs.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        }
    }
}
