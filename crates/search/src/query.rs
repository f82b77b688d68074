//! A query as a tree. Its names are resolved against a schema, and its parameters are filled in.

mod fields;
mod parser;
mod scanner;
mod terms;
mod vectors;

use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use larder_vector::Vector;

pub(crate) use self::parser::{Context, parse};
pub(crate) use self::scanner::{Scanner, bound, unescape};
use crate::geo::Circle;
use crate::pattern::Pattern;
use crate::value::ordered;

/// The parsed query string.
pub(crate) struct Query {
    pub filter: Node,
    pub knn: Option<Knn>,
    /// What each [`Node::Within`] refers to.
    pub ranges: Vec<Range>,
}

/// A condition on a document. A clone shares its children.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Node {
    All,
    And(Arc<[Node]>),
    /// Without alternatives it matches nothing.
    Or(Arc<[Node]>),
    Not(Arc<Node>),
    /// Matches everything, and adds to the score where its child matches.
    Optional(Arc<Node>),
    /// Multiplies the score of its child.
    Weighted(f64, Arc<Node>),
    Leaf(Arc<Leaf>),
    /// The vector range at this position of [`Query::ranges`].
    Within(usize),
}

/// A test that one of some fields must pass.
#[derive(Debug, PartialEq)]
pub(crate) struct Leaf {
    /// Positions in the schema.
    pub fields: Vec<usize>,
    pub test: Test,
}

/// A condition on one field.
#[derive(Debug, PartialEq)]
pub(crate) enum Test {
    /// A word or a tag.
    Term(Pattern),
    /// Words that follow each other.
    Phrase(Vec<Vec<u8>>),
    /// A number whose [`ordered`] form is in this range.
    Between(RangeInclusive<u64>),
    Near(Circle),
    Missing,
}

impl Node {
    pub fn nothing() -> Node {
        Node::Or(Arc::default())
    }

    pub fn leaf(fields: &[usize], test: Test) -> Node {
        Node::Leaf(Arc::new(Leaf { fields: fields.to_vec(), test }))
    }

    pub fn for_each_leaf(&self, visit: &mut dyn FnMut(&Leaf)) {
        match self {
            Node::And(all) | Node::Or(all) => {
                all.iter().for_each(|inner| inner.for_each_leaf(visit))
            }
            Node::Not(inner) | Node::Optional(inner) | Node::Weighted(_, inner) => {
                inner.for_each_leaf(visit)
            }
            Node::Leaf(leaf) => visit(leaf),
            Node::All | Node::Within(_) => {}
        }
    }
}

impl Test {
    pub fn between(low: Bound<f64>, high: Bound<f64>) -> Test {
        // No number is NaN, so neither end of the integers is in use.
        let code = |bound, inwards: i64, end| match bound {
            Bound::Included(number) => ordered(number),
            Bound::Excluded(number) => ordered(number).saturating_add_signed(inwards),
            Bound::Unbounded => end,
        };
        Test::Between(code(low, 1, 0)..=code(high, -1, u64::MAX))
    }
}

/// A vector of a query, and the field that it is compared with.
pub(crate) struct Target {
    pub field: usize,
    pub vector: Vector,
    /// The name of the distance in results.
    pub distance_name: Option<Vec<u8>>,
}

/// `=>[KNN ...]`
pub(crate) struct Knn {
    pub target: Target,
    pub count: usize,
    pub ef_runtime: usize,
    /// `HYBRID_POLICY ADHOC_BF`: scan, even if there is a graph.
    pub scans: bool,
}

/// `[VECTOR_RANGE ...]`
pub(crate) struct Range {
    pub target: Target,
    pub radius: f64,
    pub epsilon: f64,
}

impl Query {
    /// The vectors to which a document has a distance: those of the ranges, then that of KNN.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        self.ranges.iter().map(|range| &range.target).chain(self.knn.iter().map(|knn| &knn.target))
    }
}
