//! The thread `reclaim`: it keeps freed memory from piling up beyond `maxmemory`. New values cannot always use what old ones
//! have left: a flush takes time to free, the heap and jemalloc do not share their free space, and a large value does not fit
//! into small holes. Resident memory then grows although `used_memory` does not.
//!
//! | Resident memory that is freed or waits to be, above `maxmemory` | What happens while it grows |
//! |---|---|
//! | One [`allowance`] | Empty pages return to the system at once |
//! | Two | Writes wait, and freeing and defragmentation work without pauses |
//!
//! The thread has the normal priority and looks by itself, so that requests pay nothing for it.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use super::{Node, NodeHost};

/// Between two looks while memory changes or much of it is free, and otherwise.
const LOOK_SOON: Duration = Duration::from_millis(5);
const LOOK_LATER: Duration = Duration::from_millis(100);
/// Defragmenting a large heap takes long. So after this time writes go on until memory has grown by another half allowance.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// A smaller change is not worth asking the allocator for its figures.
const CHANGE_MIN: usize = 1 << 20;

/// What the thread shares with the others.
#[derive(Default)]
pub struct Reclaiming {
    holds_writes: AtomicBool,
    /// The bytes that were flushed or evicted since the allocator was last asked.
    freed: AtomicUsize,
    thread: OnceLock<Thread>,
}

impl Reclaiming {
    /// Whether writes must wait until memory has returned to the system.
    pub fn holds_writes(&self) -> bool {
        self.holds_writes.load(Relaxed)
    }

    /// Notes that about so many bytes were flushed or evicted.
    pub fn note_freed(&self, bytes: usize) {
        if self.freed.fetch_add(bytes, Relaxed) + bytes >= CHANGE_MIN {
            self.thread.get().into_iter().for_each(Thread::unpark);
        }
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
            let is_alert = watch.look(server.node());
            drop(server);
            if is_alert {
                std::thread::sleep(LOOK_SOON)
            } else {
                std::thread::park_timeout(LOOK_LATER)
            }
        }
    };
    let thread = std::thread::Builder::new().name("reclaim".to_owned()).spawn(work)?;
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
}

impl Reading {
    fn take(node: &Node, maxmemory: usize) -> Reading {
        let (resident, used) = ((node.memory.figures)().resident, (node.memory.used)());
        let waiting = if is_freeing(node) { node.background.waiting_bytes() } else { 0 };
        let idle = resident.saturating_sub(used.saturating_sub(waiting));
        let excess = idle.min(resident.saturating_sub(maxmemory));
        node.ledger.set_unreturned(excess.saturating_sub(allowance(maxmemory) / 2 * 3));
        Reading { used, resident, idle, excess }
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
    /// The resident memory from which growth is counted.
    settled: usize,
    /// The excess that nothing could return, for which writes do not wait again.
    tolerated: usize,
}

impl Watch {
    /// Returns whether the next look must come soon.
    fn look(&mut self, node: &Node) -> bool {
        let freed = &node.budget.reclaiming.freed;
        // The limit counts on a replica too.
        let maxmemory = usize::try_from(node.config().maxmemory).unwrap_or(usize::MAX);
        if maxmemory == 0 {
            freed.store(0, Relaxed);
            return false;
        }
        let change = (node.memory.used)().abs_diff(self.last.used) + freed.load(Relaxed);
        // One kind of working memory can replace another without a change in the sum.
        let is_tight = change > 0 && node.ledger.total() > node.ledger.part(2);
        let may_differ = change > 0 || self.last.excess > allowance(maxmemory);
        let is_due =
            is_tight || may_differ && self.read_at.is_none_or(|at| at.elapsed() >= LOOK_LATER);
        if change >= CHANGE_MIN || is_due {
            freed.store(0, Relaxed);
            (self.last, self.read_at) = (Reading::take(node, maxmemory), Some(Instant::now()));
            self.review(node, maxmemory);
        }
        is_tight
            || change >= CHANGE_MIN
            || self.last.idle > self.tolerated + 2 * allowance(maxmemory)
    }

    fn review(&mut self, node: &Node, maxmemory: usize) {
        let (Reading { resident, excess, .. }, allowance) = (self.last, allowance(maxmemory));
        self.tolerated = self.tolerated.min(excess.saturating_sub(allowance));
        self.settled = self.settled.min(resident);
        if excess <= allowance || resident < self.settled + allowance / 2 {
            return;
        }
        if excess > self.tolerated + 2 * allowance {
            hold_writes(node, true);
            self.catch_up(node, maxmemory);
            hold_writes(node, false);
        } else {
            self.purge(node, maxmemory);
        }
        self.settled = self.last.resident;
    }

    fn purge(&mut self, node: &Node, maxmemory: usize) {
        (node.memory.purge)();
        self.last = Reading::take(node, maxmemory);
    }

    /// Waits until enough has returned, nothing more can, or the time is over.
    fn catch_up(&mut self, node: &Node, maxmemory: usize) {
        let (begun, allowance, mut has_hurried) = (Instant::now(), allowance(maxmemory), false);
        while begun.elapsed() < HOLD_MAX && !node.is_stopping() {
            let is_under_way = is_freeing(node) || node.defragmentation.is_hurried();
            self.purge(node, maxmemory);
            if self.last.excess <= self.tolerated + allowance / 2 * 3 {
                return node.defragmentation.relax();
            }
            if !is_under_way {
                let heap = larder_heap::usage();
                if has_hurried || heap.held < heap.used + allowance / 2 {
                    self.tolerated = self.last.excess - allowance;
                    return;
                }
                has_hurried = true;
                node.defragmentation.hurry();
            }
            std::thread::sleep(LOOK_SOON);
            // A worker may have ended the throttle just as it began.
            node.review_budget();
        }
    }
}

fn hold_writes(node: &Node, holds: bool) {
    node.budget.reclaiming.holds_writes.store(holds, Relaxed);
    node.background.set_awaited(holds);
    node.review_budget();
}
