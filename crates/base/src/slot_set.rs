//! A set of hash slots, which the cluster bus carries as a bitmap.

mod atomic;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub use self::atomic::AtomicSlotSet;
use crate::slot::Slot;

/// Words of the bitmap of all slots.
const WORDS: usize = Slot::COUNT / 64;

/// A set of hash slots: one bit per slot, the lowest bit first. It holds the bitmap from its first slot to its last one alone, and
/// copies share it until one of them changes: a node of a large cluster has thousands of sets, most of a few slots or none.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    /// Neither the first nor the last word is 0; `None` if there is no slot.
    words: Option<Arc<[u64]>>,
    /// Number of words before them.
    skipped: u32,
    len: u32,
}

impl SlotSet {
    /// Bytes of the bitmap.
    pub const BYTES: usize = Slot::COUNT / 8;

    /// The empty set.
    #[must_use]
    pub const fn new() -> SlotSet {
        SlotSet { words: None, skipped: 0, len: 0 }
    }

    /// All slots.
    #[must_use]
    pub fn all() -> SlotSet {
        SlotSet::of_words(&[u64::MAX; WORDS])
    }

    /// The set of a bitmap; `None` if the bitmap does not have [`SlotSet::BYTES`] bytes.
    #[must_use]
    pub fn from_bitmap(bitmap: &[u8]) -> Option<SlotSet> {
        let bitmap: &[u8; SlotSet::BYTES] = bitmap.try_into().ok()?;
        let (bytes, _) = bitmap.as_chunks::<8>();
        let mut words = [0; WORDS];
        words.iter_mut().zip(bytes).for_each(|(word, bytes)| *word = u64::from_le_bytes(*bytes));
        Some(SlotSet::of_words(&words))
    }

    /// The slots of a range. Numbers beyond the last slot are left out.
    #[must_use]
    pub fn of_range(range: RangeInclusive<u16>) -> SlotSet {
        let (first, end) = (usize::from(*range.start()), usize::from(*range.end()) + 1);
        // The bits of a word that stand for slots below `limit`.
        let below = |limit: usize, index: usize| match limit.saturating_sub(index * 64) {
            bits @ 0..64 => (1 << bits) - 1,
            _ => u64::MAX,
        };
        let words: [u64; WORDS] = std::array::from_fn(|at| below(end, at) & !below(first, at));
        SlotSet::of_words(&words)
    }

    /// The slots that are in either set.
    #[must_use]
    pub fn union(&self, other: &SlotSet) -> SlotSet {
        self.combine(other, |own, other| own | other)
    }

    /// The slots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &SlotSet) -> SlotSet {
        self.combine(other, |own, other| own & other)
    }

    /// The slots that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &SlotSet) -> SlotSet {
        self.combine(other, |own, other| own & !other)
    }

    fn combine(&self, other: &SlotSet, word: fn(u64, u64) -> u64) -> SlotSet {
        let words: [u64; WORDS] = std::array::from_fn(|at| word(self.word(at), other.word(at)));
        SlotSet::of_words(&words)
    }

    fn of_words(words: &[u64]) -> SlotSet {
        let is_used = |word: &u64| *word != 0;
        let (Some(first), Some(last)) =
            (words.iter().position(is_used), words.iter().rposition(is_used))
        else {
            return SlotSet::new();
        };
        let words: Arc<[u64]> = words.get(first..=last).unwrap_or_default().into();
        let len = words.iter().map(|word| word.count_ones()).sum();
        SlotSet { words: Some(words), skipped: u32::try_from(first).unwrap_or(0), len }
    }

    fn used(&self) -> &[u64] {
        self.words.as_deref().unwrap_or_default()
    }

    const fn skipped(&self) -> usize {
        self.skipped as usize
    }

    fn word(&self, index: usize) -> u64 {
        let at = index.checked_sub(self.skipped());
        at.and_then(|at| self.used().get(at)).copied().unwrap_or(0)
    }

    /// The bitmap.
    #[must_use]
    pub fn to_bitmap(&self) -> [u8; SlotSet::BYTES] {
        let mut bitmap = [0; SlotSet::BYTES];
        let (bytes, _) = bitmap.as_chunks_mut::<8>();
        for (bytes, word) in bytes.iter_mut().skip(self.skipped()).zip(self.used()) {
            *bytes = word.to_le_bytes();
        }
        bitmap
    }

    /// Number of slots in the set.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether the set has no slot.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether `slot` is in the set.
    #[inline]
    #[must_use]
    pub fn contains(&self, slot: Slot) -> bool {
        self.word(slot.index() / 64) & (1 << (slot.index() % 64)) != 0
    }

    /// Whether a slot is in both sets.
    #[must_use]
    pub fn intersects(&self, other: &SlotSet) -> bool {
        (self.skipped()..).zip(self.used()).any(|(index, word)| word & other.word(index) != 0)
    }

    /// Adds `slot`; `false` if it was there.
    pub fn insert(&mut self, slot: Slot) -> bool {
        let added = !self.contains(slot);
        if added {
            self.change(slot, |word, bit| word | bit);
            self.len += 1;
        }
        added
    }

    /// Removes `slot`; `false` if it was not there.
    pub fn remove(&mut self, slot: Slot) -> bool {
        let removed = self.contains(slot);
        if removed {
            self.change(slot, |word, bit| word & !bit);
            self.len -= 1;
        }
        removed
    }

    /// Changes the word of a slot: in its place if the others stay the first and the last one.
    fn change(&mut self, slot: Slot, change: impl FnOnce(u64, u64) -> u64) {
        let index = slot.index() / 64;
        let word = change(self.word(index), 1 << (slot.index() % 64));
        if word != 0
            && let Some(at) = index.checked_sub(self.skipped())
            && let Some(words) = &mut self.words
            && at < words.len()
        {
            if let Some(place) = Arc::make_mut(words).get_mut(at) {
                *place = word;
            }
            return;
        }
        let mut words = [0; WORDS];
        let used = words.iter_mut().skip(self.skipped());
        used.zip(self.used()).for_each(|(to, from)| *to = *from);
        if let Some(place) = words.get_mut(index) {
            *place = word;
        }
        let len = self.len;
        *self = SlotSet { len, ..SlotSet::of_words(&words) };
    }

    /// The slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        let mut from = 0;
        std::iter::from_fn(move || {
            let slot = self.next(from, true)?;
            from = slot + 1;
            Slot::new(u16::try_from(slot).ok()?)
        })
    }

    /// The slots as ascending ranges without gaps.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> + '_ {
        let mut from = 0;
        std::iter::from_fn(move || {
            let first = self.next(from, true)?;
            // The range ends before the next slot that is missing, or at the last slot of all.
            let end = self.next(first, false).unwrap_or(Slot::COUNT);
            from = end;
            Some(u16::try_from(first).ok()?..=u16::try_from(end - 1).ok()?)
        })
    }

    /// The first slot from `from` on that is in the set, or is not.
    fn next(&self, from: usize, contained: bool) -> Option<usize> {
        let start = from / 64;
        let end = if contained { self.skipped() + self.used().len() } else { WORDS };
        let first = if contained { start.max(self.skipped()) } else { start };
        (first..end).find_map(|index| {
            let word = self.word(index);
            let wanted = if contained { word } else { !word };
            let wanted = if index == start { wanted & (u64::MAX << (from % 64)) } else { wanted };
            (wanted != 0).then(|| index * 64 + wanted.trailing_zeros() as usize)
        })
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet::new()
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ranges()).finish()
    }
}

