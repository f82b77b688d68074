//! One test of one field that may take many steps: a pattern, a phrase, a range of numbers or a circle.
//!
//! A lookup walks the field's terms or numbers. The length of that walk is unknown beforehand. Once it has cost as much as
//! checking the remaining documents one by one, the lookup does that instead, so it takes at most twice the cheaper way.

use std::ops::RangeInclusive;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::{EXPANDED_MAX, Expansions, work_of};
use crate::index::Index;
use crate::index::terms::{Dictionary, Postings, Term};
use crate::limits::STEP_WORK;
use crate::matching::Subject;
use crate::pattern::Pattern;
use crate::query::{Leaf, Test};

/// The work of reaching a document's entry, which is seldom in the cache.
const ENTRY_WORK: usize = 2;
/// So many terms can be ruled out by their letters for one unit of work.
const SIEVED_TOGETHER: u32 = 8;
/// Shorter postings are cheaper to collect and sort than to unite one by one.
const SHORT_POSTINGS: u64 = 128;

pub(super) struct Lookup {
    leaf: Arc<Leaf>,
    field: usize,
    position: Position,
    /// The work that the walk may still take.
    allowance: usize,
    found: Found,
}

/// Where the next step begins.
enum Position {
    /// The ranges of codes that are left. The last comes next, and its first code begins with this document.
    Codes(Vec<RangeInclusive<u64>>, u32),
    /// The terms with a prefix.
    Prefixed { prefix: Vec<u8>, next: Vec<u8> },
    /// The terms with these numbers, from this one on.
    Listed(RoaringBitmap, u32),
    /// All terms, from this number on.
    Terms(u32),
    /// The documents themselves, from this one on.
    Entries(u32),
}

#[derive(Default)]
struct Found {
    docs: RoaringBitmap,
    /// Further documents of this step, in any order.
    loose: Vec<u32>,
    terms: Vec<u32>,
    /// The work of this step, and its limit.
    work: usize,
    work_max: usize,
}

impl Lookup {
    /// A lookup among `count` documents.
    pub fn new(leaf: Arc<Leaf>, field: usize, index: &Index, count: u64) -> Lookup {
        let (column, mut per_document) = (index.column(field), ENTRY_WORK);
        let position = match &leaf.test {
            Test::Between(range) => Position::Codes(vec![range.clone()], 0),
            Test::Near(circle) => Position::Codes(circle.ranges(), 0),
            Test::Term(pattern) => {
                let (dictionary, mut pieces) = (column.dictionary(), pattern.pieces());
                let documents = usize::try_from(column.present.len()).unwrap_or(usize::MAX);
                per_document += pattern.cost() * dictionary.records / documents.max(1);
                match pieces.swap_remove(0) {
                    prefix if !prefix.is_empty() => {
                        Position::Prefixed { next: prefix.clone(), prefix }
                    }
                    _ => dictionary
                        .containing(&pieces)
                        .map_or(Position::Terms(0), |terms| Position::Listed(terms, 0)),
                }
            }
            Test::Phrase(_) | Test::Missing => Position::Entries(0),
        };
        let allowance = per_document.saturating_mul(usize::try_from(count).unwrap_or(usize::MAX));
        Lookup { leaf, field, position, allowance, found: Found::default() }
    }

    /// Returns the work of one step, and after the last step those of `among` that pass the test.
    pub fn step(&mut self, index: &Index, among: &RoaringBitmap) -> (usize, Option<RoaringBitmap>) {
        if self.allowance == 0 && !matches!(self.position, Position::Entries(_)) {
            (self.position, self.found) = (Position::Entries(0), Found::default());
        }
        (self.found.work, self.found.work_max) = (0, self.allowance.min(STEP_WORK));
        let (column, found) = (index.column(self.field), &mut self.found);
        let is_done = match (&mut self.position, &self.leaf.test) {
            (Position::Entries(next), test) => {
                found.check_entries(index, self.field, test, among, next)
            }
            (Position::Codes(ranges, doc), test) => {
                found.walk_codes(index, self.field, test, ranges, doc)
            }
            (position, Test::Term(pattern)) => {
                found.walk_terms(column.dictionary(), pattern, position)
            }
            _ => unreachable!("only a pattern walks terms"),
        };
        found.loose.sort_unstable();
        found.loose.dedup();
        let Ok(loose) = RoaringBitmap::from_sorted_iter(found.loose.drain(..)) else {
            unreachable!("they are sorted")
        };
        found.docs |= loose;
        self.allowance = self.allowance.saturating_sub(found.work);
        (
            found.work + work_of(found.docs.len()),
            is_done.then(|| std::mem::take(&mut found.docs) & among),
        )
    }

