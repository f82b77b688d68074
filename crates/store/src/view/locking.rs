//! How a view gets the slots of its keys: in ascending order if it has to wait, and without waiting for ever where the caller asks
//! for that. It looks at no record.

use std::time::Duration;

use larder_base::slot::Slot;
use larder_base::time::Millis;
use smallvec::SmallVec;

use super::{Events, Hint, Locked, Tally, View};
use crate::keyspace::{DbIndex, Located, SlotData, SlotGuard};
use crate::lock::Brief;
use crate::table::Table;

/// For how long a view waits for a slot while it keeps others from those who need them.
const PATIENCE: Duration = Duration::from_millis(2);

/// Up to so many locked slots are searched one by one.
const FEW_SLOTS: usize = 8;
/// The keys whose records are prefetched together, so that their cache misses overlap. More would displace each other.
const FETCHED_TOGETHER: usize = 64;

/// The positions of many locked slots among a view's guards, by the low bits of their numbers. An entry may belong to another slot.
#[derive(Default)]
pub(super) struct Positions(Vec<u16>);

impl Positions {
    fn for_slots(count: usize) -> Positions {
        let len =
            if count > FEW_SLOTS { (16 * count).next_power_of_two().min(Slot::COUNT) } else { 0 };
        Positions(vec![0; len])
    }

    #[inline]
    fn index(&self, slot: u16) -> usize {
        usize::from(slot) & self.0.len().wrapping_sub(1)
    }

    #[inline]
    fn set(&mut self, slot: u16, position: usize) {
        let index = self.index(slot);
        if let (Some(entry), Ok(position)) = (self.0.get_mut(index), u16::try_from(position)) {
            *entry = position;
        }
    }

    #[inline]
    fn guess(&self, slot: u16) -> Option<usize> {
        self.0.get(self.index(slot)).copied().map(usize::from)
    }
}

impl<'k> View<'k> {
    /// Locks the slots of these keys, in ascending order.
    pub fn lock_keys(&mut self, keys: &[Located]) {
        let db = self.db;
        match keys {
            [only] => {
                self.lock(db, only.slot);
            }
            _ => self.lock_many(keys.iter().map(|at| (db, *at))),
        }
    }

    /// Locks the slots of a command's keys.
    pub fn lock_each<'b>(
        &mut self,
        keys: impl ExactSizeIterator<Item = (&'b [u8], Located)> + Clone,
    ) {
        /// More would push each other out of the cache.
        const FETCH_MAX: usize = 1024;
        let ahead = self.keyspace.ahead(self.db);
        let places = keys.clone().map(|(_, at)| at);
        places.clone().take(FETCH_MAX).for_each(|at| ahead.slot(at));
        self.begin_command(keys);
        if !self.try_lock_each(places.clone()) {
            self.guards.clear();
            self.lock_keys(&places.collect::<SmallVec<[_; 16]>>());
        }
    }

    /// Locks the slots in the order of their keys if all are free. Sorting is only needed by a thread that waits.
    fn try_lock_each(&mut self, places: impl ExactSizeIterator<Item = Located>) -> bool {
        debug_assert!(self.guards.is_empty(), "a command locks its keys once");
        let (db, slots) = (self.db, self.keyspace.ahead(self.db));
        self.guards.reserve(places.len().min(Slot::COUNT));
        self.positions = Positions::for_slots(places.len());
        self.ordered = false;
        for at in places {
            if let Some(guard) = slots.try_lock(at) {
                self.positions.set(at.slot, self.guards.len());
                self.guards.push((db, at.slot, guard));
            } else if self.held(db, at.slot).is_none() {
                return false;
            }
        }
        true
    }

    /// The number of slots that it has locked.
    pub fn slot_count(&self) -> usize {
        self.guards.len()
    }

    /// Makes each locked slot quick to find.
    pub(super) fn index_slots(&mut self) {
        self.positions = Positions::for_slots(self.guards.len());
        for (position, (_, slot, _)) in self.guards.iter().enumerate() {
            self.positions.set(*slot, position);
        }
    }

