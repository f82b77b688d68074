//! The position of background work that visits every slot of every database, a few buckets at a time.

use larder_base::slot::Slot;

use crate::keyspace::{DbIndex, Keyspace};
use crate::lock::{BriefGuard, mark_as_step};
use crate::table::Table;

/// A walk may miss records whose table changes meanwhile, or see them twice.
#[derive(Default)]
pub(crate) struct Cursor {
    /// A physical database.
    db: usize,
    slot: u16,
    bucket: usize,
}

impl Cursor {
    /// Calls `work` on one slot until it returns false, because the slot is done, or `may_go_on` does. `work` advances the
    /// number of the bucket. False at the end of the walk.
    pub fn step(
        &mut self,
        keyspace: &Keyspace,
        mut may_go_on: impl FnMut() -> bool,
        mut work: impl FnMut(&mut Table, &mut usize) -> bool,
    ) -> bool {
        let Ok(db) = u8::try_from(self.db) else {
            return false;
        };
        let Some(slot) = keyspace.physical_occupied_from(DbIndex(db), self.slot) else {
            self.go_to(Slot::COUNT);
            return true;
        };
        if slot != self.slot {
            self.go_to(slot.into());
        }
        // A script may hold the slot for long. It is passed over then.
        if let Some(mut data) = keyspace.lock_physical_soon(DbIndex(db), slot) {
            mark_as_step(&data);
            while work(&mut data.table, &mut self.bucket) {
                if !may_go_on() {
                    BriefGuard::unlock_fair(data);
                    return true;
                }
            }
        }
        self.go_to(usize::from(slot) + 1);
        true
    }

    /// The physical database of the next step.
    pub fn database(&self) -> usize {
        self.db
    }

    fn go_to(&mut self, slot: usize) {
        match u16::try_from(slot).ok().filter(|_| slot < Slot::COUNT) {
            Some(slot) => self.slot = slot,
            None => (self.db, self.slot) = (self.db + 1, 0),
        }
        self.bucket = 0;
    }
}
