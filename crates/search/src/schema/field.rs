//! One field of a schema, and its options.

use larder_vector::{self as vector, Algorithm, Element, Hnsw, Metric, Space};

use super::KeyType;
use crate::error::{Error, shown};
use crate::limits::NEIGHBOURS_MAX;
use crate::words::{Words, bad, upper};

/// One field of a schema.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The name in the hash, or the path in the JSON document.
    pub identifier: Vec<u8>,
    /// The name in queries.
    pub name: Vec<u8>,
    /// Its type.
    pub kind: FieldKind,
    /// SORTABLE: the index holds the value to sort by.
    pub is_sortable: bool,
    /// UNF: that value keeps its case.
    pub is_unnormalized: bool,
    /// Not NOINDEX: queries can match it.
    pub is_indexed: bool,
    /// INDEXEMPTY: the empty string is a term.
    pub indexes_empty: bool,
    /// INDEXMISSING: `ismissing` may ask for it.
    pub indexes_missing: bool,
    /// WITHSUFFIXTRIE. Suffixes and infixes are then found without a look at every term.
    pub has_suffix_trie: bool,
}

/// The type of a field, with the options of that type.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldKind {
    /// Words.
    Text {
        /// How much a word counts for the score.
        weight: f64,
        /// Not NOSTEM.
        stems: bool,
    },
    /// Whole values.
    Tag {
        /// The byte that splits a value into several tags.
        separator: Option<u8>,
        /// CASESENSITIVE.
        is_case_sensitive: bool,
    },
    /// Numbers.
    Numeric,
    /// Places on the earth.
    Geo,
    /// One vector.
    Vector(VectorOptions),
}

/// The options of a vector field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct VectorOptions {
    /// The type and number of its elements, and the distance.
    pub space: Space,
    /// How neighbours are found.
    pub algorithm: Algorithm,
    /// The candidates of a KNN query in a graph.
    pub ef_runtime: usize,
    /// How far beyond its radius a range query follows a graph.
    pub epsilon: f64,
}

impl FieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl Field {
    pub(super) fn parse(
        identifier: &[u8],
        words: &mut Words<'_>,
        key_type: KeyType,
    ) -> Result<Field, Error> {
        let name = if words.eat("AS") { words.value("AS")? } else { identifier };
        let kind = match words.keyword().unwrap_or_default().0.as_str() {
            "TEXT" => FieldKind::Text { weight: 1.0, stems: true },
            "TAG" => {
                let separator = (key_type == KeyType::Hash).then_some(b',');
                FieldKind::Tag { separator, is_case_sensitive: false }
            }
            "NUMERIC" => FieldKind::Numeric,
            "VECTOR" => FieldKind::Vector(VectorOptions::parse(words)?),
            "GEO" => FieldKind::Geo,
            "GEOSHAPE" => return Err(Error::unsupported("GEOSHAPE fields")),
            _ => return Err(Error::new(format!("Invalid field type for field `{}`", shown(name)))),
        };
        let mut field = Field {
            identifier: identifier.to_vec(),
            name: name.to_vec(),
            kind,
            is_sortable: false,
            is_unnormalized: false,
            is_indexed: true,
            indexes_empty: false,
            indexes_missing: false,
            has_suffix_trie: false,
        };
        loop {
            let mut ahead = *words;
            if !field.read_option(&mut ahead)? {
                // JSON values are sorted as they are, as in Redis.
                field.is_unnormalized |= field.is_sortable && key_type == KeyType::Json;
                return Ok(field);
            }
            *words = ahead;
        }
    }

    /// Whether the value to sort by is the document's own, and not its lower case.
    pub(crate) fn sorts_verbatim(&self) -> bool {
        self.is_unnormalized
            || matches!(
                self.kind,
                FieldKind::Tag { is_case_sensitive: true, .. } | FieldKind::Numeric
            )
    }

    /// Whether the index holds the value to sort by.
    pub(crate) fn has_sort_value(&self) -> bool {
        self.is_sortable && self.kind != FieldKind::Geo || self.kind == FieldKind::Numeric
    }

