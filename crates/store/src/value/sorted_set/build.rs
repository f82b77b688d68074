//! Building a sorted set from members in any order (a file, another set): a small one is packed at once and looked at
//! once for members that came twice; a big one gets its order once, at the end, instead of by one search through cold
//! memory for each member.

use super::{FormMut, OneWord, Pairs, Scored, SortedSet};
use crate::value::indexed::BulkLoad;
use crate::value::packed::Gathered;
use crate::value::{PACKED_BYTES_MAX, Text, Thresholds};

/// A sorted set that is being built. Dropped, its members are forgotten.
pub struct SortedSetBuilder {
    /// Members with their scores as they came, as long as they fit the small form.
    small: Gathered,
    /// Where the last of them begins, and its score. NaN before the first, which so compares with nothing.
    last: (usize, f64),
    /// Whether they came in the order that they are to have.
    in_order: bool,
    /// Whether they have outgrown the small form.
    is_large: bool,
    /// Empty as long as they fit.
    set: SortedSet,
    /// Takes over the members of `set` once that has the big form.
    bulk: Option<BulkLoad>,
}

impl SortedSetBuilder {
    /// One without members.
    #[must_use]
    pub fn new() -> SortedSetBuilder {
        SortedSetBuilder {
            small: Gathered::default(),
            last: (0, f64::NAN),
            in_order: true,
            is_large: false,
            set: SortedSet::new(),
            bulk: None,
        }
    }

    /// Adds a member. False if it, or another one, was seen to come twice; that may also come to light at the end. The
    /// score must not be NaN.
    #[inline(always)]
    pub fn add(&mut self, member: Text<'_>, score: f64, limits: &Thresholds) -> bool {
        let at = self.small.end();
        let fits =
            |len: usize| len <= limits.zset_value && at.saturating_add(len) <= PACKED_BYTES_MAX;
        let is_small = !self.is_large
            && self.small.count() / 2 < limits.zset_entries
            && (fits(member.len_bound()) || fits(member.len()));
        if !is_small {
            return self.add_large(member, score, limits);
        }
        // The small form has no negative zero.
        let score = score + 0.0;
        if self.last.1 >= score {
            self.check_order(member, score);
        }
        self.last = (at, score);
        self.small.push_key(member);
        self.small.push_score(score);
        true
    }

    /// Notes whether a member follows the last one, although its score is no higher.
    #[inline(never)]
    fn check_order(&mut self, member: Text<'_>, score: f64) {
        let (last_at, last_score) = self.last;
        let last = self.small.as_view().get(last_at);
        self.in_order &= last_score == score
            && last.is_some_and(|last| member.with_bytes(|now| last.cmp_bytes(now).is_lt()));
    }

    #[inline(never)]
    fn add_large(&mut self, member: Text<'_>, score: f64, limits: &Thresholds) -> bool {
        if !std::mem::replace(&mut self.is_large, true) && !self.settle(limits) {
            return false;
        }
        member.with_bytes(|member| self.add_to_set(member, score, limits))
    }

    /// Takes the set out; `None` if a member came twice. The builder can then build another one.
    #[must_use]
    pub fn finish(&mut self, limits: &Thresholds) -> Option<SortedSet> {
        let are_distinct = std::mem::take(&mut self.is_large) || self.settle(limits);
        if let FormMut::Big(scored) = self.set.word.form_mut()
            && let Some(bulk) = self.bulk.take()
        {
            *scored = bulk.finish();
        }
        are_distinct.then_some(std::mem::take(&mut self.set))
    }

    /// Makes a set of what was gathered; false if a member came twice.
    fn settle(&mut self, limits: &Thresholds) -> bool {
        let are_distinct = self.small.are_keys_distinct(2);
        if self.in_order {
            self.set = SortedSet { word: OneWord::small(self.small.pack()) };
        } else {
            let (pairs, mut at) = (Pairs(self.small.as_view()), 0);
            while let Some((member, score, next)) = pairs.next(at) {
                member.with_bytes(|member| self.set.insert(member, score, limits));
                at = next;
            }
        }
        self.small.clear();
        (self.last, self.in_order) = ((0, f64::NAN), true);
        are_distinct
    }

