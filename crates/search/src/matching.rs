//! A query's conditions, bound to the terms that an index has now.
//!
//! The postings give candidates at a bounded cost. A condition that would take longer, such as a wide numeric range, gives more
//! candidates than match, and each of them is then checked against its entry.

use std::ops::{Bound, RangeBounds};

use larder_base::glob;
use roaring::RoaringBitmap;

use crate::index::entry::Entry;
use crate::index::{Index, Values, ordered};
use crate::query::{Node, Pattern, Query};

/// Terms that one binding may visit to expand prefixes and wildcards.
const EXPANSIONS_MAX: usize = 2048;
/// Numbers and postings that one search for candidates may visit.
const VISITS_MAX: u64 = 32_768;

/// A [`Node`] with term numbers. It is valid until the index changes.
pub(crate) enum Condition {
    All,
    And(Vec<Condition>),
    Or(Vec<Condition>),
    Not(Box<Condition>),
    Optional(Box<Condition>),
    Weighted(f64, Box<Condition>),
    /// One word or tag, in each of its fields.
    Term(Vec<(usize, Terms)>),
    /// The terms of the phrase in each field that has all of them.
    Phrase(Vec<(usize, Vec<u32>)>),
    Between(usize, (Bound<f64>, Bound<f64>)),
    Missing(usize),
    Within(usize),
}

/// The terms of one field that a word stands for.
pub(crate) enum Terms {
    /// Their numbers, sorted.
    These(Vec<u32>),
    /// There are too many to list.
    Like(Pattern),
}

impl Terms {
    pub fn has(&self, index: &Index, field: usize, term: u32) -> bool {
        match self {
            Terms::These(numbers) => numbers.binary_search(&term).is_ok(),
            Terms::Like(pattern) => {
                fits(pattern, &index.column(field).dictionary().term(term).text)
            }
        }
    }

    pub fn occur_in(&self, index: &Index, field: usize, doc: u32, entry: &Entry) -> bool {
        match self {
            Terms::These(numbers) if numbers.len() <= 4 => {
                let dictionary = index.column(field).dictionary();
                numbers.iter().any(|term| dictionary.term(*term).postings.contains(doc))
            }
            _ => entry.parts.terms(field).any(|term| self.has(index, field, term)),
        }
    }
}

fn fits(pattern: &Pattern, text: &[u8]) -> bool {
    match pattern {
        Pattern::Prefix(prefix) => text.starts_with(prefix),
        Pattern::Wildcard(pattern) => glob::matches(pattern, text),
        Pattern::Exact(_) | Pattern::Stemmed { .. } => unreachable!("their terms are listed"),
    }
}

/// Documents among which are all that match.
pub(crate) struct Candidates {
    pub docs: RoaringBitmap,
    /// All of them match.
    pub are_exact: bool,
}

struct Binder<'a> {
    index: &'a Index,
    expansions: usize,
}

