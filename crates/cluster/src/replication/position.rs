//! A place in a replication history. Offsets of different histories must never be compared.

use larder_base::replication::{Offset, ReplicationId};

/// A point in a named history: what a replica asks to continue from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The history.
    pub id: ReplicationId,
    /// How much of it is held.
    pub offset: Offset,
}
