//! The dictionary of a TEXT or TAG field: its terms, and for each the documents that have it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::pattern::{Letters, Pattern};
use crate::text::stem;

/// What a term takes besides its text and its postings: entries in the list and the trees, and headers of allocations.
const TERM_BYTES: usize = 104;

/// The documents of one term. Most tags that are identifiers have only one.
pub(crate) enum Postings {
    One(u32),
    Many(Box<RoaringBitmap>),
}

impl Postings {
    pub fn len(&self) -> u64 {
        match self {
            Postings::One(_) => 1,
            Postings::Many(all) => all.len(),
        }
    }

    pub fn contains(&self, doc: u32) -> bool {
        match self {
            Postings::One(only) => *only == doc,
            Postings::Many(all) => all.contains(doc),
        }
    }

    /// The first document that has this number or a higher one.
    pub fn first_from(&self, first: u32) -> Option<u32> {
        match self {
            Postings::One(only) => Some(*only).filter(|only| *only >= first),
            Postings::Many(all) => all.range(first..).next(),
        }
    }

    /// Those of `docs` that have the term.
    pub fn among(&self, docs: &RoaringBitmap) -> RoaringBitmap {
        match self {
            Postings::One(only) => docs.contains(*only).then_some(*only).into_iter().collect(),
            Postings::Many(all) => &**all & docs,
        }
    }
}

pub(crate) struct Term {
    pub text: Arc<[u8]>,
    pub letters: Letters,
    pub postings: Postings,
}

/// Terms have numbers, which are reused after the last document of a term is gone.
#[derive(Default)]
pub(crate) struct Dictionary {
    numbers: BTreeMap<Arc<[u8]>, u32>,
    terms: Vec<Option<Term>>,
    free: Vec<u32>,
    /// The stems that differ from their terms, if the field has stemming.
    stems: Option<BTreeSet<(Vec<u8>, u32)>>,
    /// With WITHSUFFIXTRIE, the terms in which each pair of bytes occurs.
    pairs: Option<BTreeMap<[u8; 2], RoaringBitmap>>,
    text_bytes: usize,
    /// Pairs of a term and a document.
    pub records: usize,
}

