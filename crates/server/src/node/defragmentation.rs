//! The thread that returns memory to the system. It releases the chunks of the heap that have become empty, and with
//! `activedefrag` it empties sparse ones by moving their data. It knows no key.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use larder_heap::{CHUNK, Compaction, Usage};
use larder_store::defragment::Defragmenter;
use parking_lot::Mutex;

use super::chores::{self, HOLD};
use super::{Node, NodeHost};
use crate::config::Config;
use crate::system::clock::Instant;

/// Between two looks at a heap that is worth defragmenting.
const LOOK: Duration = Duration::from_millis(100);
/// An empty chunk may be needed again soon, so they are looked for only this often.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
/// After a pass that gained nothing, the next waits so long, unless the waste grows.
const BACK_OFF: Duration = Duration::from_secs(30);

/// What defragmentation has done, for INFO.
#[derive(Default)]
pub struct Defragmentation {
    /// Allocations that were moved, and that were left.
    pub allocations: [AtomicU64; 2],
    /// The same of keys.
    pub keys: [AtomicU64; 2],
    /// Milliseconds of the finished passes.
    pub total_ms: AtomicU64,
    /// The percentage of a core that the running pass may use, or 0.
    pub effort: AtomicUsize,
    /// When the running pass began.
    pub since: Mutex<Option<Instant>>,
    /// How often writes have begun to wait for a pass (`node::reclaiming`), and how many of those waits are over. A pass ends only the
    /// waits from before its start, because it has chosen its chunks then.
    hurries: AtomicU64,
    hurries_ended: AtomicU64,
    /// Held during a purge, which takes the list of chunks. A pass that began then would find none.
    pub(super) purging: Mutex<()>,
    thread: OnceLock<Thread>,
}

impl Defragmentation {
    /// Asks for a pass at once and without pauses, if `activedefrag` is on.
    pub(super) fn hurry(&self) {
        self.hurries.fetch_add(1, Relaxed);
        self.wake();
    }

    pub(super) fn wake(&self) {
        self.thread.get().into_iter().for_each(Thread::unpark);
    }

    /// Whether that pass has yet to end.
    pub(super) fn is_hurried(&self) -> bool {
        self.hurries_ended.load(Relaxed) < self.hurries.load(Relaxed)
    }

    /// Returns to the usual pace.
    pub(super) fn relax(&self) {
        self.hurries_ended.fetch_max(self.hurries.load(Relaxed), Relaxed);
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let counters = self.allocations.iter().chain(&self.keys).chain([&self.total_ms]);
        counters.for_each(|counter| counter.store(0, Relaxed));
    }
}

/// Starts the thread, which ends with the server.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: NodeHost>(server: &Arc<S>) -> io::Result<()> {
    let mut watch = Watch { released: (Instant::now(), [0; 2]), futile: None };
    chores::start("defrag", server, move |server| {
        watch.look(server.node());
        let is_wasteful = effort(&server.node().config(), larder_heap::usage(), 0).is_some();
        if is_wasteful && watch.futile.is_none() { LOOK } else { chores::IDLE }
    })
}

fn waste(usage: Usage) -> usize {
    usage.held.saturating_sub(usage.used)
}

/// The percentage of a core that this much waste is worth; `None` if it is worth nothing.
fn effort(config: &Config, usage: Usage, maxmemory: usize) -> Option<usize> {
    let percent = waste(usage) / (usage.used / 100).max(1);
    let (lower, upper) =
        (config.active_defrag_threshold_lower, config.active_defrag_threshold_upper);
    let (min, max) = (config.active_defrag_cycle_min, config.active_defrag_cycle_max);
    // The stubs of cold values are small objects, which cannot use the holes that those values leave. So with the storage
    // tier, waste grows with every new key, even while `used_memory` stands still.
    let is_tiered = config.storage_provider.folder.is_some();
    let ignored = config.active_defrag_ignore_bytes / if is_tiered { 2 } else { 1 };
    if !config.activedefrag || waste(usage) < ignored || percent < lower {
        return None;
    }
    // Beyond `maxmemory` the process may be killed, however small the share of waste is.
    if is_tiered || percent >= upper || (maxmemory > 0 && usage.held > maxmemory) {
        return Some(max.max(min));
    }
    Some(min + max.saturating_sub(min) * (percent - lower) / (upper - lower))
}

/// What the thread remembers between two looks.
struct Watch {
    /// When empty chunks were last released, and the bytes used and held then. While both stay, no chunk has become empty.
    released: (Instant, [usize; 2]),
    /// When a pass last gained nothing, and the waste that it left.
    futile: Option<(Instant, usize)>,
}

