//! The keyspace's [history of keys](crate::key_history), and the calls that need to know the keyspace too.

use larder_base::SlotSet;
use larder_base::time::Millis;

use super::{DbIndex, Keyspace};
use crate::key_history::{Answer, Cause, KeyHistory};

impl Keyspace {
    /// Why keys are gone, and why reads miss.
    #[inline(always)]
    pub fn history(&self) -> &KeyHistory {
        &self.history
    }

    fn has_keys(&self) -> bool {
        self.stored_databases().any(|db| !self.is_empty(db))
    }

    /// See [`KeyHistory::configure`].
    pub fn configure_history(&self, maxmemory: Option<usize>, now: Millis) {
        self.history.configure(maxmemory, now, self.has_keys());
    }

    /// See [`KeyHistory::begin`].
    pub fn begin_history(&self, now: Millis) {
        self.history.begin(now, self.has_keys());
    }

    /// See [`KeyHistory::serve`].
    pub fn record_history_of(&self, slots: SlotSet, now: Millis) {
        self.history.serve(slots, now, self.has_keys());
    }

    /// What the history knows about a key.
    pub fn history_of(&self, db: DbIndex, key: &[u8]) -> Answer {
        self.history.ask(db, self.hasher.hash(key), self.routing_slot_of(db, key))
    }

    /// Counts a miss while the history is on. A replica has not recorded the removal of the key.
    #[inline(always)]
    pub(crate) fn note_miss(&self, db: DbIndex, hash: u64, key: &[u8]) {
        self.history.count_miss(db, hash, key, self.is_passive().then_some(Cause::Unknown));
    }
}
