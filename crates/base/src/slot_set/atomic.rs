//! A set of hash slots that threads share without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{SlotSet, WORDS};

/// One bit for each slot. All accesses are relaxed, and an operation on the whole set is not atomic, so callers that need an
/// order take it from their own locks.
///
/// A number beyond the last slot is never in the set. Adding or removing one panics.
pub struct AtomicSlotSet([AtomicU64; WORDS]);

impl AtomicSlotSet {
    /// A set with these slots.
    #[must_use]
    pub fn new(slots: &SlotSet) -> AtomicSlotSet {
        AtomicSlotSet(std::array::from_fn(|at| AtomicU64::new(slots.word(at))))
    }

    /// Whether a slot is in the set.
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        self.0.get(usize::from(slot / 64)).is_some_and(|word| word.load(Relaxed) & bit(slot) != 0)
    }

    /// Adds a slot.
    #[inline]
    pub fn insert(&self, slot: u16) {
        // Reading first keeps the cache line shared between the cores.
        if !self.contains(slot) {
            self.word(slot).fetch_or(bit(slot), Relaxed);
        }
    }

    /// Removes a slot.
    #[inline]
    pub fn remove(&self, slot: u16) {
        self.word(slot).fetch_and(!bit(slot), Relaxed);
    }

    /// The number of slots in the set.
    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.load(Relaxed).count_ones() as usize).sum()
    }

    /// Whether the set has every slot.
    pub fn is_full(&self) -> bool {
        self.0.iter().all(|word| word.load(Relaxed) == u64::MAX)
    }

    /// The first slot at or after `from`, which may lie beyond the last slot.
    #[inline]
    pub fn first_from(&self, from: u16) -> Option<u16> {
        let mut mask = u64::MAX << (from % 64);
        for (at, word) in self.0.iter().enumerate().skip(usize::from(from / 64)) {
            let bits = word.load(Relaxed) & mask;
            if bits != 0 {
                return u16::try_from(at * 64 + bits.trailing_zeros() as usize).ok();
            }
            mask = u64::MAX;
        }
        None
    }

    /// The slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        std::iter::successors(self.first_from(0), |slot| self.first_from(slot + 1))
    }

    /// A copy of the set.
    pub fn load(&self) -> SlotSet {
        SlotSet::of_words(&self.0.each_ref().map(|word| word.load(Relaxed)))
    }

    /// Replaces the set.
    pub fn store(&self, slots: &SlotSet) {
        for (at, word) in self.0.iter().enumerate() {
            word.store(slots.word(at), Relaxed);
        }
    }

    /// Removes all slots that are not in `kept`.
    pub fn retain(&self, kept: &SlotSet) {
        for (at, word) in self.0.iter().enumerate() {
            word.fetch_and(kept.word(at), Relaxed);
        }
    }

    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "a number beyond the last slot is a broken invariant"
    )]
    fn word(&self, slot: u16) -> &AtomicU64 {
        &self.0[usize::from(slot / 64)]
    }
}

impl Default for AtomicSlotSet {
    fn default() -> AtomicSlotSet {
        AtomicSlotSet::new(&SlotSet::new())
    }
}

#[inline]
fn bit(slot: u16) -> u64 {
    1 << (slot % 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_found_across_the_borders_of_words() {
        let slots = AtomicSlotSet::new(&SlotSet::of_range(62..=65));
        slots.insert(16_383);
        slots.remove(64);
        assert_eq!(slots.iter().collect::<Vec<_>>(), [62, 63, 65, 16_383]);
        assert_eq!(
            [64, 66, 16_384].map(|from| slots.first_from(from)),
            [Some(65), Some(16_383), None]
        );
        slots.retain(&SlotSet::of_range(0..=64));
        assert_eq!((slots.load(), slots.count()), (SlotSet::of_range(62..=63), 2));
        assert!(!slots.is_full());
        slots.store(&SlotSet::all());
        assert!(slots.is_full());
    }
}
