//! Which keys belong to this node of a cluster: the routing slot of a key, and the slots that are hidden.
//!
//! A key always lies in the table of its own slot, and is locked there. The *routing slot* decides which shard holds it. In a
//! sharded database the two are equal, and in an unsharded one the routing slot is [`Slot::HOME`].

use std::sync::atomic::Ordering;

use larder_base::{DatabaseSet, Slot, SlotSet};

use super::subscribers::BulkChange;
use super::{DbIndex, Keyspace};

pub(super) const SHARDED: u16 = u16::MAX;
const UNSHARDED: u16 = Slot::HOME.get();

impl Keyspace {
    /// The bits of a key's slot that remain in its routing slot. With it, a request's path needs no branch.
    #[inline(always)]
    pub fn routing_mask(&self, db: DbIndex) -> u16 {
        let mask = self.routing_masks.get(usize::from(db.0));
        mask.map_or(SHARDED, |mask| mask.load(Ordering::Relaxed))
    }

    /// Whether a database stays whole on the home shard.
    #[inline]
    pub fn is_unsharded(&self, db: DbIndex) -> bool {
        self.routing_mask(db) == UNSHARDED
    }

    /// The routing slot of the keys that have this slot in a database.
    #[inline]
    pub fn routing_slot(&self, db: DbIndex, slot: Slot) -> Slot {
        if self.is_unsharded(db) { Slot::HOME } else { slot }
    }

    /// The routing slot of a key.
    pub fn routing_slot_of(&self, db: DbIndex, key: &[u8]) -> Slot {
        self.routing_slot(db, Slot::of_key(key))
    }

    /// The unsharded databases.
    pub fn unsharded(&self) -> DatabaseSet {
        (0..=u8::MAX).filter(|db| self.is_unsharded(DbIndex(*db))).collect()
    }

    /// Says which databases are unsharded. Only in the exclusive section.
    pub fn set_unsharded(&self, unsharded: DatabaseSet) {
        for (db, mask) in (0..=u8::MAX).zip(&self.routing_masks) {
            mask.store(if unsharded.contains(db) { UNSHARDED } else { SHARDED }, Ordering::Relaxed);
        }
        self.raise(BulkChange::Hidden(&self.hidden_slots()));
    }

    /// The routing slots that have keys in any database.
    pub fn occupied_anywhere(&self) -> SlotSet {
        let mut slots = SlotSet::new();
        for db in self.stored_databases() {
            match self.occupied(db) {
                Some(own) if !self.is_unsharded(db) => slots = slots.union(&own.load()),
                Some(own) if own.first_from(0).is_some() => _ = slots.insert(Slot::HOME),
                Some(_) | None => {}
            }
        }
        slots
    }

    /// How many keys of a database have this routing slot.
    pub fn count_routed_to(&self, db: DbIndex, slot: Slot) -> usize {
        match self.is_unsharded(db) {
            false => self.count_in_slot(db, slot),
            true if slot == Slot::HOME => self.len(db),
            true => 0,
        }
    }

    /// The slots of a database whose keys have this routing slot.
    pub fn slots_routed_to(&self, db: DbIndex, slot: Slot) -> Vec<Slot> {
        match self.is_unsharded(db) {
            false => vec![slot],
            true if slot == Slot::HOME => {
                self.occupied_slots(db).into_iter().filter_map(Slot::new).collect()
            }
            true => Vec::new(),
        }
    }

    /// Says which routing slots hold keys that are not this server's yet: no list, count or random choice of keys shows them,
    /// and none of them expires by itself or is evicted.
    pub fn hide(&self, slots: &SlotSet) {
        if self.hidden_slots() != *slots {
            self.has_ever_hidden.store(true, Ordering::Relaxed);
            self.hidden.store(slots);
            self.raise(BulkChange::Hidden(slots));
        }
    }

    pub(crate) fn hidden_slots(&self) -> SlotSet {
        self.hidden.load()
    }

    /// Whether the keys that have this slot in a database are hidden.
    pub fn is_hidden(&self, db: DbIndex, slot: u16) -> bool {
        self.hidden.contains(slot & self.routing_mask(db))
    }

    /// As [`Keyspace::occupied_from`], without hidden slots.
    pub fn visible_from(&self, db: DbIndex, from: u16) -> Option<u16> {
        let mut slot = self.occupied_from(db, from)?;
        while self.is_hidden(db, slot) {
            slot = self.occupied_from(db, slot + 1)?;
        }
        Some(slot)
    }

    /// Number of keys that are shown, and how many of them have a deadline.
    pub fn visible_len(&self, db: DbIndex) -> (usize, usize) {
        let (mut keys, mut volatile) = (self.len(db), self.volatile_len(db));
        if keys == 0 || !self.has_ever_hidden.load(Ordering::Relaxed) {
            return (keys, volatile);
        }
        if self.is_unsharded(db) {
            return if self.is_hidden(db, Slot::HOME.get()) { (0, 0) } else { (keys, volatile) };
        }
        for slot in self.hidden.iter() {
            let Some(data) = self.lock(db, slot) else { continue };
            keys = keys.saturating_sub(data.table.len());
            volatile = volatile.saturating_sub(usize::try_from(data.volatile).unwrap_or(0));
        }
        (keys, volatile)
    }
}