impl Binder<'_> {
    fn bind(&mut self, node: &Node) -> Condition {
        match node {
            Node::All => Condition::All,
            Node::And(all) => Condition::And(all.iter().map(|it| self.bind(it)).collect()),
            Node::Or(all) => Condition::Or(all.iter().map(|it| self.bind(it)).collect()),
            Node::Not(inner) => Condition::Not(Box::new(self.bind(inner))),
            Node::Optional(inner) => Condition::Optional(Box::new(self.bind(inner))),
            Node::Weighted(weight, inner) => {
                Condition::Weighted(*weight, Box::new(self.bind(inner)))
            }
            Node::Term { fields, pattern } => {
                Condition::Term(fields.iter().map(|at| (*at, self.terms(*at, pattern))).collect())
            }
            Node::Phrase { fields, words } => {
                let in_field = |at: &usize| {
                    let dictionary = self.index.column(*at).dictionary();
                    Some((*at, words.iter().map(|it| dictionary.find(it)).collect::<Option<_>>()?))
                };
                Condition::Phrase(fields.iter().filter_map(in_field).collect())
            }
            Node::Between { field, range } => Condition::Between(*field, *range),
            Node::Missing { field } => Condition::Missing(*field),
            Node::Within(range) => Condition::Within(*range),
        }
    }

    fn terms(&mut self, field: usize, pattern: &Pattern) -> Terms {
        let dictionary = self.index.column(field).dictionary();
        let prefix: &[u8] = match pattern {
            Pattern::Exact(word) => return Terms::These(Vec::from_iter(dictionary.find(word))),
            Pattern::Stemmed { word, stem } => return Terms::These(dictionary.related(word, stem)),
            Pattern::Prefix(prefix) => prefix,
            Pattern::Wildcard(_) => b"",
        };
        let mut numbers = Vec::new();
        for (text, number) in dictionary.with_prefix(prefix) {
            self.expansions += 1 + text.len() / 64;
            if self.expansions > EXPANSIONS_MAX {
                return Terms::Like(pattern.clone());
            }
            numbers.extend(fits(pattern, text).then_some(number));
        }
        numbers.sort_unstable();
        Terms::These(numbers)
    }
}

impl Condition {
    pub fn new(query: &Query, index: &Index) -> Condition {
        Binder { index, expansions: 0 }.bind(&query.filter)
    }

    /// The number of its nodes, which is about the cost of checking one document.
    pub fn size(&self) -> usize {
        match self {
            Condition::And(all) | Condition::Or(all) => {
                1 + all.iter().map(Condition::size).sum::<usize>()
            }
            Condition::Not(inner) | Condition::Optional(inner) | Condition::Weighted(_, inner) => {
                inner.size()
            }
            Condition::Term(fields) => fields.len(),
            _ => 1,
        }
    }

    /// Whether a document matches. The answer is `None` if it depends on a range that `within` cannot decide.
    pub fn matches(
        &self,
        index: &Index,
        (doc, entry): (u32, &Entry),
        within: &dyn Fn(usize) -> Option<bool>,
    ) -> Option<bool> {
        let of = |inner: &Condition| inner.matches(index, (doc, entry), within);
        let until = |all: &[Condition], decisive: bool| {
            let mut answer = Some(!decisive);
            for inner in all {
                match of(inner) {
                    Some(it) if it == decisive => return Some(decisive),
                    Some(_) => {}
                    None => answer = None,
                }
            }
            answer
        };
        match self {
            Condition::All | Condition::Optional(_) => Some(true),
            Condition::And(all) => until(all, false),
            Condition::Or(all) => until(all, true),
            Condition::Not(inner) => of(inner).map(|it| !it),
            Condition::Weighted(_, inner) => of(inner),
            Condition::Term(fields) => {
                Some(fields.iter().any(|(field, terms)| terms.occur_in(index, *field, doc, entry)))
            }
            Condition::Phrase(fields) => {
                Some(fields.iter().any(|(field, words)| phrase_count(entry, *field, words) > 0))
            }
            Condition::Between(field, range) => {
                Some(entry.parts.numbers(*field).any(|number| range.contains(&number)))
            }
            Condition::Missing(field) => Some(!index.column(*field).present.contains(doc)),
            Condition::Within(range) => within(*range),
        }
    }

    /// `near` has the documents that may be within each of the ranges that were searched so far.
    pub fn candidates(&self, index: &Index, near: &[RoaringBitmap]) -> Candidates {
        self.candidates_within(index, near, &mut 0)
    }

