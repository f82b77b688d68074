//! The recent invalidations of one node, ordered by a counter. A ticket is a value of that counter, so no clocks are compared.

use std::collections::HashMap;

use larder_base::SlotSet;

use crate::keyspace::DbIndex;

/// The tags in each of the two generations.
pub(super) const GENERATION: usize = 32_768;

#[derive(Default)]
pub(super) struct Log {
    counter: u64,
    /// The log is incomplete for lower tickets.
    floor: u64,
    /// The counter at each tag's last invalidation.
    newer: HashMap<u64, u64>,
    older: HashMap<u64, u64>,
    /// No value in `older` is greater.
    older_end: u64,
    /// The counter when the node last gained each slot.
    slots: HashMap<u16, u64>,
}

/// A collision only causes a further load.
fn in_database(db: DbIndex, tag: u64) -> u64 {
    tag.wrapping_add(db.0.into())
}

impl Log {
    /// The counter is never 0, which stands for a missing ticket, and cannot overflow.
    pub(super) fn starting_at(random: u64) -> Log {
        let counter = random >> 1 | 1;
        Log { counter, floor: counter, ..Log::default() }
    }

    pub(super) fn ticket(&self) -> u64 {
        self.counter
    }

    /// Whether the ticket is from this log, and neither the slot nor a tag has been added since.
    pub(super) fn is_valid(&self, ticket: u64, db: DbIndex, slot: u16, tags: &[u64]) -> bool {
        let last = |tag| self.newer.get(&tag).or_else(|| self.older.get(&tag));
        let of_tags = tags.iter().filter_map(|tag| last(in_database(db, *tag)));
        (self.floor..=self.counter).contains(&ticket)
            && of_tags.chain(self.slots.get(&slot)).all(|added| *added <= ticket)
    }

    pub(super) fn add_tags(&mut self, db: DbIndex, tags: &[u64]) {
        self.counter += 1;
        for tag in tags {
            if self.newer.len() >= GENERATION {
                std::mem::swap(&mut self.newer, &mut self.older);
                self.newer.clear();
                self.floor = self.floor.max(self.older_end);
                self.older_end = self.counter;
            }
            self.newer.insert(in_database(db, *tag), self.counter);
        }
    }

    pub(super) fn add_slots(&mut self, slots: &SlotSet) {
        self.counter += 1;
        self.slots.extend(slots.iter().map(|slot| (slot.get(), self.counter)));
    }

    pub(super) fn raise_floor(&mut self) {
        self.counter += 1;
        self.floor = self.counter;
    }
}
