//! Writes that a region makes before it merges a received state, where the merge alone would lose a value or revive an expired
//! one. They are ordinary deltas, so replicas and other regions need not know these cases.

use larder_base::time::Millis;

use super::{Cell, Head, Kind, Role, State, Writer};
use crate::stamp::Stamp;

/// What a receiver knows when a state arrives.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    /// The time on its clock.
    pub now: Millis,
    /// The slot's `settled` mark. It is `NONE` until the regions have compared the keys that they were created with.
    pub settled: Stamp,
    /// How it writes.
    pub writer: Writer,
    /// Reads the registers of a string that is a HyperLogLog.
    pub registers_of: fn(&[u8]) -> Option<Box<[u8]>>,
}

/// The stamp that keeps the data of this type from before the group's creation, when it meets another type.
fn lifted(kind: Kind) -> Stamp {
    Stamp(16 + 2 * kind as u64)
}

impl Head {
    /// Whether [`State::reaction`] can have a result, so that the whole local state is worth reading.
    pub fn may_react(&self, incoming: &State, receipt: &Receipt) -> bool {
        let (theirs, is_founding) = (&incoming.head, receipt.settled == Stamp::NONE);
        let has_both = self.kind != Kind::None && theirs.kind != Kind::None;
        let are_strings = !self.kind.has_members() && !theirs.kind.has_members();
        self.is_ended_by(incoming, receipt.now)
            || (has_both && are_strings && (self.kind != theirs.kind || is_founding))
            || (has_both && is_founding && self.disagrees_on_deadline(theirs))
            || (is_founding && (self.needs_lift(theirs) || theirs.needs_lift(self)))
    }

    /// Whether the key is due, and another region has since deleted it or started it again.
    fn is_ended_by(&self, incoming: &State, now: Millis) -> bool {
        let Some(deadline) = self.due_at().filter(|deadline| *deadline <= now) else {
            return false;
        };
        let (theirs, dated) = (&incoming.head, self.dated.max(self.floor));
        let mut initials = incoming.cells.get(&b""[..]).into_iter().flat_map(|it| &it.shares);
        let is_restarted = theirs.kind == Kind::String
            && initials.any(|it| it.role == Role::Initial && it.first.time() >= deadline);
        let is_deleted = theirs.floor > dated && theirs.made.time() >= deadline;
        (is_restarted || is_deleted) && theirs.floor <= self.top
    }

    /// Whether this key wins a conflict of types, whose floor would also kill its own oldest cells.
    fn needs_lift(&self, other: &Head) -> bool {
        let wins = other.kind != Kind::None
            && other.top < lifted(self.kind)
            && (self.top, self.kind) > (other.top, other.kind);
        self.floor <= Stamp::OLDEST
            && if self.kind == other.kind { other.floor == lifted(self.kind) } else { wins }
    }

    fn disagrees_on_deadline(&self, other: &Head) -> bool {
        let newest = self.dated.max(other.dated).max(self.floor).max(other.floor);
        newest == Stamp::OLDEST && self.kind == other.kind && self.deadline != other.deadline
    }
}

impl State {
    /// The delta to write before a screened state is merged into this whole one. `stamp` exceeds the stamps of both.
    pub fn reaction(&self, incoming: &State, stamp: Stamp, receipt: &Receipt) -> Option<State> {
        if self.head.is_ended_by(incoming, receipt.now) && self.can_expire_beside(incoming) {
            // The other region could delete only the writes that it knew.
            return Some(State::expiry(stamp, &self.head));
        }
        let founding = || {
            let lift = || self.lift(incoming, stamp).or_else(|| incoming.lift(self, stamp));
            lift().or_else(|| self.agreed_deadline(incoming, stamp))
        };
        self.rescued_registers(incoming, stamp, receipt)
            .or_else(|| (receipt.settled == Stamp::NONE).then(founding).flatten())
    }

