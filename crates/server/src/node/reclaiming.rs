//! The thread `reclaim`: it keeps freed memory from piling up beyond `maxmemory`. New values cannot always use what old ones
//! have left: a flush takes time to free, the heap and jemalloc do not share their free space, and a large value does not fit
//! into small holes. Resident memory then grows although `used_memory` does not.
//!
//! | Resident memory that is freed or waits to be, above `maxmemory` | What happens while it grows |
//! |---|---|
//! | One `allowance` | Empty pages return to the system at once |
//! | Two to three | Writes wait, and freeing and defragmentation work without pauses |
//!
//! The thread has the normal priority and looks by itself. But large values add megabytes in each millisecond for which it sleeps or
//! waits for a core. So it leaves an `Alarm`, with which the workers stop writes until it has looked again.

use std::cell::Cell;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use larder_base::time::Millis;
use parking_lot::Mutex;

use super::memory::AllocatorFigures;
use super::{Node, NodeHost, chores};
use crate::system::clock::Instant;
use crate::system::resident;
use crate::system::threads;
use crate::working_memory::Unreturned;

/// Between two looks while memory changes or much of it is free, and between two readings after small changes.
const LOOK_SOON: Duration = Duration::from_millis(5);
const LOOK_LATER: Duration = Duration::from_millis(90);
/// Free memory alone keeps the thread alert for this long. An idle node could otherwise wake 200 times a second for ever.
const ALERT_FOR: Duration = Duration::from_secs(1);
/// An excess is measured again after this time, even if the resident memory has stayed the same.
const READ_AGAIN: Duration = Duration::from_secs(5);
/// Defragmenting a large heap takes long. So after this time writes go on until memory has grown by another half allowance.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// That time doubles with each such growth, up to so many times. On a busy machine, memory would otherwise outgrow its container during one pass.
const DOUBLINGS_MAX: usize = 3;
/// A large node spreads that wait over steps of this much growth, so that no single write waits long.
const STEP_BYTES: usize = 8 << 20;
/// A smaller change is not worth asking the allocator for its figures.
const CHANGE_MIN: usize = 1 << 20;
/// A smaller change of the resident memory lets the threads sleep, and the workers skip their check.
const DRIFT_MIN: usize = 128 << 10;
/// About what the allocators keep for a busy worker, and cannot return.
const WORKER_BYTES: usize = 192 << 10;
/// Resident memory that preparing huge pages adds, and that the allocators' figures leave out: the pages that are ready, and the unused
/// parts of those that arenas have just taken. In a small cache this is much of the room above `maxmemory`.
const HUGE_PAGES_BYTES: usize = 12 << 20;
/// All threads together may keep this part of the budget for working memory in their allocator caches.
const CACHES_PART: usize = 8;

/// What the thread shares with the others.
#[derive(Default)]
pub struct Reclaiming {
    holds_writes: AtomicBool,
    /// The bytes that were flushed or evicted since the allocator was last asked.
    freed: AtomicUsize,
    alarm: Mutex<Option<Alarm>>,
    /// The alarm has gone off, and the thread has not looked since.
    is_alarmed: AtomicBool,
    /// The thread looks again soon, and need not be woken for freed memory.
    is_alert: AtomicBool,
    /// How often the threads were asked to flush their allocator caches.
    flushes: AtomicU64,
    /// The used and the resident bytes when [`tick`] last woke the threads.
    noticed: Mutex<[usize; 2]>,
    thread: OnceLock<Thread>,
}

/// The thread's last reading, from which the workers extrapolate.
#[derive(Clone, Copy)]
struct Alarm {
    last: Reading,
    maxmemory: usize,
    /// Writes wait if the excess is above this while memory grows.
    excess_max: usize,
    checked: Option<Millis>,
}

impl Reclaiming {
    /// Whether writes must wait until memory has returned to the system.
    pub fn holds_writes(&self) -> bool {
        self.holds_writes.load(Relaxed) || self.is_alarmed.load(Relaxed)
    }

