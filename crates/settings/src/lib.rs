//! The settings that a cluster, or a server with its replicas, holds as a whole: users, options and further named definitions.
//! This crate decides which values are the newest and when a node may serve. It does not know what a value means, and it has
//! no clock, socket, file or randomness.
//!
//! 1. An entry holds a whole value and a version. A deletion stays as an entry. Merging takes the higher version, so nodes
//!    converge in any order ([`map`]).
//! 2. The map carries the ID of its cluster. Maps with different IDs never merge.
//! 3. Gossip carries only a [`Summary`]. Two nodes exchange maps after both have proved the cluster's secret ([`exchange`]).
//! 4. A change first agrees with the majority of the voters, and succeeds once that majority has stored it. A node that starts
//!    or joins compares with the same majority before it serves. Outside a cluster the primary alone decides ([`Machine`]).
//! 5. A node stores a map ([`file`]) before it applies, announces or confirms it.
//! 6. A map that holds only search indexes is *public*: members exchange it without the secret, unless one is configured. Applications
//!    create indexes in clusters that never got a secret, and any member of the bus can already do more harm by claiming slots.
//!    A public exchange never carries another kind of entry, in either direction.

mod bytes;
pub mod exchange;
pub mod file;
mod machine;
pub mod map;
mod view;

pub use exchange::Secret;
pub use file::Stored;
pub use machine::{
    Access, CHANGE_MS, ChangeError, Host, Machine, Peer, SecretError, Standing, Subject,
};
pub use map::{Digest, Edit, Entry, Key, Kind, Map, NodeName};
pub use view::{Heard, Member, Place, Summary, View};

#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;
