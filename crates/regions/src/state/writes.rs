//! The deltas that local writes produce. Each takes a new stamp, which exceeds all stamps in the key.

use larder_base::time::Millis;

use super::values::{Placeholder, floats, integer};
use super::{Cell, Cells, Head, Kind, Share, State};
use crate::stamp::Stamp;

impl State {
    /// The deletion of an `invalidate` key.
    pub fn invalidation(stamp: Stamp, placeholder: Option<Placeholder<'_>>) -> State {
        let amount = placeholder.map(|it| [&it.deadline.0.to_le_bytes()[..], it.value].concat());
        let (name, cell) = (Vec::new(), Cell::default());
        State::adding(stamp, Kind::Invalidation, name, cell, amount.unwrap_or_default())
    }

    /// The deletion of a shared key.
    pub fn deletion(stamp: Stamp) -> State {
        State::of_head(Head { floor: stamp, made: stamp, ..Head::default() })
    }

    /// The expiry or eviction of a key with this head. It removes only what this region holds, so a concurrent write in
    /// another region survives.
    pub fn expiry(stamp: Stamp, of: &Head) -> State {
        let floor = of.top.max(of.dated).max(Stamp::OLDEST).successor();
        State::of_head(Head { floor, made: stamp, ..Head::default() })
    }

    /// A change of the expiry time alone.
    pub fn dating(stamp: Stamp, deadline: Option<Millis>) -> State {
        State::of_head(Head { dated: stamp, deadline, made: stamp, ..Head::default() })
    }

    /// Writes of some cells. A value of `None` removes its cell.
    pub fn writing(
        stamp: Stamp,
        kind: Kind,
        values: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
    ) -> State {
        let mut cells = Cells::new();
        for (name, value) in values {
            cells.insert(name, Cell { stamp, value, shares: Vec::new() });
        }
        State { head: Head { top: stamp, kind, made: stamp, ..Head::default() }, cells }
    }

    /// Makes a delta from [`State::writing`] replace the whole key.
    #[must_use]
    pub fn replacing(mut self, deadline: Option<Millis>) -> State {
        self.head.floor = self.head.made;
        if deadline.is_some() {
            (self.head.dated, self.head.deadline) = (self.head.made, deadline);
        }
        self
    }

    /// Makes a delta create a key that has no value here, and clears an expiry time that an earlier value left over.
    #[must_use]
    pub fn creating(mut self, before: &Head, settled: Stamp) -> State {
        // This region may have forgotten a leftover that another region still holds.
        self.head.floor = self.head.floor.max(settled);
        if before.deadline.is_some() && self.head.dated == Stamp::NONE {
            self.head.dated = self.head.made;
        }
        self
    }

    /// An increment of a string or a field whose cell was `before`.
    pub fn counting(stamp: Stamp, kind: Kind, name: &[u8], before: Cell, step: i64) -> State {
        let sum = before.share_of(stamp.region()).map_or(0, |share| integer(&share.amount));
        let amount = sum.wrapping_add(step).to_le_bytes().to_vec();
        State::adding(stamp, kind, name.to_vec(), before, amount)
    }

    /// An increment of a score; `None` if an infinite number is involved, which cannot be shared out.
    pub fn scoring(stamp: Stamp, name: &[u8], before: Cell, step: f64) -> Option<State> {
        let base = before.base_score();
        let own = before.share_of(stamp.region()).map(|share| floats(&share.amount));
        let (from, total) = own.unwrap_or((base, base));
        let total = if before.is_live() { total + step } else { step };
        if !base.is_finite() || !(total - from).is_finite() {
            return None;
        }
        let amount = [from.to_le_bytes(), total.to_le_bytes()].concat();
        Some(State::adding(stamp, Kind::SortedSet, name.to_vec(), before, amount))
    }

    /// Registers of a HyperLogLog that were raised. Only these travel, since shares of registers merge.
    pub fn raising(stamp: Stamp, before: Cell, raised: impl Iterator<Item = (u16, u8)>) -> State {
        let entry = |(index, value): (u16, u8)| {
            let [high, low] = index.to_be_bytes();
            [high, low, value]
        };
        let amount = raised.flat_map(entry).collect();
        State::adding(stamp, Kind::HyperLogLog, Vec::new(), before, amount)
    }

    /// A new amount in this region's share. The delta repeats the cell's value, which the visible sum no longer shows.
    fn adding(stamp: Stamp, kind: Kind, name: Vec<u8>, mut cell: Cell, amount: Vec<u8>) -> State {
        let first = cell.share_of(stamp.region()).map_or(stamp, |share| share.first);
        cell.shares = vec![Share { first, last: stamp, amount }];
        let head = Head { top: stamp, kind, made: stamp, ..Head::default() };
        State { head, cells: Cells::from([(name, cell)]) }
    }

    fn of_head(head: Head) -> State {
        State { head, cells: Cells::new() }
    }
}