impl Extend<Slot> for SlotSet {
    fn extend<I: IntoIterator<Item = Slot>>(&mut self, slots: I) {
        for slot in slots {
            self.insert(slot);
        }
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        // Inserting one by one would copy the set whenever it gets wider.
        let mut words = [0; WORDS];
        for slot in slots {
            if let Some(word) = words.get_mut(slot.index() / 64) {
                *word |= 1 << (slot.index() % 64);
            }
        }
        SlotSet::of_words(&words)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn set(numbers: &[u16]) -> SlotSet {
        numbers.iter().filter_map(|n| Slot::new(*n)).collect()
    }

    #[test]
    fn ranges_join_neighbours() {
        let slots = set(&[0, 1, 2, 7, 8, 100, 16_382, 16_383]);
        assert_eq!(slots.len(), 8);
        assert_eq!(slots.ranges().collect::<Vec<_>>(), [0..=2, 7..=8, 100..=100, 16_382..=16_383]);
        assert_eq!(SlotSet::all().ranges().collect::<Vec<_>>(), [0..=16_383]);
        assert_eq!(SlotSet::new().ranges().count(), 0);
    }

    #[test]
    fn the_bitmap_is_read_back() {
        let mut slots = set(&[0, 9, 16_383]);
        assert_eq!(slots.to_bitmap()[..3], [1, 2, 0]);
        assert_eq!(SlotSet::from_bitmap(&slots.to_bitmap()), Some(slots.clone()));
        assert_eq!(SlotSet::from_bitmap(&[0; 3]), None);
        assert!(slots.remove(Slot::new(9).unwrap()));
        assert!(!slots.remove(Slot::new(9).unwrap()));
        assert_eq!(slots, set(&[0, 16_383]));
        assert_eq!(SlotSet::from_bitmap(&[0; SlotSet::BYTES]), Some(SlotSet::new()));
    }

    #[test]
    fn a_copy_keeps_its_slots_and_an_emptied_set_is_as_a_new_one() {
        let mut slots = set(&[7]);
        let copy = slots.clone();
        assert!(slots.insert(Slot::new(8).unwrap()));
        assert!(slots.remove(Slot::new(7).unwrap()));
        assert_eq!((copy, slots.clone()), (set(&[7]), set(&[8])));
        assert!(slots.remove(Slot::new(8).unwrap()));
        assert_eq!(slots, SlotSet::new());
        assert_eq!(slots.to_bitmap(), [0; SlotSet::BYTES]);
    }

    proptest! {
        /// It is the set that the standard library has of the same steps, whatever comes first.
        #[test]
        fn it_is_a_set(
            steps in prop::collection::vec((any::<bool>(), 0u16..16_384, 0u16..130), 0..60),
            others in prop::collection::vec(0u16..16_384, 0..9),
        ) {
            let (mut slots, mut model) = (SlotSet::new(), BTreeSet::new());
            for (adds, from, len) in steps {
                for slot in (from..from + len).filter_map(Slot::new) {
                    if adds {
                        prop_assert_eq!(slots.insert(slot), model.insert(slot));
                    } else {
                        prop_assert_eq!(slots.remove(slot), model.remove(&slot));
                    }
                }
            }
            prop_assert_eq!(slots.len(), model.len());
            prop_assert!(slots.iter().eq(model.iter().copied()));
            prop_assert!(slots.ranges().flatten().eq(model.iter().map(|slot| slot.get())));
            prop_assert_eq!(&model.iter().copied().collect::<SlotSet>(), &slots);
            prop_assert_eq!(SlotSet::from_bitmap(&slots.to_bitmap()), Some(slots.clone()));
            let others = set(&others);
            prop_assert_eq!(slots.intersects(&others), others.iter().any(|slot| model.contains(&slot)));
        }
    }
}
