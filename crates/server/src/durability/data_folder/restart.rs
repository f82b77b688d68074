//! Finds the moment at which the snapshot of a planned restart is out of date. Without save points nothing would replace that file,
//! and a later crash would bring its stale values back.
//!
//! That moment is the first write of a client or of the primary, and comes before its reply. Until then the file stays, so a start
//! with wrong options loses nothing. It also stays while the command that has asked for it may still stop the node.

use larder_persist::disk::Disk;
use larder_persist::folder::Event;

use super::{folder, plan, report};
use crate::durability::folder_state::{Restart, Stage};
use crate::durability::host::DurabilityHost;
use crate::node::client_slots::WorkerState;
use crate::system::log::warning;

/// Whether an operator's command has saved the data, and is about to stop this node. The stop must then save any later writes.
pub fn is_expected(server: &dyn DurabilityHost) -> bool {
    server.durability().folder.restart.lock().stage == Stage::Held
}

/// Counts writes from here on. Call it after the load, and before any client is served.
pub fn begin(server: &dyn DurabilityHost) {
    if server.durability().folder.restart.lock().stage == Stage::Current {
        server.node().exclusively(|states| states.iter_mut().for_each(|state| watch(state)));
    }
}

fn watch(state: &mut WorkerState) {
    state.dirty_at_restart = Some(written(state));
}

fn written(state: &WorkerState) -> u64 {
    state.stats.dirty.wrapping_sub(state.stats.dirty_by_expiry)
}

fn has_written(state: &WorkerState) -> bool {
    state.dirty_at_restart.is_some_and(|dirty| dirty != written(state))
}

/// Call it with a thread's own state, before that thread acknowledges what it has run.
#[inline]
pub fn notice_write(server: &dyn DurabilityHost, state: &mut WorkerState) {
    if has_written(state) {
        state.dirty_at_restart = None;
        outdate(server);
    }
}

#[cold]
fn outdate(server: &dyn DurabilityHost) {
    let mut state = server.durability().folder.restart.lock();
    if state.stage == Stage::Current {
        state.stage = Stage::Outdated;
    }
    // A start prefers the AOF, so no reply has to wait for the disk then.
    if !server.node().config().appendonly {
        retire(server, &mut state);
    }
}

/// Finds the changes that no thread has reported, and does what has had to wait. `has_operator`: a command of `larder cluster` is
/// connected.
pub fn tick(server: &dyn DurabilityHost, has_operator: bool) {
    let restart = &server.durability().folder.restart;
    // A save holds the lock while it waits for the disk.
    let Some(stage) = restart.try_lock().map(|state| state.stage) else { return };
    if stage == Stage::Current || (stage == Stage::Held && !has_operator) {
        server.node().exclusively(|states| {
            let dirty: u64 = states.iter().map(|state| state.stats.dirty).sum();
            let mut state = restart.lock();
            let is_outdated = match state.stage {
                Stage::Held => dirty != server.durability().saves.last().dirty,
                Stage::Current => states.iter().any(|state| has_written(state)),
                Stage::Absent | Stage::Outdated | Stage::Unsynced => return,
            };
            state.stage = if is_outdated { Stage::Outdated } else { Stage::Current };
            states.iter_mut().filter(|_| !is_outdated).for_each(|state| watch(state));
        });
    }
    let Some(mut state) = restart.try_lock() else { return };
    retire(server, &mut state);
    if state.stage == Stage::Unsynced {
        state.stage = Stage::Absent;
        drop(state);
        warn(folder(&server.node().config()).disk.sync_folder());
    }
}

fn retire(server: &dyn DurabilityHost, state: &mut Restart) {
    let config = server.node().config();
    // An AOF without a base does not replace the file yet.
    if state.stage != Stage::Outdated
        || !config.save.is_empty()
        || server.durability().aof.status().begins
    {
        return;
    }
    for step in plan(server, &config, Event::Written, state.owner()).steps {
        warn(report(&config, step, folder(&config).change_names(step, None)));
    }
    *state = Restart { owner: None, stage: Stage::Unsynced };
}

fn warn(outcome: std::io::Result<()>) {
    if let Err(error) = outcome {
        warning(&format!(
            "The snapshot was saved only for the last restart, but cannot be deleted: {error}. Delete it, or a later start may load \
             stale values"
        ));
    }
}
