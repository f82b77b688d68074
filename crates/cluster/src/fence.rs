//! Decides whether a node may still answer a request. A primary may have been replaced without knowing it, or without having acted
//! on it yet. The server and the simulator both decide here. This module knows no clock: the caller compares the deadline.
//!
//! After a process pause or a partition, a node refuses reads and writes until a majority of primaries has answered. It also
//! withholds the replies to writes that it executed just before.

use std::sync::Arc;

use larder_base::Slot;

use crate::routing::{ClusterState, DownReason, Role, RoutingTable};

/// What a request does with its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It reads keys.
    Read,
    /// It changes keys.
    Write,
    /// It uses a shard channel.
    Channel,
}

/// What is served while the cluster is down.
#[derive(Clone, Copy, Debug, Default)]
pub struct WhenDown {
    /// `cluster-allow-reads-when-down`.
    pub reads: bool,
    /// `cluster-allow-pubsubshard-when-down`.
    pub channels: bool,
}

/// Why a request gets `CLUSTERDOWN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Nothing is served.
    Down,
    /// Only reads are served.
    ReadsOnly,
}

/// The table that decides about `slot`. A new table is installed only after nodes.conf is written, which can take any time. A slot
/// that the `newest` table takes from this node is redirected at once, because its new owner already accepts writes.
#[must_use]
pub fn table_for<'t>(
    installed: &'t Arc<RoutingTable>,
    newest: &'t Arc<RoutingTable>,
    slot: Slot,
) -> &'t Arc<RoutingTable> {
    if installed.is_own(slot) && !newest.is_own(slot) { newest } else { installed }
}

/// Checks the state of the cluster. `expired` says that [`Core::deadline`](crate::membership::Core::deadline) has passed: a primary
/// then behaves as if the cluster were down.
///
/// # Errors
/// The kind of `CLUSTERDOWN` reply.
pub fn check(
    table: &RoutingTable,
    access: Access,
    expired: bool,
    allowed: WhenDown,
) -> Result<(), Refusal> {
    let is_fenced = expired && table.role == Role::Primary;
    match (table.state, access) {
        (ClusterState::Ok, Access::Channel) => Ok(()),
        (ClusterState::Ok, Access::Read | Access::Write) if !is_fenced => Ok(()),
        (ClusterState::Down(_), Access::Channel) if allowed.channels => Ok(()),
        (
            ClusterState::Down(
                DownReason::LostData | DownReason::Unconfirmed | DownReason::Removed,
            ),
            _,
        )
        | (_, Access::Channel) => Err(Refusal::Down),
        (_, Access::Read | Access::Write) if !allowed.reads => Err(Refusal::Down),
        (_, Access::Write) => Err(Refusal::ReadsOnly),
        (_, Access::Read) => Ok(()),
    }
}
