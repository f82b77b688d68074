//! The number of a database.

/// A logical database, 0..16.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct DbIndex(pub u8);

impl DbIndex {
    /// The hidden database with the stamps and tombstones of regions. Snapshots include it, but nothing in it expires or is
    /// evicted, and [`Keyspace::databases`](crate::Keyspace::databases) does not count it. With 256 databases it is an ordinary one.
    pub const SHADOW: DbIndex = DbIndex(u8::MAX);
}
