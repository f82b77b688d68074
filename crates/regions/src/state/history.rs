//! The rules for writes that have settled. A region has seen every such write, so one that it does not hold is dead,
//! even after its tombstone has been forgotten.

use larder_base::hash::KeyHasher;

use super::{Head, Kind, Role, Share, State};
use crate::bytes::{put_bytes, put_word};
use crate::stamp::{RegionId, Stamp};
use crate::variant::Variant;

/// Names the value of a cell among its parts; the shares go by their regions.
const VALUE_PART: u8 = u8::MAX;
const DEADLINE_PART: u64 = 0;
const CARRIED_PART: u64 = 1;

/// What a state from another region meant here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// It changed the state of the key.
    pub changed: bool,
    /// It held dead writes, which the sender must learn about.
    pub had_dead_writes: bool,
    /// It may have brought back a write that this region lost in a failover, which third regions may lack.
    pub regained: bool,
}

/// A hash that all regions compute alike.
pub(crate) fn fingerprint(bytes: &[u8]) -> u64 {
    KeyHasher::new(0, 0).hash(bytes)
}

fn part(name: &[u8], number: u8) -> u64 {
    fingerprint(name) ^ u64::from(number)
}

fn share_part(name: &[u8], share: &Share) -> u64 {
    let of_region = part(name, share.first.region().get());
    match share.role {
        Role::Total => of_region,
        role => {
            of_region
                ^ fingerprint([share.first.0, role.code()].map(u64::to_le_bytes).as_flattened())
        }
    }
}

impl State {
    /// Removes the dead writes from a state that another region has sent. `self` holds the local cells of the same names.
    /// The result's `changed` is left for the merge to set.
    pub fn screen(&self, incoming: &mut State, own: RegionId, settled: Stamp) -> Received {
        // A failover can repeat a stamp, so an equal one may stand for another write.
        let is_regained =
            |new: Stamp, old: Stamp| new >= old && new > settled && new.region() == own;
        let is_dead = |stamp: Stamp| {
            stamp != Stamp::NONE && stamp <= settled && !Variant::NoCheckOfOldWrites.is_on()
        };
        let (local, head) = (&self.head, &mut incoming.head);
        // The floor of an expiry or of a losing type does not name the region that caused it.
        let has_new_floor = head.floor > local.floor && head.floor != head.made;
        let mut received = Received {
            regained: is_regained(head.made, local.made)
                || (has_new_floor && head.made > settled)
                || is_regained(head.floor, local.floor)
                || is_regained(head.dated, local.dated.max(local.floor)),
            ..Received::default()
        };
        if head.deadline.is_some() && local.dated == Stamp::NONE && is_dead(head.dated) {
            received.had_dead_writes = head.dated >= local.floor;
            (head.dated, head.deadline) = (Stamp::NONE, None);
        }
        if let Some((stamp, _)) = head.carried.filter(|it| local.carried.is_none() && is_dead(it.0))
        {
            received.had_dead_writes |= stamp >= local.floor && stamp > local.dated;
            head.carried = None;
        }
        // A repeated invalidation costs one miss, and a dropped one could leave a stale value.
        let is_dead = |stamp: Stamp| is_dead(stamp) && head.kind != Kind::Invalidation;
        for (name, cell) in &mut incoming.cells {
            let held = self.cells.get(name);
            let held_stamp = held.map_or(Stamp::NONE, |held| held.stamp);
            received.regained |= is_regained(cell.stamp, held_stamp.max(local.floor));
            if cell.value.is_some() && held_stamp == Stamp::NONE && is_dead(cell.stamp) {
                received.had_dead_writes |= cell.stamp >= local.floor;
                (cell.stamp, cell.value) = (Stamp::NONE, None);
            }
            cell.shares.retain(|share| {
                let held = held.and_then(|held| held.version_of(share));
                let newest = held.map_or(local.floor, |held| held.last);
                received.regained |= is_regained(share.last, newest);
                let dead = held.is_none() && is_dead(share.first);
                received.had_dead_writes |= dead && share.first >= local.floor.max(held_stamp);
                !dead
            });
        }
        incoming.cells.retain(|_, cell| !cell.is_blank());
        received
    }

