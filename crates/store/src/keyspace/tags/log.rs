//! The recent invalidations of one node, ordered by a counter. A ticket is a value of that counter, so whether an invalidation fell
//! into a load depends on no clock. The times serve only loads whose source lags behind.

use std::collections::HashMap;

use larder_base::SlotSet;
use larder_base::time::Millis;

use crate::keyspace::DbIndex;

/// The tags in each of the two generations.
pub(super) const GENERATION: usize = 32_768;

/// The counter and the time of an invalidation.
#[derive(Clone, Copy, Default)]
pub(super) struct Moment {
    pub counter: u64,
    pub time: Millis,
}

#[derive(Default)]
pub(super) struct Log {
    counter: u64,
    /// The log is incomplete for lower tickets.
    floor: u64,
    /// The log is complete after this time. `None` from a gap until the next look at the clock.
    complete_after: Option<Millis>,
    /// Each tag's last invalidation.
    newer: HashMap<u64, Moment>,
    older: HashMap<u64, Moment>,
    /// No value in `older` is later.
    older_end: Moment,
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

    /// Whether the ticket is from this log, which has every invalidation of the slot since then.
    pub(super) fn covers(&self, ticket: u64, slot: u16) -> bool {
        (self.floor..=self.counter).contains(&ticket)
            && self.slots.get(&slot).is_none_or(|gained| *gained <= ticket)
    }

    /// Whether the log has every invalidation from this time on.
    pub(super) fn reaches_back_to(&self, time: Millis) -> bool {
        self.complete_after.is_some_and(|start| start < time)
    }

    /// The last invalidation of any of the tags.
    pub(super) fn last(&self, db: DbIndex, tags: impl Iterator<Item = u64>) -> Option<Moment> {
        let find = |tag| self.newer.get(&tag).or_else(|| self.older.get(&tag)).copied();
        tags.filter_map(|tag| find(in_database(db, tag))).max_by_key(|it| it.counter)
    }

    pub(super) fn add_tags(&mut self, db: DbIndex, tags: &[u64], time: Millis) {
        self.counter += 1;
        let moment = Moment { counter: self.counter, time };
        for tag in tags {
            if self.newer.len() >= GENERATION {
                std::mem::swap(&mut self.newer, &mut self.older);
                self.newer.clear();
                self.floor = self.floor.max(self.older_end.counter);
                self.complete_after = self.complete_after.map(|it| it.max(self.older_end.time));
                self.older_end = moment;
            }
            self.newer.insert(in_database(db, *tag), moment);
        }
    }

    pub(super) fn add_slots(&mut self, slots: &SlotSet) {
        self.counter += 1;
        self.complete_after = None;
        self.slots.extend(slots.iter().map(|slot| (slot.get(), self.counter)));
    }

    /// Outdates all tickets.
    pub(super) fn raise_floor(&mut self) {
        self.counter += 1;
        self.floor = self.counter;
    }

    /// Records that invalidations until now may be missing.
    pub(super) fn note_gap(&mut self) {
        self.raise_floor();
        self.complete_after = None;
    }

    pub(super) fn note_time(&mut self, now: Millis) {
        self.complete_after.get_or_insert(now);
    }
}