    /// Locks the slot of a command's only key.
    #[inline]
    pub fn lock_key(&mut self, key: &[u8], at: Located) {
        self.set_hint(key, at);
        self.lock(self.db, at.slot);
    }

    /// Locks the slots of keys in several databases, in ascending order.
    pub fn lock_many(&mut self, keys: impl IntoIterator<Item = (DbIndex, Located)>) {
        self.lock_unordered(keys.into_iter().map(|(db, at)| (db, at.slot)));
    }

    /// The same for slots, which may come in any order and repeat.
    pub fn lock_unordered(&mut self, slots: impl IntoIterator<Item = (DbIndex, u16)>) {
        let mut slots: SmallVec<[(DbIndex, u16); 8]> = slots.into_iter().collect();
        slots.sort_unstable();
        slots.dedup();
        self.guards.reserve(slots.len());
        self.lock_ascending(slots.iter().copied());
        self.index_slots();
    }

    /// Locks these slots, which ascend.
    pub fn lock_slots(&mut self, slots: &[u16]) {
        let db = self.db;
        self.guards.reserve(slots.len());
        self.lock_ascending(slots.iter().map(|slot| (db, *slot)));
    }

    /// Locks slots that ascend. While somebody explores nobody else waits for a slot with others in hand: each could hold what the
    /// other needs.
    pub(super) fn lock_ascending(&mut self, slots: impl Iterator<Item = (DbIndex, u16)> + Clone) {
        let (keyspace, limit) = (self.keyspace, self.patience);
        let is_explored = keyspace.is_explored();
        let patience = limit.map_or(PATIENCE, |limit| limit());
        let missed = slots.clone().find(|&(db, slot)| {
            let Some(place) = keyspace.slot_for_command(db, slot) else { return false };
            let free = place.with(|place| {
                place.try_lock().or_else(|| {
                    self.has_waited = true;
                    if is_explored { None } else { place.try_lock_for(patience) }
                })
            });
            free.map(|guard| self.guards.push((db, slot, guard))).is_none()
        });
        if missed.is_none() {
            return;
        }
        self.guards.clear();
        let nobody_explores = match limit {
            None => keyspace.explore(None),
            Some(_) if is_explored => keyspace.explore(Some(patience)),
            Some(_) => None,
        };
        if nobody_explores.is_none() {
            self.missed = missed;
            return;
        }
        for (db, slot) in slots {
            self.lock(db, slot);
        }
    }

    /// Locks those of these slots that are free; [`View::has_given_up`] tells whether any is not.
    pub fn lock_free(&mut self, slots: &[u16]) {
        self.guards.reserve(slots.len());
        for slot in slots {
            let Some(place) = self.keyspace.slot_for_command(self.db, *slot) else { continue };
            match place.with(Brief::try_lock) {
                Some(guard) => self.guards.push((self.db, *slot, guard)),
                None => self.missed = Some((self.db, *slot)),
            }
        }
    }

    /// Locks one more slot, wherever it lies; false if it does not become free within that time. Only for who explores
    /// (`Keyspace::explore`), who may try again for as long as it takes.
    pub fn lock_further(&mut self, at: Located, patience: Duration) -> bool {
        if self.held(self.db, at.slot).is_some() {
            return true;
        }
        let Some(place) = self.keyspace.slot_for_command(self.db, at.slot) else { return true };
        let Some(guard) = place.with(|it| it.try_lock_for(patience)) else { return false };
        let wanted = (self.db, at.slot);
        let place = self.guards.partition_point(|held| (held.0, held.1) < wanted);
        self.guards.insert(place, (wanted.0, wanted.1, guard));
        true
    }

    /// Waits no longer than that for a slot. The caller asks [`View::has_given_up`] before it does anything.
    #[inline]
    pub fn limit_wait(&mut self, patience: fn() -> Duration) {
        self.patience = Some(patience);
    }

    /// Whether a slot is missing, since somebody else holds it for long.
    #[inline]
    pub fn has_given_up(&self) -> bool {
        self.missed.is_some()
    }

    /// That slot, with its database.
    #[inline]
    pub fn missed_slot(&self) -> Option<(DbIndex, u16)> {
        self.missed
    }

