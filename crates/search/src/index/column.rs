//! The part of an index that belongs to one field, and how a document's value enters and leaves it.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::entry::{self, GAP, Parts};
use super::terms::Dictionary;
use crate::document::Extracted;
use crate::schema::{Field, FieldKind, Schema};
use crate::summary::Summary;
use crate::text::{for_each_word, normal_tag, to_lower};

/// An entry of the tree of numbers, with the tree's unused room.
const NUMBER_BYTES: u64 = 26;

/// The index of one field.
pub(crate) struct Column {
    /// The documents that have the field.
    pub present: RoaringBitmap,
    pub values: Values,
}

pub(crate) enum Values {
    Terms(Dictionary),
    /// Pairs of the code of a number or a place, and a document.
    Numbers(BTreeSet<(u64, u32)>),
    Vectors(Box<larder_vector::Index>),
}

impl Column {
    pub fn new(field: &Field) -> Column {
        let values = match &field.kind {
            FieldKind::Text { stems, .. } => {
                Values::Terms(Dictionary::new(*stems, field.has_suffix_trie))
            }
            FieldKind::Tag { .. } => Values::Terms(Dictionary::new(false, field.has_suffix_trie)),
            FieldKind::Numeric | FieldKind::Geo => Values::Numbers(BTreeSet::new()),
            FieldKind::Vector(options) => Values::Vectors(Box::new(larder_vector::Index::new(
                options.space,
                options.algorithm,
            ))),
        };
        Column { present: RoaringBitmap::new(), values }
    }

    /// Replaces what a document had in the schema's field `at`, and appends the new parts. Returns the number of words.
    pub fn replace(
        &mut self,
        (schema, at): (&Schema, usize),
        doc: u32,
        old: &Parts,
        new: Extracted,
        parts: &mut Vec<(u16, Vec<u8>)>,
    ) -> usize {
        let Some(field) = schema.fields.get(at) else { unreachable!("a column has a field") };
        let is_present = !matches!(new, Extracted::Missing);
        let (mut part, mut words) = (Vec::new(), 0);
        match (&mut self.values, new) {
            (Values::Terms(dictionary), new) => {
                let strings = if let Extracted::Strings(all) = new { all } else { Vec::new() };
                let terms = add_terms(dictionary, schema, field, doc, &strings);
                part.extend(terms.iter().flat_map(|term| term.to_le_bytes()));
                if matches!(field.kind, FieldKind::Text { .. }) {
                    words = terms.iter().filter(|term| **term != GAP).count();
                }
                remove_terms(dictionary, doc, old.terms(at).collect(), terms);
                if let Some(first) = strings.first().filter(|_| field.is_sortable) {
                    let text = if field.sorts_verbatim() { first.clone() } else { to_lower(first) };
                    parts.push((entry::sort_text(at), text));
                }
            }
            (Values::Numbers(tree), new) => {
                old.codes(at).for_each(|code| _ = tree.remove(&(code, doc)));
                if let Extracted::Codes(codes) = new {
                    part.extend(codes.iter().flat_map(|code| code.to_le_bytes()));
                    tree.extend(codes.iter().filter(|_| field.is_indexed).map(|code| (*code, doc)));
                }
            }
            (Values::Vectors(vectors), Extracted::Vector(vector)) => vectors.insert(doc, &vector),
            (Values::Vectors(vectors), _) => _ = vectors.remove(doc),
        }
        if !part.is_empty() {
            parts.push((entry::values(at), part));
        }
        if is_present {
            self.present.insert(doc);
        } else {
            self.present.remove(doc);
        }
        words
    }

    pub fn dictionary(&self) -> &Dictionary {
        let Values::Terms(dictionary) = &self.values else {
            unreachable!("the parser checks types")
        };
        dictionary
    }

    pub fn codes(&self) -> &BTreeSet<(u64, u32)> {
        let Values::Numbers(tree) = &self.values else { unreachable!("the parser checks types") };
        tree
    }

    pub fn vectors(&self) -> &larder_vector::Index {
        let Values::Vectors(vectors) = &self.values else {
            unreachable!("the parser checks types")
        };
        vectors
    }

    pub fn add_to(&self, summary: &mut Summary) {
        match &self.values {
            Values::Terms(dictionary) => {
                summary.terms += dictionary.len() as u64;
                summary.records += dictionary.records as u64;
                summary.posting_bytes += dictionary.bytes() as u64;
            }
            Values::Numbers(tree) => {
                summary.records += tree.len() as u64;
                summary.posting_bytes += tree.len() as u64 * NUMBER_BYTES;
            }
            Values::Vectors(vectors) => {
                summary.vector_bytes += vectors.memory() as u64;
                summary.unlinked += vectors.unlinked() as u64;
            }
        }
    }
}

/// Takes the place of [`Column::replace`] for strings that have not changed.
pub(super) fn keep(
    schema: &Schema,
    at: usize,
    old: &Parts,
    parts: &mut Vec<(u16, Vec<u8>)>,
) -> usize {
    for label in [entry::values(at), entry::sort_text(at)] {
        parts.extend(old.get(label).map(|part| (label, part.to_vec())));
    }
    match schema.fields.get(at) {
        Some(Field { kind: FieldKind::Text { .. }, .. }) => old.terms(at).count(),
        _ => 0,
    }
}

/// Adds the words or tags of a document's values, and returns their numbers in order.
fn add_terms(
    dictionary: &mut Dictionary,
    schema: &Schema,
    field: &Field,
    doc: u32,
    strings: &[Vec<u8>],
) -> Vec<u32> {
    let mut terms = Vec::new();
    for string in strings.iter().filter(|_| field.is_indexed) {
        if let FieldKind::Tag { separator, is_case_sensitive } = field.kind {
            let tags = string.split(|byte| Some(*byte) == separator);
            let tags = tags.map(|tag| normal_tag(tag, is_case_sensitive));
            let wanted = tags.filter(|tag| !tag.is_empty() || field.indexes_empty);
            terms.extend(wanted.map(|tag| dictionary.add(&tag, doc)));
            continue;
        }
        if !terms.is_empty() {
            terms.push(GAP);
        }
        if string.is_empty() && field.indexes_empty {
            terms.push(dictionary.add(b"", doc));
        }
        for_each_word(string, &mut |word| {
            if !schema.is_stop_word(word) {
                terms.push(dictionary.add(word, doc));
            }
        });
    }
    terms
}

/// Removes a document from those of its old terms that it no longer has.
fn remove_terms(dictionary: &mut Dictionary, doc: u32, mut old: Vec<u32>, mut kept: Vec<u32>) {
    if old.is_empty() || old == kept {
        return;
    }
    old.sort_unstable();
    old.dedup();
    kept.sort_unstable();
    for term in old.into_iter().filter(|term| kept.binary_search(term).is_err()) {
        dictionary.remove(term, doc);
    }
}
