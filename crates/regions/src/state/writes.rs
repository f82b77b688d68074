//! The deltas that local writes produce. Each takes a new stamp, which exceeds all stamps in the key.

use larder_base::number::parse_i64;
use larder_base::time::Millis;

use super::values::{Placeholder, float, floats, greatest_registers};
use super::{Cell, Cells, Head, Kind, Role, Share, State, fractions, integer};
use crate::rules::Rules;
use crate::stamp::Stamp;
use crate::variant::Variant;

/// A region with more shares than this in one cell folds them into one. Each restart or failover can add a share.
const OWN_SHARES_MAX: usize = 8;

/// What the deltas of a primary depend on, beside the key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writer {
    /// The simulator also writes by earlier rules, because stored states come from them.
    #[cfg(test)]
    pub(crate) rules: Rules,
    /// A random number that changes whenever the primary may have lost writes that another region holds.
    pub run: u32,
    /// The beginning of this run has settled in the key's slot, so the lost writes are back.
    pub is_complete: bool,
}

/// The share that an increment goes into.
struct Target<'c> {
    first: Stamp,
    role: Role,
    /// The shares whose amounts it takes over.
    replaced: Vec<&'c Share>,
}

impl Writer {
    fn rules(self) -> Rules {
        #[cfg(test)]
        return self.rules;
        #[cfg(not(test))]
        Rules::Third
    }

    fn target(self, cell: &Cell, stamp: Stamp) -> Target<'_> {
        let own: Vec<&Share> =
            cell.increments().filter(|it| it.first.region() == stamp.region()).collect();
        let is_first = self.rules() == Rules::First;
        let is_complete = self.is_complete || Variant::ContinueLostShare.is_on();
        if (is_first && own.len() != 1) || (is_complete && own.len() > OWN_SHARES_MAX) {
            return Target { first: stamp, role: Role::Total, replaced: own };
        }
        // Another region may hold a later version of a share from an earlier run, which an increment would overwrite.
        let role = Role::Part(self.run);
        let current = own.into_iter().filter(|it| is_first || is_complete || it.role == role);
        match current.max_by_key(|share| share.first) {
            Some(share) => Target { first: share.first, role: share.role, replaced: vec![share] },
            None => Target { first: stamp, role, replaced: Vec::new() },
        }
    }
}

impl Target<'_> {
    fn share(&self, last: Stamp, amount: Vec<u8>) -> Share {
        Share { first: self.first, last, amount, role: self.role }
    }
}

