//! Finds the documents that match a query, in bounded steps between which the index may change.
//!
//! The query becomes a list of operations on a stack of sets. Each condition narrows the set on top, and cheap conditions come
//! first, so that a costly one often has only a few documents left to look at.
//!
//! The result is exact for the documents that did not change meanwhile, apart from vector ranges. It also has every document that
//! was rewritten, because a value may have moved behind a search. The caller checks those against their entries.

mod lookup;

use std::collections::BTreeMap;
use std::sync::Arc;

use roaring::RoaringBitmap;

use self::lookup::Lookup;
use crate::index::{BLOCK, Index};
use crate::limits::STEP_WORK;
use crate::pattern::Pattern;
use crate::query::{Leaf, Node, Test};

/// The terms of patterns that one query remembers. Scoring compares the texts for further patterns.
const EXPANDED_MAX: usize = 16_384;

/// The terms that patterns were found to stand for. They hold for the documents that have not changed since.
#[derive(Default)]
pub(crate) struct Expansions {
    /// By the address of the leaf, and the field.
    terms: BTreeMap<(usize, usize), Vec<u32>>,
    count: usize,
}

impl Expansions {
    pub fn of(&self, leaf: &Arc<Leaf>, field: usize) -> Option<&Vec<u32>> {
        self.terms.get(&(Arc::as_ptr(leaf).addr(), field))
    }

    fn add(&mut self, leaf: &Arc<Leaf>, field: usize, terms: Vec<u32>) {
        if self.count + terms.len() <= EXPANDED_MAX {
            self.count += terms.len();
            self.terms.insert((Arc::as_ptr(leaf).addr(), field), terms);
        }
    }
}

enum Operation {
    /// Narrows the top set to a condition, which stands under an odd number of negations if `is_negated`.
    Narrow { node: Node, is_negated: bool },
    /// Narrows the top set to a test of one field.
    Test(Arc<Leaf>, usize),
    /// The same, once it has begun.
    Resume(Box<Lookup>),
    /// Narrows the top set to the keys of INKEYS. Those before this position have these documents.
    Keys(usize, RoaringBitmap),
    /// Pushes the set that is this far below the top.
    Copy(usize),
    /// Pops a set, and adds it to the next.
    Unite,
    /// Pops a set, and removes it from the next.
    Subtract,
    /// Pops a set, and puts it in the place of the next.
    Replace,
    /// Adds the documents that were rewritten, from this block on.
    AddRewritten(u32),
}

/// A set on the stack. `None` stands for all documents, which a small result must not pay for copying.
#[derive(Clone)]
struct Set(Option<Arc<RoaringBitmap>>);

impl Set {
    fn of(docs: RoaringBitmap) -> Set {
        Set(Some(Arc::new(docs)))
    }

    fn docs<'a>(&'a self, index: &'a Index) -> &'a RoaringBitmap {
        self.0.as_deref().unwrap_or(&index.live)
    }

    fn docs_mut(&mut self, index: &Index) -> &mut RoaringBitmap {
        Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(index.live.clone())))
    }
}

/// The work of an operation on a whole set, which handles many documents at once.
fn work_of(docs: u64) -> usize {
    4 + usize::try_from(docs / 256).unwrap_or(STEP_WORK)
}

/// A search for candidates that is running.
pub(crate) struct Finder {
    /// The last comes next.
    operations: Vec<Operation>,
    sets: Vec<Set>,
    keys: Arc<[Vec<u8>]>,
    /// The index's clock after which a document counts as rewritten.
    began: u64,
    pub expansions: Expansions,
}

impl Finder {
    pub fn new(filter: &Node, only_keys: Option<Arc<[Vec<u8>]>>, began: u64) -> Finder {
        let mut operations = vec![
            Operation::AddRewritten(0),
            Operation::Narrow { node: filter.clone(), is_negated: false },
        ];
        operations.extend(only_keys.as_ref().map(|_| Operation::Keys(0, RoaringBitmap::new())));
        Finder {
            operations,
            sets: vec![Set(None)],
            keys: only_keys.unwrap_or_default(),
            began,
            expansions: Expansions::default(),
        }
    }

