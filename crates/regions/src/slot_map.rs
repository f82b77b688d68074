//! A value for each hash slot, stored as runs of equal values. Slots move in ranges, so there are few runs.

use std::ops::RangeInclusive;

use crate::bytes::{Malformed, Reader, put_list, put_varint, read_slot, require};

const LAST: u16 = 16_383;

/// A value for each slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap<T> {
    /// The last slot of each run and its value. Neighbours differ, and the last run ends at `LAST`.
    runs: Vec<(u16, T)>,
}

/// A set of slots.
pub type Slots = SlotMap<bool>;

impl<T: Copy + PartialEq + Default> Default for SlotMap<T> {
    fn default() -> Self {
        SlotMap::filled(T::default())
    }
}

impl<T: Copy + PartialEq + Default> SlotMap<T> {
    /// The same value for every slot.
    pub fn filled(value: T) -> Self {
        SlotMap { runs: vec![(LAST, value)] }
    }

    /// The value of a slot.
    pub fn get(&self, slot: u16) -> T {
        let at = self.runs.partition_point(|(last, _)| *last < slot);
        self.runs.get(at).map_or_else(|| unreachable!("the runs cover every slot"), |run| run.1)
    }

    /// The runs in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = (RangeInclusive<u16>, T)> {
        let firsts = std::iter::once(0).chain(self.runs.iter().map(|(last, _)| last + 1));
        firsts.zip(&self.runs).map(|(first, (last, value))| (first..=*last, *value))
    }

    /// The values of these slots, once per run.
    pub fn values_in(&self, slots: &Slots) -> impl Iterator<Item = T> + use<T> {
        let chosen = self.zip(slots, |value, chosen| chosen.then_some(value));
        chosen.runs.into_iter().filter_map(|(_, value)| value)
    }

    /// Applies a function to every value.
    pub fn map<U: Copy + PartialEq + Default>(&self, convert: impl Fn(T) -> U) -> SlotMap<U> {
        self.zip(self, |value, _| convert(value))
    }

    /// Combines two maps slot by slot.
    pub fn zip<U: Copy, V: Copy + PartialEq + Default>(
        &self,
        other: &SlotMap<U>,
        combine: impl Fn(T, U) -> V,
    ) -> SlotMap<V> {
        let (mut ours, mut theirs) = (self.runs.iter().peekable(), other.runs.iter().peekable());
        let mut result = SlotMap { runs: Vec::new() };
        while let (Some((a_last, a)), Some((b_last, b))) = (ours.peek(), theirs.peek()) {
            let last = *a_last.min(b_last);
            result.push(last, combine(*a, *b));
            ours.next_if(|run| run.0 == last);
            theirs.next_if(|run| run.0 == last);
        }
        result
    }

    /// Gives these slots one value.
    pub fn set(&mut self, slots: &Slots, value: T) {
        *self = self.zip(slots, |old, chosen| if chosen { value } else { old });
    }

    fn push(&mut self, last: u16, value: T) {
        match self.runs.last_mut() {
            Some(run) if run.1 == value => run.0 = last,
            _ => self.runs.push((last, value)),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>, put: impl Fn(&mut Vec<u8>, T)) {
        put_list(out, &self.runs, |out, (last, value)| {
            put_varint(out, u64::from(*last));
            put(out, *value);
        });
    }

    pub(crate) fn decode<'a>(
        input: &mut Reader<'a>,
        value: impl Fn(&mut Reader<'a>) -> Result<T, Malformed>,
    ) -> Result<Self, Malformed> {
        let runs = input.list(|input| Ok((read_slot(input)?, value(input)?)))?;
        require(runs.is_sorted_by(|a, b| a.0 < b.0 && a.1 != b.1))?;
        require(runs.last().is_some_and(|run| run.0 == LAST))?;
        Ok(SlotMap { runs })
    }
}

impl Slots {
    /// The slots of these ranges, which ascend and do not overlap.
    pub fn of_ranges(ranges: impl IntoIterator<Item = RangeInclusive<u16>>) -> Slots {
        let (mut slots, mut next) = (SlotMap { runs: Vec::new() }, 0);
        for range in ranges {
            assert!(next <= *range.start() && *range.end() <= LAST, "slot ranges must ascend");
            if *range.start() > next {
                slots.push(range.start() - 1, false);
            }
            slots.push(*range.end(), true);
            next = range.end() + 1;
        }
        if next <= LAST {
            slots.push(LAST, false);
        }
        slots
    }

    /// The ranges of the set in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> {
        self.runs().filter_map(|(range, chosen)| chosen.then_some(range))
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.ranges().map(|range| range.len()).sum()
    }

    /// Whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.ranges().next().is_none()
    }

    /// The slots that are in both sets.
    #[must_use]
    pub fn and(&self, other: &Slots) -> Slots {
        self.zip(other, |a, b| a && b)
    }

    /// The slots that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Slots) -> Slots {
        self.zip(other, |a, b| a && !b)
    }

    /// Whether a slot is in both sets.
    pub fn overlaps(&self, other: &Slots) -> bool {
        !self.and(other).is_empty()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.encode(out, |out, chosen| out.push(u8::from(chosen)));
    }

    pub(crate) fn read(input: &mut Reader<'_>) -> Result<Slots, Malformed> {
        SlotMap::decode(input, |input| Ok(input.byte()? != 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_combine_slot_by_slot() {
        let (a, b) = (Slots::of_ranges([0..=9, 10..=20, 100..=LAST]), Slots::of_ranges([15..=100]));
        assert_eq!(a.ranges().collect::<Vec<_>>(), [0..=20, 100..=LAST]);
        assert_eq!(a.and(&b), Slots::of_ranges([15..=20, 100..=100]));
        assert_eq!(b.without(&a).len(), 79);
        let mut numbers = SlotMap::filled(1);
        numbers.set(&b, 7);
        assert_eq!([14, 15, 100, 101].map(|slot| numbers.get(slot)), [1, 7, 7, 1]);
        assert_eq!(numbers.values_in(&b).collect::<Vec<_>>(), [7]);
    }
}
