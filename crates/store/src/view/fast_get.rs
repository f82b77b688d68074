//! The fast path to one string: a read of it without a view, for the one question that a cache is asked most. It answers only
//! where there is nothing to say beside the value; every other case is a view's.

use std::sync::Arc;

use larder_base::time::Millis;

use super::is_due;
use crate::keyspace::{Ahead, DbIndex, Keyspace, Located, SlotData};
use crate::record::RecordMut;
use crate::settings::{EvictionBits, Settings};
use crate::value::{Text, ValueRef};

use crate::eviction::bits::last_access;
use crate::eviction::sampling::Access;

impl Keyspace {
    /// Prepares reads of strings in one database at one moment.
    #[inline]
    pub fn fast_reads<'k>(
        &'k self,
        settings: &'k Settings,
        db: DbIndex,
        now: Millis,
    ) -> FastReads<'k> {
        FastReads { keyspace: self, slots: self.ahead(db), settings, db, now }
    }

    /// Whether the estimator of the hit ratio counts the reads of this key.
    pub fn is_sampled(&self, at: Located) -> bool {
        self.sampler().has(at.hash)
    }
}

/// See [`Keyspace::fast_reads`].
pub struct FastReads<'k> {
    keyspace: &'k Keyspace,
    slots: Ahead<'k>,
    settings: &'k Settings,
    db: DbIndex,
    now: Millis,
}

impl FastReads<'_> {
    /// Lends the string at a key, touched as by any read. `None`, and nothing has happened, where there is more to it: no
    /// such key, one that is due, another type, a slot that somebody else holds (who waits for it needs a later `now`).
    /// A string that lies outside its record is also lent as a shared pointer, which stays valid after the slot is unlocked.
    #[inline(always)]
    pub fn get<R>(
        &self,
        at: Located,
        key: &[u8],
        see: impl FnOnce(Text<'_>, Option<&Arc<Vec<u8>>>) -> R,
    ) -> Option<R> {
        let FastReads { keyspace, slots, settings, db, now } = *self;
        let SlotData { table, draws, .. } = &mut *slots.try_lock(at)?;
        let found = table.find_mut(at.hash, key)?;
        let record = found.as_ref();
        if is_due(record, now) {
            return None;
        }
        // Declared without a value, so that the usual hit has nothing to drop.
        let mut decompressed;
        let (text, shared) = match record.unedited_text() {
            Some(bytes) => (Text::Bytes(bytes), None),
            None if record.is_cold() => return None,
            None => {
                decompressed = None;
                let readable = record.readable(&mut decompressed);
                let shared = match readable.value() {
                    Some(ValueRef::Text(shared)) => Some(shared),
                    _ => None,
                };
                (readable.text_value()?, shared)
            }
        };
        let seen = see(text, shared);
        if keyspace.sampler().has(at.hash) {
            keyspace.sampler().note(settings, db, at.hash, now, Access::Hit(record));
        }
        touch(found, draws, now, keyspace, settings);
        keyspace.reads().note(db.0, at.hash, key);
        Some(seen)
    }

    /// Counts more uses of a key whose value the caller has repeated. They are lost if another thread holds the slot, which
    /// mostly means that it uses the same key.
    pub fn touch_again(&self, at: Located, key: &[u8], times: usize) {
        let FastReads { keyspace, slots, settings, db, now } = *self;
        let is_sampled = keyspace.sampler().has(at.hash);
        let Some(mut data) = slots.try_lock(at) else { return };
        let SlotData { table, draws, .. } = &mut *data;
        for _ in 0..times {
            let Some(found) = table.find_mut(at.hash, key) else { return };
            let counts_uses = settings.eviction_bits == EvictionBits::Frequency
                || is_sampled
                || found.as_ref().encoded().is_some();
            if !counts_uses || found.as_ref().is_cold() {
                return;
            }
            if is_sampled {
                keyspace.sampler().note(settings, db, at.hash, now, Access::Hit(found.as_ref()));
            }
            touch(found, draws, now, keyspace, settings);
        }
    }
}

/// Notes a use of a record for the eviction policy, and for compression. `draws` is that of its slot.
#[inline(always)]
pub(super) fn touch(
    mut record: RecordMut<'_>,
    draws: &mut u16,
    now: Millis,
    keyspace: &Keyspace,
    settings: &Settings,
) {
    if let Some(heat) = record.as_ref().encoded().map(|encoded| encoded.heat) {
        record.set_heat(heat.saturating_add(1));
        keyspace.note_heated();
    }
    let old = record.as_ref().eviction_bits();
    let bits = match settings.eviction_bits {
        EvictionBits::LastAccess => last_access(now),
        EvictionBits::Usage => keyspace.adaptive().used(old),
        meaning => meaning.touched(old, keyspace.moment(now), settings, draws),
    };
    if bits != old {
        record.set_eviction_bits(bits);
    }
}