    /// Works for one step, and returns the candidates if it was the last. `near` has the documents that may be within each
    /// vector range, once the ranges have been searched.
    pub fn step(&mut self, index: &Index, near: &[RoaringBitmap]) -> Option<RoaringBitmap> {
        let mut work = 0;
        while work < STEP_WORK {
            let Some(operation) = self.operations.pop() else {
                return Some(std::mem::take(self.pop().docs_mut(index)));
            };
            work += self.run(operation, index, near);
        }
        None
    }

    fn top(&mut self) -> &mut Set {
        self.sets.last_mut().unwrap_or_else(|| unreachable!("the operations are balanced"))
    }

    fn pop(&mut self) -> Set {
        self.sets.pop().unwrap_or_else(|| unreachable!("the operations are balanced"))
    }

    /// Returns the work that it took.
    fn run(&mut self, operation: Operation, index: &Index, near: &[RoaringBitmap]) -> usize {
        match operation {
            Operation::Narrow { .. } if self.top().docs(index).is_empty() => {}
            Operation::Narrow { node, is_negated } => self.unfold(&node, is_negated, index, near),
            Operation::Test(leaf, field) => return self.test(leaf, field, index),
            Operation::Resume(mut lookup) => {
                let (work, found) = lookup.step(index, self.top().docs(index));
                match found {
                    Some(docs) => {
                        *self.top() = Set::of(docs);
                        lookup.remember_terms(&mut self.expansions);
                    }
                    None => self.operations.push(Operation::Resume(lookup)),
                }
                return work;
            }
            Operation::Keys(at, mut docs) => match self.keys.get(at) {
                Some(key) => {
                    docs.extend(index.number_of(key));
                    self.operations.push(Operation::Keys(at + 1, docs));
                }
                None => *self.top() = Set::of(docs),
            },
            Operation::Copy(depth) => self.sets.extend(self.sets.iter().nth_back(depth).cloned()),
            Operation::Unite => {
                let other = self.pop();
                let (sum, other) = (self.top().docs_mut(index), other.docs(index));
                // A union copies both sides, which would make a long list of IDs quadratic.
                match other.min().filter(|_| other.len() == 1) {
                    Some(only) => _ = sum.insert(only),
                    None => *sum |= other,
                }
                return work_of(other.len());
            }
            Operation::Subtract => {
                let other = self.pop();
                *self.top().docs_mut(index) -= other.docs(index);
                return work_of(self.top().docs(index).len() + other.docs(index).len());
            }
            Operation::Replace => *self.top() = self.pop(),
            Operation::AddRewritten(first) => return self.add_rewritten(first, index),
        }
        1
    }

    /// Replaces a condition by the operations of its parts.
    fn unfold(&mut self, node: &Node, is_negated: bool, index: &Index, near: &[RoaringBitmap]) {
        let narrow = |node: &Node| Operation::Narrow { node: node.clone(), is_negated };
        match node {
            Node::All | Node::Optional(_) => {}
            Node::Weighted(_, inner) => self.operations.push(narrow(inner)),
            Node::And(all) => {
                let mut all: Vec<&Node> = all.iter().collect();
                all.sort_by_cached_key(|inner| expense(inner));
                self.operations.extend(all.into_iter().rev().map(narrow));
            }
            Node::Or(all) => self.any_of(all.iter().map(narrow)),
            Node::Leaf(leaf) => self
                .any_of(leaf.fields.iter().map(|field| Operation::Test(Arc::clone(leaf), *field))),
            Node::Not(inner) => {
                let inner = Operation::Narrow { node: Node::clone(inner), is_negated: !is_negated };
                self.operations.extend([Operation::Subtract, inner, Operation::Copy(0)]);
            }
            // Only a record shows that its vector is within a range, so none can be subtracted yet.
            Node::Within(_) if is_negated => *self.top() = Set::of(RoaringBitmap::new()),
            Node::Within(range) => {
                if let Some(near) = near.get(*range) {
                    *self.top() = Set::of(near & self.top().docs(index));
                }
            }
        }
    }

