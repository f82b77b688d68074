//! memcached's text, meta and binary protocols, without I/O.
//!
//! A [`Decoder`] turns bytes into [`Request`]s. Each has an [`Action`], which is the same in all three protocols, and a
//! [`Form`], which writes the reply in the client's protocol. An action on an item is an [`Operation`], and its result is an
//! [`Outcome`]. Both can travel to the node that owns the key.

mod binary;
mod counters;
mod decoder;
mod dump;
mod line;
mod meta;
mod meta_reply;
mod number;
mod operation;
mod outcome;
mod packet;
mod progress;
mod reply;
mod request;
#[cfg(test)]
mod tests;
mod text;
mod words;

pub use counters::Counters;
pub use decoder::{Decoder, Protocol};
pub use dump::{DumpFormat, DumpedItem};
pub use number::{deadline, parse_unsigned};
pub use operation::{Operation, Options, Verb};
pub use outcome::{Facts, Outcome, Status};
pub use progress::Limits;
pub use reply::{Failure, Form};
pub use request::{Action, Report, Request};

/// The version of memcached whose commands are served. Clients choose features by it.
pub const VERSION: &str = "1.6.45";
/// The length of the longest key.
pub const KEY_BYTES_MAX: usize = 250;
/// What memcached adds to the key and the value when it checks the size of an item. Flags other than 0 add four bytes more.
pub const ITEM_OVERHEAD_BYTES: usize = 59;
