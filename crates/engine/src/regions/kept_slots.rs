//! The slots in which expired shared keys wait for another region, so that a full server finds them without a search.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::Slot;

/// One bit for each slot. A bit changes only under the lock of its slot, and may stay set after the keys are gone.
pub struct KeptSlots([AtomicU64; Slot::COUNT / 64]);

impl Default for KeptSlots {
    fn default() -> KeptSlots {
        KeptSlots([const { AtomicU64::new(0) }; Slot::COUNT / 64])
    }
}

impl KeptSlots {
    pub(super) fn insert(&self, slot: u16) {
        if let Some(word) = self.0.get(usize::from(slot / 64)) {
            word.fetch_or(1 << (slot % 64), Ordering::Relaxed);
        }
    }

    /// Notes that a slot has no expired key left.
    pub fn remove(&self, slot: u16) {
        if let Some(word) = self.0.get(usize::from(slot / 64)) {
            word.fetch_and(!(1 << (slot % 64)), Ordering::Relaxed);
        }
    }

    /// The slots, ascending.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        let words = (0u16..).zip(self.0.iter().map(|word| word.load(Ordering::Relaxed)));
        words.filter(|(_, bits)| *bits != 0).flat_map(|(index, bits)| {
            (0..64).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| index * 64 + bit)
        })
    }
}