    fn any_of(&mut self, alternatives: impl ExactSizeIterator<Item = Operation>) {
        if alternatives.len() == 1 {
            return self.operations.extend(alternatives);
        }
        self.sets.push(Set::of(RoaringBitmap::new()));
        self.operations.push(Operation::Replace);
        self.operations
            .extend(alternatives.flat_map(|it| [Operation::Unite, it, Operation::Copy(1)]));
    }

    /// Answers a test from the postings alone, or begins a lookup.
    fn test(&mut self, leaf: Arc<Leaf>, field: usize, index: &Index) -> usize {
        let (column, among) = (index.column(field), self.top().docs(index));
        let postings = |term: &u32| &column.dictionary().term(*term).postings;
        let mut looked_at = 0;
        let mut having = |term: &u32, docs: &RoaringBitmap| {
            looked_at += postings(term).len();
            postings(term).among(docs)
        };
        let (found, needs_lookup) = match &leaf.test {
            Test::Missing => (Some(among - &column.present), false),
            Test::Term(pattern) => match column.dictionary().listed(pattern) {
                Some(terms) => (
                    Some(
                        terms
                            .iter()
                            .map(|term| having(term, among))
                            .reduce(|a, b| a | b)
                            .unwrap_or_default(),
                    ),
                    false,
                ),
                None => (None, true),
            },
            Test::Phrase(words) => {
                let mut terms = column.dictionary().find_all(words).unwrap_or_default();
                terms.sort_by_key(|term| postings(term).len());
                // The three rarest words leave few documents whose order of words must be checked.
                let common =
                    terms.iter().take(3).fold(None, |docs: Option<RoaringBitmap>, term| {
                        Some(having(term, docs.as_ref().unwrap_or(among)))
                    });
                (Some(common.unwrap_or_default()), true)
            }
            Test::Between(_) | Test::Near(_) => (None, true),
        };
        if let Some(found) = found {
            looked_at += found.len();
            *self.top() = Set::of(found);
        }
        if needs_lookup {
            let lookup = Lookup::new(leaf, field, index, self.top().docs(index).len());
            self.operations.push(Operation::Resume(Box::new(lookup)));
        }
        work_of(looked_at)
    }

    fn add_rewritten(&mut self, first: u32, index: &Index) -> usize {
        let (began, mut work) = (self.began, 0);
        if index.last_rewritten <= began {
            return work;
        }
        for (clock, block) in index.rewritten.iter().skip(first as usize).zip(first..) {
            if work >= STEP_WORK {
                self.operations.push(Operation::AddRewritten(block));
                break;
            }
            work += 1;
            if *clock > began {
                work += BLOCK as usize;
                let docs = (0..BLOCK).map(|at| block * BLOCK + at);
                self.top().docs_mut(index).extend(
                    docs.filter(|doc| index.entry(*doc).is_some_and(|it| it.changed > began)),
                );
            }
        }
        work
    }
}

/// Orders the conditions of an intersection: postings, then searches, and negations last, since they leave the most.
fn expense(node: &Node) -> u8 {
    match node {
        Node::All | Node::Optional(_) | Node::Within(_) => 0,
        Node::And(all) | Node::Or(all) => all.iter().map(expense).max().unwrap_or(0),
        Node::Weighted(_, inner) => expense(inner),
        Node::Leaf(leaf) => match &leaf.test {
            Test::Term(Pattern::Exact(_) | Pattern::Stemmed { .. }) | Test::Missing => 0,
            Test::Between(range) if range.start() == range.end() => 1,
            Test::Phrase(_) | Test::Near(_) | Test::Term(Pattern::Prefix(_)) => 2,
            Test::Between(_) => 3,
            Test::Term(_) => 4,
        },
        Node::Not(_) => 5,
    }
}
