//! Eviction marks. A full cache cannot keep a tombstone for every key that it evicts during a cut, so it drops the oldest ones and
//! keeps only their greatest floor. A dropped tombstone may have covered an older value that another region still holds.
//!
//! So a write below the mark that arrives, and that is not held here, is answered with an eviction. The sender then drops it too.
//! That also evicts some concurrent writes, so it spares the keys that the policy cannot evict: such a write is answered only if
//! this region is known to have held it. The caller spares the keys that are kept by name, and never drops their tombstones.

use super::{Cell, Head, Kind, State};
use crate::marks::Mark;
use crate::stamp::{RegionId, Stamp};
use crate::variant::Variant;

/// What a primary knows about the writes that one of its slots has held.
#[derive(Clone, Copy, Debug)]
pub struct Recall {
    /// Its region.
    pub own: RegionId,
    /// It has itself made all later writes of its region to the slot, even if the clock of a predecessor was ahead.
    pub began: Stamp,
    /// The marks of the slot.
    pub mark: Mark,
}

impl Head {
    /// Whether this is the tombstone of an eviction or an expiry, and nothing else.
    pub fn is_eviction(&self) -> bool {
        self.kind != Kind::Invalidation
            && self.floor > self.top
            && self.floor != self.made
            && self.dated == Stamp::NONE
    }
}

impl Recall {
    /// The [`Head::exposed`] of a write to a key with this head. If the key has no TTL, and its last write would be taken for a
    /// concurrent one when it returns, a later tombstone must stay until that write has settled.
    pub fn exposed(self, before: &Head) -> Stamp {
        let lasts = before.top >= before.floor && before.due_at().is_none();
        let is_exposed = lasts && !self.has_held(before.top) && !Variant::NoExposedStamp.is_on();
        if is_exposed { before.top } else { Stamp::NONE }
    }

    /// Whether the slot's mark can stand in for the state with this head.
    pub fn covers(self, head: &Head) -> bool {
        let Mark { settled, evicted, .. } = self.mark;
        head.is_eviction()
            && (head.floor <= evicted.without_ttl.max(settled)
                || (head.floor <= evicted.with_ttl && head.exposed <= settled))
    }

    /// The floor of the eviction that answers a screened state, if a dropped tombstone may have covered one of its writes.
    /// `local` holds at least the cells that the merge can change.
    pub fn answer(self, local: &State, incoming: &State) -> Option<Stamp> {
        let evicted = self.mark.evicted;
        // No tombstone can have been dropped since the oldest write that is still here.
        let held = local.cells.values().flat_map(live_stamps);
        let limit = held.fold(evicted.with_ttl, Stamp::min);
        incoming.cells.values().flat_map(live_stamps).find(|stamp| *stamp < limit)?;
        let mut merged = local.clone();
        merged.merge(incoming.clone());
        let has_ttl = merged.head.due_at().is_some() || Variant::EvictWithoutTtl.is_on();
        let is_suspect = |stamp: &Stamp| {
            *stamp < limit && (has_ttl || *stamp < evicted.without_ttl || self.has_held(*stamp))
        };
        let newest = merged.cells.values().flat_map(live_stamps).filter(is_suspect).max()?;
        // The whole mark also takes the expiry time, and so leaves a tombstone that can be dropped again.
        let is_absent = local.head.top == Stamp::NONE || local.head.top < local.head.floor;
        let floor = if has_ttl && is_absent { limit } else { newest.successor() };
        (!Variant::NoAnswerToEvicted.is_on()).then_some(floor)
    }

    /// `have` is no proof: a write that its region lost in a failover can arrive after that mark has passed it.
    fn has_held(self, stamp: Stamp) -> bool {
        stamp <= self.mark.settled || (stamp.region() == self.own && stamp > self.began)
    }
}

impl State {
    /// The eviction of all writes below `floor`.
    pub fn eviction(stamp: Stamp, floor: Stamp) -> State {
        State { head: Head { floor, made: stamp, ..Head::default() }, ..State::default() }
    }
}

/// The stamps by which the value and the shares of a cell live.
fn live_stamps(cell: &Cell) -> impl Iterator<Item = Stamp> {
    let value = cell.value.as_ref().map(|_| cell.stamp);
    value.into_iter().chain(cell.shares.iter().map(|share| share.first))
}
