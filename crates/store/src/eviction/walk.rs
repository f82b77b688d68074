//! A position in a walk through all buckets, for the work that samples cannot do. It takes no locks.

use std::ops::Range;

use crate::keyspace::{DbIndex, Keyspace};
use crate::table::Table;

/// Buckets that are read under one lock of a slot.
const BUCKETS_TOGETHER: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Walk {
    db: usize,
    slot: u16,
    bucket: usize,
}

impl Walk {
    /// The slot to read next, among the wanted databases. After the last one it returns `None`, and starts again.
    pub fn slot(
        &mut self,
        keyspace: &Keyspace,
        is_wanted: impl Fn(DbIndex) -> bool,
    ) -> Option<(DbIndex, u16)> {
        for db in (0..=u8::MAX).take(keyspace.databases()).skip(self.db).map(DbIndex) {
            if let Some(slot) = keyspace.occupied_from(db, self.slot).filter(|_| is_wanted(db)) {
                if slot != self.slot {
                    (self.slot, self.bucket) = (slot, 0);
                }
                return Some((db, slot));
            }
            *self = Walk { db: self.db + 1, slot: 0, bucket: 0 };
        }
        *self = Walk::default();
        None
    }

    /// Moves past the next few buckets of that slot's table, and returns them.
    pub fn buckets(&mut self, table: &Table) -> Range<usize> {
        let buckets = self.bucket..table.buckets().min(self.bucket + BUCKETS_TOGETHER);
        self.bucket = buckets.end;
        if buckets.end == table.buckets() {
            self.skip_slot();
        }
        buckets
    }

    pub fn skip_slot(&mut self) {
        (self.slot, self.bucket) = (self.slot + 1, 0);
    }
}