    /// Notes that about so many bytes were flushed or evicted.
    pub fn note_freed(&self, bytes: usize) {
        if self.freed.fetch_add(bytes, Relaxed) + bytes >= CHANGE_MIN
            && !self.is_alert.load(Relaxed)
        {
            self.wake();
        }
    }

    /// The alarm, for one caller in each millisecond.
    fn alarm_to_check(&self, now: Millis) -> Option<Alarm> {
        let mut alarm = self.alarm.try_lock()?;
        let alarm = alarm.as_mut()?;
        (alarm.checked.replace(now) != Some(now)).then_some(*alarm)
    }

    pub(super) fn wake(&self) {
        self.thread.get().into_iter().for_each(Thread::unpark);
    }
}

/// Whether the cache is so small that a few megabytes for speed would cost a noticeable share of its keys.
pub fn is_small(config: &crate::config::Config) -> bool {
    (1..=128 << 20).contains(&config.maxmemory)
}

/// Wakes the threads that tend the memory if that has changed, so that they need no quick timers of their own. The main thread calls
/// it ten times a second.
pub fn tick(node: &Node) {
    let shared = &node.budget.reclaiming;
    let (present, mut noticed) =
        ([(node.memory.used)(), resident::bytes().unwrap_or(0)], shared.noticed.lock());
    if present.iter().zip(*noticed).any(|(now, before)| now.abs_diff(before) >= DRIFT_MIN) {
        *noticed = present;
        shared.wake();
        node.defragmentation.wake();
    }
}

/// [`assist`] in the middle of a loop turn, if enough has been evicted since the caller's last check.
pub fn assist_after_evictions(node: &Node, now: Millis) {
    thread_local!(static SEEN: Cell<usize> = const { Cell::new(0) });
    let freed = node.budget.reclaiming.freed.load(Relaxed);
    if !(SEEN.get()..SEEN.get() + DRIFT_MIN).contains(&freed) {
        SEEN.set(freed);
        assist(node, now);
    }
}

/// A worker's part, which is due after each millisecond of work. It holds no slot.
pub fn assist(node: &Node, now: Millis) {
    flush_cache_if_asked(node);
    let shared = &node.budget.reclaiming;
    let Some(Alarm { last, maxmemory, excess_max, .. }) = shared.alarm_to_check(now) else {
        return;
    };
    let Some(present) = last.extrapolate(node, maxmemory) else { return };
    present.restrain_working_memory(node, maxmemory);
    let has_grown = present.resident >= last.resident + allowance(maxmemory) / 4;
    if has_grown && present.excess > excess_max && !shared.holds_writes() {
        shared.is_alarmed.store(true, Relaxed);
        node.review_budget();
        shared.wake();
    }
}

/// Only a thread itself can flush its allocator cache. With dozens of threads, the caches grow to tens of megabytes.
pub fn flush_cache_if_asked(node: &Node) {
    thread_local!(static DONE: Cell<u64> = const { Cell::new(0) });
    let asked = node.budget.reclaiming.flushes.load(Relaxed);
    if DONE.replace(asked) != asked {
        (node.memory.flush_cache)();
    }
}

/// Starts the thread, which ends with the server.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: NodeHost>(server: &Arc<S>) -> io::Result<()> {
    let (weak, mut watch) = (Arc::downgrade(server), Watch::default());
    let work = move || {
        while let Some(server) = weak.upgrade().filter(|server| !server.node().is_stopping()) {
            let (node, shared) = (server.node(), &server.node().budget.reclaiming);
            let is_alarmed = shared.is_alarmed.load(Relaxed);
            let is_alert = watch.look(node, is_alarmed);
            shared.is_alert.store(is_alert, Relaxed);
            if is_alarmed {
                shared.is_alarmed.store(false, Relaxed);
                node.review_budget();
            }
            let calm = Arc::clone(&node.calm);
            drop(server);
            chores::rest(&calm, if is_alert { LOOK_SOON } else { chores::IDLE });
        }
    };
    let thread = threads::spawn("reclaim", work)?;
    server.node().budget.reclaiming.thread.get_or_init(|| thread.thread().clone());
    Ok(())
}

