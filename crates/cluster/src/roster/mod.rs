//! The roster: one numbered record that names the primary, the in-sync members and the slots of every shard. A few nodes, the
//! keepers, decide each next roster. No-loss mode rests on it: a reply waits for every member, so any member can take over.
//!
//! [`Agent`] is one node's part in this, and [`Ledger`] counts a primary's acknowledgements. Both are state machines without
//! I/O. This module must never know the bus, sockets or keys: `membership` carries its messages, and the server obeys its
//! [`Orders`].

mod agent;
mod facts;
pub(crate) mod flaws;
mod ledger;
mod message;
mod paxos;
mod placement;
mod record;
mod saved;
#[cfg(test)]
mod tests;
mod words;

pub use agent::{Agent, Output};
pub use facts::{Draft, Facts, Request};
pub use ledger::{Credentials, Ledger, Orders, Permit, Progress, Report};
pub use message::{Message, Objection};
pub use placement::{Candidate, KEEPERS_MIN, place_keepers};
pub use record::{Entry, Member, Mode, Roster, Stamp};
pub use saved::Saved;
