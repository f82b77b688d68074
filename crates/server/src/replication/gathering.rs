//! The replicas that wait for a full sync. Those that can share a snapshot are served together (`feeding::sharing`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::Duration;

use larder_cluster::replication::Position;
use larder_persist::rdb::Version;
use parking_lot::Mutex;

use crate::config::Config;
use crate::durability::files::Temporary;
use crate::durability::journal::Reader;
use crate::node::budget::Transfer;
use crate::system::clock::Instant;

/// What a copy must be for a replica: those who agree can share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Recipe {
    pub version: Version,
    /// Straight into the socket; else through a file, whose length is known.
    pub diskless: bool,
    /// For one who wants only what comes after it.
    pub without_data: bool,
    /// For a backup of a region: an ordinary file, without the region's settings and stamps.
    pub without_region: bool,
}

/// A part of a copy.
pub(crate) enum Piece {
    Bytes(Arc<[u8]>),
    /// All of it.
    File(Arc<Temporary>),
    End,
    /// It will not be whole.
    Failed(String),
}

/// The place of a replica in a copy that begins.
pub(crate) struct Ticket {
    /// What the copy is.
    pub position: Position,
    /// Reads the journal from there.
    pub reader: Reader,
    pub pieces: Receiver<Piece>,
    /// Its share of the memory budget, to be kept until the replica has loaded the data.
    pub transfer: Arc<Transfer>,
}

/// A replica that waits.
pub(super) struct SyncRequest {
    pub(super) number: u64,
    pub(super) recipe: Recipe,
    pub(super) is_larder: bool,
    pub(super) since: Instant,
    pub(super) answer: SyncSender<Ticket>,
    pub(super) gone: Arc<AtomicBool>,
}

/// All who wait. Its lock is a leaf.
#[derive(Default)]
pub struct Gathering {
    pub(super) requests: Mutex<Vec<SyncRequest>>,
    pub(super) copies: AtomicUsize,
    pub(super) numbers: AtomicU64,
}

impl Gathering {
    /// Whether a copy is being written.
    pub fn is_copying(&self) -> bool {
        self.copies.load(Ordering::Acquire) > 0
    }

    /// Those whose copy is to begin now; they wait no longer.
    pub(super) fn take_due(&self, config: &Config, now: Instant) -> Vec<SyncRequest> {
        let mut requests = self.requests.lock();
        let Some(first) = requests.first() else { return Vec::new() };
        let (recipe, since) = (first.recipe, first.since);
        let is_along = |request: &SyncRequest| request.recipe == recipe;
        let count = requests.iter().filter(|request| is_along(request)).count();
        let most = config.repl_diskless_sync_max_replicas;
        let delay = Duration::from_secs(config.repl_diskless_sync_delay.into());
        let is_full = most > 0 && count >= most as usize;
        if recipe.diskless && !is_full && now.saturating_duration_since(since) < delay {
            return Vec::new();
        }
        let (due, rest) = requests.drain(..).partition(is_along);
        *requests = rest;
        due
    }

    /// There was no room for their copy: they wait on, before all others.
    pub(super) fn put_back(&self, mut due: Vec<SyncRequest>) {
        let mut requests = self.requests.lock();
        due.retain(|request| !request.gone.load(Ordering::Acquire));
        due.append(&mut requests);
        *requests = due;
    }
}
