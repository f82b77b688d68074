//! The position in a replication history that snapshots and the AOF record beside the data.

use larder_cluster::replication::{Ancestry, Position};
use larder_store::DbIndex;

/// A point of a history, as files and snapshots note it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The history, and how much of it.
    pub position: Position,
    /// The database that its stream is in.
    pub database: DbIndex,
    /// What a cluster node knows about the past of that history.
    pub ancestry: Option<Ancestry>,
}

impl Point {
    /// The AUX field with the ancestry.
    pub(crate) const ANCESTRY: &str = "larder-ancestry";

    /// The point of loaded data, whose files have last recorded this ancestry.
    pub(super) fn loaded(
        position: Position,
        database: DbIndex,
        ancestry: Option<Ancestry>,
    ) -> Point {
        Point { position, database, ancestry: ancestry.and_then(|it| it.applied_to(position)) }
    }

    /// What is written beside the data.
    pub fn notes(&self) -> Vec<(&'static str, String)> {
        let mut notes = vec![
            ("repl-stream-db", self.database.0.to_string()),
            ("repl-id", self.position.id.to_string()),
            ("repl-offset", self.position.offset.to_string()),
        ];
        notes.extend(self.ancestry.map(|it| (Point::ANCESTRY, it.to_string())));
        notes
    }
}
