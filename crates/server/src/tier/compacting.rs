//! Giving disk space back: the `compact` thread deletes unused segments, and moves the live entries out of sparse ones. It
//! also checks every entry of a segment in which one was found damaged.

use std::sync::atomic::Ordering::Relaxed;

use larder_store::{Keyspace, RecordRef};
use larder_tier::entry::BLOCK;
use larder_tier::{Address, Batch, Compaction, Entry, WriteError};

use super::{Runtime, micros, rest};
use crate::node::Node;
use crate::system::log::warning;

/// A segment that still has live entries after its compaction waits at least this long for the next one.
const REST_MICROS: u64 = 500_000;
/// The wait grows with the time that the compaction took, which a hanging disk can make very long.
const REST_MICROS_MAX: u64 = 60_000_000;

/// Live entries on their way to a new segment.
#[derive(Default)]
struct Moving {
    batch: Batch,
    from: Vec<Address>,
}

impl Moving {
    fn add(&mut self, address: Address, entry: Entry<'_>) {
        self.batch.push(entry.key, &[entry.value]);
        self.from.push(address);
    }
}

/// The bytes that writing a batch takes.
pub(super) fn padded(batch: &Batch) -> u64 {
    batch.len().next_multiple_of(BLOCK) as u64
}

impl Runtime {
    /// The loop of the `compact` thread.
    pub(super) fn keep_compacting(&self, node: &Node) {
        let (mut was_failing, mut trimmed) = (false, (0, 0));
        while !node.is_stopping() {
            self.review_limit();
            self.trim_allocator(node, &mut trimmed);
            let result = self.compact_next(&node.engine.keyspace, micros());
            let is_failing = matches!(result, Err(WriteError::Disk(_)));
            if let (Err(WriteError::Disk(error)), false) = (&result, was_failing) {
                warning(&format!("The storage tier cannot give space back: {error}"));
            }
            was_failing = is_failing;
            if !matches!(result, Ok(true)) {
                rest(100);
            }
        }
    }

    /// The allocator keeps the pages of freed buffers for some seconds, and a busy tier frees many large ones. `last` is the
    /// time of the last look, and the bytes that had been written then.
    fn trim_allocator(&self, node: &Node, last: &mut (u64, u64)) {
        const EVERY_MICROS: u64 = 250_000;
        /// It includes the allocator's own tables.
        const KEPT_BYTES: usize = 10 << 20;
        let written =
            self.counts.spilled_bytes.load(Relaxed) + self.counts.compacted_bytes.load(Relaxed);
        let is_busy = written != last.1 || node.engine.keyspace.has_snapshot();
        if !is_busy || micros() - last.0 < EVERY_MICROS {
            return;
        }
        *last = (micros(), written);
        let figures = (node.memory.figures)();
        if figures.resident.saturating_sub(figures.active) > KEPT_BYTES + self.margin() / 4 {
            (node.memory.purge)();
        }
    }

    /// Compacts every segment that is sparse.
    ///
    /// # Errors
    /// If a write fails, or finds no room.
    pub fn compact_all(&self, node: &Node) -> Result<(), WriteError> {
        self.storage.close_open_segments();
        let begun = micros();
        while self.compact_next(&node.engine.keyspace, begun)? {}
        Ok(())
    }

    /// Returns whether a segment was due.
    fn compact_next(&self, keyspace: &Keyspace, now: u64) -> Result<bool, WriteError> {
        let _only = self.compacting.lock();
        self.storage.delete_unused().map_err(WriteError::Disk)?;
        let Some(mut compaction) = self.storage.plan(now) else { return Ok(false) };
        let begun = micros();
        let result = self.compact(keyspace, &mut compaction);
        compaction
            .rest_until(micros() + (10 * (micros() - begun)).clamp(REST_MICROS, REST_MICROS_MAX));
        result.inspect_err(|error| self.count_error(error)).map(|()| true)
    }

    fn compact(&self, keyspace: &Keyspace, compaction: &mut Compaction) -> Result<(), WriteError> {
        let mut moving = Moving::default();
        let is_intact = loop {
            let step = compaction.step(|address, entry| {
                if keyspace.refers_to(entry.key, address) {
                    moving.add(address, entry);
                }
            });
            if step != Ok(true) {
                break step.is_ok();
            }
            if moving.batch.len() >= self.storage.batch_bytes() {
                self.write_moved(keyspace, compaction, &mut moving)?;
            }
        };
        self.write_moved(keyspace, compaction, &mut moving)?;
        // While the whole disk fails, reading each entry would only repeat that.
        if is_intact || self.fails_reads() { Ok(()) } else { self.salvage(keyspace, compaction) }
    }

    /// Moves the entries of a segment that cannot be scanned, one by one. Reading a damaged one reports it.
    fn salvage(&self, keyspace: &Keyspace, compaction: &Compaction) -> Result<(), WriteError> {
        let (mut moving, mut result) = (Moving::default(), Ok(()));
        keyspace.visit_stubs_in(compaction.segment(), |stub: RecordRef<'_>| {
            let Some(address) = stub.cold_address().filter(|_| result.is_ok()) else { return };
            let (location, key) = (self.storage.locate(address), stub.key());
            if let Ok(value) = self.check(&location, key, location.read(key)) {
                moving.add(address, Entry { key, value: &value });
            }
            if moving.batch.len() >= self.storage.batch_bytes() {
                result = self.write_moved(keyspace, compaction, &mut moving);
            }
        });
        result.and_then(|()| self.write_moved(keyspace, compaction, &mut moving))
    }

    fn write_moved(
        &self,
        keyspace: &Keyspace,
        compaction: &Compaction,
        moving: &mut Moving,
    ) -> Result<(), WriteError> {
        let Moving { mut batch, from } = std::mem::take(moving);
        if batch.is_empty() {
            return Ok(());
        }
        let (placed, is_pinned) =
            (self.storage.append_moved(compaction, &mut batch)?, self.is_pinned());
        self.counts.compacted_bytes.fetch_add(padded(&batch), Relaxed);
        for ((entry, old), new) in batch.entries().zip(from).zip(&placed.addresses) {
            keyspace.readdress(entry.key, old, *new, &is_pinned);
        }
        Ok(())
    }
}
