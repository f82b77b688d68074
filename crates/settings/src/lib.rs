//! The settings that a cluster, or a server with its replicas, holds as a whole: users, options and further named definitions.
//! This crate decides which values are the newest and when a node may serve. It does not know what a value means, and it has
//! no clock, socket, file or randomness.
//!
//! 1. An entry holds a whole value and a version. A deletion stays as an entry. Merging takes the higher version, so nodes
//!    converge in any order ([`map`]).
//! 2. The map carries the ID of its cluster. Maps with different IDs never merge.
//! 3. Gossip carries only a [`Summary`]. Two nodes exchange maps after both have proved the cluster's secret ([`exchange`]).
//! 4. A change first agrees with the majority of the voters, and succeeds once that majority has stored it. A node that starts
//!    or joins compares with the same majority. If that does not answer, the node goes by its stored settings ([`Machine`]).
//! 5. A node announces and confirms only what it has stored (`file`). If its disk fails, it still applies newer settings.
//! 6. A map that holds only search indexes is *public*: members exchange it without the secret, unless one is configured. Applications
//!    create indexes in clusters that never got a secret, and any member of the bus can already do more harm by claiming slots.
//!    A public exchange never carries another kind of entry, in either direction.
//! 7. Outside a cluster only the primary takes changes, and a replica never goes back to older settings.
//! 8. A node that knows of settings which it cannot get serves no data, and must not become a primary.

mod bytes;
pub mod exchange;
pub mod file;
mod machine;
pub mod map;
mod view;

pub use exchange::Secret;
pub use file::{Notes, Stored};
pub use machine::{
    Access, CHANGE_MS, ChangeError, Host, Machine, Peer, Policy, SecretError, Standing, Subject,
};
pub use map::{Digest, Edit, Entry, Key, Kind, Map, NodeName};
pub use view::{Heard, Member, Place, Summary, View};

#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;
