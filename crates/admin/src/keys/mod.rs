//! What fills a cache: keys, bytes, TTLs and idle times by key prefix, for `larder keys` and the status page.
//!
//! `pattern` turns a name into segments without IDs, `tree` adds up the keys below each prefix, and `rows` chooses what to show.
//! These three do no I/O. `sampling` and `census` get the keys of running servers, with commands that Redis has too.

mod census;
mod figures;
pub(crate) mod lasting;
mod names;
mod pattern;
mod rows;
mod sampling;
#[cfg(test)]
mod tests;
mod tree;
mod unevictable;

pub use census::{Census, Extent, Progress, Request};
pub use figures::{Event, IDLE_BOUNDS, Measured};
pub use names::{name_of, pattern_of, readable, readings};
pub use pattern::{DEPTH_MAX, belongs_to, plain_prefixes, printable};
pub(crate) use rows::whole;
pub use rows::{Breakdown, Row, is_unexplained};
pub use tree::Tree;
