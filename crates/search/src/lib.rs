//! Search without I/O: the definitions of indexes, the indexes themselves, and the queries of the FT commands.
//!
//! The server keeps an [`Index`] up to date with its keys. A [`Request`] runs on it as a [`Job`], in bounded steps, and leaves a
//! [`Partial`]. [`Request::reply`] merges the partial results of all nodes. This crate knows no keyspace, no lock and no clock.

mod aggregate;
mod candidates;
mod cursors;
mod definition;
mod document;
mod error;
mod fields;
mod geo;
mod index;
mod info;
mod job;
pub mod limits;
mod matching;
mod options;
mod partial;
mod pattern;
mod query;
mod reply;
mod request;
mod schema;
mod scoring;
mod summary;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod wire;
mod words;

pub use cursors::{Batch, Cursor, Cursors};
pub use definition::{Change, Definition, RDB_FIELD, Verb};
pub use document::Document;
pub use error::{Error, shown};
pub use index::{Index, Link, Prepared};
pub use info::{InfoScope, write_info, write_name};
pub use job::{Job, Next, Scope};
pub use partial::Partial;
pub use reply::begin_set;
pub use request::{Kind, Request};
pub use schema::{Field, FieldKind, KeyType, Schema, VectorOptions};
pub use summary::Summary;
