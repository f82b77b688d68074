//! The figures of an index, for FT.INFO and the metrics.

use crate::error::Error;
use crate::wire::{Reader, Writer};

/// The figures of an index on one node, or their sums over several nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Keys in the index, including those that are due and not yet removed.
    pub documents: u64,
    /// Different words and tags of each field.
    pub terms: u64,
    /// Pairs of a document and a word, a tag or a number.
    pub records: u64,
    /// An estimate of the memory of terms and numbers.
    pub posting_bytes: u64,
    /// The memory of vectors and graphs.
    pub vector_bytes: u64,
    /// The memory of the documents' entries.
    pub document_bytes: u64,
    /// Vectors that wait to be linked into their graph.
    pub unlinked: u64,
    /// Writes whose key could not be indexed.
    pub failures: u64,
    /// Queries so far.
    pub uses: u64,
    /// Slots that had keys when the index began to read the existing ones.
    pub slots_to_scan: u64,
    /// Those of them that it has not read yet.
    pub slots_left: u64,
    /// The last key that could not be indexed, and why.
    pub last_failure: Option<(Vec<u8>, String)>,
}

impl Summary {
    fn counters(&mut self) -> [&mut u64; 11] {
        [
            &mut self.documents,
            &mut self.terms,
            &mut self.records,
            &mut self.posting_bytes,
            &mut self.vector_bytes,
            &mut self.document_bytes,
            &mut self.unlinked,
            &mut self.failures,
            &mut self.uses,
            &mut self.slots_to_scan,
            &mut self.slots_left,
        ]
    }

    /// All its memory.
    pub fn bytes(&self) -> u64 {
        self.posting_bytes.saturating_add(self.vector_bytes).saturating_add(self.document_bytes)
    }

    /// The share of the existing keys that are indexed, from 0 to 1.
    pub fn progress(&self) -> f64 {
        1.0 - self.slots_left as f64 / self.slots_to_scan.max(1) as f64
    }

    /// Adds the figures of another node or index.
    pub fn add(&mut self, other: &Summary) {
        let mut other = other.clone();
        for (sum, part) in self.counters().into_iter().zip(other.counters()) {
            *sum = sum.saturating_add(*part);
        }
        self.last_failure = self.last_failure.take().or(other.last_failure);
    }

    /// The form for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.list(self.clone().counters(), |out, counter| out.number(*counter));
        out.list(&self.last_failure, |out, (key, reason)| {
            out.bytes(key);
            out.bytes(reason.as_bytes());
        });
        out.0
    }

    /// Reads what [`Summary::encode`] wrote.
    ///
    /// # Errors
    /// It is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Summary, Error> {
        Reader::whole(bytes, "A shard's summary of the index", |input| {
            let mut summary = Summary::default();
            let counters = input.list(Reader::number)?;
            summary.counters().into_iter().zip(counters).for_each(|(place, it)| *place = it);
            let failure =
                |it: &mut Reader<'_>| Some((it.bytes()?, String::from_utf8(it.bytes()?).ok()?));
            summary.last_failure = input.list(failure)?.pop();
            Some(summary)
        })
    }
}
