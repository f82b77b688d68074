//! A collection that is lent to be changed in place. Mutable access is what reports the change, so a command cannot forget
//! to. A command that finds afterwards that it changed nothing says so.

use std::ops::{Deref, DerefMut, Range};

use larder_base::rng::Rng;

use super::{Events, GoneMembers, Impact, Spot, View, WrongType, locked};
use crate::keyspace::subscribers::KeyChange;
use crate::keyspace::{DbIndex, Interest};
use crate::value::{Set, SortedSet, Typed};

/// The collection at a key. Reading it reports nothing, and the first mutable use reports the key as changed.
pub struct Edit<'v, T> {
    value: &'v mut T,
    db: DbIndex,
    key: &'v [u8],
    interest: Interest,
    events: &'v mut Events,
    /// What this edit has reported.
    impact: Impact,
    /// The impact of the whole command, and what it was before this edit.
    total: &'v mut Impact,
    earlier: Impact,
}

impl View<'_> {
    /// Lends the collection of a preserved record. A key that `is_new` has been reported as added, which covers the edit.
    #[inline(always)]
    pub(super) fn edit<'v, T: Typed>(
        &'v mut self,
        spot: Spot,
        key: &'v [u8],
        is_new: bool,
    ) -> Result<Edit<'v, T>, WrongType> {
        let (db, _, data) = locked(&mut self.guards, spot.guard);
        let interest = if is_new { Interest::default() } else { self.keyspace.interest_in(data) };
        let value = data.table.at_mut(spot.place).into_value().and_then(T::of_mut);
        Ok(Edit {
            value: value.ok_or(WrongType)?,
            db: *db,
            key,
            interest,
            events: &mut self.events,
            impact: Impact::Unchanged,
            earlier: self.impact,
            total: &mut self.impact,
        })
    }
}

impl<'v, T> Edit<'v, T> {
    /// Replaces what the edit has reported so far. A later mutable use reports a change again.
    #[inline(always)]
    pub fn set_impact(&mut self, impact: Impact) {
        if self.interest.is_any() {
            let interest = self.interest.filtered(self.interest.has(Interest::NON_STRINGS));
            self.events.retract(interest, self.impact);
            self.events.raise(interest, self.db, self.key, KeyChange::Changed, impact);
        }
        self.impact = impact;
        *self.total = self.earlier.max(impact);
    }

    /// Withdraws the report if the collection is as it was, as after SADD of a member that it has.
    #[inline(always)]
    pub fn unchanged_if(&mut self, is_unchanged: bool) {
        if is_unchanged {
            self.set_impact(Impact::Unchanged);
        }
    }

    /// Applies `change` to each item, and counts those for which it returns true. The key is unchanged if there is none.
    #[inline]
    pub fn count_changes<I>(
        mut self,
        items: impl IntoIterator<Item = I>,
        mut change: impl FnMut(&mut T, I) -> bool,
    ) -> usize {
        let count = items.into_iter().map(|item| usize::from(change(self.value, item))).sum();
        if count > 0 {
            self.set_impact(Impact::Changed);
        }
        count
    }

    /// The collection, for a change that is [`Impact::Quiet`].
    #[inline]
    pub fn quietly(mut self) -> &'v mut T {
        self.set_impact(Impact::Quiet);
        self.value
    }

    /// Lists members that the store chose to remove, if a reader has asked for them.
    #[inline]
    fn list_removed(&mut self, members: impl FnOnce(&T) -> Vec<Box<[u8]>>) {
        if self.events.removed_members.is_some() {
            let members = members(self.value);
            let removed = GoneMembers { db: self.db, key: self.key.into(), members };
            self.events.removed_members.get_or_insert_default().push(removed);
        }
    }
}

impl Edit<'_, Set> {
    /// As [`Set::pop_random`], and lists the member in [`Report::removed_members`](super::Report::removed_members).
    pub fn pop_random(&mut self, rng: &mut Rng) -> Option<Vec<u8>> {
        let member = Set::pop_random(self, rng)?;
        self.list_removed(|_| vec![member.as_slice().into()]);
        Some(member)
    }
}

impl Edit<'_, SortedSet> {
    /// As [`SortedSet::remove_range`], and lists the members in [`Report::removed_members`](super::Report::removed_members).
    pub fn remove_range(&mut self, ranks: Range<usize>) -> usize {
        self.list_removed(|set| set.range(ranks.clone()).map(|it| it.0.to_vec().into()).collect());
        let (was_unchanged, removed) =
            (self.impact == Impact::Unchanged, SortedSet::remove_range(self, ranks));
        self.unchanged_if(was_unchanged && removed == 0);
        removed
    }
}

impl<T> Deref for Edit<'_, T> {
    type Target = T;

    #[inline(always)]
    fn deref(&self) -> &T {
        self.value
    }
}

impl<T> DerefMut for Edit<'_, T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut T {
        if self.impact != Impact::Changed {
            self.set_impact(Impact::Changed);
        }
        self.value
    }
}
