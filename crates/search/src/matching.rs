//! Whether one document matches a query, judged by its entry. `candidates` does the same for many documents at once.

use crate::index::Index;
use crate::index::entry::Entry;
use crate::pattern::Pattern;
use crate::query::{Node, Test};

/// Comparing this many terms of a document is quicker than a lookup in the dictionary.
const FEW_TERMS: usize = 8;

/// One document of an index.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub index: &'a Index,
    pub doc: u32,
    pub entry: &'a Entry,
}

impl Subject<'_> {
    /// The answer is `None` if it depends on a vector range that `within` cannot decide.
    pub fn matches(self, node: &Node, within: &dyn Fn(usize) -> Option<bool>) -> Option<bool> {
        let until = |all: &[Node], decisive: bool| {
            let mut answer = Some(!decisive);
            for inner in all {
                match self.matches(inner, within) {
                    Some(it) if it == decisive => return Some(decisive),
                    Some(_) => {}
                    None => answer = None,
                }
            }
            answer
        };
        match node {
            Node::All | Node::Optional(_) => Some(true),
            Node::And(all) => until(all, false),
            Node::Or(all) => until(all, true),
            Node::Not(inner) => self.matches(inner, within).map(|it| !it),
            Node::Weighted(_, inner) => self.matches(inner, within),
            Node::Leaf(leaf) => {
                Some(leaf.fields.iter().any(|field| self.passes(*field, &leaf.test)))
            }
            Node::Within(range) => within(*range),
        }
    }

    pub fn passes(self, field: usize, test: &Test) -> bool {
        let (column, parts) = (self.index.column(field), &self.entry.parts);
        match test {
            Test::Term(pattern) => self.has_term(field, pattern),
            Test::Phrase(words) => column
                .dictionary()
                .find_all(words)
                .is_some_and(|terms| parts.phrase_count(field, &terms) > 0),
            Test::Between(range) => parts.codes(field).any(|code| range.contains(&code)),
            Test::Near(circle) => parts.codes(field).any(|code| circle.contains(code)),
            Test::Missing => !column.present.contains(self.doc),
        }
    }

    fn has_term(self, field: usize, pattern: &Pattern) -> bool {
        let (dictionary, parts) = (self.index.column(field).dictionary(), &self.entry.parts);
        let compares =
            matches!(pattern, Pattern::Exact(_)) && parts.raw_terms(field).len() <= FEW_TERMS;
        if !compares && let Some(terms) = dictionary.listed(pattern) {
            return terms.iter().any(|term| dictionary.term(*term).postings.contains(self.doc));
        }
        parts.terms(field).any(|term| pattern.fits(&dictionary.term(term).text))
    }
}
