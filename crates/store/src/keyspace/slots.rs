//! The slots of one database, in one of two forms. The *dense* form is an array of all of them, which takes 1.4 MB and is the
//! fastest. The *sparse* form has only the slots that are in use, behind a lookup under a mutex. A sparse database can become
//! dense, but not the other way round, because threads use the array without any lock.
//!
//! A sparse slot is removed or moved only while it is unlocked and no thread is on its way to it. Its memory then goes to a pool
//! and never to the allocator, since a thread still reads a lock just after it has released it.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicUsize, Ordering};

use larder_base::slot::Slot;
use parking_lot::Mutex;

use super::{BRIEFLY, SlotData};
use crate::expiry::Tick;
use crate::lock::Brief;

/// The memory of the dense form.
pub(super) const DENSE_BYTES: usize =
    Slot::COUNT * (size_of::<Brief<SlotData>>() + size_of::<AtomicI64>());
/// Consecutive slots that share one mutex in the sparse form.
const RANGE_SLOTS: usize = 1024;
/// With so many slots, the sparse form saves little.
const MANY_SLOTS: usize = Slot::COUNT / 2;
/// So many lookups between two reviews cost more than the dense form.
const MANY_LOOKUPS: usize = 20_000;

static POOL: Mutex<Vec<&'static Cell>> = Mutex::new(Vec::new());
static POOL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The bytes of the slots that no database uses. They are free memory, although the allocator does not know that.
#[inline]
pub fn spare_slot_bytes() -> usize {
    POOL_BYTES.load(Ordering::Relaxed)
}

#[derive(Default)]
pub(super) struct Slots {
    dense: OnceLock<Dense>,
    /// Present from the first use on, and empty in the dense form.
    sparse: OnceLock<Box<[Mutex<Range>; Slot::COUNT / RANGE_SLOTS]>>,
}

struct Dense {
    locks: Box<[Brief<SlotData>]>,
    /// A tick for each slot, before which nothing in it is due. It is written under the slot's lock.
    due: Box<[AtomicI64]>,
}

#[derive(Default)]
struct Range {
    cells: BTreeMap<u16, &'static Cell>,
    lookups: usize,
}

/// A slot of the sparse form.
struct Cell {
    lock: Brief<SlotData>,
    due: AtomicI64,
    /// The threads that have found it, and may be about to lock it. This rises only under the mutex of its range.
    seekers: AtomicU32,
}

/// A slot that stays in its place for as long as this value lives, and after that for as long as it is locked.
pub(crate) struct Found<'s> {
    lock: &'s Brief<SlotData>,
    due: &'s AtomicI64,
    seekers: Option<&'s AtomicU32>,
}

impl<'s> Found<'s> {
    /// Lends the slot's lock. The reference must not be used later, unless the slot stays locked all the while.
    #[inline]
    pub fn with<R>(self, use_lock: impl FnOnce(&'s Brief<SlotData>) -> R) -> R {
        use_lock(self.lock)
    }

    #[inline]
    pub(super) fn due(&self) -> &AtomicI64 {
        self.due
    }
}

impl Drop for Found<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(seekers) = self.seekers {
            seekers.fetch_sub(1, Ordering::Release);
        }
    }
}

impl Slots {
    /// All slots in the dense form, and none otherwise.
    #[inline]
    pub fn dense(&self) -> &[Brief<SlotData>] {
        self.dense.get().map_or(&[], |dense| &dense.locks)
    }

