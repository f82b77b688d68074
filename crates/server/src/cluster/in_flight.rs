//! Keys that a MIGRATE is busy with. Such a key is this node's until the target has its last state, even if a client deletes it
//! meanwhile: a client that was sent to the target would read the old value there, or write one that MIGRATE then overwrites.
//! It knows no values and no connections.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::Slot;
use larder_cluster::SlotSet;
use larder_store::DbIndex;
use parking_lot::{Condvar, Mutex};

use crate::by_slot::{self, Name};

/// See the head of this file.
#[derive(Default)]
pub struct InFlight {
    keys: Mutex<Keys>,
    released: Condvar,
}

#[derive(Default)]
struct Keys {
    /// Named by a MIGRATE that runs.
    claimed: BTreeSet<Name>,
    /// Those of them that were here, and have not left yet.
    held: BTreeSet<Name>,
    /// How many keys of each slot have ever been claimed.
    claims: BTreeMap<Slot, u64>,
}

impl Keys {
    /// All of them, or none.
    fn claim(&mut self, db: DbIndex, keys: &[Vec<u8>]) -> bool {
        let names: Vec<Name> = keys.iter().map(|key| by_slot::name(db, key)).collect();
        let are_free = !names.iter().any(|name| self.claimed.contains(name));
        if are_free {
            names.iter().for_each(|(_, slot, _)| *self.claims.entry(*slot).or_default() += 1);
            self.claimed.extend(names);
        }
        are_free
    }
}

/// The keys of one MIGRATE, until it is dropped.
pub struct Claim<'f> {
    all: &'f InFlight,
    db: DbIndex,
    keys: &'f [Vec<u8>],
}

impl InFlight {
    /// Waits until no other MIGRATE names one of the keys: each would take the other's deletion for a client's, and repeat it at
    /// the target.
    pub fn claim<'f>(&'f self, db: DbIndex, keys: &'f [Vec<u8>]) -> Claim<'f> {
        let mut all = self.keys.lock();
        while !all.claim(db, keys) {
            self.released.wait(&mut all);
        }
        Claim { all: self, db, keys }
    }

    /// The same without waiting.
    pub fn try_claim<'f>(&'f self, db: DbIndex, keys: &'f [Vec<u8>]) -> Option<Claim<'f>> {
        let is_claimed = self.keys.lock().claim(db, keys);
        is_claimed.then(|| Claim { all: self, db, keys })
    }

    /// A number that stays the same as long as no key of these slots moves; `None` while one is on its way.
    pub fn stamp(&self, slots: &SlotSet) -> Option<u64> {
        let keys = self.keys.lock();
        let is_quiet = !keys.claimed.iter().any(|(_, slot, _)| slots.contains(*slot));
        is_quiet.then(|| slots.iter().filter_map(|slot| keys.claims.get(&slot)).sum())
    }

    /// Whether requests for a key are served here, whether it exists or not.
    pub fn holds(&self, db: DbIndex, key: &[u8]) -> bool {
        self.keys.lock().held.contains(&by_slot::name(db, key))
    }
}

impl Claim<'_> {
    /// A key is here and will be sent. The caller holds its slot.
    pub fn hold(&self, key: &[u8]) {
        self.all.keys.lock().held.insert(by_slot::name(self.db, key));
    }

    /// A key is the target's now. The caller holds its slot, and has deleted it.
    pub fn release(&self, key: &[u8]) {
        self.all.keys.lock().held.remove(&by_slot::name(self.db, key));
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut all = self.all.keys.lock();
        for name in self.keys.iter().map(|key| by_slot::name(self.db, key)) {
            all.claimed.remove(&name);
            all.held.remove(&name);
        }
        self.all.released.notify_all();
    }
}