    /// Another command begins on the slots that are locked already. Its keys may lie where others did before.
    pub fn begin_command<'b>(&mut self, keys: impl Iterator<Item = (&'b [u8], Located)>) {
        self.hints.clear();
        self.hinted.set(0);
        self.fetched.set(0);
        self.hints.extend(keys.map(|(key, at)| Hint::new(key, at)));
    }

    /// A command happens when it has its slots: asks for its moment anew if it had to wait for them, and returns it.
    #[inline]
    pub fn keep_time(&mut self, clock: impl FnOnce() -> Millis) -> Millis {
        if std::mem::take(&mut self.has_waited) {
            self.now = clock().max(self.now);
        }
        self.now
    }

    /// Begins another command on a view that was released, and locks the slot of its only key. Returns false if another thread
    /// holds that slot.
    #[inline(always)]
    pub fn try_begin_again(&mut self, key: &[u8], at: Located) -> bool {
        debug_assert!(self.guards.is_empty(), "the last command has released its slots");
        let Some(guard) = self.keyspace.try_lock(self.db, at.slot) else { return false };
        self.guards.push((self.db, at.slot, guard));
        match self.hints.as_mut_slice() {
            [only] => *only = Hint::new(key, at),
            _ => self.begin_command([(key, at)].into_iter()),
        }
        self.tally = Tally::default();
        if !self.events.is_nothing() {
            self.events = Events::default();
        }
        true
    }

    /// The slot and the hash of a key, without hashing it again if it is one of the command's keys.
    #[inline(always)]
    pub fn locate(&self, key: &[u8]) -> Located {
        match self.hints.as_slice() {
            [only] if only.is_of(key) => only.at,
            _ => self.locate_among_many(key),
        }
    }

    fn locate_among_many(&self, key: &[u8]) -> Located {
        // Commands look at a key several times, and pass over their keys in order, some more than once.
        let last = self.hinted.get();
        for number in [last, last + 1, 0] {
            if let Some(hint) = self.hints.get(number).filter(|hint| hint.is_of(key)) {
                self.hinted.set(number);
                if number >= self.fetched.get() {
                    self.prefetch_from(number);
                }
                return hint.at;
            }
        }
        self.keyspace.locate(key)
    }

    /// Prefetches the records of the command's next keys.
    #[inline(never)]
    fn prefetch_from(&self, first: usize) {
        self.fetched.set(first + FETCHED_TOGETHER);
        let tables = self.hints.iter().skip(first).take(FETCHED_TOGETHER).filter_map(
            |Hint { at, .. }| {
                Some((&self.guards.get(self.held(self.db, at.slot)?)?.2.table, at.hash))
            },
        );
        let tables: SmallVec<[(&Table, u64); FETCHED_TOGETHER]> =
            tables.inspect(|(table, hash)| table.prefetch_bucket(*hash)).collect();
        tables.iter().for_each(|(table, hash)| table.prefetch_record(*hash));
    }

    /// Which of the locked slots this is, if it is one.
    #[inline(always)]
    pub(super) fn held(&self, db: DbIndex, slot: u16) -> Option<usize> {
        match self.guards.as_slice() {
            [only] => (only.1 == slot && only.0 == db).then_some(0),
            _ => self.held_among_many(db, slot),
        }
    }

    fn held_among_many(&self, db: DbIndex, slot: u16) -> Option<usize> {
        if let Some(position) = self.positions.guess(slot)
            && self.guards.get(position).is_some_and(|held| held.1 == slot && held.0 == db)
        {
            Some(position)
        } else if !self.ordered || self.guards.len() <= FEW_SLOTS {
            self.guards.iter().position(|held| held.1 == slot && held.0 == db)
        } else {
            self.guards.binary_search_by_key(&(db, slot), |held| (held.0, held.1)).ok()
        }
    }

    /// Whether the slot of a key is locked.
    #[cold]
    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.held(self.db, self.locate(key).slot).is_some()
    }

    /// As `held` in the selected database, but locks the slot if this view may do so on demand.
    #[inline(always)]
    pub(super) fn guard(&mut self, slot: u16) -> Option<usize> {
        self.held(self.db, slot).or_else(|| self.lock_on_demand(slot))
    }

    #[inline(never)]
    fn lock_on_demand(&mut self, slot: u16) -> Option<usize> {
        if self.exclusive {
            if self.guards.len() >= 64 {
                // No other thread locks anything now, so slots can be let go at will.
                self.guards.clear();
            }
            self.ordered = false;
        } else if !self.roams {
            self.strayed = true;
            return None;
        } else if self.guards.last().is_some_and(|last| last.1 > slot) {
            // Two that wait for each other would wait for ever.
            debug_assert!(
                self.events.is_nothing(),
                "changes are told while their slots are locked"
            );
            self.guards.clear();
        } else if self.events.is_nothing() {
            // Other threads may need what lies behind.
            self.guards.clear();
        }
        // A script may hold it for long: the command then comes again.
        if self.lock(self.db, slot) { self.guards.len().checked_sub(1) } else { None }
    }

    /// Locks one slot; whether it has it.
    #[inline]
    pub(super) fn lock(&mut self, db: DbIndex, slot: u16) -> bool {
        let guard = match self.keyspace.dense_slot(db, slot).and_then(Brief::try_lock) {
            Some(free) => free,
            None => match self.find_and_lock(db, slot) {
                Some(guard) => guard,
                None => return false,
            },
        };
        self.guards.push((db, slot, guard));
        true
    }

    #[cold]
    fn find_and_lock(&mut self, db: DbIndex, slot: u16) -> Option<SlotGuard<'k>> {
        let found = self.keyspace.slot_for_command(db, slot)?;
        found.with(|place| place.try_lock().or_else(|| self.wait(place, db, slot)))
    }

    fn wait(
        &mut self,
        place: &'k Brief<SlotData>,
        db: DbIndex,
        slot: u16,
    ) -> Option<SlotGuard<'k>> {
        self.has_waited = true;
        let Some(patience) = self.patience else { return Some(place.lock()) };
        let guard = if self.has_given_up() { None } else { place.try_lock_for(patience()) };
        if guard.is_none() {
            self.missed.get_or_insert((db, slot));
        }
        guard
    }
}

