//! The state of saving: whether a save runs, and how the last one ended. `save` does the work.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use larder_engine::restrictions::{Restriction, Restrictions};
use larder_persist::rdb::{Version, WriteError};
use larder_store::snapshot::Snapshot;
use larder_store::{DbIndex, Keyspace};
use parking_lot::Mutex;

use super::point::Point;
use super::predecessor::Predecessor;
use crate::config::{Config, FieldTtlFormat};
use crate::system::clock::{Instant, now};

/// How saving stands; INFO shows it.
#[derive(Debug)]
pub struct Saves {
    /// A save runs.
    running: AtomicBool,
    /// The one in the background is to be given up.
    pub(super) cancelled: AtomicBool,
    /// One is wanted as soon as it may begin.
    pub(super) scheduled: AtomicBool,
    pub(super) restrictions: Restrictions,
    /// How often the usual version could not hold the data, since hashes had fields with deadlines; and how many of
    /// these times are over, since all data was written later and had none.
    refusals: [AtomicU64; 2],
    pub(super) predecessor: Predecessor,
    /// Keys saved, and keys there are, of the one that runs.
    pub(super) progress: [AtomicUsize; 2],
    pub(super) last: Mutex<Last>,
    /// To the thread that saves.
    pub(super) queue: OnceLock<SyncSender<Job>>,
    /// The data is to be saved at the end, as far as it is not.
    at_end: AtomicBool,
    /// Where the journal was when it was saved for the end; the largest number, if it was not.
    pub(super) ended_at: AtomicU64,
    /// Keys loaded at the start, and keys that had expired by then.
    pub(super) loaded: [AtomicUsize; 2],
    /// The snapshots that begin now only carry the data across a planned restart.
    pub(super) is_for_restart: AtomicBool,
    /// The start has loaded the snapshot file.
    pub began_from_snapshot: AtomicBool,
    /// Where that file came from, if it was the backup of a region.
    pub backup_origin: std::sync::OnceLock<larder_regions::Origin>,
}

/// What became of the last save, and when.
#[derive(Clone, Copy, Debug)]
pub struct Last {
    /// Seconds since 1970 of the last good one; the start, if none.
    pub at_s: i64,
    /// Whether the last one did not fail.
    pub ok: bool,
    /// Seconds it took; `None` = there was none.
    pub took_s: Option<u64>,
    /// Since when one runs.
    pub running_since: Option<Instant>,
    /// Modifications when the last good one began.
    pub dirty: u64,
    /// Good ones since the start.
    pub count: u64,
    /// When the last one ended, good or not.
    pub(super) ended: Option<Instant>,
}

impl Saves {
    /// Nothing was saved yet.
    #[must_use]
    pub fn new(at_s: i64, restrictions: Restrictions) -> Saves {
        let last = Last {
            at_s,
            ok: true,
            took_s: None,
            running_since: None,
            dirty: 0,
            count: 0,
            ended: None,
        };
        Saves {
            running: AtomicBool::new(false),
            cancelled: AtomicBool::new(false),
            scheduled: AtomicBool::new(false),
            restrictions,
            refusals: [AtomicU64::new(0), AtomicU64::new(0)],
            predecessor: Predecessor::new(),
            progress: [AtomicUsize::new(0), AtomicUsize::new(0)],
            last: Mutex::new(last),
            queue: OnceLock::new(),
            at_end: AtomicBool::new(false),
            ended_at: AtomicU64::new(u64::MAX),
            loaded: [AtomicUsize::new(0), AtomicUsize::new(0)],
            is_for_restart: AtomicBool::new(false),
            began_from_snapshot: AtomicBool::new(false),
            backup_origin: std::sync::OnceLock::new(),
        }
    }

    /// Keys loaded at the start, and keys that had expired by then.
    pub fn loaded(&self) -> [usize; 2] {
        let [keys, expired] = &self.loaded;
        [keys.load(Ordering::Relaxed), expired.load(Ordering::Relaxed)]
    }

    /// Says whether the snapshots that begin from now on are those of a planned restart. Only in the exclusive section.
    pub fn set_for_restart(&self, is_for_restart: bool) {
        self.is_for_restart.store(is_for_restart, Ordering::Relaxed);
    }

    /// The snapshot on disk has the data after so many modifications, although no save has written it.
    pub fn note_current(&self, dirty: u64) {
        self.last.lock().dirty = dirty;
    }

    /// Whether other servers expect another format in this folder than a primary sends.
    pub(super) fn has_own_format(&self, config: &Config) -> bool {
        self.predecessor.is_valkey() || config.rdb_field_ttl_format != FieldTtlFormat::Auto
    }

    /// Says whether to save at the end.
    pub fn ask_at_end(&self, save: bool) {
        self.at_end.store(save, Ordering::Release);
    }

    /// Whether to save at the end.
    pub fn is_wanted_at_end(&self) -> bool {
        self.at_end.load(Ordering::Acquire)
    }

    /// One is to begin when the transaction that asks for it is over.
    pub fn schedule(&self) {
        self.scheduled.store(true, Ordering::Release);
    }

