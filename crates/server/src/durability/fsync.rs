//! Fsyncs of the AOF that run beside its writes, and what their duration says about the disk.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};

use larder_base::time::Millis;
use parking_lot::Mutex;

use crate::system::clock::{Instant, uptime_ms};
use crate::system::threads;

/// One fsync of this length makes a disk slow.
const SLOW_MS: i64 = 1000;
/// So do several in a row of this length, from which `everysec` cannot keep its bound without holding replies.
const STEADILY_SLOW_MS: i64 = 400;
const STEADILY_SLOW_COUNT: u32 = 3;
/// A node without writes forgets its last fsync after this time.
const REMEMBERED_MS: i64 = 60_000;
/// A disk hangs if a sync takes this long while nothing waits for it,
const HANG_MS: i64 = 60_000;
/// or if writes have waited for it this long.
pub(super) const AWAITED_HANG_MS: i64 = 1500;

/// The duration of the running sync and of the last ones.
#[derive(Default)]
pub struct SyncTimes(Mutex<Times>);

#[derive(Default)]
struct Times {
    running_since: Option<Millis>,
    awaited_since: Option<Millis>,
    /// When the last fsync ended, and how long it took.
    last: Option<(Millis, i64)>,
    slow_in_a_row: u32,
    /// The same duration in microseconds, and without a limit on its age.
    last_micros: u64,
}

impl SyncTimes {
    /// Runs work that syncs files, and that writes need not wait for.
    pub(super) fn during<R>(&self, work: impl FnOnce() -> R) -> R {
        self.set_running(true);
        let result = work();
        self.set_running(false);
        result
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.lock().running_since.is_some()
    }

    /// Returns whether such work was running before.
    pub(super) fn set_running(&self, is_running: bool) -> bool {
        let mut times = self.0.lock();
        times.awaited_since = None;
        std::mem::replace(&mut times.running_since, is_running.then(uptime_ms)).is_some()
    }

    /// Runs one fsync.
    pub(super) fn measure<R>(&self, fsync: impl FnOnce() -> R) -> R {
        let (begun, exactly) = (uptime_ms(), Instant::now());
        let result = fsync();
        let (mut times, now) = (self.0.lock(), uptime_ms());
        let is_slow = now.since(begun) >= STEADILY_SLOW_MS;
        times.slow_in_a_row = if is_slow { times.slow_in_a_row.saturating_add(1) } else { 0 };
        times.last = Some((now, now.since(begun)));
        times.last_micros = u64::try_from(exactly.elapsed().as_micros()).unwrap_or(u64::MAX);
        result
    }

    /// How many microseconds the last fsync took; 0 before the first.
    pub fn last_micros(&self) -> u64 {
        self.0.lock().last_micros
    }

    /// Says whether writes depend on the running sync after all.
    pub fn set_awaited(&self, is_awaited: bool) {
        let mut times = self.0.lock();
        let since = times.running_since.map(|_| times.awaited_since.unwrap_or_else(uptime_ms));
        times.awaited_since = since.filter(|_| is_awaited);
    }

    /// For how many milliseconds the running sync has counted as a fault of the disk.
    pub(super) fn hangs_ms(&self) -> Option<i64> {
        let (times, now) = (self.0.lock(), uptime_ms());
        let overdue = now.since(times.running_since?) - HANG_MS;
        let awaited = times.awaited_since.map_or(0, |since| now.since(since));
        Some(overdue.max(awaited)).filter(|ms| *ms >= AWAITED_HANG_MS)
    }

    /// How long an fsync takes, if the disk is slow.
    pub fn slow_ms(&self) -> Option<i64> {
        let (times, now) = (self.0.lock(), uptime_ms());
        let last = times.last.filter(|(at, _)| now.since(*at) < REMEMBERED_MS).map(|(_, ms)| ms);
        let last = last.filter(|ms| *ms >= SLOW_MS || times.slow_in_a_row >= STEADILY_SLOW_COUNT);
        last.max(times.running_since.map(|since| now.since(since)).filter(|ms| *ms >= SLOW_MS))
    }
}

/// A thread that syncs one file at a time. It ends when this is dropped.
pub(super) struct Syncer {
    files: SyncSender<File>,
    results: Receiver<io::Result<()>>,
}

impl Syncer {
    /// The thread calls `on_done` after each result.
    pub fn start(times: Arc<SyncTimes>, on_done: impl Fn() + Send + 'static) -> io::Result<Syncer> {
        let ((files, waiting), (done, results)) = (sync_channel::<File>(1), sync_channel(1));
        threads::spawn("aof-fsync", move || {
            for file in waiting {
                if done.send(times.during(|| times.measure(|| file.sync_data()))).is_ok() {
                    on_done();
                }
            }
        })?;
        Ok(Syncer { files, results })
    }

    pub fn begin(&self, file: &File) -> io::Result<()> {
        self.files.send(file.try_clone()?).map_err(io::Error::other)
    }

    /// The result of the sync that was begun, if it has ended.
    pub fn poll(&self) -> Option<io::Result<()>> {
        match self.results.try_recv() {
            Err(TryRecvError::Empty) => None,
            result => Some(result.map_err(io::Error::other).flatten()),
        }
    }

    pub fn wait(&self) -> io::Result<()> {
        self.results.recv().map_err(io::Error::other)?
    }
}
