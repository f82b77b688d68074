//! Training a dictionary while data arrives in bulk. Dictionaries are not saved, and without one the values can take several
//! times their memory, so data that fitted into `maxmemory` before would be evicted or refused.
//!
//! A thread that loads a file or a full sync trains by itself ([`Arrivals`]). A restore, a slot move and a primary's stream
//! arrive as commands: for those the `compress` thread trains, and writes wait if they outrun it ([`FirstTraining`]).

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use larder_engine::restrictions::Restriction;
use larder_store::Keyspace;
use larder_store::compression::{Census, Pass, Plan};
use larder_store::settings::Compression;

use super::super::Node;
use super::super::chores::HOLD;
use super::{samples_one_in, train};
use crate::system::clock::Instant;

/// This much data has enough samples for a dictionary.
const FIRST_BYTES: usize = 4 << 20;
/// The same in a very small cache.
const FIRST_BYTES_MIN: usize = 1 << 20;
/// Training is repeated when the data has grown by this factor, since other kinds of value may have come.
const GROWTH: usize = 4;
/// Writes wait for the training once the heap has this size, if half of `maxmemory` is not reached before.
const HOLD_FROM_BYTES: usize = 32 << 20;
/// No write waits for the training of a larger heap, because compressing it again would take too long.
const HEAP_BYTES_MAX: usize = 64 << 20;

fn first_bytes(maxmemory: usize) -> usize {
    if maxmemory == 0 { FIRST_BYTES } else { (maxmemory / 8).clamp(FIRST_BYTES_MIN, FIRST_BYTES) }
}

/// Trains from the values of a keyspace, and compresses them again if that gave a new dictionary. It does not rest.
fn catch_up(node: &Node, keyspace: &Keyspace, options: Compression) {
    let run = |plan| {
        let mut pass = Pass::new(options, &Census::default(), plan, 1);
        loop {
            let until = Instant::now() + HOLD;
            if node.is_stopping() || !pass.step(keyspace, || Instant::now() < until) {
                return std::mem::take(pass.outcome());
            }
        }
    };
    let sampled = run(Plan { samples_one_in: Some(samples_one_in(keyspace)), ..Plan::default() });
    if train(&sampled.samples, options) {
        run(Plan { retries: true, ..Plan::default() });
        larder_compression::retire_unused();
    }
    node.budget.first_training.trained_at.store(larder_heap::used(), Relaxed);
}

/// Decides when a cache that begins to fill gets its dictionaries.
#[derive(Default)]
pub struct FirstTraining {
    /// 0 unless there is a limit and values are compressed. A replica's limit counts too.
    maxmemory: AtomicUsize,
    /// The size of the heap after the last training.
    trained_at: AtomicUsize,
}

impl FirstTraining {
    /// Lets the options take effect.
    pub fn configure(&self, compression: Option<Compression>, maxmemory: u64) {
        let maxmemory = usize::try_from(maxmemory).unwrap_or(usize::MAX);
        self.maxmemory.store(compression.map_or(0, |_| maxmemory), Relaxed);
    }

    /// Whether it can hold writes under the present options.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.maxmemory.load(Relaxed) > 0
    }

    /// Whether writes must wait for the training.
    pub fn holds_writes(&self, node: &Node) -> bool {
        self.is_due(node)
            && (larder_heap::used() >= HOLD_FROM_BYTES
                || (node.memory.used)() >= self.maxmemory.load(Relaxed) / 2)
    }

    /// Trains if that is due. Only the `compress` thread calls it.
    pub(super) fn look(&self, node: &Node, options: Compression) {
        // After a flush, other data may come.
        if larder_heap::used() < self.trained_at.load(Relaxed) / GROWTH {
            self.trained_at.store(0, Relaxed);
        }
        if self.is_due(node) {
            catch_up(node, &node.engine.keyspace, options);
            node.watch_budget();
        }
    }

    fn is_due(&self, node: &Node) -> bool {
        let maxmemory = self.maxmemory.load(Relaxed);
        let from = first_bytes(maxmemory).max(self.trained_at.load(Relaxed).saturating_mul(GROWTH));
        maxmemory > 0
            && from <= HOLD_FROM_BYTES
            && (from..HEAP_BYTES_MAX).contains(&larder_heap::used())
            && !node.engine.restrictions.has_any([Restriction::Loading, Restriction::LoadingBeside])
    }
}

/// The schedule of training during one load.
pub struct Arrivals<'a> {
    node: &'a Node,
    keyspace: &'a Keyspace,
    maxmemory: usize,
    /// Bytes that have arrived: in all, when the schedule was last checked, and at the last training.
    bytes: usize,
    checked: usize,
    trained: usize,
}

impl<'a> Arrivals<'a> {
    /// A load into this keyspace begins.
    pub fn new(node: &'a Node, keyspace: &'a Keyspace) -> Arrivals<'a> {
        let maxmemory = usize::try_from(node.config().maxmemory).unwrap_or(usize::MAX);
        Arrivals { node, keyspace, maxmemory, bytes: 0, checked: 0, trained: 0 }
    }

    /// Notes that values of this original size were stored, and trains if that is due. The caller holds no slot.
    pub fn note(&mut self, bytes: usize) {
        const CHECK_EVERY_BYTES: usize = 256 << 10;
        self.bytes += bytes;
        if self.bytes - self.checked < CHECK_EVERY_BYTES {
            return;
        }
        self.checked = self.bytes;
        let Some(options) = self.node.engine.settings.compression else { return };
        // Training reads all keys, which does not pay for a small addition to much data.
        let heap = larder_heap::used();
        let from = first_bytes(self.maxmemory).max(self.trained.saturating_mul(GROWTH));
        if self.bytes >= from.max(heap / GROWTH) || self.has_outgrown_memory(heap - heap / 8) {
            self.trained = self.bytes;
            catch_up(self.node, self.keyspace, options);
        }
    }

    /// The load is complete. If the data does not fit, training gets a last chance before keys are evicted.
    pub fn finish(self) {
        let Some(options) = self.node.engine.settings.compression else { return };
        let heap = larder_heap::used();
        if self.bytes > self.trained && self.has_outgrown_memory(heap) {
            catch_up(self.node, self.keyspace, options);
        } else if self.trained > 0 {
            self.node.budget.first_training.trained_at.store(heap, Relaxed);
        }
    }

    /// Whether memory is full, and the heap was smaller than this after the last training.
    fn has_outgrown_memory(&self, heap: usize) -> bool {
        self.maxmemory > 0
            && (self.node.memory.used)() > self.maxmemory
            && self.node.budget.first_training.trained_at.load(Relaxed) < heap
    }
}
