//! How far the data of each slot is known to be complete. Marks belong to the data: they are saved, replicated and moved
//! with it, and they are reset when it is lost.
//!
//! `have` says up to which stamp a slot holds every region's writes, and `settled` up to which stamp every region does. Both
//! are reset before data is dropped, because they would make other regions drop it too.

use crate::slot_map::SlotMap;
use crate::stamp::Stamp;

/// The marks of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Every write of any region up to this stamp has been merged here.
    pub have: Stamp,
    /// Every region has the writes up to this stamp, so their tombstones may be forgotten.
    pub settled: Stamp,
    /// What stands in for the tombstones of evictions that were dropped before they had settled.
    pub evicted: Evicted,
}

/// The eviction mark of a slot: floors that no dropped tombstone exceeded. See [`Recall`](crate::Recall).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    /// The floor of all dropped tombstones.
    pub with_ttl: Stamp,
    /// The floor of those that were dropped under a policy which also evicts keys without a TTL.
    pub without_ttl: Stamp,
}

impl Evicted {
    /// Whether any tombstone may be missing.
    pub fn is_set(self) -> bool {
        self.with_ttl != Stamp::NONE
    }

    /// The mark that also covers this floor.
    #[must_use]
    pub fn raised_to(self, floor: Stamp, evicts_without_ttl: bool) -> Evicted {
        let without_ttl = if evicts_without_ttl { floor } else { Stamp::NONE };
        Evicted {
            with_ttl: self.with_ttl.max(floor),
            without_ttl: self.without_ttl.max(without_ttl),
        }
    }
}

impl Mark {
    /// The marks of a slot that has joined a running group with the keys that it held, and has not been compared since. No clock
    /// gives such a low `have`, so the state needs no format of its own, and is saved, replicated and moved with those keys.
    pub const JOINING: Mark = Mark {
        have: Stamp::OLDEST,
        settled: Stamp::NONE,
        evicted: Evicted { with_ttl: Stamp::NONE, without_ttl: Stamp::NONE },
    };

    /// Whether the slot waits for its first comparison after a join.
    pub fn is_joining(self) -> bool {
        self.have == Mark::JOINING.have
    }

    /// Whether the slot has been in a regular exchange with all regions since it joined, started empty or was last repaired.
    pub fn has_advanced(self) -> bool {
        self.have > self.settled.max(Mark::JOINING.have.successor())
    }

    /// The marks of a stale or joining slot after its repair by a region with this `settled` mark.
    #[must_use]
    pub fn raised_to(self, settled: Stamp) -> Mark {
        let have = if self.is_joining() { self.have.successor() } else { self.have };
        Mark { have: have.max(settled), settled: self.settled.max(settled), ..self }
    }
}

/// The marks of all slots.
pub type Marks = SlotMap<Mark>;
