//! The snapshot that `larder cluster` takes to carry a node's data across a planned restart. Without save points nothing would
//! replace that file, and a crash months later would bring its stale values back. So the file is marked, and deleted once the
//! data has changed. This module must never delete a snapshot that a user has asked for.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use super::host::DurabilityHost;
use super::save_state::Position;
use super::snapshot_notes;
use crate::config::folder::sync_folder;
use crate::system::log::{notice, warning};

/// The AUX field that marks such a snapshot.
const NOTE: &str = "larder-for-restart";

/// Sets whether the snapshots that begin from now on are marked. Only in the exclusive section.
pub fn request(server: &dyn DurabilityHost, is_requested: bool) {
    server.durability().saves.for_restart.is_requested.store(is_requested, Ordering::Relaxed);
}

/// The name and text of the mark, if a snapshot that begins now gets it.
pub(super) fn note(server: &dyn DurabilityHost) -> Option<(&'static str, String)> {
    let is_requested = server.durability().saves.for_restart.is_requested.load(Ordering::Relaxed);
    (is_requested && server.node().config().save.is_empty()).then(|| (NOTE, "1".to_owned()))
}

/// Puts a new snapshot in the place of the file, which is then no longer deleted.
pub(super) fn replace(server: &dyn DurabilityHost, new: &Path, target: &Path) -> io::Result<()> {
    let mut found_at = server.durability().saves.for_restart.found_at.lock();
    fs::rename(new, target)?;
    *found_at = None;
    Ok(())
}

/// Looks for the mark. Call it after the start has loaded the data, whether from this file or from the AOF.
pub fn look(server: &dyn DurabilityHost) {
    if snapshot_notes::read(server, &server.node().config(), NOTE).is_some() {
        let position = position(server);
        *server.durability().saves.for_restart.found_at.lock() = Some(position);
    }
}

/// Deletes a marked file whose data is out of date. Until then it stays, so that a start with wrong options loses nothing.
pub fn tick(server: &dyn DurabilityHost) {
    let found_at = &server.durability().saves.for_restart.found_at;
    let Some(start) = *found_at.lock() else { return };
    let config = server.node().config();
    // With save points, the file is the node's persistence. An AOF without a base does not replace it yet.
    if !config.save.is_empty()
        || server.durability().aof.status().begins
        || position(server) == start
    {
        return;
    }
    let mut found_at = found_at.lock();
    if found_at.take().is_none() {
        return;
    }
    let name = &config.dbfilename;
    match fs::remove_file(name).and_then(|()| sync_folder(Path::new("."))) {
        Ok(()) => notice(&format!(
            "{name} was saved only for the last restart, and is now out of date and deleted"
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warning(&format!(
            "{name} was saved only for the last restart, but cannot be deleted: {error}. Delete it, or a later start may load stale values"
        )),
    }
}

fn position(server: &dyn DurabilityHost) -> Position {
    server.node().exclusively(|states| {
        (states.iter().map(|state| state.stats.dirty).sum(), server.engine().journal.end())
    })
}