    /// Returns false if the next word is no option of this field, and so begins the next field.
    fn read_option(&mut self, words: &mut Words<'_>) -> Result<bool, Error> {
        use FieldKind::{Geo, Numeric, Tag, Text};
        match (words.keyword().unwrap_or_default().0.as_str(), &mut self.kind) {
            ("INDEXMISSING", _) => self.indexes_missing = true,
            ("SORTABLE", Text { .. } | Tag { .. } | Numeric | Geo) => self.is_sortable = true,
            ("UNF", _) if self.is_sortable => self.is_unnormalized = true,
            ("NOINDEX", Text { .. } | Tag { .. } | Numeric | Geo) => self.is_indexed = false,
            ("INDEXEMPTY", Text { .. } | Tag { .. }) => self.indexes_empty = true,
            ("WITHSUFFIXTRIE", Text { .. } | Tag { .. }) => self.has_suffix_trie = true,
            ("NOSUFFIXTRIE", Text { .. }) => self.has_suffix_trie = false,
            ("NOSTEM", Text { stems, .. }) => *stems = false,
            ("WEIGHT", Text { weight, .. }) => *weight = words.number("WEIGHT")?.max(0.0),
            ("PHONETIC", Text { .. }) => return Err(Error::unsupported("PHONETIC matching")),
            ("CASESENSITIVE", Tag { is_case_sensitive, .. }) => *is_case_sensitive = true,
            ("SEPARATOR", Tag { separator, .. }) => match words.value("SEPARATOR")? {
                [byte] => *separator = Some(*byte),
                // FT.INFO shows it so for JSON, and tools that copy a definition send that back.
                [] => *separator = None,
                other => {
                    return Err(Error::new(format!(
                        "Tag separator must be a single character. Got `{}`",
                        shown(other)
                    )));
                }
            },
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl VectorOptions {
    fn parse(words: &mut Words<'_>) -> Result<VectorOptions, Error> {
        let name = upper(words.value("vector similarity algorithm")?);
        let is_graph = match name.as_str() {
            "FLAT" => false,
            "HNSW" => true,
            _ => return Err(Error::unsupported(&format!("the vector algorithm {name}"))),
        };
        let (mut element, mut dimensions, mut metric) = (None, None, None);
        let (mut m, mut ef_construction) = (vector::DEFAULT_M, vector::DEFAULT_EF_CONSTRUCTION);
        let (mut ef_runtime, mut epsilon) = (vector::DEFAULT_EF_RUNTIME, vector::DEFAULT_EPSILON);
        let mut list = words.list("vector similarity number of parameters")?;
        while let Some((option, _)) = list.keyword() {
            let what = format!("vector similarity {name} index {option}");
            let unknown = || bad(&what, "Unknown argument");
            match option.as_str() {
                "DIM" => dimensions = Some(list.count(&what)?),
                "TYPE" => {
                    element = Some(Element::from_name(list.value(&what)?).ok_or_else(unknown)?)
                }
                "DISTANCE_METRIC" => {
                    metric = Some(Metric::from_name(list.value(&what)?).ok_or_else(unknown)?)
                }
                "M" if is_graph => m = list.count(&what)?,
                "EF_CONSTRUCTION" if is_graph => ef_construction = list.count(&what)?,
                "EF_RUNTIME" if is_graph => ef_runtime = list.count(&what)?.min(NEIGHBOURS_MAX),
                "EPSILON" if is_graph => epsilon = list.number(&what)?.max(0.0),
                // Hints for allocation. Memory grows on demand.
                "INITIAL_CAP" | "BLOCK_SIZE" => _ = list.count(&what)?,
                _ => return Err(unknown()),
            }
        }
        let missing = |option: &str| {
            Error::new(format!(
                "Missing mandatory parameter: cannot create {name} index without specifying {option} argument"
            ))
        };
        let refused = |error: vector::Error| bad("vector similarity", &error.to_string());
        let space = Space::new(
            element.ok_or_else(|| missing("TYPE"))?,
            dimensions.ok_or_else(|| missing("DIM"))?,
            metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        );
        let graph = Hnsw::new(m, ef_construction).map_err(refused)?;
        let algorithm = if is_graph { Algorithm::Hnsw(graph) } else { Algorithm::Flat };
        Ok(VectorOptions { space: space.map_err(refused)?, algorithm, ef_runtime, epsilon })
    }
}
