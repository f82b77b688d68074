//! Watched keys, and the transactions that watch them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_store::DbIndex;
use larder_store::sharded::Sharded;

use crate::Engine;
use crate::by_slot::{self, BySlot, Name};

/// A flag for each transaction that watches a key, set when the key changes. The flags of a key are sorted by address.
#[derive(Default)]
pub struct WatchTable(Sharded<BySlot<Vec<Arc<AtomicBool>>>>);

impl WatchTable {
    /// Has a flag set when this key changes. The caller holds the key's slot.
    pub fn add(&self, db: DbIndex, key: &[u8], flag: &Arc<AtomicBool>) {
        let name = by_slot::name(db, key);
        let mut table = self.0.lock(by_slot::shard(&name));
        let flags = table.entry(name).or_default();
        if let Err(at) = flags.binary_search_by_key(&Arc::as_ptr(flag), Arc::as_ptr) {
            flags.insert(at, Arc::clone(flag));
        }
    }

    /// Undoes [`WatchTable::add`].
    pub fn remove(&self, db: DbIndex, key: &[u8], flag: &Arc<AtomicBool>) {
        let name = by_slot::name(db, key);
        let mut table = self.0.lock(by_slot::shard(&name));
        if let Some(flags) = table.get_mut(&name)
            && let Ok(at) = flags.binary_search_by_key(&Arc::as_ptr(flag), Arc::as_ptr)
        {
            flags.remove(at);
            if flags.is_empty() {
                table.remove(&name);
            }
        }
    }

    /// The number of watched keys.
    pub fn count(&self) -> usize {
        self.0.each().map(|table| table.len()).sum()
    }

    /// The watched keys.
    pub fn names(&self) -> Vec<Name> {
        let mut names = Vec::new();
        self.0.each().for_each(|table| names.extend(table.keys().cloned()));
        names
    }

    /// Sets the flags of a key. False if no key of its slot is watched.
    fn touch(&self, db: DbIndex, key: &[u8]) -> bool {
        let name = by_slot::name(db, key);
        let table = self.0.lock(by_slot::shard(&name));
        let flags = table.get(&name);
        for flag in flags.into_iter().flatten() {
            flag.store(true, Ordering::Release);
        }
        flags.is_some() || by_slot::has_slot_of(&table, db, key)
    }
}

impl Engine {
    /// Tells the transactions that watch a key. False if no key of its slot is watched.
    pub fn touch_watchers(&self, db: DbIndex, key: &[u8]) -> bool {
        self.watch.touch(db, key)
    }

    /// Tells the MIGRATE that is sending a key of a change that WATCH ignores.
    pub fn touch_migrating(&self, db: DbIndex, key: &[u8]) {
        self.migrating.touch(db, key);
    }
}
