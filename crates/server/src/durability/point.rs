//! The position in a replication history that snapshots and the AOF record beside the data.

use larder_cluster::replication::Position;
use larder_store::DbIndex;

/// A point of a history, as files and snapshots note it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The history, and how much of it.
    pub position: Position,
    /// The database that its stream is in.
    pub database: DbIndex,
}

impl Point {
    /// What is written beside the data.
    pub fn notes(&self) -> [(&'static str, String); 3] {
        [
            ("repl-stream-db", self.database.0.to_string()),
            ("repl-id", self.position.id.to_string()),
            ("repl-offset", self.position.offset.to_string()),
        ]
    }
}