/// The minimum covers the allocators' own tables and their partly used chunks.
fn allowance(maxmemory: usize) -> usize {
    (maxmemory / 16).max(8 << 20)
}

/// The bytes of one moment.
#[derive(Clone, Copy, Default)]
struct Reading {
    used: usize,
    resident: usize,
    /// The resident memory that is freed or waits to be.
    idle: usize,
    /// The part of that above `maxmemory`.
    excess: usize,
    /// The resident memory of the whole process.
    process: Option<usize>,
}

impl Reading {
    fn new(node: &Node, maxmemory: usize, resident: usize, process: Option<usize>) -> Reading {
        let used = (node.memory.used)();
        let waiting = if is_freeing(node) { node.background.waiting_bytes() } else { 0 };
        let idle = resident.saturating_sub(used.saturating_sub(waiting));
        let excess = idle.min(resident.saturating_sub(maxmemory));
        Reading { used, resident, idle, excess, process }
    }

    fn take(node: &Node, maxmemory: usize) -> Reading {
        let AllocatorFigures { resident, cached, .. } = (node.memory.figures)();
        if resident > maxmemory && cached > node.ledger.part(CACHES_PART) {
            node.budget.reclaiming.flushes.fetch_add(1, Relaxed);
        }
        let reading = Reading::new(node, maxmemory, resident, resident::bytes());
        reading.restrain_working_memory(node, maxmemory);
        let is_tight = reading.excess + HUGE_PAGES_BYTES > 3 * allowance(maxmemory);
        (node.memory.pause_huge)(is_tight || is_small(&node.config()));
        reading
    }

    /// A later reading by the kernel's count, which is much cheaper than the allocator's and takes none of its locks.
    fn extrapolate(&self, node: &Node, maxmemory: usize) -> Option<Reading> {
        let process = resident::bytes()?;
        let resident = (self.resident + process).saturating_sub(self.process?);
        Some(Reading::new(node, maxmemory, resident, Some(process)))
    }

    /// What the freed memory takes from the budget, while `uncounted` bytes of working memory lie above `maxmemory`.
    fn unreturned(&self, maxmemory: usize, uncounted: usize) -> Unreturned {
        let set_aside = allowance(maxmemory) / 2 * 3;
        let accounted = maxmemory.saturating_add(uncounted);
        let above_accounts = self.idle.min(self.resident.saturating_sub(accounted));
        Unreturned {
            above_maxmemory: self.excess.saturating_sub(set_aside),
            above_accounts: above_accounts.saturating_sub(set_aside),
        }
    }

    fn restrain_working_memory(&self, node: &Node, maxmemory: usize) {
        node.ledger.set_unreturned(self.unreturned(maxmemory, node.uncounted()));
    }
}

/// Flushed data that a snapshot keeps has its own bound (`node::budget`).
fn is_freeing(node: &Node) -> bool {
    node.background.waiting() > 0 && !node.engine.keyspace.has_snapshot()
}

/// What the thread remembers between two looks.
#[derive(Default)]
struct Watch {
    last: Reading,
    read_at: Option<Instant>,
    /// When the used or the resident memory was last seen to change.
    moved_at: Option<Instant>,
    /// The resident memory from which growth is counted.
    settled: usize,
    /// The excess that nothing could return, for which writes do not wait again.
    tolerated: usize,
    /// The last wait ended because its time was over.
    is_pacing: bool,
    /// By how much memory has grown between the waits that have ended that way in a row.
    paced_growth: usize,
    /// The size of the heap when these waits last asked for a pass of defragmentation.
    held_before_pass: usize,
}

