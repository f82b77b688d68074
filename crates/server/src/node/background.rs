//! Freeing of big values off the hot path: one thread with a bounded queue. When the queue is full, whoever
//! brings more frees it itself: memory that waits to be freed is bounded, too. It knows no key.
//!
//! The thread works in short turns with rests between: where cores are scarce, the system would let it go on for several
//! milliseconds while a worker has requests to answer. It rests only as long as nobody is in need of the memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use larder_store::{Record, Trash};

use crate::system::clock::Instant;
use crate::system::thread_priority::{self, Share};
use crate::system::threads;

/// Batches that may wait.
const QUEUE: usize = 4096;
/// From so many on the thread works without a rest.
const CROWD: usize = QUEUE / 8;
/// The thread works for so long,
const TURN: Duration = Duration::from_micros(200);
/// and rests for so long.
const REST: Duration = Duration::from_micros(800);
/// Allocations between two looks at the clock: about ten microseconds.
const BETWEEN_LOOKS: usize = 100;
/// Between two looks whether snapshots still need what was flushed.
const LOOK: Duration = Duration::from_millis(100);

/// What waits.
struct Job {
    trash: Trash,
    /// Values or keys in it.
    count: usize,
    /// What is known of its size.
    bytes: usize,
}

/// The counts of what waits and of what was freed.
#[derive(Debug, Default)]
struct Counters {
    jobs: AtomicUsize,
    waiting: AtomicUsize,
    waiting_bytes: AtomicUsize,
    freed: AtomicU64,
    /// A command needs memory.
    pressed: AtomicBool,
    /// Writes wait for the memory.
    is_awaited: AtomicBool,
}

/// See the head of this file.
pub struct Background {
    queue: Option<SyncSender<Job>>,
    counters: Arc<Counters>,
}

impl Default for Background {
    fn default() -> Background {
        let (queue, jobs) = sync_channel(QUEUE);
        let counters = Arc::new(Counters::default());
        let theirs = Arc::clone(&counters);
        match threads::spawn("free", move || work(&jobs, &theirs)) {
            Ok(_) => Background { queue: Some(queue), counters },
            Err(error) => {
                crate::system::log::warning(&format!("No thread to free big values: {error}"));
                Background { queue: None, counters }
            }
        }
    }
}

fn work(jobs: &Receiver<Job>, counters: &Counters) {
    thread_priority::give_way(Share::Quarter);
    let mut pace = Pace { since: Instant::now() };
    let (mut needed, mut looked) = (Vec::<Job>::new(), Instant::now());
    loop {
        let next = match needed.is_empty() {
            true => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            false => jobs.recv_timeout(LOOK),
        };
        match next {
            Ok(mut job) => match job.trash.is_needed() {
                true => needed.push(job),
                false => free(job, counters, &mut pace),
            },
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if looked.elapsed() >= LOOK {
            for job in needed.extract_if(.., |job| !job.trash.is_needed()) {
                free(job, counters, &mut pace);
            }
            looked = Instant::now();
        }
    }
}

fn free(mut job: Job, counters: &Counters, pace: &mut Pace) {
    // What was freed counts as used no longer, so it must not count as waiting either.
    let bytes_each = job.bytes / job.trash.cost().max(1);
    loop {
        let freed = free_some(&mut job.trash);
        if freed == 0 {
            break;
        }
        let gone = bytes_each.saturating_mul(freed).min(job.bytes);
        counters.waiting_bytes.fetch_sub(gone, Ordering::Relaxed);
        job.bytes -= gone;
        pace.keep(counters);
    }
    finish(job, counters);
}

/// The turns of the thread.
struct Pace {
    /// When this one began.
    since: Instant,
}

impl Pace {
    /// Rests after a turn, if that can be.
    fn keep(&mut self, counters: &Counters) {
        if self.since.elapsed() < TURN {
            return;
        }
        let in_need = counters.pressed.swap(false, Ordering::Relaxed)
            || counters.is_awaited.load(Ordering::Relaxed)
            || counters.jobs.load(Ordering::Relaxed) > CROWD;
        if !in_need {
            std::thread::sleep(REST);
        }
        self.since = Instant::now();
    }
}

/// Frees about as many allocations as fit between two looks at the clock; returns how many, 0 when nothing is left.
fn free_some(trash: &mut Trash) -> usize {
    let mut freed = 0;
    while freed < BETWEEN_LOOKS {
        match trash.free_some() {
            0 => break,
            step => freed += step,
        }
    }
    freed
}

/// Frees what is left of it.
fn finish(job: Job, counters: &Counters) {
    let Job { trash, count, bytes } = job;
    drop(trash);
    counters.jobs.fetch_sub(1, Ordering::Relaxed);
    counters.waiting.fetch_sub(count, Ordering::Relaxed);
    counters.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
    counters.freed.fetch_add(count as u64, Ordering::Relaxed);
}

impl Background {
    /// Frees values.
    pub fn free(&self, records: Vec<Record>) {
        // What a snapshot shares is not free with them.
        let bytes = records.iter().map(|record| record.as_ref().memory_owned(1)).sum();
        self.bring(Trash::from(records), bytes);
    }

    /// Frees what a flush took out, about so many bytes; at once if that is wanted and no snapshot needs it.
    pub fn free_tables(&self, mut trash: Trash, bytes: usize, at_once: bool) {
        if at_once && !trash.is_needed() {
            drop(trash);
        } else if !trash.is_empty() {
            self.bring(trash, bytes);
        }
    }

    /// Says that the memory of what waits is wanted now.
    #[inline]
    pub fn press(&self) {
        // Every command asks while memory is full: the others' copies of this line are not to be taken from them in vain.
        if !self.counters.pressed.load(Ordering::Relaxed) {
            self.counters.pressed.store(true, Ordering::Relaxed);
        }
    }

    /// Says whether writes wait for the memory. The thread takes no rests meanwhile.
    pub fn set_awaited(&self, is_awaited: bool) {
        self.counters.is_awaited.store(is_awaited, Ordering::Relaxed);
    }

    fn bring(&self, trash: Trash, bytes: usize) {
        let job = Job { count: trash.len(), trash, bytes };
        self.counters.jobs.fetch_add(1, Ordering::Relaxed);
        self.counters.waiting.fetch_add(job.count, Ordering::Relaxed);
        self.counters.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        let back = match &self.queue {
            Some(queue) => match queue.try_send(job) {
                Ok(()) => return,
                Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) => job,
            },
            None => job,
        };
        finish(back, &self.counters);
    }

    /// Values that wait (`lazyfree_pending_objects`).
    pub fn waiting(&self) -> usize {
        self.counters.waiting.load(Ordering::Relaxed)
    }

    /// Bytes of them: as good as free.
    #[inline]
    pub fn waiting_bytes(&self) -> usize {
        self.counters.waiting_bytes.load(Ordering::Relaxed)
    }

    /// Values freed (`lazyfreed_objects`).
    pub fn freed(&self) -> u64 {
        self.counters.freed.load(Ordering::Relaxed)
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.counters.freed.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_freed_and_counted() {
        let background = Background::default();
        for _ in 0..100 {
            background.free(vec![Record::text(b"key", b"value", None, false)]);
        }
        let counters = || (background.freed(), background.waiting(), background.waiting_bytes());
        let mut naps = 0;
        while counters() != (100, 0, 0) && naps < 10_000 {
            std::thread::sleep(std::time::Duration::from_millis(1));
            naps += 1;
        }
        assert_eq!(counters(), (100, 0, 0));
    }
}
