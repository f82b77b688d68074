//! The lowest layer: small pure things that every other crate needs.
//!
//! Numbers as Redis reads and writes them, hash slots, glob patterns, hashing, time values, a seeded
//! random generator and the bounds of requests and replies. Nothing here may know a socket, a clock,
//! a file, a keyspace or the wire format.

pub mod address;
pub mod bytes;
pub mod databases;
pub mod geo;
pub mod glob;
pub mod hash;
pub mod key_rule;
pub mod limits;
pub mod modules;
pub mod number;
pub mod release;
pub mod replication;
pub mod rng;
pub mod slot;
pub mod slot_set;
mod slot_table;
pub mod sort;
pub mod time;
pub mod url;

pub use databases::DatabaseSet;
pub use hash::KeyHasher;
pub use rng::Rng;
pub use slot::Slot;
pub use slot_set::{AtomicSlotSet, SlotSet};
pub use slot_table::SlotTable;
pub use time::Millis;
