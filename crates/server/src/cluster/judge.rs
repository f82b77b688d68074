//! Where a blocked client is to go after the routing table has changed. `dispatch::routing` checks new requests.

use larder_base::Slot;
use larder_cluster::routing::{ClusterState, Role, RoutingNode, RoutingTable};
use larder_commands::Flags;
use larder_engine::Engine;
use larder_engine::reporting::Ready;
use larder_store::DbIndex;

use super::host::ClusterHost;
use crate::blocking::Waiter;
use crate::client::rejection::{Redirect, Rejection, Unserved};
use crate::client::session::{PortRole, Session, Via};

pub(crate) const TRY_AGAIN: Rejection = Rejection::Elsewhere(Redirect::Split);
pub(crate) const DOWN: Rejection = Rejection::Unserved(Unserved::Down);
pub(crate) const UNSERVED: Rejection = Rejection::Unserved(Unserved::NoOwner);

/// Sends a client to the owner of its keys. After MOVED, a client with cluster support would send the keys of that slot there in
/// all databases, so in an unsharded one it gets ASK.
pub fn redirect(
    engine: &Engine,
    session: &Session,
    db: DbIndex,
    slot: Slot,
    owner: &RoutingNode,
) -> Rejection {
    match session.via == Via::Direct && engine.keyspace.is_unsharded(db) {
        true => Rejection::ask(slot, owner),
        false => Rejection::moved(slot, owner),
    }
}

/// Judges a client that waits for keys in these slots, after the routing table has changed.
///
/// # Errors
/// Where the client is to go, or that the cluster is down.
pub fn of_waiting(
    server: &dyn ClusterHost,
    session: &Session,
    waiter: &Waiter,
) -> Result<(), Rejection> {
    let table = server.cluster().table();
    // While one shard has all slots, a forwarding client may wait for keys of several.
    let slot_of = |key: &Vec<u8>| server.engine().keyspace.routing_slot_of(waiter.db, key);
    let mut slots = waiter.keys.iter().map(slot_of);
    let Some(slot) = slots.clone().find(|slot| !table.is_own(*slot)).or_else(|| slots.next())
    else {
        return Ok(());
    };
    let writes = waiter.entry.command.flags.has(Flags::WRITE);
    if let ClusterState::Down(_) = table.state {
        return Err(DOWN);
    }
    if table.is_own(slot) || (session.modes.reads_here && !writes && table.is_copied(slot)) {
        return Ok(());
    }
    let is_readable = |key: &Vec<u8>| table.is_copy_readable(slot_of(key));
    if session.port == PortRole::Reader && waiter.keys.iter().all(is_readable) {
        return Ok(());
    }
    // A slot that is taken over is served to those who were sent here.
    if table.role == Role::Primary && table.importing_from(slot).is_some() {
        return Ok(());
    }
    let redirect = |owner| redirect(server.engine(), session, waiter.db, slot, owner);
    Err(table.owner(slot).map_or(UNSERVED, redirect))
}

/// The error for a client that waits for keys of which MIGRATE has moved those in `moved`; `None` if it may go on waiting.
pub fn of_waiting_for_moved(
    table: &RoutingTable,
    waiter: &Waiter,
    moved: &[Ready],
) -> Option<Rejection> {
    let is_moved = |key: &&Vec<u8>| moved.iter().any(|one| one.db == waiter.db && one.key == **key);
    let slot = Slot::of_key(waiter.keys.iter().find(is_moved)?);
    let target = table.migrating_to(slot)?;
    let are_all_moved = waiter.keys.iter().all(|key| is_moved(&key));
    Some(if are_all_moved { Rejection::ask(slot, target) } else { TRY_AGAIN })
}