impl Watch {
    fn look(&mut self, node: &Node) {
        node.defragmentation.thread.get_or_init(std::thread::current);
        let hurries = node.defragmentation.hurries.load(Relaxed);
        let (usage, is_hurried) = (larder_heap::usage(), node.defragmentation.is_hurried());
        let mut pace = Pace::new(node);
        let rests = self.futile.is_some_and(|(when, left)| {
            when.elapsed() < BACK_OFF && waste(usage) < left + left / 8 + CHUNK
        });
        if (is_hurried && !pace.is_called_off) || (!rests && pace.effort.is_some()) {
            let released = pass(node, &mut pace);
            self.futile = (released == 0).then(|| (Instant::now(), waste(larder_heap::usage())));
        } else if self.released.0.elapsed() >= RELEASE_EVERY
            && self.released.1 != [usage.used, usage.held]
        {
            Compaction::begin().release_empty(|| pace.keep());
            self.released = (Instant::now(), [usage.used, larder_heap::usage().held]);
        }
        node.defragmentation.hurries_ended.fetch_max(hurries, Relaxed);
    }
}

/// Walks through all data once, and returns how many bytes that released.
fn pass(node: &Node, pace: &mut Pace<'_>) -> usize {
    let (figures, begun) = (&node.defragmentation, Instant::now());
    *figures.since.lock() = Some(begun);
    let mut compaction = {
        let _purging = figures.purging.lock();
        Compaction::begin()
    };
    let mut released = compaction.release_empty(|| pace.keep());
    if compaction.close_sparse(|| pace.keep()) > 0 {
        let mut walk = Defragmenter::default();
        let (mut answers, mut released_at) = (Compaction::answers(), Instant::now());
        while !pace.is_called_off {
            figures.effort.store(pace.effort.unwrap_or(1), Relaxed);
            let until = Instant::now() + HOLD;
            if !walk.step(&node.engine.keyspace, || Instant::now() < until) {
                break;
            }
            let before = std::mem::replace(&mut answers, Compaction::answers());
            for ((counter, now), before) in figures.allocations.iter().zip(answers).zip(before) {
                counter.fetch_add(now - before, Relaxed);
            }
            for (counter, keys) in figures.keys.iter().zip(std::mem::take(&mut walk.keys)) {
                counter.fetch_add(keys, Relaxed);
            }
            // No other thread can release the chunks that a flush empties during the pass.
            if released_at.elapsed() >= LOOK && node.budget.reclaiming.holds_writes() {
                released += compaction.release_empty(|| pace.keep());
                released_at = Instant::now();
            }
            pace.keep();
        }
        released += compaction.release_empty(|| pace.keep());
    }
    figures.total_ms.fetch_add(u64::try_from(begun.elapsed().as_millis()).unwrap_or(0), Relaxed);
    figures.effort.store(0, Relaxed);
    *figures.since.lock() = None;
    released
}

/// Alternates work and sleep, so that the thread uses its share of a core.
struct Pace<'n> {
    node: &'n Node,
    /// When this turn began, and how long it may be.
    turn: (Instant, Duration),
    effort: Option<usize>,
    /// `activedefrag` is off, or the server is ending.
    is_called_off: bool,
}

impl<'n> Pace<'n> {
    fn new(node: &'n Node) -> Pace<'n> {
        let config = node.config();
        Pace {
            node,
            turn: (Instant::now(), Duration::from_micros(config.active_defrag_cycle_us)),
            effort: effort(&config, larder_heap::usage(), node.maxmemory.load(Relaxed)),
            is_called_off: !config.activedefrag || node.stopping.load(Relaxed),
        }
    }

    fn keep(&mut self) {
        /// For releasing chunks where no pass is called for.
        const EFFORT: usize = 25;
        let worked = self.turn.0.elapsed();
        if worked < self.turn.1 {
            return;
        }
        let effort = u32::try_from(self.effort.unwrap_or(EFFORT)).unwrap_or(99).clamp(1, 99);
        if !self.node.defragmentation.is_hurried() && !self.node.budget.reclaiming.holds_writes() {
            // On a busy machine most of a long turn was spent waiting for a core.
            std::thread::sleep(worked.min(2 * self.turn.1 + HOLD) * (100 - effort) / effort);
        }
        *self = Pace::new(self.node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effort_follows_the_waste() {
        let at = |used: usize, held: usize, maxmemory: usize| {
            effort(
                &Config::default(),
                Usage { used: used << 20, held: held << 20 },
                maxmemory << 20,
            )
        };
        assert_eq!([at(0, 15, 0), at(20, 35, 0), at(1000, 1099, 1000)], [None; 3]);
        assert_eq!([at(1000, 1100, 0), at(1000, 1550, 0), at(0, 16, 0)], [1, 13, 25].map(Some));
        assert_eq!(at(1000, 1100, 1000), Some(25));
    }

    #[test]
    fn the_storage_tier_makes_less_waste_urgent() {
        let mut config = Config::default();
        config.storage_provider.folder = Some("tier".to_owned());
        let at = |held: usize| effort(&config, Usage { used: 60 << 20, held: held << 20 }, 0);
        assert_eq!([at(67), at(68)], [None, Some(25)]);
    }
}
