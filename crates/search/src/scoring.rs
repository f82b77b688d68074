//! How well a document matches the words of a query. Tags, numbers and vectors only filter.

use crate::error::{Error, shown};
use crate::index::Index;
use crate::index::entry::Entry;
use crate::matching::{Condition, Terms, phrase_count};
use crate::schema::FieldKind;
use crate::words::upper;

/// The usual parameters of Okapi BM25.
const K1: f64 = 1.2;
const B: f64 = 0.75;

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

    /// The score of a document that matches.
    pub fn score(self, condition: &Condition, index: &Index, doc: u32, entry: &Entry) -> f64 {
        let words = match self {
            Scorer::DocScore => 1.0,
            _ => Scoring { scorer: self, index, doc, entry }.of(condition),
        };
        index.schema.score * words
    }
}

/// Whether a condition has words that can add to a score.
pub(crate) fn has_words(condition: &Condition, index: &Index) -> bool {
    match condition {
        Condition::And(all) | Condition::Or(all) => all.iter().any(|it| has_words(it, index)),
        Condition::Optional(inner) | Condition::Weighted(_, inner) => has_words(inner, index),
        Condition::Term(fields) => fields.iter().any(|(field, _)| weight(index, *field).is_some()),
        Condition::Phrase(_) => true,
        _ => false,
    }
}

fn weight(index: &Index, field: usize) -> Option<f64> {
    match index.schema.fields.get(field)?.kind {
        FieldKind::Text { weight, .. } => Some(weight),
        _ => None,
    }
}

struct Scoring<'a> {
    scorer: Scorer,
    index: &'a Index,
    doc: u32,
    entry: &'a Entry,
}

impl Scoring<'_> {
    fn of(&self, condition: &Condition) -> f64 {
        let Scoring { index, doc, entry, .. } = *self;
        let if_matched = |inner: &Condition| match inner.matches(index, (doc, entry), &|_| None) {
            Some(false) => 0.0,
            _ => self.of(inner),
        };
        match condition {
            Condition::And(all) => all.iter().map(|inner| self.of(inner)).sum(),
            Condition::Or(all) if self.scorer == Scorer::DisMax => {
                all.iter().map(if_matched).fold(0.0, f64::max)
            }
            Condition::Or(all) => all.iter().map(if_matched).sum(),
            Condition::Optional(inner) => if_matched(inner),
            Condition::Weighted(weight, inner) => weight * self.of(inner),
            Condition::Term(fields) => self.of_word(fields),
            Condition::Phrase(fields) => {
                let of_field = |(field, words): &(usize, Vec<u32>)| {
                    let count = phrase_count(entry, *field, words) as f64;
                    let frequency = count * weight(index, *field).unwrap_or(0.0);
                    let of_word =
                        |term: &u32| self.formula(frequency, self.documents(*field, *term));
                    words.iter().map(of_word).sum::<f64>()
                };
                fields.iter().map(of_field).sum()
            }
            _ => 0.0,
        }
    }

    fn of_word(&self, fields: &[(usize, Terms)]) -> f64 {
        let Scoring { index, doc, entry, .. } = *self;
        let (mut frequency, mut documents) = (0.0, 0);
        for (field, terms) in fields {
            let Some(weight) = weight(index, *field) else { continue };
            if !terms.occur_in(index, *field, doc, entry) {
                continue;
            }
            for term in entry.parts.terms(*field).filter(|term| terms.has(index, *field, *term)) {
                frequency += weight;
                documents = documents.max(self.documents(*field, term));
            }
        }
        self.formula(frequency, documents)
    }

    fn documents(&self, field: usize, term: u32) -> u64 {
        self.index.column(field).dictionary().term(term).postings.len()
    }

    /// The score of a word that occurs so often here, and in so many documents.
    fn formula(&self, frequency: f64, documents: u64) -> f64 {
        if frequency == 0.0 {
            return 0.0;
        }
        let (all, documents) = (self.index.live.len() as f64, documents as f64);
        let length = f64::from(self.entry.length);
        match self.scorer {
            Scorer::Bm25 => {
                let rarity = (1.0 + (all - documents + 0.5) / (documents + 0.5)).ln();
                let relative_length = length * all / self.index.length as f64;
                rarity * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * relative_length))
            }
            Scorer::TfIdf => frequency / length * (1.0 + all / documents).log2(),
            Scorer::DisMax | Scorer::DocScore => frequency,
        }
    }
}