    fn candidates_within(
        &self,
        index: &Index,
        near: &[RoaringBitmap],
        visits: &mut u64,
    ) -> Candidates {
        let exact = |docs| Candidates { docs, are_exact: true };
        let at_most = |docs: &RoaringBitmap| Candidates { docs: docs.clone(), are_exact: false };
        // An operation on bitmaps handles a word of 64 documents at once.
        let charge = |visits: &mut u64, docs: u64| *visits += 1 + docs / 256;
        if *visits > VISITS_MAX {
            return at_most(&index.live);
        }
        let mut sum = exact(RoaringBitmap::new());
        match self {
            Condition::All | Condition::Optional(_) => sum.docs = index.live.clone(),
            Condition::Weighted(_, inner) => return inner.candidates_within(index, near, visits),
            Condition::And(all) | Condition::Or(all) => {
                let is_union = matches!(self, Condition::Or(_));
                for (at, inner) in all.iter().enumerate() {
                    if *visits > VISITS_MAX && at > 0 {
                        return at_most(if is_union { &index.live } else { &sum.docs });
                    }
                    let next = inner.candidates_within(index, near, visits);
                    sum.are_exact &= next.are_exact;
                    if is_union || at == 0 { sum.docs |= next.docs } else { sum.docs &= next.docs }
                }
            }
            Condition::Not(inner) => match inner.candidates_within(index, near, visits) {
                Candidates { docs, are_exact: true } => sum.docs = &index.live - docs,
                _ => sum = at_most(&index.live),
            },
            Condition::Term(fields) => {
                for (field, terms) in fields {
                    let column = index.column(*field);
                    let Terms::These(numbers) = terms else {
                        sum.docs |= &column.present;
                        sum.are_exact = false;
                        continue;
                    };
                    for term in numbers.iter().map(|term| column.dictionary().term(*term)) {
                        charge(visits, term.postings.len());
                        term.postings.add_to(&mut sum.docs);
                    }
                }
            }
            Condition::Phrase(fields) => {
                sum.are_exact = false;
                for (field, words) in fields {
                    let dictionary = index.column(*field).dictionary();
                    let postings = words.iter().map(|term| &dictionary.term(*term).postings);
                    if let Some(rarest) = postings.min_by_key(|it| it.len()) {
                        rarest.add_to(&mut sum.docs);
                    }
                }
            }
            Condition::Between(field, range) => {
                sum = between(index, *field, range, visits)
                    .map_or_else(|| at_most(&index.column(*field).present), exact);
            }
            Condition::Missing(field) => sum.docs = &index.live - &index.column(*field).present,
            Condition::Within(range) => sum = at_most(near.get(*range).unwrap_or(&index.live)),
        }
        charge(visits, sum.docs.len());
        sum
    }
}

/// The documents with a number in a range, unless there are too many to visit.
fn between(
    index: &Index,
    field: usize,
    range: &(Bound<f64>, Bound<f64>),
    visits: &mut u64,
) -> Option<RoaringBitmap> {
    let Values::Numbers(tree) = &index.column(field).values else {
        unreachable!("the parser checks types")
    };
    // No number is NaN, so neither end of the integers is in use.
    let low = match range.0 {
        Bound::Included(number) => ordered(number),
        Bound::Excluded(number) => ordered(number) + 1,
        Bound::Unbounded => 0,
    };
    let high = (Bound::Unbounded, range.1.map(ordered));
    let within = tree.range((low, 0)..).take_while(|(number, _)| high.contains(number));
    // Half of what is left, so that a wide range leaves something for the other conditions.
    let most = usize::try_from(VISITS_MAX.saturating_sub(*visits) / 2).ok()?;
    let mut docs: Vec<u32> = within.take(most).map(|(_, doc)| *doc).collect();
    *visits += docs.len() as u64;
    if docs.len() == most {
        return None;
    }
    docs.sort_unstable();
    Some(docs.into_iter().collect())
}

/// How often the words follow each other in a field.
pub(crate) fn phrase_count(entry: &Entry, field: usize, words: &[u32]) -> usize {
    let is_it = |terms: &&[[u8; 4]]| {
        terms.iter().map(|it| u32::from_le_bytes(*it)).eq(words.iter().copied())
    };
    entry.parts.raw_terms(field).windows(words.len()).filter(is_it).count()
}
