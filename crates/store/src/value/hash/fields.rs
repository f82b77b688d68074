//! The big form of a hash: a table of records with the values as payloads, indexed by deadline. This module adds the
//! rules of expiry, and knows no threshold.

use larder_base::rng::Rng;
use larder_base::time::Millis;

use crate::record::RecordRef;
use crate::value::indexed::{ByDeadline, Indexed};

/// The fields of a big hash.
pub(super) type Fields = Indexed<ByDeadline>;

#[inline]
pub(super) fn is_live(record: RecordRef<'_>, now: Millis) -> bool {
    record.deadline().is_none_or(|when| when > now)
}

impl Fields {
    /// A random field among those whose deadline is ahead.
    pub fn random_dated(&self, rng: &mut Rng, now: Millis) -> Option<RecordRef<'_>> {
        let due = self.due_len(now);
        let ahead = self.dated_len().checked_sub(due).filter(|ahead| *ahead > 0)?;
        self.dated(due + rng.below_usize(ahead))
    }

    /// The earliest deadline of any field.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<Millis> {
        self.dated(0)?.deadline()
    }

    /// Sets a field. Returns whether it was created (an expired one counts as absent).
    pub fn set(&mut self, field: &[u8], value: &[u8], keep_deadline: bool, now: Millis) -> bool {
        let mut created = true;
        self.put(field, value, |old| {
            let old = old.filter(|old| is_live(*old, now))?;
            created = false;
            old.deadline().filter(|_| keep_deadline)
        });
        created
    }

    /// Takes a field out. Returns whether a live one was there.
    pub fn remove(&mut self, field: &[u8], now: Millis) -> bool {
        self.take(field).is_some_and(|record| is_live(record.as_ref(), now))
    }

    /// Removes at most `budget` expired fields, and reports their names. Returns how many.
    pub fn remove_expired(
        &mut self,
        now: Millis,
        budget: usize,
        mut removed: impl FnMut(&[u8]),
    ) -> usize {
        let count = self.due_len(now).min(budget);
        self.remove_range(0..count, |record| removed(record.key()));
        count
    }
}
