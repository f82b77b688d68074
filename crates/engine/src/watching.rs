//! Watched keys, and the transactions that watch them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_store::DbIndex;

use crate::Engine;
use crate::by_slot::{self, BySlot};

/// A flag for each transaction that watches a key, set when the key changes.
pub type WatchTable = BySlot<Vec<Arc<AtomicBool>>>;

impl Engine {
    /// Tells the transactions that watch a key. False if no key of its slot is watched.
    pub fn touch_watchers(&self, db: DbIndex, key: &[u8]) -> bool {
        let watch = self.watch.lock();
        let flags = watch.get(&by_slot::name(db, key));
        for flag in flags.into_iter().flatten() {
            flag.store(true, Ordering::Release);
        }
        flags.is_some() || by_slot::has_slot_of(&watch, db, key)
    }

    /// Tells the MIGRATE that is sending a key of a change that WATCH ignores.
    pub fn touch_migrating(&self, db: DbIndex, key: &[u8]) {
        for flag in self.migrating.lock().get(&by_slot::name(db, key)).into_iter().flatten() {
            flag.store(true, Ordering::Release);
        }
    }
}