impl Watch {
    /// Returns whether the next look must come soon.
    fn look(&mut self, node: &Node, is_alarmed: bool) -> bool {
        let Reclaiming { freed, alarm, .. } = &node.budget.reclaiming;
        // The limit counts on a replica too.
        let maxmemory = usize::try_from(node.config().maxmemory).unwrap_or(usize::MAX);
        if maxmemory == 0 {
            freed.store(0, Relaxed);
            *alarm.lock() = None;
            (node.memory.pause_huge)(false);
            return false;
        }
        let net_change = (node.memory.used)().abs_diff(self.last.used);
        let change = net_change + freed.load(Relaxed);
        // One kind of working memory can replace another without a change in the sum.
        let is_tight = change > 0 && node.ledger.total() > node.ledger.part(2);
        let drift =
            || resident::bytes().zip(self.last.process).map(|(now, then)| now.abs_diff(then));
        let has_drifted = || drift().map_or(change > 0, |bytes| bytes >= DRIFT_MIN);
        let is_older_than = |age: Duration| self.read_at.is_none_or(|at| at.elapsed() >= age);
        let may_differ = || {
            has_drifted()
                || self.last.excess > allowance(maxmemory)
                    && (is_freeing(node) || is_older_than(READ_AGAIN))
        };
        // In a full cache, new values take the place of the evicted ones, and the allocator's figures stay as they are.
        let has_changed =
            change >= CHANGE_MIN && (net_change >= CHANGE_MIN || is_freeing(node) || has_drifted());
        let has_other_limit = alarm.lock().is_none_or(|it| it.maxmemory != maxmemory);
        let is_due = is_tight || has_other_limit || is_older_than(LOOK_LATER) && may_differ();
        if change >= CHANGE_MIN || is_due || is_alarmed {
            freed.store(0, Relaxed);
        }
        if change >= CHANGE_MIN || is_alarmed || is_due && has_drifted() {
            self.moved_at = Some(Instant::now());
        }
        if has_changed || is_due || is_alarmed {
            (self.last, self.read_at) = (Reading::take(node, maxmemory), Some(Instant::now()));
            self.review(node, maxmemory);
            let excess_max = self.excess_max(node, maxmemory);
            *alarm.lock() = Some(Alarm { last: self.last, maxmemory, excess_max, checked: None });
        }
        is_tight
            || change >= CHANGE_MIN
            || self.last.idle > self.tolerated + 2 * allowance(maxmemory)
                && self.moved_at.is_some_and(|at| at.elapsed() < ALERT_FOR)
    }

    /// The excess from which writes wait: one allowance above what cannot return, or half of one if that is much already.
    fn excess_max(&self, node: &Node, maxmemory: usize) -> usize {
        let allowance = allowance(maxmemory);
        let stuck = self.tolerated + allowance;
        let usual = 2 * allowance + (node.workers.len() * WORKER_BYTES).min(allowance);
        (stuck + allowance).min(3 * allowance).max(stuck + allowance / 2).max(usual)
    }

    fn review(&mut self, node: &Node, maxmemory: usize) {
        let (Reading { resident, excess, .. }, allowance) = (self.last, allowance(maxmemory));
        self.tolerated = self.tolerated.min(excess.saturating_sub(allowance));
        self.settled = self.settled.min(resident);
        self.is_pacing &= excess > self.excess_max(node, maxmemory);
        let (grown, half) = (resident - self.settled, allowance / 2);
        if excess <= allowance || grown < if self.is_pacing { half.min(STEP_BYTES) } else { half } {
            return;
        }
        if excess > self.excess_max(node, maxmemory) {
            hold_writes(node, true);
            let step = if self.is_pacing { grown } else { STEP_BYTES };
            self.paced_growth = if self.is_pacing { self.paced_growth + grown } else { 0 };
            let at_most = longest_wait(step, self.paced_growth, half);
            self.is_pacing = !self.catch_up(node, maxmemory, at_most);
            hold_writes(node, false);
        } else {
            self.purge(node, maxmemory);
        }
        self.settled = self.last.resident;
    }

