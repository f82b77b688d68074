//! What concerns many keys at once: since when each slot is recorded, and the flushes and large invalidations.

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::{Slot, SlotSet};

use super::Reason;
use super::authors::Author;
use super::rings::Stamp;
use crate::db_index::DbIndex;

const GAINS_MAX: usize = 8;
const MASS_REMOVALS_MAX: usize = 128;
/// A further step of an invalidation comes within this time.
const STEP_MS: i64 = 1000;

/// A removal of many keys of one database.
pub(super) struct Mass {
    pub db: DbIndex,
    pub reason: Reason,
    pub author: Author,
    /// Its first step.
    pub began: Stamp,
    /// Its last step.
    pub stamp: Stamp,
}

pub(super) struct Periods {
    begun: Stamp,
    served: Arc<SlotSet>,
    /// The slots that came later, the oldest first.
    gains: VecDeque<(Stamp, SlotSet)>,
    /// Each with the slots that were served then, the oldest first.
    mass_removals: VecDeque<(Mass, Arc<SlotSet>)>,
    /// The newest mass removal that was dropped.
    forgotten: Stamp,
}

impl Default for Periods {
    fn default() -> Periods {
        Periods {
            begun: Stamp::default(),
            served: Arc::new(SlotSet::all()),
            gains: VecDeque::new(),
            mass_removals: VecDeque::new(),
            forgotten: Stamp::default(),
        }
    }
}

impl Periods {
    pub fn begin(&mut self, stamp: Stamp) {
        (self.begun, self.gains) = (stamp, VecDeque::new());
    }

    /// Returns whether there are further slots.
    pub fn serve(&mut self, slots: SlotSet, stamp: impl FnOnce() -> Stamp) -> bool {
        let gained = slots.difference(&self.served);
        if slots != *self.served {
            self.served = Arc::new(slots);
        }
        if gained.is_empty() {
            return false;
        }
        // The slots of the oldest gain then count as later ones, which only claims less.
        if self.gains.len() == GAINS_MAX
            && let Some((_, oldest)) = self.gains.pop_front()
            && let Some((_, next)) = self.gains.front_mut()
        {
            *next = next.union(&oldest);
        }
        self.gains.push_back((stamp(), gained));
        true
    }

    pub fn since(&self, slot: Slot) -> Stamp {
        let gain = self.gains.iter().rev().find(|(_, slots)| slots.contains(slot));
        gain.map_or(self.begun, |(stamp, _)| *stamp)
    }

    pub fn forgotten(&self) -> Stamp {
        self.forgotten
    }

    pub fn forget_mass_removals(&mut self) {
        self.mass_removals = VecDeque::new();
    }

    pub fn add(&mut self, mut mass: Mass) {
        let is_earlier_step = |(old, slots): &(Mass, Arc<SlotSet>)| {
            (old.db, old.reason, old.author) == (mass.db, mass.reason, mass.author)
                && mass.stamp.time().since(old.stamp.time()) <= STEP_MS
                && Arc::ptr_eq(slots, &self.served)
        };
        if let Some(at) = self.mass_removals.iter().rposition(is_earlier_step) {
            mass.began = self.mass_removals.remove(at).map_or(mass.began, |(old, _)| old.began);
        } else if self.mass_removals.len() == MASS_REMOVALS_MAX
            && let Some((oldest, _)) = self.mass_removals.pop_front()
        {
            self.forgotten = oldest.stamp;
        }
        self.mass_removals.push_back((mass, Arc::clone(&self.served)));
    }

    /// Those after a stamp that may have removed a key of this database and slot, the newest first.
    pub fn mass_removals(
        &self,
        db: DbIndex,
        slot: Slot,
        after: Stamp,
    ) -> impl Iterator<Item = &Mass> {
        let all = self.mass_removals.iter().rev();
        all.filter(move |(mass, slots)| mass.db == db && mass.stamp > after && slots.contains(slot))
            .map(|(mass, _)| mass)
    }
}
