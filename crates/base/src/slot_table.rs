//! A table with one entry for each hash slot. A look-up cannot fail, so no caller needs a default for a missing entry.

#![expect(clippy::indexing_slicing, reason = "a slot is below `Slot::COUNT`")]

use std::ops::{Index, IndexMut};

use crate::slot::Slot;

/// One `T` for each slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotTable<T>(Box<[T]>);

impl<T> SlotTable<T> {
    /// A table with the same entry for every slot.
    pub fn filled(entry: T) -> SlotTable<T>
    where
        T: Clone,
    {
        SlotTable(vec![entry; Slot::COUNT].into())
    }

    /// The entries in the order of their slots.
    pub fn entries(&self) -> &[T] {
        &self.0
    }

    /// The entries in the order of their slots, to change them.
    pub fn entries_mut(&mut self) -> &mut [T] {
        &mut self.0
    }
}

impl<T: Default> Default for SlotTable<T> {
    fn default() -> SlotTable<T> {
        SlotTable(std::iter::repeat_with(T::default).take(Slot::COUNT).collect())
    }
}

impl<T> Index<Slot> for SlotTable<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: Slot) -> &T {
        &self.0[slot.index()]
    }
}

impl<T> IndexMut<Slot> for SlotTable<T> {
    #[inline]
    fn index_mut(&mut self, slot: Slot) -> &mut T {
        &mut self.0[slot.index()]
    }
}
