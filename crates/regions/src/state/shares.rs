//! Shares: the parts of a cell that combine with its value instead of replacing it. A share is only ever superseded by one
//! that began later. That one outlives it under every deletion, which keeps the merge associative.

use super::values::{float, greatest_registers};
use super::{Cell, Kind};
use crate::stamp::{RegionId, Stamp};
use crate::variant::Variant;

/// What one region has contributed to a cell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    /// The first contribution. The share lives and dies by this stamp.
    pub first: Stamp,
    /// The latest contribution.
    pub last: Stamp,
    /// The number or the registers, in the form that [`Kind`] names.
    pub amount: Vec<u8>,
    /// How the amount counts.
    pub role: Role,
}

/// How a share counts. The first rules know only `Total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// All increments of a region. It supersedes the increments that the region began earlier.
    Total,
    /// Increments that count beside the region's others. It holds the [`Writer::run`](super::Writer::run) that began it.
    Part(u32),
    /// The number that a cell without a value starts from. The newest one counts.
    Initial,
    /// A lower bound of the score before increments.
    AtLeast,
    /// An upper bound of the score before increments.
    AtMost,
}

impl Share {
    /// Shares with the same identity are versions of one share. The shares of a cell are in this order.
    pub(super) fn identity(&self) -> (RegionId, Role, Stamp) {
        let first = if self.role == Role::Total { Stamp::NONE } else { self.first };
        (self.first.region(), self.role, first)
    }

    pub(super) fn is_increment(&self) -> bool {
        matches!(self.role, Role::Total | Role::Part(_))
    }

    /// Of two bounds with one role, the tighter one has the greater result.
    fn tightness(&self) -> f64 {
        if self.role == Role::AtMost { -float(&self.amount) } else { float(&self.amount) }
    }

    fn merge(&mut self, other: Share, kind: Kind) {
        if kind == Kind::HyperLogLog && self.first == other.first {
            self.last = self.last.max(other.last);
            self.amount = greatest_registers([&self.amount[..], &other.amount]);
            return;
        }
        let is_newer = match self.role {
            Role::AtLeast | Role::AtMost => {
                let tighter = other.tightness().total_cmp(&self.tightness());
                tighter.then_with(|| other.amount.cmp(&self.amount)).is_gt()
            }
            _ if Variant::SharesByLastStamp.is_on() => (other.last, &other) > (self.last, self),
            _ => other > *self,
        };
        if is_newer {
            *self = other;
        }
    }
}

impl Cell {
    /// This cell's version of a share.
    pub(super) fn version_of(&self, share: &Share) -> Option<&Share> {
        let at = self.shares.binary_search_by_key(&share.identity(), Share::identity).ok()?;
        self.shares.get(at)
    }

    pub(super) fn merge_share(&mut self, share: Share, kind: Kind) {
        match self.shares.binary_search_by_key(&share.identity(), Share::identity) {
            Ok(at) => match self.shares.get_mut(at) {
                Some(own) => own.merge(share, kind),
                None => unreachable!("the search found it"),
            },
            Err(at) => self.shares.insert(at, share),
        }
    }

    pub(super) fn with_role(&self, role: Role) -> impl Iterator<Item = &Share> {
        self.shares.iter().filter(move |share| share.role == role)
    }

    /// Drops the shares that later ones make irrelevant.
    pub(super) fn drop_superseded(&mut self) {
        if self.shares.len() < 2 {
            return;
        }
        let totals: Vec<Stamp> = self.with_role(Role::Total).map(|total| total.first).collect();
        let initial = self.with_role(Role::Initial).map(|share| share.first).max();
        let [lower, upper] = [Role::AtLeast, Role::AtMost].map(|role| self.relevant_bounds(role));
        self.shares.retain(|Share { first, role, .. }| match role {
            Role::Total => true,
            Role::Part(_) => !totals.iter().any(|it| it.region() == first.region() && it > first),
            Role::Initial => Some(*first) == initial,
            Role::AtLeast => lower.binary_search(first).is_ok(),
            Role::AtMost => upper.binary_search(first).is_ok(),
        });
    }

    /// The stamps of the bounds that are tighter than all later ones, in ascending order.
    fn relevant_bounds(&self, role: Role) -> Vec<Stamp> {
        let mut bounds: Vec<&Share> = self.with_role(role).collect();
        bounds.sort_by_key(|bound| std::cmp::Reverse(bound.first));
        if Variant::LaterBoundWins.is_on() {
            bounds.truncate(1);
        }
        bounds.dedup_by(|earlier, later| earlier.tightness().total_cmp(&later.tightness()).is_le());
        bounds.iter().rev().map(|bound| bound.first).collect()
    }
}