    /// Passes on the terms of a pattern, if the lookup has seen them all.
    pub fn remember_terms(self, expansions: &mut Expansions) {
        if !matches!(self.position, Position::Entries(_) | Position::Codes(..)) {
            expansions.add(&self.leaf, self.field, self.found.terms);
        }
    }
}

/// Each walk moves its position on, and returns whether it has reached the end.
impl Found {
    fn is_spent(&self) -> bool {
        self.work >= self.work_max
    }

    fn check_entries(
        &mut self,
        index: &Index,
        field: usize,
        test: &Test,
        among: &RoaringBitmap,
        next: &mut u32,
    ) -> bool {
        let phrase = match test {
            Test::Phrase(words) => index.column(field).dictionary().find_all(words),
            _ => None,
        };
        for doc in among.range(*next..) {
            if self.work >= STEP_WORK {
                *next = doc;
                return false;
            }
            self.work += ENTRY_WORK;
            let Some(entry) = index.entry(doc) else { continue };
            let values = entry.parts.raw_terms(field).len();
            self.work +=
                if let Test::Term(pattern) = test { values * pattern.cost() } else { values / 16 };
            let passes = match &phrase {
                Some(terms) => entry.parts.phrase_count(field, terms) > 0,
                None => Subject { index, doc, entry }.passes(field, test),
            };
            self.loose.extend(passes.then_some(doc));
        }
        true
    }

    fn walk_codes(
        &mut self,
        index: &Index,
        field: usize,
        test: &Test,
        ranges: &mut Vec<RangeInclusive<u64>>,
        next: &mut u32,
    ) -> bool {
        while let Some((low, high)) = ranges.pop().map(RangeInclusive::into_inner) {
            let later = index.column(field).codes().range((low, std::mem::take(next))..);
            for (code, doc) in later.take_while(|(code, _)| *code <= high) {
                if self.is_spent() {
                    ranges.push(*code..=high);
                    *next = *doc;
                    return false;
                }
                self.work += 1;
                if !matches!(test, Test::Near(circle) if !circle.contains(*code)) {
                    self.loose.push(*doc);
                }
            }
            self.work += 1;
        }
        true
    }

    fn walk_terms(
        &mut self,
        dictionary: &Dictionary,
        pattern: &Pattern,
        position: &mut Position,
    ) -> bool {
        match position {
            Position::Prefixed { prefix, next } => {
                let terms =
                    dictionary.sorted_from(next).take_while(|(text, _)| text.starts_with(prefix));
                let left = self.try_terms(
                    pattern,
                    terms.map(|(_, number)| (number, dictionary.get(number))),
                    1,
                );
                left.map(|number| *next = dictionary.term(number).text.to_vec())
            }
            Position::Listed(numbers, next) => {
                let terms = numbers.range(*next..).map(|number| (number, dictionary.get(number)));
                self.try_terms(pattern, terms, 1).map(|number| *next = number)
            }
            Position::Terms(next) => self
                .try_terms(pattern, dictionary.numbered_from(*next), SIEVED_TOGETHER)
                .map(|number| *next = number),
            Position::Codes(..) | Position::Entries(_) => unreachable!("these walk no terms"),
        }
        .is_none()
    }

    /// Adds the documents of the terms that fit. Returns the first term that is left for the next step.
    #[inline]
    fn try_terms<'d>(
        &mut self,
        pattern: &Pattern,
        terms: impl Iterator<Item = (u32, Option<&'d Term>)>,
        terms_per_work: u32,
    ) -> Option<u32> {
        let may_fit = pattern.sieve();
        for (number, term) in terms {
            if self.is_spent() {
                return Some(number);
            }
            self.work += usize::from(number.is_multiple_of(terms_per_work));
            let Some(term) = term.filter(|term| may_fit(term.letters)) else { continue };
            self.work += pattern.cost() + term.text.len() / 64;
            if pattern.fits(&term.text) {
                self.add_term(number, &term.postings);
            }
        }
        None
    }

    fn add_term(&mut self, number: u32, postings: &Postings) {
        // One more than the limit shows that the list is incomplete.
        if self.terms.len() <= EXPANDED_MAX {
            self.terms.push(number);
        }
        let before = self.loose.len();
        match postings {
            Postings::One(only) => self.loose.push(*only),
            Postings::Many(all) if all.len() < SHORT_POSTINGS => self.loose.extend(&**all),
            Postings::Many(all) => {
                self.docs |= &**all;
                self.work += work_of(32 * all.len());
            }
        }
        self.work += self.loose.len() - before;
    }
}
