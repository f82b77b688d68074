//! A query as a tree. Its names are resolved against a schema, and its parameters are filled in.

mod parser;
mod scanner;
mod vectors;

use std::ops::Bound;

use larder_vector::Vector;

pub(crate) use self::parser::{Context, parse};
pub(crate) use self::scanner::{Scanner, bound, unescape};

/// The parsed query string.
pub(crate) struct Query {
    pub filter: Node,
    pub knn: Option<Knn>,
    /// What each [`Node::Within`] refers to.
    pub ranges: Vec<Range>,
}

/// A condition on a document. Fields are positions in the schema.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Node {
    All,
    And(Vec<Node>),
    /// Without alternatives it matches nothing.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and adds to the score where its child matches.
    Optional(Box<Node>),
    /// Multiplies the score of its child.
    Weighted(f64, Box<Node>),
    /// A word in any of some TEXT fields, or a tag.
    Term {
        fields: Vec<usize>,
        pattern: Pattern,
    },
    /// Words that follow each other in one of the fields.
    Phrase {
        fields: Vec<usize>,
        words: Vec<Vec<u8>>,
    },
    Between {
        field: usize,
        range: (Bound<f64>, Bound<f64>),
    },
    Missing {
        field: usize,
    },
    /// The vector range at this position of [`Query::ranges`].
    Within(usize),
}

impl Node {
    pub const NOTHING: Node = Node::Or(Vec::new());
}

/// Which terms a word or a tag of a query stands for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    /// Every word with the same stem.
    Stemmed {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    Prefix(Vec<u8>),
    /// `*` stands for any bytes and `?` for one, unless a backslash precedes them.
    Wildcard(Vec<u8>),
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