    fn add_to_set(&mut self, member: &[u8], score: f64, limits: &Thresholds) -> bool {
        let FormMut::Big(scored) = self.set.word.form_mut() else {
            let fresh = self.set.score(member).is_none();
            if fresh {
                self.set.insert(member, score, limits);
            }
            return fresh;
        };
        let begin = || BulkLoad::new(std::mem::replace(scored, Scored::new(limits.hasher)));
        self.bulk.get_or_insert_with(begin).add(member, score)
    }
}

impl SortedSet {
    /// The set that inserting these members in turn would give.
    ///
    /// # Panics
    /// If a member comes twice.
    pub fn of_distinct<'m>(
        members: impl IntoIterator<Item = (Text<'m>, f64)>,
        limits: &Thresholds,
    ) -> SortedSet {
        let (mut members, mut builder) = (members.into_iter(), SortedSetBuilder::new());
        if let (0, count @ 1..) = (limits.zset_entries, members.size_hint().0) {
            builder.is_large = true;
            builder.set.enlarge(limits);
            builder.bulk = Some(BulkLoad::with_room(count, limits.hasher));
        }
        let are_added = members.all(|(member, score)| builder.add(member, score, limits));
        let built = builder.finish(limits).filter(|_| are_added);
        built.unwrap_or_else(|| unreachable!("the members are distinct"))
    }
}

impl Default for SortedSetBuilder {
    fn default() -> SortedSetBuilder {
        SortedSetBuilder::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_is_what_members_one_by_one_make(
            mut members in proptest::collection::vec(("(ab|abc|abcdefgh)?[a-c]{0,12}|[0-9]{1,3}", -2i8..3), 0..200),
            small: bool, distinct: bool, sorted: bool,
        ) {
            let limits = Thresholds { zset_entries: if small { 128 } else { 4 }, ..Thresholds::default() };
            if sorted {
                members.sort_by(|(a, one), (b, other)| one.cmp(other).then_with(|| a.cmp(b)));
            }
            let (mut builder, mut one_by_one) = (SortedSetBuilder::new(), SortedSet::new());
            let (mut refused, mut twice) = (false, false);
            for (member, score) in &members {
                let score = if *score == -2 { -0.0 } else { f64::from(*score) };
                let fresh = one_by_one.score(member.as_bytes()).is_none();
                if !fresh && distinct {
                    continue;
                }
                twice |= !fresh;
                refused |= !builder.add(Text::Bytes(member.as_bytes()), score, &limits);
                if fresh {
                    one_by_one.insert(member.as_bytes(), score, &limits);
                }
            }
            let built = builder.finish(&limits);
            prop_assert_eq!(refused || built.is_none(), twice);
            let Some(mut built) = built.filter(|_| !twice) else { return Ok(()) };
            let all = |set: &SortedSet| -> Vec<(Vec<u8>, u64)> {
                set.iter().map(|(member, score)| (member.to_vec(), score.to_bits())).collect()
            };
            prop_assert_eq!(all(&built), all(&one_by_one));
            prop_assert_eq!(built.encoding_name(), one_by_one.encoding_name());
            // It is a tree like any other: it can be changed and asked.
            for (number, (member, _)) in members.iter().enumerate() {
                prop_assert_eq!(built.rank(member.as_bytes()), one_by_one.rank(member.as_bytes()));
                match number % 3 {
                    0 => prop_assert_eq!(built.remove(member.as_bytes()), one_by_one.remove(member.as_bytes())),
                    1 => {
                        built.insert(member.as_bytes(), 7.5, &limits);
                        one_by_one.insert(member.as_bytes(), 7.5, &limits);
                    }
                    _ => {}
                }
            }
            prop_assert_eq!(all(&built), all(&one_by_one));
        }
    }
}
