//! The result of a query on one node, in a form that can travel to the node that replies.

use crate::aggregate::Groups;
use crate::error::Error;
use crate::fields::{Fields, size_of_fields};
use crate::value::Value;
use crate::wire::{Reader, Writer};

/// The first byte of a result, which says that its reducers have their full state.
const FULL: u8 = 2;

/// One node's part of an answer.
#[derive(Debug, Default)]
pub struct Partial {
    /// The number of documents that match. In a pipeline without KNN, the number of rows before any was pruned.
    pub(crate) total: u64,
    pub(crate) rows: Vec<Row>,
    pub(crate) groups: Groups,
}

/// One document of a result, or one tag of FT.TAGVALS.
#[derive(Debug, Default)]
pub(crate) struct Row {
    pub key: Vec<u8>,
    pub score: f64,
    /// The distance to the vector of KNN.
    pub distance: f64,
    /// The value of SORTBY.
    pub sort: Value,
    pub fields: Fields,
}

impl Row {
    pub fn size(&self) -> usize {
        size_of::<Row>() + 2 * (self.key.len() + self.sort.size()) + size_of_fields(&self.fields)
    }
}

impl Partial {
    /// The keys of its rows.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(|row| &*row.key)
    }

    /// The form for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.0.insert(0, FULL);
        out.number(self.total);
        out.list(&self.rows, |out, row| {
            out.bytes(&row.key);
            out.float(row.score);
            out.float(row.distance);
            row.sort.encode(out);
            out.list(&row.fields, |out, (name, value)| {
                out.bytes(name);
                value.encode(out);
            });
        });
        self.groups.encode(&mut out);
        out.0
    }

    /// Reads what [`Partial::encode`] wrote.
    ///
    /// # Errors
    /// It is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Partial, Error> {
        let row = |input: &mut Reader<'_>| {
            Some(Row {
                key: input.bytes()?,
                score: input.float()?,
                distance: input.float()?,
                sort: Value::decode(input)?,
                fields: input.list(|input| Some((input.bytes()?.into(), Value::decode(input)?)))?,
            })
        };
        let marked = bytes.strip_prefix(&[FULL]).unwrap_or_default();
        Reader::whole(marked, "A shard's part of the result", |input| {
            Some(Partial {
                total: input.number()?,
                rows: input.list(row)?,
                groups: Groups::decode(input)?,
            })
        })
    }
}