    /// A slot, if it exists.
    #[inline]
    pub fn find(&self, slot: u16) -> Option<Found<'_>> {
        self.find_dense(slot).or_else(|| self.look_up(slot, false))
    }

    /// A slot, which is created if need be. `starts_dense` is asked at the first use of the database.
    #[inline]
    pub fn find_or_create(
        &self,
        slot: u16,
        starts_dense: impl FnOnce() -> bool,
    ) -> Option<Found<'_>> {
        self.find_dense(slot).or_else(|| {
            self.sparse.get_or_init(|| {
                if starts_dense() {
                    self.dense.get_or_init(Dense::new);
                }
                Box::default()
            });
            self.look_up(slot, true)
        })
    }

    #[inline]
    fn find_dense(&self, slot: u16) -> Option<Found<'_>> {
        let (Dense { locks, due }, at) = (self.dense.get()?, usize::from(slot));
        Some(Found { lock: locks.get(at)?, due: due.get(at)?, seekers: None })
    }

    #[inline(never)]
    fn look_up(&self, slot: u16, creates: bool) -> Option<Found<'_>> {
        let mut range = self.ranges().get(usize::from(slot) / RANGE_SLOTS)?.lock();
        if self.dense.get().is_some() {
            return self.find_dense(slot);
        }
        range.lookups += 1;
        let cell = match creates {
            true => *range.cells.entry(slot).or_insert_with(Cell::take),
            false => *range.cells.get(&slot)?,
        };
        cell.seekers.fetch_add(1, Ordering::Relaxed);
        Some(Found { lock: &cell.lock, due: &cell.due, seekers: Some(&cell.seekers) })
    }

    fn ranges(&self) -> &[Mutex<Range>] {
        self.sparse.get().map_or(&[], |ranges| ranges.as_slice())
    }

    /// The numbers of the slots that exist, ascending. The walk misses none that exists all the while.
    pub fn numbers(&self) -> impl Iterator<Item = u16> {
        self.select(0, |_| true)
    }

    /// The slots from this one on in which something may be due by `cut`, ascending.
    pub fn due_from(&self, from: u16, cut: Tick) -> impl Iterator<Item = u16> {
        self.select(from, move |due| due.load(Ordering::Relaxed) <= cut.0)
    }

    fn select(
        &self,
        from: u16,
        is_wanted: impl Fn(&AtomicI64) -> bool,
    ) -> impl Iterator<Item = u16> {
        let mut next = from;
        std::iter::from_fn(move || {
            let found = self.first_from(next, &is_wanted)?;
            next = found + 1;
            Some(found)
        })
    }

    fn first_from(&self, from: u16, is_wanted: impl Fn(&AtomicI64) -> bool) -> Option<u16> {
        let ranges = self.ranges().iter().skip(usize::from(from) / RANGE_SLOTS);
        for range in ranges.take_while(|_| self.dense.get().is_none()) {
            let range = range.lock();
            if let Some((slot, _)) = range.cells.range(from..).find(|(_, it)| is_wanted(&it.due)) {
                return Some(*slot);
            }
        }
        let rest = self.dense.get()?.due.get(usize::from(from)..)?;
        Some(from + u16::try_from(rest.iter().position(is_wanted)?).ok()?)
    }

    /// The earliest tick at which something is due.
    pub fn earliest(&self) -> Option<Tick> {
        let read = |due: &AtomicI64| Tick(due.load(Ordering::SeqCst));
        let of_range = |it: &Mutex<Range>| it.lock().cells.values().map(|it| read(&it.due)).min();
        let sparse = self.ranges().iter().filter_map(of_range).min();
        // The dense form comes second, because the slots may be moving there.
        self.dense.get().map_or(sparse, |dense| dense.due.iter().map(read).min())
    }

    /// Removes a slot if it holds nothing.
    pub fn remove_if_vacant(&self, slot: u16) {
        let Some(range) = self.ranges().get(usize::from(slot) / RANGE_SLOTS) else { return };
        if let Entry::Occupied(entry) = range.lock().cells.entry(slot)
            && entry.get().recycle_if_vacant()
        {
            entry.remove();
        }
    }

    /// Removes the slots that hold nothing, of which `occupied` have keys. Returns whether the dense form would pay.
    pub fn review(&self, occupied: usize) -> bool {
        let (mut slots, mut lookups) = (0, 0);
        for mut range in self.ranges().iter().map(Mutex::lock) {
            slots += range.cells.len();
            lookups += std::mem::take(&mut range.lookups);
        }
        if slots > occupied + occupied / 8 {
            for range in self.ranges() {
                range.lock().cells.retain(|_, cell| !cell.recycle_if_vacant());
            }
        }
        self.dense.get().is_none() && (occupied >= MANY_SLOTS || lookups >= MANY_LOOKUPS)
    }

    /// Changes to the dense form. Returns false if a slot is in use.
    pub fn make_dense(&self) -> bool {
        let mut dense = Dense::new();
        let mut ranges: Vec<_> = self.ranges().iter().map(Mutex::lock).collect();
        let lock = |(slot, cell): (&u16, &&'static Cell)| {
            let guard = cell.lock.try_lock_for(BRIEFLY).filter(|_| !cell.is_sought())?;
            Some((usize::from(*slot), *cell, guard))
        };
        let cells = ranges.iter().flat_map(|range| &range.cells);
        let Some(locked) = cells.map(lock).collect::<Option<Vec<_>>>() else { return false };
        for (slot, cell, mut data) in locked {
            let (Some(lock), Some(due)) = (dense.locks.get_mut(slot), dense.due.get_mut(slot))
            else {
                unreachable!("the dense form has every slot")
            };
            *lock.get_mut() = std::mem::take(&mut *data);
            *due.get_mut() = cell.due.load(Ordering::SeqCst);
        }
        assert!(self.dense.set(dense).is_ok(), "one thread reviews a keyspace");
        for range in &mut ranges {
            std::mem::take(&mut range.cells).into_values().for_each(Cell::recycle);
        }
        true
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        for range in self.ranges() {
            range.lock().cells.values().for_each(|cell| cell.recycle());
        }
    }
}

impl Dense {
    fn new() -> Dense {
        Dense {
            locks: (0..Slot::COUNT).map(|_| Brief::default()).collect(),
            due: (0..Slot::COUNT).map(|_| AtomicI64::new(Tick::NEVER.0)).collect(),
        }
    }
}

