//! Holds the slot locks for a batch of commands while worker threads execute it. One thread acquires all the locks and keeps them
//! until the batch ends, so readers see either all of its writes or none.
//!
//! The reserving thread takes the locks in the usual order. A view borrows a reserved slot for one command at a time, and the
//! caller ensures that no two threads want the same slot.

use std::time::Duration;

use larder_base::time::Millis;
use parking_lot::MutexGuard;

use super::{Events, Tally, View};
use crate::keyspace::{DbIndex, Keyspace, Located, SlotData, SlotGuard};
use crate::lock::{self, Brief};
use crate::settings::Settings;

/// The slots of a batch.
#[must_use = "the slots stay locked until they are released"]
pub struct Reservation<'k> {
    keyspace: &'k Keyspace,
    slots: Vec<&'k Brief<SlotData>>,
    _batch: MutexGuard<'k, ()>,
}

/// What DBSIZE and SCAN read without a lock, and what a batch therefore publishes only at its end.
#[derive(Debug, Default)]
pub struct DeferredCounts {
    /// For each database: one of its reserved slots, and by how much its number of keys has changed.
    keys: Vec<(DbIndex, u16, i64)>,
    /// The slots that a command has left empty.
    emptied: Vec<(DbIndex, u16)>,
}

/// The memory of a key that can be prefetched. Each part is found through the one before it.
#[derive(Clone, Copy, Debug)]
pub enum Depth {
    /// Its bucket, and with `true` the slot's calendar of expiry times.
    Bucket(bool),
    /// Its record.
    Record,
    /// The collection that the record points to.
    Value,
}

impl DeferredCounts {
    /// Adds the counts of another thread.
    pub fn add(&mut self, other: DeferredCounts) {
        other.keys.into_iter().for_each(|(db, slot, keys)| self.add_keys(db, slot, keys));
        self.emptied.extend(other.emptied);
    }

    #[inline]
    fn add_keys(&mut self, db: DbIndex, slot: u16, keys: i64) {
        match self.keys.iter_mut().find(|(other, ..)| *other == db) {
            Some((.., sum)) => *sum += keys,
            None => self.keys.push((db, slot, keys)),
        }
    }
}

impl Keyspace {
    /// Reserves slots, which must ascend. `None` if another thread holds one of them for longer than `patience`.
    pub fn reserve(
        &self,
        settings: &Settings,
        slots: &[(DbIndex, u16)],
        patience: fn() -> Duration,
    ) -> Option<Reservation<'_>> {
        debug_assert!(slots.is_sorted_by(|a, b| a < b), "slots are locked in ascending order");
        let batch = self.batch.lock();
        slots.iter().for_each(|&(db, slot)| self.prefetch_head(db, slot));
        let mut view = self.view_none(settings, DbIndex(0), Millis(0));
        view.limit_wait(patience);
        view.guards.reserve(slots.len());
        view.lock_ascending(slots.iter().copied());
        if view.has_given_up() || view.guards.len() < slots.len() {
            return None;
        }
        view.guards.drain(..).for_each(|(.., guard)| lock::reserve(guard));
        let place = |&(db, slot): &(DbIndex, u16)| Some(self.find(db, slot)?.with(|locked| locked));
        let places = slots.iter().filter_map(place).collect();
        Some(Reservation { keyspace: self, slots: places, _batch: batch })
    }

    /// Prefetches memory of a key in a reserved slot.
    #[inline]
    pub fn prefetch_reserved(&self, db: DbIndex, at: Located, depth: Depth) {
        let data = self.borrow(db, at.slot);
        match depth {
            Depth::Bucket(with_calendar) => {
                data.table.prefetch_bucket(at.hash);
                data.calendar.iter().filter(|_| with_calendar).for_each(|it| it.prefetch());
            }
            Depth::Record => data.table.prefetch_record(at.hash),
            Depth::Value => data.table.prefetch_value(at.hash),
        }
        lock::reserve(data);
    }

    #[inline]
    fn borrow(&self, db: DbIndex, slot: u16) -> SlotGuard<'_> {
        let Some(guard) = self.find(db, slot).and_then(|it| it.with(lock::borrow)) else {
            unreachable!("a slot of a batch is reserved, and one thread uses it at a time")
        };
        guard
    }
}

