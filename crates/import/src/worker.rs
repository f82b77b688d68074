//! What the worker of a source's shard shares with the others and with the supervisor. It
//! must never decide when a worker starts.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clearance::Clearance;
use crate::fence::Fence;
use crate::plan::Method;
use crate::replay::CommandTable;
use crate::selection::Selection;
use crate::side::{Endpoint, Shape, Shard};
use crate::signs::Signs;
use crate::stop::{Result, Stop};

/// A sleeping worker looks this often whether it is still wanted.
const NAP: Duration = Duration::from_millis(50);
/// Shorter delays add up before a worker sleeps, and so much unused time can be made up for.
const RATE_SLACK: Duration = Duration::from_millis(20);

/// One import, as all its workers see it.
pub struct Job {
    pub source: Endpoint,
    pub target: Endpoint,
    pub selection: Selection,
    pub commands: CommandTable,
    pub follows: bool,
    pub allows_eviction: bool,
    pub rate: Option<Rate>,
    /// The number of workers at the start.
    pub workers: usize,
    /// For each worker: about the largest value that is held whole, and the memory for names of changed keys.
    pub piece_bytes: usize,
    pub key_bytes: usize,
    /// The target's own keys must be kept.
    pub merges: bool,
    /// `None` unless the target holds old keys that may be deleted to make room.
    pub clearance: Option<Clearance>,
    pub fence: Fence,
    pub target_view: Mutex<View>,
}

/// The supervisor's latest look at the target.
#[derive(Clone)]
pub struct View {
    /// When the look began.
    pub at: Instant,
    pub shape: Shape,
}

/// The work of one worker.
pub struct Assignment {
    pub shard: Shard,
    pub method: Method,
    pub leftovers: Leftovers,
}

/// What to do about keys on the target that the source may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftovers {
    /// The target was empty.
    None,
    Deleted,
    Kept,
}

#[derive(Default)]
pub struct Status {
    is_cancelled: AtomicBool,
    copied: AtomicU64,
    pieces: AtomicU64,
    changes: AtomicU64,
    checkpoint: Mutex<Option<Instant>>,
    reports: Mutex<Reports>,
}

/// The changes of selected keys that the supervisor has not judged yet.
#[derive(Default)]
pub struct Reports {
    /// The target has these.
    pub applied: Signs,
    /// These came after the fence had closed.
    pub dropped: Signs,
}

/// A limit on the keys per second of all workers together.
pub struct Rate {
    pub keys_per_second: u64,
    /// When the keys so far have been paid for.
    due: Mutex<Instant>,
}

impl Rate {
    pub fn new(keys_per_second: u64) -> Rate {
        Rate { keys_per_second: keys_per_second.max(1), due: Mutex::new(Instant::now()) }
    }

    /// How long to wait after so many more keys.
    pub fn delay(&self, keys: usize) -> Duration {
        let (mut due, now) = (self.due.lock(), Instant::now());
        let earliest = now.checked_sub(RATE_SLACK).unwrap_or(now);
        *due = (*due).max(earliest)
            + Duration::from_secs_f64(keys as f64 / self.keys_per_second as f64);
        Some(due.saturating_duration_since(now))
            .filter(|delay| *delay > RATE_SLACK)
            .unwrap_or_default()
    }
}

impl Job {
    /// The most keys of a page of SCAN.
    pub fn page_keys(&self) -> u64 {
        self.rate.as_ref().map_or(u64::MAX, |rate| rate.keys_per_second / 10)
    }
}

impl Status {
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn check(&self) -> Result<()> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(Stop::Cancelled) } else { Ok(()) }
    }

    pub fn sleep(&self, mut time: Duration) -> Result<()> {
        while !time.is_zero() {
            self.check()?;
            std::thread::sleep(time.min(NAP));
            time = time.saturating_sub(NAP);
        }
        self.check()
    }

    pub fn count_copied(&self) {
        self.copied.fetch_add(1, Ordering::Relaxed);
    }

    pub fn count_piece(&self) {
        self.pieces.fetch_add(1, Ordering::Relaxed);
    }

    pub fn count_changes(&self, count: usize) {
        self.changes.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// The keys of the walk or the snapshot so far.
    pub fn copied(&self) -> u64 {
        self.copied.load(Ordering::Relaxed)
    }

    /// The changes that the source has reported so far.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// A number that grows while any work is done.
    pub fn work(&self) -> u64 {
        self.copied() + self.changes() + self.pieces.load(Ordering::Relaxed)
    }

    /// Hands over changes whose writes have been settled. This must precede the checkpoint that covers them.
    pub fn report(&self, signs: Signs, fence: &Fence) -> Result<()> {
        let (mut reports, is_closed) = (self.reports.lock(), fence.is_closed());
        if is_closed && self.checkpoint().is_none() {
            return Err(Stop::Gap("A shard was being copied again".to_owned()));
        }
        if is_closed { &mut reports.dropped } else { &mut reports.applied }.add(signs);
        Ok(())
    }

    pub fn take_reports(&self, all: &mut Reports) {
        let own = std::mem::take(&mut *self.reports.lock());
        all.applied.add(own.applied);
        all.dropped.add(own.dropped);
    }

    /// Records that the target has every write that the shard had answered by this time.
    pub fn reach(&self, time: Instant) {
        *self.checkpoint.lock() = Some(time);
    }

    pub fn checkpoint(&self) -> Option<Instant> {
        *self.checkpoint.lock()
    }
}
