//! A cut: the data and the journal at one and the same moment, for whoever needs a whole copy and then what
//! happens to it.

use larder_cluster::replication::Offset;
use larder_engine::restrictions::Restriction;
use larder_store::DbIndex;
use larder_store::snapshot::{Busy, Snapshot};

use super::journal::Reader;
use super::region_state;
use crate::node::Node;

/// The restrictions under which the data is worth less than the files that a snapshot would replace.
pub const UNSAVABLE: [Restriction; 2] = [Restriction::Loading, Restriction::Inconsistent];

/// See the head of this file.
pub struct Cut {
    /// The data at the cut.
    pub snapshot: Snapshot,
    /// Where the journal was.
    pub offset: Offset,
    /// The database that the stream is in there; `None`: it selects one before the next effect.
    pub database: Option<DbIndex>,
    /// Reads the journal from the cut on; `None` if nothing is recorded.
    pub reader: Option<Reader>,
}

impl Cut {
    /// Where the journal is when this snapshot begins. Only in the exclusive section.
    pub fn of(server: &Node, mut snapshot: Snapshot) -> Cut {
        note_state(server, &mut snapshot);
        let journal = &server.engine.journal;
        if journal.records_effects() {
            // A reader that begins here knows no database.
            journal.forget_database();
        }
        let offset = journal.end();
        let reader = journal.is_active().then(|| journal.join(offset).ok()).flatten();
        Cut { snapshot, offset, database: journal.database(), reader }
    }
}

/// Makes a cut. Only in the exclusive section.
///
/// # Errors
/// As [`whole`].
pub fn cut(server: &Node) -> Result<Cut, Busy> {
    whole(server).map(|snapshot| Cut::of(server, snapshot))
}

/// Begins a snapshot that is to take the place of what is on disk. Only in the exclusive section.
///
/// # Errors
/// `Busy` if there are as many snapshots already as there can be, or the data is [`UNSAVABLE`].
pub fn whole(server: &Node) -> Result<Snapshot, Busy> {
    if server.engine.restrictions.has_any(UNSAVABLE) {
        return Err(Busy);
    }
    let mut snapshot = server.engine.keyspace.begin_snapshot()?;
    note_state(server, &mut snapshot);
    Ok(snapshot)
}

/// Adds what the writer must take from the moment of the cut, besides the data.
fn note_state(server: &Node, snapshot: &mut Snapshot) {
    snapshot.region_state = region_state::of(server);
    snapshot.marks = super::marks::note(server);
    snapshot.key_delay = server.config().rdb_key_save_delay;
}