    /// Withdraws a scheduled save; false if there is none.
    pub fn unschedule(&self) -> bool {
        self.scheduled.swap(false, Ordering::AcqRel)
    }

    /// Has the save in the background given up, if one runs: what it holds was thrown away. Only in the exclusive section.
    pub fn give_up(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    /// The same, and waits for its end; false if it does not come in time: then it is still not wanted.
    pub fn give_up_running(&self, at_most: Duration) -> bool {
        let begun = Instant::now();
        self.give_up();
        while self.is_running() && begun.elapsed() < at_most {
            std::thread::sleep(Duration::from_millis(1));
        }
        !self.is_running()
    }

    /// Whether the last one failed.
    #[inline]
    pub fn have_failed(&self) -> bool {
        self.restrictions.has(Restriction::SaveFailed)
    }

    /// Whether a save runs.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    /// What became of the last one.
    pub fn last(&self) -> Last {
        *self.last.lock()
    }

    /// Keys saved and keys in all, of the save that runs.
    pub fn progress(&self) -> [usize; 2] {
        let [seen, all] = &self.progress;
        [seen.load(Ordering::Relaxed), all.load(Ordering::Relaxed)]
    }

    /// The version to write: Redis 7.0's, unless it was seen that it cannot hold the data.
    pub fn version(&self, config: &Config) -> Version {
        match config.rdb_field_ttl_format {
            _ if !self.needs_newer_version() => Version::DEFAULT,
            FieldTtlFormat::Auto if self.predecessor.is_valkey() => Version::VALKEY_FIELD_TTL,
            FieldTtlFormat::Auto | FieldTtlFormat::Redis => Version::REDIS_FIELD_TTL,
            FieldTtlFormat::Valkey => Version::VALKEY_FIELD_TTL,
        }
    }

    /// Whether it was seen that hashes have fields with TTLs, which Redis 7.0's version cannot hold.
    pub fn needs_newer_version(&self) -> bool {
        let [_, over] = &self.refusals;
        self.refusals() > over.load(Ordering::Relaxed)
    }

    /// How often the usual version could not hold the data.
    pub fn refusals(&self) -> u64 {
        let [count, _] = &self.refusals;
        count.load(Ordering::Relaxed)
    }

    /// All data was written that there was after so many refusals, and it needs no newer version.
    pub fn forget_refusals(&self, count: u64) {
        let [_, over] = &self.refusals;
        over.fetch_max(count, Ordering::Relaxed);
    }

    /// Learns from an error what the usual version cannot hold: a newer one is written until that is gone.
    pub fn note_failure(&self, error: &SaveError) {
        if let SaveError::Write(WriteError::FieldDeadlines(_)) = error {
            self.require_newer_version();
        }
    }

    /// Looks for fields with TTLs before a snapshot whose failure somebody would see. A hash that gets its first one in the meantime
    /// still fails that snapshot once.
    pub fn note_field_deadlines(&self, keyspace: &Keyspace) {
        let mut databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
        if !self.needs_newer_version() && databases.any(|db| keyspace.expiring_hashes(db) > 0) {
            self.require_newer_version();
        }
    }

    fn require_newer_version(&self) {
        let [count, _] = &self.refusals;
        count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn begin(&self) -> bool {
        let begun = !self.running.swap(true, Ordering::AcqRel);
        if begun {
            self.cancelled.store(false, Ordering::Release);
            self.last.lock().running_since = Some(Instant::now());
        }
        begun
    }

    /// `saved`: the modifications that the new file has, if there is one. `ok`: whether writes may go on.
    pub(super) fn end(&self, saved: Option<u64>, ok: bool) {
        let mut last = self.last.lock();
        let took = last.running_since.take().map_or(0, |since| since.elapsed().as_secs());
        last.took_s = Some(took);
        last.ok = ok;
        last.ended = Some(Instant::now());
        if let Some(dirty) = saved {
            last.at_s = now().0 / 1000;
            last.dirty = dirty;
            last.count += 1;
        }
        drop(last);
        self.restrictions.set(Restriction::SaveFailed, !ok);
        self.running.store(false, Ordering::Release);
    }
}

/// Why a save failed.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// Another one runs, or as many other snapshots as there can be, or data is loading.
    #[error("Background save already in progress")]
    Busy,
    /// The save is not wanted any more.
    #[error("it was given up")]
    GivenUp,
    /// The file could not be written.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The format could not hold it.
    #[error("{0}")]
    Write(#[from] WriteError),
}

/// What is to be written: the data, and the point of a history that it is, if it is one.
pub(super) struct Picture {
    pub(super) snapshot: Snapshot,
    pub(super) point: Option<Point>,
    /// It has writes that were made while the AOF was off.
    pub(super) outdates_aof: bool,
    /// This node's ID, if the snapshot only carries the data across a planned restart.
    pub(super) restart_owner: Option<String>,
}

/// A picture that is to be written, and the modifications at its cut.
pub(super) type Job = (Picture, u64);
