//! How well a document matches the words of a query. Tags, numbers and vectors only filter.

use std::sync::Arc;

use crate::candidates::Expansions;
use crate::error::{Error, shown};
use crate::index::Index;
use crate::matching::Subject;
use crate::query::{Leaf, Node, Test};
use crate::schema::FieldKind;
use crate::words::upper;

/// The usual parameters of Okapi BM25.
const K1: f64 = 1.2;
const B: f64 = 0.75;
/// Up to this many terms of a word are counted in one pass each.
const FEW: usize = 6;
const SIEVE: usize = 2048;

/// The formula of SCORER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25,
    /// The word's share of the document, times its rarity.
    TfIdf,
    /// How often the words occur. Of alternatives, only the best counts.
    DisMax,
    /// The index's SCORE alone.
    DocScore,
}

impl Scorer {
    pub fn parse(name: &[u8]) -> Result<Scorer, Error> {
        match upper(name).as_str() {
            "BM25STD" | "BM25" => Ok(Scorer::Bm25),
            "TFIDF" | "TFIDF.DOCNORM" => Ok(Scorer::TfIdf),
            "DISMAX" => Ok(Scorer::DisMax),
            "DOCSCORE" => Ok(Scorer::DocScore),
            _ => Err(Error::new(format!("No such scorer {}", shown(name)))),
        }
    }
}

/// The words of a query, bound to the terms that an index has now. It holds for the documents that do not change afterwards.
pub(crate) struct Scoring {
    formula: Formula,
    /// `None` if all documents have the same score.
    words: Option<Part>,
}

/// A scorer with the figures of an index.
#[derive(Clone, Copy)]
struct Formula {
    scorer: Scorer,
    documents: f64,
    mean_length: f64,
}

enum Part {
    Sum(Vec<Part>),
    Best(Vec<Part>),
    Times(f64, Box<Part>),
    /// Counts only in the documents that match the condition.
    If(Node, Box<Part>),
    Word(Vec<InField<Terms>>),
    /// The terms in their order, and the sum of their rarities.
    Phrase(Vec<InField<(Vec<u32>, f64)>>),
}

struct InField<T> {
    field: usize,
    weight: f64,
    terms: T,
}

/// The terms that a word stands for, each with its rarity.
enum Terms {
    Few(Vec<(u32, f64)>),
    /// Sorted, with a table that rules out most other numbers by their remainder.
    Many(Vec<(u32, f64)>, Box<[bool; SIEVE]>),
    /// Their texts must be compared with the pattern of this leaf.
    Unlisted(Arc<Leaf>),
}

impl Scoring {
    pub fn new(scorer: Scorer, filter: &Node, index: &Index, expansions: &Expansions) -> Scoring {
        let documents = index.live.len() as f64;
        let formula = Formula { scorer, documents, mean_length: index.length as f64 / documents };
        let binder = Binder { formula, index, expansions };
        Scoring {
            formula,
            words: if scorer == Scorer::DocScore { None } else { binder.bind(filter) },
        }
    }

    pub fn has_words(&self) -> bool {
        self.words.is_some()
    }

    /// The score of a document that matches.
    pub fn score(&self, subject: Subject<'_>) -> f64 {
        subject.index.schema.score
            * self.words.as_ref().map_or(1.0, |words| self.of(words, subject))
    }

    fn of(&self, part: &Part, subject: Subject<'_>) -> f64 {
        match part {
            Part::Sum(all) => all.iter().fold(0.0, |sum, inner| sum + self.of(inner, subject)),
            Part::Best(all) => all.iter().map(|inner| self.of(inner, subject)).fold(0.0, f64::max),
            Part::Times(weight, inner) => weight * self.of(inner, subject),
            Part::If(node, inner) => match self.of(inner, subject) {
                score if score > 0.0 && subject.matches(node, &|_| None) != Some(false) => score,
                _ => 0.0,
            },
            Part::Word(fields) => self.of_word(fields, subject),
            Part::Phrase(fields) => {
                fields.iter().fold(0.0, |sum, InField { field, weight, terms: (terms, rarity) }| {
                    let frequency = weight * subject.entry.parts.phrase_count(*field, terms) as f64;
                    sum + self.formula.score(frequency, *rarity, subject.entry.length)
                })
            }
        }
    }

    /// A word is as rare as the most common of its terms in the document.
    fn of_word(&self, fields: &[InField<Terms>], Subject { index, entry, .. }: Subject<'_>) -> f64 {
        let (mut frequency, mut least) = (0.0, f64::INFINITY);
        for InField { field, weight, terms } in fields {
            let mut add = |count: u32, rarity: f64| {
                if count > 0 {
                    (frequency, least) = (frequency + weight * f64::from(count), least.min(rarity));
                }
            };
            let present = entry.parts.raw_terms(*field).iter().map(|it| u32::from_le_bytes(*it));
            match terms {
                Terms::Few(terms) => {
                    for (term, rarity) in terms {
                        // A sum without a check for overflow is vectorized.
                        add(present.clone().map(|it| u32::from(it == *term)).fold(0, u32::wrapping_add), *rarity);
                    }
                }
                Terms::Many(terms, sieve) => present
                    .filter(|term| sieve.get(*term as usize % SIEVE) == Some(&true))
                    .filter_map(|term| terms.get(terms.binary_search_by_key(&term, |it| it.0).ok()?))
                    .for_each(|(_, rarity)| add(1, *rarity)),
                Terms::Unlisted(leaf) => entry.parts.terms(*field)
                    .map(|term| index.column(*field).dictionary().term(term))
                    .filter(|term| matches!(&leaf.test, Test::Term(pattern) if pattern.fits(&term.text)))
                    .for_each(|term| add(1, self.formula.rarity(term.postings.len()))),
            }
        }
        self.formula.score(frequency, least, entry.length)
    }
}

