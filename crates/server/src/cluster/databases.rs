//! Unsharded databases as the cluster's runtime sees them: keeping slot 0 where their keys are.
//! The list itself belongs to the settings (`server::held_settings::databases`).

use std::time::Duration;

use larder_base::Slot;
use larder_cluster::membership::{Command, SlotChange};
use larder_commands::CommandError;

use super::host::ClusterHost;
use crate::system::clock::Instant;

/// A change of the settings normally reaches all members within a second.
const SPREAD_TIME: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(20);

/// Refuses to move, import or empty slot 0 while a database is unsharded.
///
/// # Errors
/// The reply to the command.
pub fn keep_home(server: &dyn ClusterHost, concerns_home: bool) -> Result<(), CommandError> {
    let unsharded = server.engine().keyspace.unsharded();
    if !concerns_home || unsharded.is_empty() {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "ERR Slot 0 must stay with its shard, which holds the unsharded databases ({unsharded}). Leave that slot out, as 'larder \
         cluster' does"
    )))
}

/// Checks a subcommand of CLUSTER. Slot 0 may get another owner only once its own has failed.
///
/// # Errors
/// The reply to the command.
pub fn check_command(server: &dyn ClusterHost, command: &Command) -> Result<(), CommandError> {
    let table = server.cluster().table();
    let owner = table.owner(Slot::HOME).filter(|node| !node.is_failed).map(|node| node.id);
    let home = Slot::HOME.get();
    let concerns_home = match command {
        Command::SetSlot(slot, SlotChange::Migrating(_) | SlotChange::Importing(_)) => {
            *slot == home
        }
        Command::SetSlot(slot, SlotChange::Node(id)) => {
            *slot == home && owner.is_some_and(|owner| owner.as_str() != id)
        }
        Command::DelSlots(ranges) => owner.is_some() && ranges.iter().any(|it| it.0 == home),
        Command::FlushSlots => table.is_own(Slot::HOME),
        _ => false,
    };
    keep_home(server, concerns_home)?;
    match command {
        Command::SetSlot(_, SlotChange::Migrating(_)) if !server.cluster().has_keepers() => {
            check_members(server).map_err(|reason| CommandError::new(format!("TRYAGAIN {reason}")))
        }
        _ => Ok(()),
    }
}

/// No slot moves until every working member knows the list. One without it would hide or delete unsharded keys with their slots.
fn check_members(server: &dyn ClusterHost) -> Result<(), String> {
    if server.engine().keyspace.unsharded().is_empty() {
        return Ok(());
    }
    if let Some(id) = server.cluster().foreign_member(true) {
        return Err(format!(
            "The node {id} is not known to run Larder, so no slot moves while a database is unsharded. Replace or remove it"
        ));
    }
    server.member_with_other_settings().map_or(Ok(()), |id| {
        Err(format!(
            "The node {} has other settings, and may not know the unsharded databases. 'larder cluster status' names the cure",
            id.escape_ascii()
        ))
    })
}

/// The same for a thread that can wait for a recent change to spread.
///
/// # Errors
/// Why no slot may move.
pub(super) fn await_members(server: &dyn ClusterHost) -> Result<(), String> {
    let began = Instant::now();
    while check_members(server).is_err() && began.elapsed() < SPREAD_TIME {
        std::thread::sleep(LOOK);
    }
    check_members(server)
}

/// Waits until this node can trust its list, because a deletion by an outdated one would lose keys. False if the server ends first.
pub(super) fn await_list(server: &dyn ClusterHost) -> bool {
    let began = Instant::now();
    while !server.has_compared_settings()
        || server.member_with_other_settings().is_some() && began.elapsed() < SPREAD_TIME
    {
        if server.node().is_stopping() {
            return false;
        }
        std::thread::sleep(LOOK);
    }
    true
}

impl super::Cluster {
    /// See [`Core::foreign_member`](larder_cluster::membership::Core::foreign_member).
    pub fn foreign_member(&self, skips_failed: bool) -> Option<larder_cluster::NodeId> {
        self.core.lock().as_ref()?.foreign_member(skips_failed)
    }
}
