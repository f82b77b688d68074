//! The dictionary of a TEXT or TAG field: its terms, and for each the documents that have it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::text::stem;

/// What a term takes besides its text and its postings: entries in the list and the trees, and headers of allocations.
const TERM_BYTES: usize = 96;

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

    pub fn add_to(&self, sum: &mut RoaringBitmap) {
        match self {
            Postings::One(only) => _ = sum.insert(*only),
            Postings::Many(all) => *sum |= &**all,
        }
    }
}

pub(crate) struct Term {
    pub text: Arc<[u8]>,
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
    text_bytes: usize,
    /// Pairs of a term and a document.
    pub records: usize,
}

impl Dictionary {
    pub fn new(has_stems: bool) -> Dictionary {
        Dictionary { stems: has_stems.then(BTreeSet::new), ..Dictionary::default() }
    }

    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        self.text_bytes + self.len() * TERM_BYTES + self.records * size_of::<u16>()
    }

    pub fn find(&self, text: &[u8]) -> Option<u32> {
        self.numbers.get(text).copied()
    }

    pub fn term(&self, number: u32) -> &Term {
        let term = self.terms.get(number as usize).and_then(Option::as_ref);
        term.unwrap_or_else(|| unreachable!("a term stays while a document has it"))
    }

    /// The terms that begin with `prefix`.
    pub fn with_prefix<'d>(&'d self, prefix: &'d [u8]) -> impl Iterator<Item = (&'d [u8], u32)> {
        let later = self.numbers.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        later.map(|(text, number)| (&**text, *number)).take_while(|it| it.0.starts_with(prefix))
    }

    /// The word, and with stemming all terms that have its stem or are that stem.
    pub fn related(&self, word: &[u8], stem: &[u8]) -> Vec<u32> {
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
        let term = Term { text: Arc::clone(&text), postings: Postings::One(doc) };
        let number = super::store(&mut self.terms, &mut self.free, term);
        if let Some(stems) = &mut self.stems {
            stems.extend(stem(&text).map(|stem| (stem, number)));
        }
        self.text_bytes += text.len();
        self.records += 1;
        self.numbers.insert(text, number);
        number
    }

    /// Notes that a document no longer has a term.
    pub fn remove(&mut self, number: u32, doc: u32) {
        let Term { text, postings } = term_mut(&mut self.terms, number);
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
        super::release(&mut self.terms, &mut self.free, number);
        if self.numbers.is_empty() {
            (self.terms, self.free) = (Vec::new(), Vec::new());
        }
    }
}

fn term_mut(terms: &mut [Option<Term>], number: u32) -> &mut Term {
    let term = terms.get_mut(number as usize).and_then(Option::as_mut);
    term.unwrap_or_else(|| unreachable!("a term stays while a document has it"))
}