impl Drop for View<'_> {
    #[inline]
    fn drop(&mut self) {
        self.deliver();
        debug_assert!(
            self.unreadable.is_none() || std::thread::panicking(),
            "a value that could not be read was taken for absent"
        );
        assert!(
            !self.has_refused_write || std::thread::panicking(),
            "a write was lost: its slot was not locked"
        );
    }
}

/// The slot in which a record was found. It stays locked for as long as the record's place is used.
#[inline(always)]
pub(super) fn locked<'g, 'k>(guards: &'g mut [Locked<'k>], guard: usize) -> &'g mut Locked<'k> {
    let Some(locked) = guards.get_mut(guard) else { unreachable!("the slot is locked") };
    locked
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;

    use super::*;
    use crate::{Deadline, Keyspace, Settings};

    #[test]
    fn every_key_is_found_among_any_number_of_slots() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        for count in [2, 9, 32, 33, 65, 700, 40_000] {
            let keys: Vec<_> =
                (0..count).chain([0]).map(|it| format!("{count}:{it}").into_bytes()).collect();
            let mut view = keyspace.view_none(&settings, DbIndex(0), Millis(1000));
            view.lock_each(keys.iter().map(|key| (key.as_slice(), keyspace.locate(key))));
            for key in &keys {
                view.set_string(key, key, Deadline::None);
            }
            drop(view);
            for key in &keys {
                let mut view =
                    keyspace.view(&settings, DbIndex(0), &[keyspace.locate(key)], Millis(1000));
                assert!(view.contains(key));
            }
        }
    }

    #[test]
    #[should_panic(expected = "a write was lost")]
    fn a_write_to_a_slot_that_is_not_locked_is_loud() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        let view = || keyspace.view_none(&settings, DbIndex(0), Millis(1000));
        view().set_string(b"key", b"value", Deadline::None);
    }
}
