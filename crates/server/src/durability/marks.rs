//! The marks of followed sources as a part of the data: a note in a snapshot, and a record in the AOF and the replication stream.
//!
//! The record is a PING with an argument, which earlier releases, Redis and Valkey pass over. Such a copy has no marks, and so
//! extends no entry.

use larder_base::SlotSet;
use larder_base::bytes::Malformed;
use larder_commands::Args;
use larder_engine::journal::Scope;
use larder_marks::record::{self, Update};
use larder_protocol::encode::encode_command;
use larder_store::DbIndex;
use larder_store::keyspace::tags::Sources;

use crate::node::Node;
use crate::system::log::warning;

/// The name of the note, and the start of the record's argument.
pub const NOTE: &str = "larder-marks";

/// The node's followed sources.
pub fn sources(node: &Node) -> &Sources {
    node.engine.keyspace.tags().sources()
}

/// The note with all marks, if there are any.
pub fn note(node: &Node) -> Option<Vec<u8>> {
    let all = sources(node).export(&SlotSet::all());
    (!all.is_empty()).then(|| record::encode(&all))
}

/// The record with these encoded updates.
pub fn record_of(updates: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(&mut bytes, &[&b"PING"[..], &[NOTE.as_bytes(), updates].concat()]);
    bytes
}

/// The encoded updates in a heartbeat of a stream, if it is a record.
pub fn in_heartbeat(args: Args<'_>) -> Option<&[u8]> {
    args.get(1)?.strip_prefix(NOTE.as_bytes())
}

/// Appends a primary's changes of marks to the journal.
pub fn journal(node: &Node, updates: &[Update]) {
    if node.engine.journal.records_effects() {
        // No read depends on a mark, because the deletions that it confirms come before it.
        let (bytes, db) =
            (record_of(&record::encode(updates)), updates.first().map_or(0, |it| it.db));
        node.engine.journal.append_marked(DbIndex(db), &bytes, &[], Scope::none);
    }
}

/// Sets the marks of a record or a note. If they are unreadable, no mark can be trusted any more.
pub fn replay(node: &Node, updates: &[u8]) {
    match record::decode(updates) {
        Ok(updates) => sources(node).apply(&updates, |_| {}),
        Err(Malformed) => {
            warning(
                "The marks of followed databases are unreadable, so their entries will be loaded again",
            );
            sources(node).clear(|_| true);
        }
    }
}

/// Replaces all marks with those of a snapshot that was loaded completely.
pub fn load(node: &Node, note: Option<&[u8]>) {
    sources(node).clear(|_| true);
    note.into_iter().for_each(|it| replay(node, it));
}