impl State {
    /// The deletion of an `invalidate` key.
    pub fn invalidation(stamp: Stamp, placeholder: Option<Placeholder<'_>>) -> State {
        let amount = placeholder.map(|it| [&it.deadline.0.to_le_bytes()[..], it.value].concat());
        let share = Share {
            first: stamp,
            last: stamp,
            amount: amount.unwrap_or_default(),
            role: Role::Total,
        };
        State::adding(Kind::Invalidation, b"", Cell::default(), share)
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
            debug_assert!(kind.has_members() || name.is_empty(), "only members have names");
            cells.insert(name, Cell { stamp, value, shares: Vec::new() });
        }
        State { head: Head { top: stamp, kind, made: stamp, ..Head::default() }, cells }
    }

    /// The removal of these cells as this region has seen them, from a key with this head. A command that has chosen its
    /// members by score or rank must leave alone what another region has written to them since.
    pub fn removing_seen(stamp: Stamp, head: &Head, seen: Cells) -> State {
        let mut delta = State::writing(stamp, head.kind, []);
        delta.head.top = head.top;
        for (name, cell) in seen {
            let shares = cell.shares.iter().map(|share| share.first);
            let above = shares.fold(cell.stamp.max(Stamp::OLDEST), Stamp::max).successor();
            delta.head.top = delta.head.top.max(above);
            delta.cells.insert(name, Cell { stamp: above, ..Cell::default() });
        }
        delta
    }

    /// Makes a delta from [`State::writing`] replace the whole key.
    #[must_use]
    pub fn replacing(mut self, deadline: Option<Millis>) -> State {
        self.head.floor = self.head.made;
        self.dated(deadline)
    }

    /// Makes a delta also set or remove the expiry time.
    #[must_use]
    pub fn dated(mut self, deadline: Option<Millis>) -> State {
        (self.head.dated, self.head.deadline) = (self.head.made, deadline);
        self
    }

    /// Makes a delta carry the expiry time of the key that it changes, in case it survives a concurrent deletion.
    #[must_use]
    pub fn carrying(mut self, before: &Head, writer: Writer) -> State {
        let can_carry = writer.rules() >= Rules::Second && !Variant::NoCarriedDeadline.is_on();
        if can_carry && self.head.dated == Stamp::NONE && self.has_value() {
            self.head.carried = before.due_at().map(|deadline| (self.head.top, deadline));
        }
        self
    }

    /// Makes a delta create a key that has no value here, and clears an expiry time that an earlier value left over.
    #[must_use]
    pub fn creating(mut self, before: &Head, settled: Stamp) -> State {
        // This region may have forgotten a leftover that another region still holds.
        self.head.floor = self.head.floor.max(settled);
        if self.head.dated == Stamp::NONE && before.due_at().is_some() {
            self.head.dated = self.head.made;
        } else if self.head.dated == Stamp::NONE && before.floor >= self.head.floor {
            // The lowest living stamp overrides a time that is carried over from the deleted key, and no other.
            self.head.dated = before.floor;
        }
        self
    }

    /// An increment of a string or a field whose cell was `before`.
    pub fn counting(
        stamp: Stamp,
        writer: Writer,
        kind: Kind,
        name: &[u8],
        before: Cell,
        step: i64,
    ) -> State {
        let target = writer.target(&before, stamp);
        let sum =
            target.replaced.iter().map(|it| integer(&it.amount)).fold(step, i64::wrapping_add);
        let share = target.share(stamp, sum.to_le_bytes().to_vec());
        State::adding(kind, name, before, share)
    }

    /// An increment by an integer or a float, which has made `new` of a string or a field. `None` if it must be a plain write.
    pub fn incrementing(
        stamp: Stamp,
        writer: Writer,
        kind: Kind,
        name: &[u8],
        before: Cell,
        new: &[u8],
    ) -> Option<State> {
        let old = before.visible(kind).map_or_else(|| b"0".to_vec(), Vec::from);
        let target = writer.target(&before, stamp);
        let continues_fraction = target.replaced.iter().copied().any(fractions::is_fraction);
        if let (Some(old), Some(new), false) = (parse_i64(&old), parse_i64(new), continues_fraction)
        {
            return Some(State::counting(stamp, writer, kind, name, before, new.wrapping_sub(old)));
        }
        if writer.rules() < Rules::Third || before.hides_increments() {
            return None;
        }
        let share = target.share(stamp, fractions::amount(&target.replaced, &old, new)?);
        Some(State::adding(kind, name, before, share))
    }

    /// An increment of a score; `None` if an infinite number is involved, which cannot be shared out.
    pub fn scoring(
        stamp: Stamp,
        writer: Writer,
        name: &[u8],
        before: Cell,
        step: f64,
    ) -> Option<State> {
        let (base, target) = (before.base_score(), writer.target(&before, stamp));
        let start = if target.role == Role::Total { base } else { before.score() };
        let own = target.replaced.iter().map(|share| floats(&share.amount));
        let own = own.reduce(|(from, total), next| (from, total + (next.1 - next.0)));
        let (from, total) = own.unwrap_or((start, start));
        let total = if before.is_live() { total + step } else { step };
        if !base.is_finite() || !(total - from).is_finite() {
            return None;
        }
        let share = target.share(stamp, [from.to_le_bytes(), total.to_le_bytes()].concat());
        Some(State::adding(Kind::SortedSet, name, before, share))
    }

    /// Registers of a HyperLogLog that were raised. Only these travel, since shares of registers merge.
    pub fn raising(
        stamp: Stamp,
        writer: Writer,
        before: Cell,
        raised: impl Iterator<Item = (u16, u8)>,
    ) -> State {
        let entry = |(index, value): (u16, u8)| {
            let [high, low] = index.to_be_bytes();
            [high, low, value]
        };
        let (raised, target): (Vec<u8>, _) =
            (raised.flat_map(entry).collect(), writer.target(&before, stamp));
        let folded =
            target.replaced.iter().filter(|_| target.first == stamp).map(|it| &it.amount[..]);
        let share = target.share(stamp, greatest_registers(folded.chain([&raised[..]])));
        State::adding(Kind::HyperLogLog, b"", before, share)
    }

    /// A conditional write that has given a cell this value. As a share with the role of its condition, it leaves
    /// concurrent increments and better scores in place. `None` if it must be a plain write.
    pub fn offering(
        stamp: Stamp,
        writer: Writer,
        (kind, role): (Kind, Role),
        name: &[u8],
        before: Cell,
        value: &[u8],
    ) -> Option<State> {
        let is_broken = role == Role::Initial && Variant::InitialReplaces.is_on();
        if writer.rules() < Rules::Second || is_broken {
            return None;
        }
        let amount = match kind {
            Kind::SortedSet => {
                let counted = before.increments().map(|it| floats(&it.amount));
                let base = counted.fold(float(value), |base, (from, total)| base - (total - from));
                Some(base).filter(|base| !base.is_nan())?.to_le_bytes()
            }
            _ => parse_i64(value)?.to_le_bytes(),
        };
        let mut share = Share { first: stamp, last: stamp, amount: amount.to_vec(), role };
        let shown = |share: &Share| {
            let mut after = before.clone();
            after.merge_share(share.clone(), kind);
            after.drop_superseded();
            after.visible(kind).map(Vec::from).unwrap_or_default()
        };
        let rounded = shown(&share);
        if rounded != value && role != Role::Initial && writer.rules() >= Rules::Third {
            share.amount = [&amount[..], &rounded, value].concat();
        }
        // A bound in the other direction can keep the share from showing the value.
        (rounded == value || shown(&share) == value)
            .then(|| State::adding(kind, name, before, share))
    }

    /// A new version of one share. The delta repeats the cell's value, which the visible sum no longer shows.
    fn adding(kind: Kind, name: &[u8], mut cell: Cell, share: Share) -> State {
        let head = Head { top: share.last, kind, made: share.last, ..Head::default() };
        cell.shares = vec![share];
        State { head, cells: Cells::from([(name.to_vec(), cell)]) }
    }

    fn of_head(head: Head) -> State {
        State { head, cells: Cells::new() }
    }
}
