//! What a record weighs for a snapshot: in memory, as long as it is there for that alone, and in time, as long as it is
//! written down under a lock. It knows no lane and no slot.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::keyspace::Keyspace;
use crate::record::{RecordMut, RecordRef};
use crate::value::ValueRef;

/// The sum of all weights, with an alarm for when it grows too large.
pub(crate) struct Total {
    bytes: AtomicUsize,
    limit: AtomicUsize,
    alarm: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Default for Total {
    fn default() -> Total {
        let (bytes, limit) = (AtomicUsize::new(0), AtomicUsize::new(usize::MAX));
        Total { bytes, limit, alarm: OnceLock::new() }
    }
}

impl Keyspace {
    /// Bytes that changed or went since a cut, and are there only until snapshots have saved them: never more than that.
    pub fn snapshot_bytes(&self) -> usize {
        self.snapshots().aside_bytes.bytes.load(Ordering::Relaxed)
    }

    /// Sets the function that is called when [`Keyspace::snapshot_bytes`] grows beyond its limit. It runs under the lock of
    /// a slot.
    pub fn set_snapshot_alarm(&self, alarm: Box<dyn Fn() + Send + Sync>) {
        assert!(self.snapshots().aside_bytes.alarm.set(alarm).is_ok(), "a keyspace has one alarm");
    }

    /// Sets the limit of that alarm.
    pub fn limit_snapshot_bytes(&self, bytes: usize) {
        let limit = &self.snapshots().aside_bytes.limit;
        if limit.load(Ordering::Relaxed) != bytes {
            limit.store(bytes, Ordering::Relaxed);
        }
    }
}

/// Bytes that are there for snapshots alone: they count in the sum of all for as long as this lives.
pub(crate) struct Weight {
    bytes: usize,
    sum: Arc<Total>,
}

impl Weight {
    pub fn new(sum: &Arc<Total>) -> Weight {
        Weight { bytes: 0, sum: Arc::clone(sum) }
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        let total = self.sum.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total > self.sum.limit.load(Ordering::Relaxed)
            && let Some(alarm) = self.sum.alarm.get()
        {
            alarm();
        }
    }

    pub fn clear(&mut self) {
        self.sum.bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for Weight {
    fn drop(&mut self) {
        self.clear();
    }
}

/// About how many bytes there are to write down; `None` if even copying the record would hold others up.
pub(super) fn bytes_at_once(record: &mut RecordMut<'_>) -> Option<usize> {
    let members = record.value_mut().map_or(Some(0), |mut value| value.bytes_of_few())?;
    Some(if members > 0 { members } else { record.as_ref().memory_usage() })
}

/// Whether writing down the record, of so many bytes, would hold others up, where copying it does not.
pub(super) fn is_long(record: RecordRef<'_>, bytes: usize) -> bool {
    const TEXT_MAX: usize = 4096;
    const PACKED_MAX: usize = 64 << 10;
    match record.value() {
        Some(ValueRef::Text(text)) => text.len() > TEXT_MAX,
        Some(value) => value.is_shared_by_copies() || bytes > PACKED_MAX,
        None => record.encoded().map_or(bytes, |encoded| encoded.len) > TEXT_MAX,
    }
}

/// What it takes of a step's budget to show so many bytes at once: a long text is written down as slowly as many short ones.
pub(crate) fn cost_of(bytes: usize) -> usize {
    const BYTES: usize = 4096;
    1 + bytes / BYTES
}

/// Where the content of a record lies, if a copy shares it.
pub(super) fn shared_content(record: RecordRef<'_>) -> Option<usize> {
    record.value().filter(|value| value.is_shared_by_copies()).map(|value| value.address().addr())
}
