//! Tells the adaptive eviction policy which keys enter and leave its scope.

use super::{Spot, View};
use crate::eviction::adaptive::KeyId;
use crate::eviction::bits::History;
use crate::eviction::{Eviction, weight};
use crate::keyspace::Located;
use crate::record::RecordRef;
use crate::settings::EvictionBits;

impl View<'_> {
    /// Counts a use of a key that a client has read on another server. The hit ratio does not count it.
    pub fn count_use(&mut self, key: &[u8]) {
        if let Some(spot) = self.live(key) {
            self.touch(spot);
        }
    }

    /// The eviction bits of a new key.
    #[inline]
    pub(super) fn fresh_bits(&self, at: Located, record: RecordRef<'_>) -> u32 {
        let meaning = self.settings.eviction_bits;
        if meaning == EvictionBits::Usage
            && let Some(bits) = self.note_birth(at, record)
        {
            return bits;
        }
        meaning.fresh(self.keyspace.moment(self.now))
    }

    /// The age and use count of a key.
    pub fn history(&mut self, key: &[u8]) -> Option<History> {
        let spot = self.live(key)?;
        let bits = self.at(spot)?.eviction_bits();
        Some(History::of(bits, self.keyspace.moment(self.now), self.settings))
    }

    /// Gives a key the age and use count that it had on another node.
    pub fn set_history(&mut self, key: &[u8], history: History) {
        self.set_eviction_bits(key, history.bits(self.keyspace.moment(self.now), self.settings));
    }

    /// A key has gained or lost its deadline. For `volatile-adaptive` it is born with the deadline, as in HSET and then EXPIRE.
    pub(super) fn note_redated(&mut self, spot: Spot, slot: u16) {
        if self.settings.eviction_bits == EvictionBits::Usage
            && self.settings.eviction.is_some_and(|eviction| eviction.volatile_only)
            && let Some(record) = self.at(spot)
            && !self.settings.is_expendable(self.db, record)
            && let Some(bits) = self.note_birth(Located { slot, hash: spot.hash }, record)
        {
            self.at_mut(spot).set_eviction_bits(bits);
        }
    }

    #[inline]
    pub(super) fn note_departure(&self, spot: Spot, record: RecordRef<'_>, is_evicted: bool) {
        if self.settings.eviction_bits == EvictionBits::Usage
            && (is_evicted || self.policy_for(record).is_some())
        {
            self.keyspace.adaptive().departed(spot.hash, record.eviction_bits(), is_evicted);
        }
    }

    #[inline(never)]
    fn note_birth(&self, at: Located, record: RecordRef<'_>) -> Option<u32> {
        let (eviction, keyspace) = (self.policy_for(record)?, self.keyspace);
        // A key that arrives with its slot is not new. As a birth, it would age the resident keys but not those that follow it.
        if keyspace.is_hidden(self.db, at.slot) {
            return None;
        }
        let in_scope = || eviction.databases(keyspace, self.settings).map(|(_, keys)| keys).sum();
        let key = KeyId { hash: at.hash, slot: at.slot, db: self.db.0 };
        Some(keyspace.adaptive().born(key, weight(record), Some(self.now), in_scope))
    }

    /// The policy, if it may evict this record. Nothing is evicted from the shadow database.
    fn policy_for(&self, record: RecordRef<'_>) -> Option<Eviction> {
        self.settings.eviction.filter(|eviction| {
            eviction.covers(self.settings, self.db, record)
                && usize::from(self.db.0) < self.keyspace.databases()
                && !self.settings.keeps(self.db, record)
        })
    }
}