impl Formula {
    /// The factor of a term that so many documents have.
    fn rarity(self, count: u64) -> f64 {
        let count = count as f64;
        match self.scorer {
            Scorer::Bm25 => (1.0 + (self.documents - count + 0.5) / (count + 0.5)).ln(),
            Scorer::TfIdf => (1.0 + self.documents / count).log2(),
            Scorer::DisMax | Scorer::DocScore => 1.0,
        }
    }

    /// The score of a word that occurs so often in a document of this length.
    fn score(self, frequency: f64, rarity: f64, length: u32) -> f64 {
        if frequency == 0.0 {
            return 0.0;
        }
        let length = f64::from(length);
        rarity
            * match self.scorer {
                Scorer::Bm25 => {
                    frequency * (K1 + 1.0)
                        / (frequency + K1 * (1.0 - B + B * length / self.mean_length))
                }
                Scorer::TfIdf => frequency / length,
                Scorer::DisMax | Scorer::DocScore => frequency,
            }
    }
}

struct Binder<'a> {
    formula: Formula,
    index: &'a Index,
    expansions: &'a Expansions,
}

impl Binder<'_> {
    /// `None` if the condition has no words that score.
    fn bind(&self, node: &Node) -> Option<Part> {
        let each = |all: &[Node], bind: fn(&Self, &Node) -> Option<Part>| {
            Some(all.iter().filter_map(|inner| bind(self, inner)).collect::<Vec<_>>())
                .filter(|parts| !parts.is_empty())
        };
        match node {
            Node::And(all) => each(all, Self::bind).map(Part::Sum),
            Node::Or(all) if self.formula.scorer == Scorer::DisMax => {
                each(all, Self::if_matched).map(Part::Best)
            }
            Node::Or(all) => each(all, Self::if_matched).map(Part::Sum),
            Node::Optional(inner) => self.if_matched(inner),
            Node::Weighted(weight, inner) => {
                Some(Part::Times(*weight, Box::new(self.bind(inner)?)))
            }
            Node::Leaf(leaf) => self.of_leaf(leaf),
            Node::All | Node::Not(_) | Node::Within(_) => None,
        }
    }

    /// Only an intersection can have words in a document that it does not match.
    fn if_matched(&self, node: &Node) -> Option<Part> {
        match node {
            Node::And(_) => Some(Part::If(node.clone(), Box::new(self.bind(node)?))),
            Node::Weighted(weight, inner) => {
                Some(Part::Times(*weight, Box::new(self.if_matched(inner)?)))
            }
            _ => self.bind(node),
        }
    }

    fn of_leaf(&self, leaf: &Arc<Leaf>) -> Option<Part> {
        let dictionary = |field| self.index.column(field).dictionary();
        let rarity =
            |field, term| Some(self.formula.rarity(dictionary(field).get(term)?.postings.len()));
        match &leaf.test {
            Test::Term(pattern) => self
                .in_fields(leaf, |field| {
                    let listed = dictionary(field)
                        .listed(pattern)
                        .or_else(|| self.expansions.of(leaf, field).cloned());
                    let Some(listed) = listed else {
                        return Some(Terms::Unlisted(Arc::clone(leaf)));
                    };
                    Terms::new(
                        listed
                            .into_iter()
                            .filter_map(|term| Some((term, rarity(field, term)?)))
                            .collect(),
                    )
                })
                .map(Part::Word),
            Test::Phrase(words) => self
                .in_fields(leaf, |field| {
                    let terms = dictionary(field).find_all(words)?;
                    let sum = terms.iter().filter_map(|term| rarity(field, *term)).sum();
                    Some((terms, sum))
                })
                .map(Part::Phrase),
            Test::Between(_) | Test::Near(_) | Test::Missing => None,
        }
    }

    /// The terms of each field that has any. `None` unless they are TEXT fields.
    fn in_fields<T>(
        &self,
        leaf: &Leaf,
        terms_of: impl Fn(usize) -> Option<T>,
    ) -> Option<Vec<InField<T>>> {
        let mut all = Vec::new();
        for &field in &leaf.fields {
            let FieldKind::Text { weight, .. } = self.index.schema.fields.get(field)?.kind else {
                return None;
            };
            all.extend(terms_of(field).map(|terms| InField { field, weight, terms }));
        }
        (!leaf.fields.is_empty()).then_some(all)
    }
}

impl Terms {
    fn new(mut terms: Vec<(u32, f64)>) -> Option<Terms> {
        if terms.len() <= FEW {
            return (!terms.is_empty()).then_some(Terms::Few(terms));
        }
        terms.sort_unstable_by_key(|(term, _)| *term);
        let mut sieve = Box::new([false; SIEVE]);
        for (term, _) in &terms {
            sieve.get_mut(*term as usize % SIEVE).into_iter().for_each(|is_used| *is_used = true);
        }
        Some(Terms::Many(terms, sieve))
    }
}