    fn purge(&mut self, node: &Node, maxmemory: usize) {
        let purging = node.defragmentation.purging.lock();
        (node.memory.purge)();
        drop(purging);
        self.last = Reading::take(node, maxmemory);
    }

    /// Waits until enough has returned, or nothing more can. Returns false if the time runs out first.
    fn catch_up(&mut self, node: &Node, maxmemory: usize, at_most: Duration) -> bool {
        let (begun, allowance) = (Instant::now(), allowance(maxmemory));
        if !self.is_pacing {
            self.held_before_pass = usize::MAX;
        }
        while begun.elapsed() < at_most && !node.is_stopping() {
            let is_under_way = is_freeing(node) || node.defragmentation.is_hurried();
            self.purge(node, maxmemory);
            if self.last.excess + allowance / 2 <= self.excess_max(node, maxmemory) {
                node.defragmentation.relax();
                return true;
            }
            if !is_under_way {
                let heap = larder_heap::usage();
                // Large values do not fit into small holes, so one pass may leave much for the next.
                if heap.held + allowance / 4 > self.held_before_pass
                    || heap.held < heap.used + allowance / 2
                {
                    self.tolerated = self.last.excess - allowance;
                    return true;
                }
                self.held_before_pass = heap.held;
                node.defragmentation.hurry();
            }
            std::thread::sleep(LOOK_SOON);
            // A worker may have ended the throttle just as it began.
            node.review_budget();
        }
        false
    }
}

/// The share of [`HOLD_MAX`] for one step of growth, where `unit` is half an allowance.
fn longest_wait(step: usize, paced_growth: usize, unit: usize) -> Duration {
    let factor = 1_u32 << (paced_growth / unit).min(DOUBLINGS_MAX);
    HOLD_MAX.mul_f64(step.min(unit) as f64 / unit as f64) * factor
}

fn hold_writes(node: &Node, holds: bool) {
    node.budget.reclaiming.holds_writes.store(holds, Relaxed);
    node.background.set_awaited(holds);
    node.review_budget();
}

#[cfg(test)]
mod tests {
    use larder_base::limits::MIB;

    use super::*;

    #[test]
    fn freed_memory_takes_from_the_shares_only_where_it_adds_to_the_process() {
        // In a cache of 640 MiB, 60 MiB are set aside. The journal holds 100 MiB.
        let unreturned = |resident: usize, idle: usize| {
            let (resident, idle) = (resident * MIB, idle * MIB);
            let excess = idle.min(resident - 640 * MIB);
            let reading = Reading { resident, idle, excess, ..Reading::default() };
            let unreturned = reading.unreturned(640 * MIB, 100 * MIB);
            [unreturned.above_maxmemory / MIB, unreturned.above_accounts / MIB]
        };
        assert_eq!(unreturned(740, 0), [0, 0]);
        // The buffer of a closed client has not returned to the system yet.
        assert_eq!(unreturned(910, 170), [110, 110]);
        // All data was flushed.
        assert_eq!(unreturned(740, 640), [40, 0]);
    }

    #[test]
    fn waits_grow_while_memory_does_and_stay_short_on_a_large_node() {
        let waits_ms = |maxmemory: usize| {
            let unit = allowance(maxmemory) / 2;
            [0, 1, 2, 3, 9].map(|units| longest_wait(STEP_BYTES, units * unit, unit).as_millis())
        };
        assert_eq!(waits_ms(200 << 20), [1000, 2000, 4000, 8000, 8000]);
        assert_eq!(waits_ms(32 << 30), [7, 15, 31, 62, 62]);
    }
}