    /// The parts that this state holds, in ascending order, for [`State::prune`] in another region.
    pub fn parts(&self) -> Vec<u64> {
        let mut parts = Vec::new();
        parts.extend((self.head.dated != Stamp::NONE).then_some(DEADLINE_PART));
        parts.extend(self.head.carried.map(|_| CARRIED_PART));
        for (name, cell) in &self.cells {
            parts.extend((cell.stamp != Stamp::NONE).then(|| part(name, VALUE_PART)));
            parts.extend(cell.shares.iter().map(|share| share_part(name, share)));
        }
        parts.sort_unstable();
        parts
    }

    /// Drops the writes that have settled in another region and are not among that region's `parts`.
    pub fn prune(&mut self, settled: Stamp, parts: &[u64]) {
        if self.head.kind == Kind::Invalidation {
            return;
        }
        let is_dead = |stamp: Stamp, part| stamp <= settled && parts.binary_search(&part).is_err();
        if self.head.deadline.is_some() && is_dead(self.head.dated, DEADLINE_PART) {
            (self.head.dated, self.head.deadline) = (Stamp::NONE, None);
        }
        self.head.carried.take_if(|(stamp, _)| is_dead(*stamp, CARRIED_PART));
        self.cells.retain(|name, cell| {
            if cell.value.is_some() && is_dead(cell.stamp, part(name, VALUE_PART)) {
                (cell.stamp, cell.value) = (Stamp::NONE, None);
            }
            cell.shares.retain(|it| !is_dead(it.first, share_part(name, it)));
            !cell.is_blank()
        });
    }

    /// Forgets the tombstones that have settled.
    pub fn forget(&mut self, settled: Stamp) {
        if self.head.made <= settled && !self.has_value() {
            *self = State::default();
        } else {
            self.cells.retain(|_, cell| cell.is_live() || cell.stamp > settled);
        }
    }

    /// A hash for comparing two regions. It leaves out the tombstones up to `settled`, which one side may have forgotten,
    /// and is 0 if nothing else remains. `scratch` is any buffer.
    pub(crate) fn digest(&self, settled: Stamp, scratch: &mut Vec<u8>) -> u64 {
        let Head { floor, top, kind, dated, deadline, carried, .. } = self.head;
        let has_value = self.has_value();
        scratch.clear();
        let mut put = |tag: u8, stamp: Stamp, name: &[u8], bytes: &[u8]| {
            scratch.push(tag);
            put_word(scratch, stamp.0);
            put_bytes(scratch, name);
            put_bytes(scratch, bytes);
        };
        if floor > settled {
            put(0, floor, b"", b"");
        }
        if top > settled && top >= floor {
            put(1, top, b"", &[kind as u8]);
        }
        if dated > settled || (has_value && (deadline.is_some() || carried.is_some())) {
            put(2, dated, b"", &deadline.map_or(0, |time| time.0).to_le_bytes());
        }
        if let Some((stamp, time)) = carried.filter(|(stamp, _)| has_value || *stamp > settled) {
            put(7, stamp, b"", &time.0.to_le_bytes());
        }
        for (name, cell) in &self.cells {
            match &cell.value {
                Some(value) => put(3, cell.stamp, name, value),
                None if cell.stamp > settled => put(4, cell.stamp, name, b""),
                None => {}
            }
            for share in cell.shares.iter().filter(|it| has_value || it.first > settled) {
                put(5, share.first, name, &share.amount);
                put(6, share.last, b"", b"");
                if share.role != Role::Total {
                    put(8, Stamp::NONE, b"", &share.role.code().to_le_bytes());
                }
            }
        }
        if scratch.is_empty() { 0 } else { fingerprint(scratch).max(1) }
    }
}
