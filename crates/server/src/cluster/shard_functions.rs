//! Gives a new shard the cluster's functions along with its first slots. Clients send FUNCTION LOAD only to nodes with slots, so
//! a node without any has missed them.
//!
//! The source of a migration loads its libraries there as a client would. That works with every kind of target, and the target
//! persists and replicates them as usual.

use std::sync::Arc;
use std::time::Duration;

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_cluster::membership::SlotChange;
use larder_protocol::encode::encode_command;

use super::Request;
use super::host::ClusterHost;
use super::peer::{Peer, PeerError};
use crate::blocking::Waiter;
use crate::system::log::{notice, warning};
use crate::system::threads;

/// How long the target may take to connect, and to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// Whether this node has functions, and `target` is a primary without slots.
fn are_missed_by(server: &dyn ClusterHost, target: NodeId) -> bool {
    if server.node().functions.read(|all| all.libraries().next().is_none()) {
        return false;
    }
    let table = server.cluster().newest_table();
    let is_own = |slot| table.owner(slot).is_some_and(|node| node.id == target);
    table.node(target).is_some_and(|node| !node.is_replica)
        && !(0..).map_while(Slot::new).any(is_own)
}

/// Copies all libraries to `target` if it misses them. A failure does not stop the migration, because the replication user
/// may lack the right to load functions; it is logged.
pub fn copy_if_missed(server: &dyn ClusterHost, target: NodeId) {
    if !are_missed_by(server, target) {
        return;
    }
    match copy(server, target) {
        Ok(()) => notice(&format!("The new shard of node {target} has got this node's functions")),
        Err(error) => warning(&format!(
            "The new shard of node {target} has not got all functions of this node: {error}. Check masterauth, and copy them with FUNCTION DUMP and FUNCTION RESTORE."
        )),
    }
}

/// Hands CLUSTER SETSLOT to the bus thread. If it sends a slot to a new shard, another thread copies the functions first.
pub fn set_slot(
    server: &dyn ClusterHost,
    slot: u16,
    change: SlotChange,
    patience: Duration,
    waiter: Arc<Waiter>,
) {
    let is_own = Slot::new(slot).is_some_and(|slot| server.cluster().table().is_own(slot));
    let target = match &change {
        SlotChange::Migrating(id) if is_own => NodeId::parse(id.as_bytes()),
        _ => None,
    };
    let send = move |server: &dyn ClusterHost| {
        server.cluster().send(Request::SetSlot(slot, change, patience, waiter));
    };
    let target = target.filter(|target| are_missed_by(server, *target));
    let Some((target, shared)) = target.zip(server.myself()) else { return send(server) };
    let send_later = send.clone();
    let started = threads::spawn("functions", move || {
        copy_if_missed(&*shared, target);
        send_later(&*shared);
    });
    if let Err(error) = started {
        warning(&format!(
            "No thread to copy the functions to the new shard of node {target}: {error}"
        ));
        send(server);
    }
}

fn copy(server: &dyn ClusterHost, target: NodeId) -> Result<(), PeerError> {
    let table = server.cluster().newest_table();
    let node = table.node(target).ok_or(PeerError::Connect)?;
    let libraries =
        server.node().functions.read(|all| all.libraries().cloned().collect::<Vec<_>>());
    let loads = libraries.iter().map(|library| {
        let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", library.source()];
        let mut request = Vec::new();
        encode_command(&mut request, &words);
        Some(request)
    });
    let (_, refusal) =
        Peer::to_member(server.node(), node, PATIENCE)?.restore("0", loads.collect())?;
    refusal.map_or(Ok(()), |reason| Err(PeerError::Refused(reason)))
}
