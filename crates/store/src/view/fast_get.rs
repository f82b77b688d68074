//! The fast path to one string: a read of it without a view, for the one question that a cache is asked most. It answers only
//! where there is nothing to say beside the value; every other case is a view's.

use larder_base::time::Millis;

use super::is_due;
use crate::keyspace::{DbIndex, Keyspace, Located, SlotData};
use crate::settings::{EvictionBits, Settings};
use crate::table::Place;
use crate::value::Text;

use crate::eviction::bits::last_access;
use crate::eviction::sampling::Access;

impl Keyspace {
    /// Lends the string at a key, touched as by any read. `None`, and nothing has happened, where there is more to it: no
    /// such key, one that is due, another type, a slot that somebody else holds (who waits for it needs a later `now`).
    #[inline(always)]
    pub fn try_fast_get<R>(
        &self,
        settings: &Settings,
        (db, at): (DbIndex, Located),
        key: &[u8],
        now: Millis,
        see: impl FnOnce(Text<'_>) -> R,
    ) -> Option<R> {
        let mut data = self.try_lock(db, at.slot)?;
        let place = data.table.find(at.hash, key)?;
        let record = data.table.at(place);
        if data.volatile > 0 && is_due(record, now) {
            return None;
        }
        let decompressed;
        let text = match record.unedited_text() {
            Some(bytes) => Text::Bytes(bytes),
            None if record.is_compressed() => {
                decompressed = record.decompressed();
                decompressed.as_ref().text_value()?
            }
            None => record.text_value()?,
        };
        let seen = see(text);
        if self.sampler().has(at.hash) {
            self.sampler().note(db.0, at.hash, now, Access::Hit(record));
        }
        data.touch(place, now, self, settings);
        Some(seen)
    }
}

impl SlotData {
    /// Notes a use of a record for the eviction policy, and for compression.
    #[inline(always)]
    pub(super) fn touch(
        &mut self,
        place: Place,
        now: Millis,
        keyspace: &Keyspace,
        settings: &Settings,
    ) {
        let SlotData { table, draws, .. } = self;
        let mut record = table.at_mut(place);
        if let Some(heat) = record.as_ref().encoded().map(|encoded| encoded.heat) {
            record.set_heat(heat.saturating_add(1));
            keyspace.note_heated();
        }
        let old = record.as_ref().eviction_bits();
        let bits = match settings.eviction_bits {
            EvictionBits::LastAccess => last_access(now),
            meaning => meaning.touched(old, keyspace.moment(now), settings, draws),
        };
        if bits != old {
            record.set_eviction_bits(bits);
        }
    }
}
