//! Building a set (from a file). A small one is packed at once, and checked once for members that came twice.

use super::{OneWord, Set};
use crate::value::packed::Gathered;
use crate::value::{PACKED_BYTES_MAX, Text, Thresholds, ints};

/// A set that is being built. Dropped, its members are forgotten. At most one of its three fields has members.
#[derive(Default)]
pub struct SetBuilder {
    /// Members, as long as they are ascending integers that fit the sorted form.
    integers: Vec<i64>,
    /// Members, as long as they fit the packed form; the first of them is no integer.
    small: Gathered,
    /// All other members, which are inserted one by one.
    set: Option<Set>,
}

impl SetBuilder {
    /// Adds a member. False if it, or another one, was seen to come twice; that may also come to light at the end.
    #[inline(always)]
    pub fn add(&mut self, member: Text<'_>, limits: &Thresholds) -> bool {
        self.set.is_none() && self.gather(member, limits) || self.insert(member, limits)
    }

    /// Takes the set out; `None` if a member came twice. The builder can then build another one.
    #[must_use]
    pub fn finish(&mut self) -> Option<Set> {
        if self.set.is_some() {
            return self.set.take();
        }
        if !self.integers.is_empty() {
            let sorted = ints::of_ascending(&self.integers);
            self.integers.clear();
            return Some(Set { word: OneWord::small(sorted) });
        }
        let set = Set { word: OneWord::small(self.small.pack().into_blob()) };
        let are_distinct = self.small.are_keys_distinct(1);
        self.small.clear();
        are_distinct.then_some(set)
    }

    /// Keeps a member for one of the small forms, if it fits.
    #[inline(always)]
    fn gather(&mut self, member: Text<'_>, limits: &Thresholds) -> bool {
        if self.small.count() == 0 {
            if let Some(value) = member.to_i64() {
                let fits = self.integers.len() < limits.set_intset.min(PACKED_BYTES_MAX / 8)
                    && self.integers.last().is_none_or(|last| *last < value);
                if fits {
                    self.integers.push(value);
                }
                return fits;
            }
            if !self.integers.is_empty() {
                return false;
            }
        }
        // `insert` decides the cases that are close to the bound of the packed form.
        let is_short = |len: usize| len <= limits.set_value.min(PACKED_BYTES_MAX / 4);
        let fits = self.small.count() < limits.set_entries
            && (is_short(member.len_bound()) || is_short(member.len()))
            && self.small.end() <= PACKED_BYTES_MAX / 2;
        if fits {
            self.small.push_key(member);
        }
        fits
    }

    #[inline(never)]
    fn insert(&mut self, member: Text<'_>, limits: &Thresholds) -> bool {
        if self.set.is_none() {
            self.set = self.finish();
        }
        self.set.as_mut().is_some_and(|set| member.with_bytes(|member| set.insert(member, limits)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_what_members_one_by_one_make(
            members in proptest::collection::vec("[a-c]{0,4}|[0-9]{1,2}", 0..60), integers in 0u8..10,
            step in proptest::sample::select(vec![-3i64, 0, 7, 9000, 1 << 30]),
            entries in 0usize..70, most in 0usize..9, bytes in 1usize..30, distinct: bool,
        ) {
            let limits = Thresholds {
                set_entries: entries, set_value: bytes, set_intset: most, ..Thresholds::default()
            };
            let (mut builder, mut one_by_one) = (SetBuilder::default(), Set::new());
            let (mut refused, mut twice) = (false, false);
            let first = (0..integers).map(|number| (step * i64::from(number) - 9).to_string());
            for member in first.chain(members) {
                let fresh = one_by_one.insert(member.as_bytes(), &limits);
                if fresh || !distinct {
                    twice |= !fresh;
                    refused |= !builder.add(Text::Bytes(member.as_bytes()), &limits);
                }
            }
            let built = builder.finish();
            prop_assert_eq!(refused || built.is_none(), twice);
            let Some(built) = built.filter(|_| !twice) else { return Ok(()) };
            let all = |set: &Set| -> Vec<Vec<u8>> { set.iter().map(Text::to_vec).collect() };
            prop_assert_eq!(all(&built), all(&one_by_one));
            prop_assert_eq!(built.encoding_name(), one_by_one.encoding_name());
        }
    }
}
