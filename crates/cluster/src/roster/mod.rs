//! The roster: one numbered record that names the primary, the in-sync members and the slots of every shard. A few nodes, the
//! keepers, decide each next roster. No-loss mode rests on it: a reply waits for every member, so any member can take over.
//!
//! [`Agent`] is one node's part in this, and [`Ledger`] counts a primary's acknowledgements. Both are state machines without
//! I/O. This module must never know the bus, sockets or keys: `membership` carries its messages, and the server obeys its
//! [`Orders`].
//!
//! `sim::promises` checks these invariants after every step, and must catch each broken variant in `flaws`:
//!
//! - The keepers of roster n choose roster n+1 by one run of Paxos. Promises and rosters are in nodes.conf before anything
//!   follows from them. A node that has lost that file is another node.
//! - A reply leaves when all members, and all replicas that are proposed as members, have acknowledged what its command saw.
//!   The primary stops waiting for one only when it has learned the roster that drops it.
//! - A member is a node together with a *life*: a random number that it replaces whenever it may have lost data. Only a member
//!   becomes primary, and only in a term that the same process has asked for. Acknowledgements count for one term and one life.
//! - A reply that shows data also needs the lease: 225 ms from the sending of the last beat that all members have answered. A
//!   new primary holds its replies and moves no slot for 250 ms.
//! - A slot moves by one change of both entries, after the target's members have its keys.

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
