//! The marks of followed sources when slots change their owner. They travel behind the keys, and the former owner drops them.

use larder_base::SlotSet;
use larder_cluster::NodeId;
use larder_commands::Args;
use larder_marks::record::{self, Update};
use larder_protocol::encode::encode_command;
use larder_store::DbIndex;

use super::host::ClusterHost;
use crate::durability::marks::{self, NOTE, sources};

fn is_sharded(server: &dyn ClusterHost, db: u8) -> bool {
    !server.engine().keyspace.is_unsharded(DbIndex(db))
}

/// The message with the marks of these slots, or nothing. It is a sign of life with further words, which earlier releases ignore.
pub fn message(server: &dyn ClusterHost, slots: &SlotSet, target: NodeId) -> Vec<u8> {
    let (mut updates, mut bytes) = (sources(server.node()).export(slots), Vec::new());
    updates.retain(|it| is_sharded(server, it.db));
    let is_larder =
        || server.cluster().core.lock().as_ref().is_some_and(|it| it.takes_key_usage(target));
    if !updates.is_empty() && is_larder() {
        let words =
            [&b"CLUSTER"[..], b"SYNCSLOTS", b"ACK", NOTE.as_bytes(), &record::encode(&updates)];
        encode_command(&mut bytes, &words);
    }
    bytes
}

/// Takes the marks from a sign of life, if it has any. Slots whose marks are unreadable are reset later.
pub fn import(server: &dyn ClusterHost, args: Args<'_>, slots: &SlotSet) {
    let updates = args.get(4).filter(|_| args.is(3, NOTE)).and_then(|it| record::decode(it).ok());
    let own = |it: Update| Update { slots: it.slots.intersection(slots), ..it };
    let updates = updates.into_iter().flatten().filter(|it| is_sharded(server, it.db));
    change(server, &updates.map(own).collect::<Vec<_>>());
}

/// Drops the marks of slots whose keys are about to be deleted.
pub fn forget(server: &dyn ClusterHost, slots: &SlotSet) {
    change(server, &sources(server.node()).removals(slots, |db, _| is_sharded(server, db.0)));
}

fn change(server: &dyn ClusterHost, updates: &[Update]) {
    if updates.is_empty() {
        return;
    }
    // Neither a snapshot nor a change of the role can fall between the change and its record.
    let _applier_state = server.node().applier_state.lock();
    if !server.is_replica() {
        sources(server.node()).apply(updates, |it| marks::journal(server.node(), it));
    }
}
