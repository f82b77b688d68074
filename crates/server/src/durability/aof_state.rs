//! The state of the AOF that its thread shares with the rest of the server. `aof` runs the thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use larder_persist::folder::Lineage;
use parking_lot::{Condvar, Mutex};

use super::fsync::SyncTimes;
use super::received::Received;
use crate::blocking::Waiter;
use crate::system::clock::Instant;
use crate::system::watchdog::Watchdog;
use std::time::Duration;

/// Bytes that the AOF may lag behind before commands are held back.
pub const LAG_BYTES_MAX: u64 = 64 << 20;

/// A replica with a slower disk goes on, and reports its AOF as incomplete meanwhile.
const ADOPTION_MAX: Duration = Duration::from_secs(2);

/// What others want of the thread.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) on: bool,
    pub(super) rewrite: bool,
    pub(super) ended: bool,
    /// Clients that want the data to be read back.
    pub(super) reloads: Vec<Arc<Waiter>>,
}

/// How the AOF stands; INFO shows it.
#[derive(Clone, Debug)]
pub struct Status {
    /// It is written, or begins to be.
    pub on: bool,
    /// Its first base is not there yet.
    pub begins: bool,
    /// When the rewrite that runs began.
    pub rewriting: Option<Instant>,
    /// One is to begin.
    pub scheduled: bool,
    /// One that failed is to be tried again, when the pause after failures is over.
    pub again: bool,
    /// How long the last one took, in seconds.
    pub last_rewrite_s: Option<u64>,
    /// Whether it succeeded.
    pub last_rewrite_ok: bool,
    /// Rewrites so far.
    pub rewrites: u64,
    /// Failures since the last that succeeded.
    pub failures: u64,
    /// When the last one ended.
    pub rewrite_ended: Option<Instant>,
    /// Bytes of all files.
    pub size: u64,
    /// The same after the last rewrite, or the start.
    pub base_size: u64,
    /// Times that forcing to disk took so long that replies had to wait.
    pub delayed: u64,
    /// Whether a first and a newest AOF have been set aside.
    pub diverged_copies: [bool; 2],
    /// The last failure of the AOF was a full disk.
    pub is_disk_full: bool,
}

impl Status {
    /// Whether the base of a new AOF is being written, or will be as soon as the thread learns of it.
    pub fn awaits_base(&self) -> bool {
        self.begins && (self.rewriting.is_some() || self.last_rewrite_ok)
    }
}

/// The AOF, as other threads see it.
pub struct Aof {
    pub(super) wish: Mutex<Requests>,
    pub(super) bell: Condvar,
    /// The present round of its thread, apart from waits for anything but the disk.
    pub(super) round: Watchdog,
    /// How long the disk takes to sync.
    pub syncs: Arc<SyncTimes>,
    /// The snapshot of the last sync, until the thread takes it.
    pub(super) received: Mutex<Option<Received>>,
    pub(super) status: Mutex<Status>,
    pub(super) thread: Mutex<Option<JoinHandle<()>>>,
    /// While the AOF is off: the count of changes from which on the data has writes that its files lack.
    outdated_from: AtomicU64,
    /// While the AOF is off: the data has grown out of that in its files.
    is_continued: AtomicBool,
    /// The AOF has been turned on, but its files are still those from before.
    pub(super) is_turning_on: AtomicBool,
    /// Held from the last write that the AOF takes until its files have stopped changing. Its holder waits only for the disk.
    pub(super) closing: Mutex<()>,
}

impl Default for Aof {
    fn default() -> Aof {
        let status = Status {
            on: false,
            begins: false,
            rewriting: None,
            scheduled: false,
            again: false,
            last_rewrite_s: None,
            last_rewrite_ok: true,
            rewrites: 0,
            failures: 0,
            rewrite_ended: None,
            size: 0,
            base_size: 0,
            delayed: 0,
            diverged_copies: [false; 2],
            is_disk_full: false,
        };
        Aof {
            wish: Mutex::default(),
            round: Watchdog::default(),
            syncs: Arc::default(),
            received: Mutex::default(),
            bell: Condvar::new(),
            status: Mutex::new(status),
            thread: Mutex::default(),
            outdated_from: AtomicU64::new(1),
            is_continued: AtomicBool::new(false),
            is_turning_on: AtomicBool::new(false),
            closing: Mutex::default(),
        }
    }
}

impl Aof {
    /// How it stands.
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// The AOF has the first `changes` of this process, if it has a base. Call it before anything that may turn the AOF off.
    pub fn note_last_change(&self, changes: u64) {
        if !self.is_turning_on.load(Ordering::Relaxed) {
            let from = if self.status().begins { 0 } else { changes + 1 };
            self.outdated_from.store(from, Ordering::Relaxed);
            self.is_continued.store(true, Ordering::Relaxed);
        }
    }

    /// The data that the start loads has writes which the AOF in the folder lacks, if there is a `lineage`.
    pub(super) fn inherit(&self, lineage: Option<Lineage>) {
        self.outdated_from.store(lineage.map_or(1, |_| 0), Ordering::Relaxed);
        self.is_continued.store(lineage == Some(Lineage::Continues), Ordering::Relaxed);
    }

    /// Whether the data after so many changes has writes that an AOF in the folder would lack.
    pub(super) fn is_outdated(&self, appendonly: bool, changes: u64) -> bool {
        (!appendonly || self.is_turning_on.load(Ordering::Relaxed))
            && changes >= self.outdated_from.load(Ordering::Relaxed)
    }

    /// How such data relates to that AOF.
    pub(super) fn lineage(&self) -> Lineage {
        if self.is_continued.load(Ordering::Relaxed) {
            Lineage::Continues
        } else {
            Lineage::Diverges
        }
    }

    /// The journal starts again. The files on disk hold another history, so the AOF must start again too.
    pub fn begin_anew(&self) {
        self.note(|status| status.begins = status.on);
    }

    /// The journal has just started again from this snapshot. Only in the exclusive section.
    pub fn offer(&self, received: Received) {
        *self.received.lock() = Some(received);
    }

    /// Waits a moment for the thread to adopt that snapshot, so that the replica acknowledges nothing that a kill would undo.
    pub fn await_adoption(&self) {
        let until = Instant::now() + ADOPTION_MAX;
        let is_pending = |status: Status| status.awaits_base() && status.rewriting.is_none();
        while is_pending(self.status()) && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Changes what INFO shows.
    pub(super) fn note(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.status.lock());
    }
}
