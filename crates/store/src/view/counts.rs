//! DBSIZE reads the number of keys without a lock, and SCAN skips empty slots in the same way. So a view that makes several changes
//! publishes both only at its end. Otherwise they would miss a key that a transaction deletes and writes again.

use super::View;
use crate::keyspace::{DbIndex, Keyspace};

/// The database whose counts a view publishes at its end, and by how much its number of keys has changed.
#[derive(Default)]
pub(super) struct Uncounted(Option<(DbIndex, i64)>);

impl Uncounted {
    /// As [`Keyspace::count`].
    #[inline]
    pub(super) fn count(
        &mut self,
        keyspace: &Keyspace,
        (db, slot): (DbIndex, u16),
        (mut keys, volatile): (i64, i64),
        mut is_empty: bool,
    ) {
        if let Some((_, sum)) = self.0.as_mut().filter(|(own, _)| *own == db) {
            *sum += std::mem::take(&mut keys);
            is_empty = false;
        }
        keyspace.count(db, slot, keys, volatile, is_empty);
    }

    /// Leaves the publishing to the caller, and returns the change.
    #[inline]
    pub(super) fn take(&mut self) -> i64 {
        self.0.take().map_or(0, |(_, keys)| keys)
    }
}

impl View<'_> {
    /// Lets other threads count the keys of the selected database as they are now, until the view releases its slots.
    #[inline]
    pub fn count_at_end(&mut self) {
        if !self.exclusive {
            self.uncounted.0.get_or_insert((self.db, 0));
        }
    }

    #[inline(always)]
    pub(super) fn publish_counts(&mut self) {
        if self.uncounted.0.is_some() {
            self.publish_counts_now();
        }
    }

    #[inline(never)]
    fn publish_counts_now(&mut self) {
        let Some((db, mut keys)) = self.uncounted.0.take() else { return };
        for (_, slot, data) in self.guards.iter().filter(|(other, ..)| *other == db) {
            if keys != 0 || data.table.is_empty() {
                self.keyspace.count(db, *slot, std::mem::take(&mut keys), 0, data.table.is_empty());
            }
        }
        assert!(keys == 0, "the slots of changed keys stay locked until the end");
    }
}
