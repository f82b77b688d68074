//! The state of one key, and the merge of two states. A write is a small state of its own, called a delta. The merge is
//! commutative, associative and idempotent, so deltas may be repeated or reordered.

mod encoding;
mod evictions;
mod fractions;
mod history;
mod joining;
mod reactions;
mod shares;
#[cfg(test)]
mod tests;
mod values;
mod writes;

use std::collections::BTreeMap;

use larder_base::time::Millis;

pub use self::evictions::Recall;
pub use self::history::Received;
pub(crate) use self::history::fingerprint;
pub use self::reactions::Receipt;
pub use self::shares::{Role, Share};
pub use self::values::Placeholder;
pub use self::writes::Writer;
use crate::settings::Mode;
use crate::stamp::Stamp;
use crate::variant::Variant;

/// The type of a key's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// No value was ever written.
    #[default]
    None,
    /// The deletions of an `invalidate` key: one unnamed cell with a share for each region that deleted it.
    Invalidation,
    /// One unnamed cell. Its shares are integers.
    String,
    /// A cell for each field. Its shares are integers.
    Hash,
    /// A cell with an empty value for each member.
    Set,
    /// A cell for each member, with the bits of its score. Its shares are floats.
    SortedSet,
    /// One unnamed cell without a value. Its shares are lists of registers.
    HyperLogLog,
    /// One unnamed cell with the canonical text of a JSON document, and no shares.
    Json,
}

impl Kind {
    /// Whether its cells have names.
    pub fn has_members(self) -> bool {
        matches!(self, Kind::Hash | Kind::Set | Kind::SortedSet)
    }
}

/// The part of a state that concerns the key as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// Everything with a lower stamp is dead.
    pub floor: Stamp,
    /// The newest write of a cell or share.
    pub top: Stamp,
    /// The type of that write.
    pub kind: Kind,
    /// When the deadline was last set or removed.
    pub dated: Stamp,
    /// The expiry time that was set then. Clients see [`Head::due_at`].
    pub deadline: Option<Millis>,
    /// The newest write to a key with an expiry time, and that time. It counts once a deletion has killed `dated`.
    pub carried: Option<(Stamp, Millis)>,
    /// The newest change of any kind. A tombstone is kept until this has settled.
    pub made: Stamp,
    /// The newest replaced write without an expiry time that an eviction mark would not cover. See [`Recall::exposed`].
    pub exposed: Stamp,
}

/// A string, a field or a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    /// When the value was written or removed.
    pub stamp: Stamp,
    /// The value; `None` if it was removed or never written.
    pub value: Option<Vec<u8>>,
    /// What the regions have contributed since, in the order of the regions.
    pub shares: Vec<Share>,
}

/// Cells by name.
pub type Cells = BTreeMap<Vec<u8>, Cell>;

/// A key with all or some of its cells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The key as a whole.
    pub head: Head,
    /// The cells.
    pub cells: Cells,
}

impl State {
    /// Merges another state of the same key into this one.
    pub fn merge(&mut self, other: State) {
        self.head.merge(&other.head);
        let Head { floor, kind, .. } = self.head;
        if self.cells.is_empty() {
            self.cells = other.cells;
        } else {
            for (name, cell) in other.cells {
                self.cells.entry(name).or_default().merge(cell, kind);
            }
        }
        self.cells.retain(|_, cell| {
            cell.drop_dead(floor);
            !cell.is_blank()
        });
    }

    /// The mode of the keys that can have this state.
    pub fn mode(&self) -> Mode {
        if self.head.kind == Kind::Invalidation { Mode::Invalidate } else { Mode::Shared }
    }

    /// Whether clients see a value. All cells must be present.
    pub fn has_value(&self) -> bool {
        self.head.kind != Kind::Invalidation && self.cells.values().any(Cell::is_live)
    }
}

impl Head {
    /// Merges another head of the same key into this one.
    pub fn merge(&mut self, other: &Head) {
        let (ours, theirs) = ((self.top, self.kind), (other.top, other.kind));
        let (loser, winner) = (ours.min(theirs), ours.max(theirs));
        self.floor = self.floor.max(other.floor);
        if loser.1 != winner.1 && loser.1 != Kind::None && !Variant::NoFloorFromLosingType.is_on() {
            self.floor = self.floor.max(loser.0.successor());
        }
        (self.top, self.kind) = winner;
        (self.dated, self.deadline) =
            (self.dated, self.deadline).max((other.dated, other.deadline));
        if self.dated < self.floor {
            (self.dated, self.deadline) = (Stamp::NONE, None);
        }
        let oldest = self.floor.max(self.dated.successor());
        self.carried = self.carried.max(other.carried).filter(|(stamp, _)| *stamp >= oldest);
        self.made = self.made.max(other.made);
        self.exposed = self.exposed.max(other.exposed);
    }

    /// The expiry time that clients see.
    pub fn due_at(&self) -> Option<Millis> {
        if self.dated == Stamp::NONE { self.carried.map(|(_, time)| time) } else { self.deadline }
    }
}

impl Cell {
    /// Whether the cell shows a value.
    pub fn is_live(&self) -> bool {
        self.value.is_some() || !self.shares.is_empty()
    }

    /// Whether the cell holds nothing, not even a removal.
    pub fn is_blank(&self) -> bool {
        self.stamp == Stamp::NONE && self.shares.is_empty()
    }

    fn merge(&mut self, other: Cell, kind: Kind) {
        // A failover can repeat a stamp, so the value breaks ties.
        let wins_tie = other.value > self.value && !Variant::NoTieBreak.is_on();
        if other.stamp > self.stamp || (other.stamp == self.stamp && wins_tie) {
            (self.stamp, self.value) = (other.stamp, other.value);
        }
        for share in other.shares {
            self.merge_share(share, kind);
        }
    }

    fn drop_dead(&mut self, floor: Stamp) {
        let oldest = floor.max(self.stamp);
        self.shares.retain(|share| share.first >= oldest);
        self.drop_superseded();
        if self.stamp < floor {
            (self.stamp, self.value) = (Stamp::NONE, None);
        }
    }
}

/// The amount of an integer share.
fn integer(amount: &[u8]) -> i64 {
    amount.first_chunk().copied().map_or(0, i64::from_le_bytes)
}