    /// Whether the expiry of this key would leave everything alive that only `incoming` holds.
    fn can_expire_beside(&self, incoming: &State) -> bool {
        let floor = State::expiry(self.head.made, &self.head).head.floor;
        let is_spared = |(name, cell): (&Vec<u8>, &Cell)| {
            let held = self.cells.get(name);
            let has_value = held.is_some_and(|held| held.stamp >= cell.stamp);
            let has = |share| held.is_some_and(|held| held.version_of(share).is_some());
            (cell.value.is_none() || cell.stamp >= floor || has_value)
                && cell.shares.iter().all(|share| share.first >= floor || has(share))
        };
        self.has_value() && !incoming.may_be_a_piece() && incoming.cells.iter().all(is_spared)
    }

    fn oldest_cells(&self) -> impl Iterator<Item = (&Vec<u8>, &Cell)> {
        self.cells.iter().filter(|(_, cell)| cell.stamp == Stamp::OLDEST)
    }

    /// Writes the cells from before the group's creation again, above the floor that the losing type leaves.
    fn lift(&self, other: &State, stamp: Stamp) -> Option<State> {
        self.oldest_cells().next().filter(|_| self.head.needs_lift(&other.head))?;
        let values = self.oldest_cells().map(|(name, cell)| (name.clone(), cell.value.clone()));
        let mut delta = State::writing(lifted(self.head.kind), self.head.kind, values)
            .replacing(self.head.deadline);
        delta.head.made = stamp;
        Some(delta)
    }

    /// The expiry time of a key that two regions held before the group's creation. A string keeps that of the value which
    /// stays, and other keys the longer life.
    fn agreed_deadline(&self, other: &State, stamp: Stamp) -> Option<State> {
        let rank = |state: &State| {
            let (_, cell) = state.oldest_cells().next()?;
            let text = cell.value.clone().filter(|_| !state.head.kind.has_members());
            Some((text, state.head.deadline.is_none(), state.head.deadline))
        };
        self.head.disagrees_on_deadline(&other.head).then_some(())?;
        let (.., deadline) = rank(self)?.max(rank(other)?);
        let mut delta = State::dating(Stamp::OLDEST.successor(), deadline);
        delta.head.made = stamp;
        Some(delta)
    }

    /// A HyperLogLog that was stored as a whole has the type of a string, and would lose against a `PFADD` in a region that
    /// lacked it. Two that are older than the group would not be united. So its registers become a share.
    fn rescued_registers(&self, other: &State, stamp: Stamp, receipt: &Receipt) -> Option<State> {
        let mut sides = [self, other];
        sides.sort_by_key(|state| (state.head.top, state.head.kind));
        let [older, newer] = sides;
        let (cell, newer_cell) = (older.cells.get(&b""[..])?, newer.cells.get(&b""[..])?);
        let is_due = older.head.due_at().is_some_and(|deadline| deadline <= receipt.now);
        if older.head.kind != Kind::String || cell.stamp < newer.head.floor || is_due {
            return None;
        }
        let mut registers = (receipt.registers_of)(cell.value.as_deref()?)?;
        let mut deadline = older.head.due_at();
        match newer.head.kind {
            Kind::HyperLogLog => {
                let mut missing = registers.clone();
                for (index, value) in newer_cell.registers() {
                    if let Some(own) =
                        missing.get_mut(usize::from(index)).filter(|it| **it <= value)
                    {
                        *own = 0;
                    }
                }
                missing.iter().find(|value| **value > 0)?;
            }
            Kind::String if newer.head.top == Stamp::OLDEST && cell != newer_cell => {
                let more = (receipt.registers_of)(newer_cell.value.as_deref()?)?;
                registers.iter_mut().zip(more).for_each(|(own, theirs)| *own = theirs.max(*own));
                deadline = deadline.zip(newer.head.due_at()).map(|(a, b)| a.max(b));
            }
            _ => return None,
        }
        let before =
            if newer.head.kind == Kind::HyperLogLog { newer_cell.clone() } else { Cell::default() };
        let raised = (0..).zip(registers).filter(|(_, value)| *value > 0);
        let delta = State::raising(stamp, receipt.writer, before, raised);
        let is_dated_since = newer.head.dated > older.head.top.max(older.head.dated);
        Some(if is_dated_since { delta } else { delta.dated(deadline) })
    }
}