impl Reservation<'_> {
    /// Publishes the counts, and unlocks the slots. Returns whether another thread has waited for one.
    pub fn release(mut self, counts: &DeferredCounts) -> bool {
        let emptied = counts.emptied.iter().map(|&(db, slot)| (db, slot, 0));
        for (db, slot, keys) in counts.keys.iter().copied().chain(emptied) {
            let data = self.keyspace.borrow(db, slot);
            self.keyspace.count(db, slot, keys, 0, data.table.is_empty());
            lock::reserve(data);
        }
        self.slots.drain(..).fold(false, |was_awaited, slot| lock::release(slot) | was_awaited)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        assert!(
            self.slots.is_empty() || std::thread::panicking(),
            "these slots would stay locked for ever"
        );
    }
}

impl View<'_> {
    /// Begins a command whose keys all lie in one reserved slot. The view must hold no slot.
    #[inline]
    pub fn begin_reserved<'b>(
        &mut self,
        (db, slot): (DbIndex, u16),
        keys: impl Iterator<Item = (&'b [u8], Located)>,
    ) {
        debug_assert!(self.guards.is_empty(), "the last command has returned its slot");
        self.db = db;
        self.guards.push((db, slot, self.keyspace.borrow(db, slot)));
        self.begin_command(keys);
        self.count_at_end();
        self.tally = Tally::default();
        if !self.events.is_nothing() {
            self.events = Events::default();
        }
    }

    /// Ends that command. Its slot stays reserved.
    #[inline]
    pub fn end_reserved(&mut self, counts: &mut DeferredCounts) {
        let keys = self.uncounted.take();
        self.deliver();
        let (Some((db, slot, data)), true) = (self.guards.pop(), self.guards.is_empty()) else {
            unreachable!("a command of a batch has one slot")
        };
        if keys != 0 {
            counts.add_keys(db, slot, keys);
        }
        if data.table.is_empty() {
            counts.emptied.push((db, slot));
        }
        lock::reserve(data);
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;

    use super::*;
    use crate::Deadline;

    const DB: DbIndex = DbIndex(0);

    #[test]
    fn a_batch_shows_neither_its_keys_nor_their_number_before_its_end() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        let [old, new] = [b"b", b"a"].map(|key| keyspace.locate(key));
        keyspace.view(&settings, DB, &[old], Millis(0)).set_string(b"b", b"1", Deadline::None);
        let slots = [(DB, old.slot), (DB, new.slot)];
        let reservation = keyspace.reserve(&settings, &slots, || Duration::ZERO).unwrap();
        let run = |at: Located, change: fn(&mut View<'_>)| {
            let mut view = keyspace.view_none(&settings, DB, Millis(0));
            let mut counts = DeferredCounts::default();
            view.begin_reserved((DB, at.slot), std::iter::empty());
            change(&mut view);
            view.end_reserved(&mut counts);
            counts
        };
        let mut counts = run(old, |view| _ = view.remove(b"b"));
        assert_eq!((keyspace.len(DB), keyspace.occupied_slots(DB)), (1, vec![old.slot]));
        counts.add(std::thread::scope(|scope| {
            let set = |view: &mut View<'_>| view.set_string(b"a", b"2", Deadline::None);
            scope.spawn(move || run(new, set)).join().unwrap()
        }));
        assert!(!keyspace.is_free_soon(DB, new.slot));
        assert!(reservation.release(&counts), "a thread has waited");
        assert_eq!((keyspace.len(DB), keyspace.occupied_slots(DB)), (1, vec![new.slot]));
        assert!(keyspace.view(&settings, DB, &[new], Millis(0)).contains(b"a"));
    }

    #[test]
    fn a_slot_that_is_held_prevents_the_reservation_of_all() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        let _held = keyspace.view_slots(&settings, DB, &[7], Millis(0));
        assert!(keyspace.reserve(&settings, &[(DB, 3), (DB, 7)], || Duration::ZERO).is_none());
        assert!(keyspace.is_free_soon(DB, 3));
    }
}