impl Dictionary {
    pub fn new(has_stems: bool, has_pairs: bool) -> Dictionary {
        Dictionary {
            stems: has_stems.then(BTreeSet::new),
            pairs: has_pairs.then(BTreeMap::new),
            ..Dictionary::default()
        }
    }

    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        let pair_bytes = self
            .pairs
            .as_ref()
            .map_or(0, |pairs| pairs.len() * TERM_BYTES + self.text_bytes * size_of::<u16>());
        pair_bytes + self.text_bytes + self.len() * TERM_BYTES + self.records * size_of::<u16>()
    }

    pub fn find(&self, text: &[u8]) -> Option<u32> {
        self.numbers.get(text).copied()
    }

    pub fn term(&self, number: u32) -> &Term {
        self.get(number).unwrap_or_else(|| unreachable!("a term stays while a document has it"))
    }

    /// The term that has this number now, if any has.
    pub fn get(&self, number: u32) -> Option<&Term> {
        self.terms.get(number as usize)?.as_ref()
    }

    /// The numbers from `first` on, each with its term unless it is free.
    pub fn numbered_from(&self, first: u32) -> impl Iterator<Item = (u32, Option<&Term>)> {
        (first..u32::MAX)
            .zip(self.terms.get(first as usize..).unwrap_or_default().iter().map(Option::as_ref))
    }

    /// The terms from `first` on, in the order of their bytes.
    pub fn sorted_from(&self, first: &[u8]) -> impl Iterator<Item = (&[u8], u32)> + use<'_> {
        let later = self.numbers.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        later.map(|(text, number)| (&**text, *number))
    }

    /// The numbers of the terms that may contain all these strings, if the dictionary can narrow them down.
    pub fn containing(&self, pieces: &[Vec<u8>]) -> Option<RoaringBitmap> {
        /// Further pairs would hardly exclude more.
        const PAIRS_MAX: usize = 8;
        let (pairs, none) = (self.pairs.as_ref()?, RoaringBitmap::new());
        let wanted = pieces.iter().flat_map(|piece| pairs_of(piece)).take(PAIRS_MAX);
        let mut sets: Vec<_> = wanted.map(|pair| pairs.get(&pair).unwrap_or(&none)).collect();
        sets.sort_by_key(|set| set.len());
        let (rarest, others) = sets.split_first()?;
        Some(others.iter().fold((*rarest).clone(), |common, set| common & *set))
    }

    /// The terms of a pattern, if they can be looked up without a search.
    pub fn listed(&self, pattern: &Pattern) -> Option<Vec<u32>> {
        match pattern {
            Pattern::Exact(word) => Some(Vec::from_iter(self.find(word))),
            Pattern::Stemmed { word, stem } => Some(self.related(word, stem)),
            _ => None,
        }
    }

    /// The terms of a phrase, if all of them exist.
    pub fn find_all(&self, words: &[Vec<u8>]) -> Option<Vec<u32>> {
        words.iter().map(|word| self.find(word)).collect()
    }

    /// The word, and with stemming all terms that have its stem or are that stem.
    fn related(&self, word: &[u8], stem: &[u8]) -> Vec<u32> {
        let mut numbers = Vec::from_iter(self.find(word));
        if let Some(stems) = &self.stems {
            numbers.extend(self.find(stem));
            numbers
                .extend(stems.range((stem.to_vec(), 0)..=(stem.to_vec(), u32::MAX)).map(|it| it.1));
            numbers.sort_unstable();
            numbers.dedup();
        }
        numbers
    }

    /// Notes that a document has a term, and returns the term's number.
    pub fn add(&mut self, text: &[u8], doc: u32) -> u32 {
        let Some(number) = self.find(text) else { return self.add_term(text, doc) };
        let postings = &mut term_mut(&mut self.terms, number).postings;
        self.records += usize::from(!postings.contains(doc));
        match postings {
            Postings::One(only) if *only == doc => {}
            Postings::One(only) => *postings = Postings::Many(Box::new([*only, doc].into())),
            Postings::Many(all) => _ = all.insert(doc),
        }
        number
    }

    fn add_term(&mut self, text: &[u8], doc: u32) -> u32 {
        let text: Arc<[u8]> = text.into();
        let term = Term {
            text: Arc::clone(&text),
            letters: Letters::of(&text),
            postings: Postings::One(doc),
        };
        let number = super::store(&mut self.terms, &mut self.free, term);
        if let Some(stems) = &mut self.stems {
            stems.extend(stem(&text).map(|stem| (stem, number)));
        }
        if let Some(pairs) = &mut self.pairs {
            pairs_of(&text).for_each(|pair| _ = pairs.entry(pair).or_default().insert(number));
        }
        self.text_bytes += text.len();
        self.records += 1;
        self.numbers.insert(text, number);
        number
    }

    /// Notes that a document no longer has a term.
    pub fn remove(&mut self, number: u32, doc: u32) {
        let Term { text, postings, .. } = term_mut(&mut self.terms, number);
        assert!(postings.contains(doc), "the postings and the documents agree");
        self.records -= 1;
        if let Postings::Many(all) = postings {
            all.remove(doc);
            if let Some(only) = all.min().filter(|_| all.len() == 1) {
                *postings = Postings::One(only);
            }
            return;
        }
        self.numbers.remove(&**text);
        self.text_bytes -= text.len();
        if let Some(stems) = &mut self.stems
            && let Some(stem) = stem(text)
        {
            stems.remove(&(stem, number));
        }
        if let Some(pairs) = &mut self.pairs {
            for pair in pairs_of(text) {
                if pairs
                    .get_mut(&pair)
                    .is_some_and(|terms| terms.remove(number) && terms.is_empty())
                {
                    pairs.remove(&pair);
                }
            }
        }
        super::release(&mut self.terms, &mut self.free, number);
        if self.numbers.is_empty() {
            (self.terms, self.free) = (Vec::new(), Vec::new());
        }
    }
}

fn pairs_of(text: &[u8]) -> impl Iterator<Item = [u8; 2]> {
    text.windows(2).filter_map(|pair| pair.try_into().ok())
}

fn term_mut(terms: &mut [Option<Term>], number: u32) -> &mut Term {
    let term = terms.get_mut(number as usize).and_then(Option::as_mut);
    term.unwrap_or_else(|| unreachable!("a term stays while a document has it"))
}
