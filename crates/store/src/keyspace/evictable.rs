//! Counts the keys in the scope of an eviction policy: all keys, or with `volatile_only` those that have a deadline.

use std::sync::Arc;

use larder_base::time::Millis;

use super::{DbIndex, Keyspace, SlotData};
use crate::eviction::giants::Giants;
use crate::eviction::{Policy, bits};
use crate::settings::{EvictionBits, Settings};

impl SlotData {
    pub(crate) fn in_scope(&self, volatile_only: bool) -> usize {
        if volatile_only { self.volatile as usize } else { self.table.len() }
    }
}

impl Keyspace {
    /// Lets keys age under the adaptive policy even if none is born. Call it about once a second.
    pub fn age_by_uses(&self, settings: &Settings, now: Millis) {
        if let Some(eviction) = settings.eviction.filter(|it| it.policy == Policy::Adaptive) {
            let keys = eviction.databases(self, settings).map(|(_, keys)| keys);
            self.adaptive().age_by_uses(now, keys.sum());
        }
    }

    /// Prepares for a change of policy, so that the adaptive policy knows which keys were used last.
    pub fn change_eviction_bits(&self, old: EvictionBits, new: EvictionBits, now: Millis) {
        let newest = match (old, new) {
            (EvictionBits::LastAccess, EvictionBits::Usage) => bits::last_access(now),
            (EvictionBits::Frequency, EvictionBits::Usage) => bits::frequency(now, u8::MAX),
            _ => return,
        };
        self.adaptive().succeed(newest, now);
    }

    /// How many keys have ever been added to or removed from any database.
    pub fn total_turnover(&self) -> u64 {
        let databases = (0..=u8::MAX).take(self.databases());
        databases
            .map(|db| self.turnover(DbIndex(db), false))
            .map(|(added, gone)| added + gone)
            .sum()
    }

    /// How many keys have ever entered the scope, and how many have left it.
    pub(crate) fn turnover(&self, db: DbIndex, volatile_only: bool) -> (u64, u64) {
        let counters = self.database(db).and_then(|database| database.counters.get());
        let threads = counters.into_iter().flat_map(|counters| counters.used());
        threads
            .map(|own| if volatile_only { own.volatile.turnover() } else { own.keys.turnover() })
            .fold((0, 0), |sum, own| (sum.0 + own.0, sum.1 + own.1))
    }

    /// The giants of a database with so many keys in scope. Now and then this looks at every slot.
    pub(crate) fn giants(&self, db: DbIndex, volatile_only: bool, keys: usize) -> Arc<Giants> {
        let shared = self.database(db).and_then(|it| it.giants.get(usize::from(volatile_only)));
        let Some(shared) = shared else { return Arc::default() };
        let known = shared.lock().clone();
        let (added, removed) = self.turnover(db, volatile_only);
        known.filter(|known| !known.claim_renewal(added + removed)).unwrap_or_else(|| {
            let size = |slot| self.try_lock(db, slot).map(|data| data.in_scope(volatile_only));
            let slots = self.occupied(db).into_iter().flat_map(|slots| slots.iter());
            let sizes = slots.map(|slot| (slot, size(slot)));
            let found = Giants::find(sizes, self.occupied_count(db), keys, added + removed);
            Arc::clone(shared.lock().insert(Arc::new(found)))
        })
    }

    /// Whether any thread holds a slot at this moment.
    pub fn is_held(&self, db: DbIndex, slot: u16) -> bool {
        self.find(db, slot).is_some_and(|found| found.with(|place| place.is_locked()))
    }
}