impl Cell {
    fn take() -> &'static Cell {
        change_pool(Vec::pop).unwrap_or_else(|| {
            let (due, seekers) = (AtomicI64::new(Tick::NEVER.0), AtomicU32::new(0));
            Box::leak(Box::new(Cell { lock: Brief::default(), due, seekers }))
        })
    }

    fn is_sought(&self) -> bool {
        self.seekers.load(Ordering::Acquire) > 0
    }

    /// The caller holds the mutex of its range, and removes it from there if this returns true.
    fn recycle_if_vacant(&'static self) -> bool {
        let is_vacant =
            !self.is_sought() && self.lock.try_lock().is_some_and(|data| data.is_vacant());
        if is_vacant {
            self.recycle();
        }
        is_vacant
    }

    fn recycle(&'static self) {
        // A keyspace that is dropped in a panic may have slots that stay locked.
        let Some(mut data) = self.lock.try_lock() else { return };
        *data = SlotData::default();
        drop(data);
        self.due.store(Tick::NEVER.0, Ordering::SeqCst);
        change_pool(|pool| pool.push(self));
    }
}

fn change_pool<R>(change: impl FnOnce(&mut Vec<&'static Cell>) -> R) -> R {
    let mut pool = POOL.lock();
    let result = change(&mut pool);
    let bytes = pool.len() * size_of::<Cell>() + pool.capacity() * size_of::<&Cell>();
    POOL_BYTES.store(bytes, Ordering::Relaxed);
    result
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use larder_base::hash::KeyHasher;
    use larder_base::time::Millis;

    use super::*;
    use crate::value::Value;
    use crate::{DbIndex, Keyspace, Settings};

    const NOW: Millis = Millis(1_000_000);
    const SMALL: DbIndex = DbIndex(2);

    fn put(keyspace: &Keyspace, db: DbIndex, key: &str, when: Option<Millis>) {
        let (settings, value) = (Settings::default(), Value::Text(Arc::new(b"text".to_vec())));
        assert!(keyspace.view_all(&settings, db, NOW).put_new(key.as_bytes(), value, when));
    }

    fn has(keyspace: &Keyspace, key: &str) -> bool {
        keyspace.view_all(&Settings::default(), SMALL, NOW).contains(key.as_bytes())
    }

    /// A keyspace whose databases 0 and 1 have taken the dense form.
    fn keyspace() -> Keyspace {
        let keyspace = Keyspace::new(KeyHasher::new(1, 2), 3);
        (0..2).for_each(|db| put(&keyspace, DbIndex(db), "first", None));
        keyspace
    }

    fn slots(keyspace: &Keyspace) -> usize {
        keyspace.slot_numbers(SMALL).count()
    }

    #[test]
    fn a_small_database_keeps_only_the_slots_with_keys() {
        let keyspace = keyspace();
        put(&keyspace, SMALL, "kept", None);
        assert!((0..100).all(|number| !has(&keyspace, &number.to_string())));
        keyspace.review_slots(usize::MAX);
        assert!(slots(&keyspace) == 1 && has(&keyspace, "kept"));
        drop(keyspace.flush(SMALL));
        keyspace.review_slots(usize::MAX);
        assert_eq!(slots(&keyspace), 0);
    }

    #[test]
    fn a_large_database_becomes_dense_with_its_deadlines_if_memory_allows() {
        let (keyspace, when) = (keyspace(), NOW.saturating_add(1000));
        (0..20_000).for_each(|number| put(&keyspace, SMALL, &number.to_string(), None));
        put(&keyspace, SMALL, "expiring", Some(when));
        let due = || keyspace.due_from(SMALL, 0, Tick::after(when)).collect::<Vec<_>>();
        for (bytes_max, is_dense) in [(DENSE_BYTES, false), (2 * DENSE_BYTES, true)] {
            keyspace.review_slots(bytes_max);
            assert_eq!(slots(&keyspace) == Slot::COUNT, is_dense);
            assert_eq!(due(), [keyspace.locate(b"expiring").slot]);
            assert_eq!(keyspace.next_due(), Tick::after(when));
            assert!((0..20_000).all(|number| has(&keyspace, &number.to_string())));
        }
    }

    #[test]
    fn no_write_is_lost_while_slots_are_removed_and_moved() {
        let (keyspace, is_done) = (keyspace(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    keyspace.review_slots(usize::MAX);
                }
            });
            let write = |writer: usize| {
                for key in (0..10_000).map(|number| format!("{writer}:{number}")) {
                    assert!(!has(&keyspace, &key));
                    put(&keyspace, SMALL, &key, None);
                    assert!(has(&keyspace, &key));
                }
            };
            let writers = [0, 1].map(|writer| scope.spawn(move || write(writer)));
            let results = writers.map(|writer| writer.join());
            is_done.store(true, Ordering::Relaxed);
            assert!(results.iter().all(Result::is_ok));
        });
        let in_slots = |slot| keyspace.lock(SMALL, slot).map_or(0, |data| data.table.len());
        assert_eq!(keyspace.slot_numbers(SMALL).map(in_slots).sum::<usize>(), 20_000);
    }
}
