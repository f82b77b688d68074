//! JSON documents: validation, paths and edits. This crate knows no key, no command and no file.
//!
//! A document is kept as *canonical text*: minified, with one spelling for each string and number, and no repeated member
//! name. Only [`parse`] and its relatives accept other input, so all other code scans text without checking it. A large
//! document is a [`Tree`] of pieces of such text. A [`Node`] reads either form.
//!
//! A write has two phases. The first finds the matches of a [`Path`] and collects [`Edits`], and may fail. The second applies
//! all edits in one pass and cannot fail, so a write changes all matches or none.

mod cbor;
mod edit;
mod error;
mod format;
mod merge;
mod node;
mod number;
mod parse;
mod path;
mod scan;
#[cfg(test)]
mod tests;
mod tree;

pub use cbor::from_cbor;
pub use edit::{Change, Edits};
pub use error::Error;
pub use format::Format;
pub use node::pieces::Tree;
pub use node::{Child, Node, Type};
pub use number::Number;
pub use parse::{Parsed, parse, parse_prefix, parse_saved};
pub use path::{Budget, Location, Match, Path};
pub use scan::{quote, unquote};

/// The deepest nesting that a command may create. Redis cannot load a deeper document.
pub const DEPTH_MAX: usize = 127;
