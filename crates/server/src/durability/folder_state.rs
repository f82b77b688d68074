//! What the server remembers about its data folder. It must never touch a file.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

/// The state that the events of the folder share.
#[derive(Default)]
pub struct DataFolder {
    /// Its lock is held from each look at the folder until the plan is carried out.
    pub(super) restart: Mutex<Restart>,
    /// The start has left an AOF unread.
    pub(super) ignores_aof: AtomicBool,
    /// The snapshot is still the one from which the start has loaded keys.
    pub(super) has_loaded_keys: AtomicBool,
    /// The files and folders with data that was not loaded.
    pub(super) unloaded: Mutex<Vec<String>>,
    /// The folder says that this replica needs a full sync.
    pub(super) needs_sync: AtomicBool,
}

impl DataFolder {
    /// The files and folders with data that was not loaded.
    pub fn unloaded(&self) -> Vec<String> {
        self.unloaded.lock().clone()
    }

    /// Whether the folder says that this replica lacks a write which it could not run.
    pub fn needs_sync(&self) -> bool {
        self.needs_sync.load(Relaxed)
    }
}

/// What is known of the snapshot of a planned restart.
#[derive(Default)]
pub(super) struct Restart {
    /// The node ID in its mark, while there is such a file.
    pub(super) owner: Option<String>,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// There is no such file.
    #[default]
    Absent,
    /// It has just been saved, and the restart is still to come.
    Held,
    /// It has the present data. Each thread looks out for its own first write.
    Current,
    /// The data has changed.
    Outdated,
    /// It is gone, but the folder is not synced yet.
    Unsynced,
}

impl Restart {
    pub(super) fn owner(&self) -> Option<&str> {
        self.owner.as_deref()
    }

    /// The start has found the file of this owner, or none.
    pub(super) fn found(&mut self, owner: Option<String>) {
        self.stage = if owner.is_some() { Stage::Current } else { Stage::Absent };
        self.owner = owner;
    }

    /// A snapshot with this mark, or without one, has replaced the file.
    pub(super) fn saved(&mut self, mark: Option<&str>) {
        self.stage = if mark.is_some() { Stage::Held } else { Stage::Absent };
        self.owner = mark.map(str::to_owned);
    }
}
