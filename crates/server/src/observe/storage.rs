//! The metrics of the storage tier. All but the first are absent while it is off.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::observe::metric::Unit::{Bytes, Flag, Microseconds, Number};
use crate::observe::metric::Value::{Absent, Count, Word};
use crate::observe::metric::{Metric, Value};
use crate::observe::snapshot::Snapshot;
use crate::tier::{Counts, Runtime, State};

/// The rows of the section Storage.
pub const STORAGE: &[Metric] = &[
    Metric::text("storage_provider", "Where cold values are kept: flash, or none.", |s| {
        Word(s.server.tier.get().map_or("none", |_| "flash"))
    }),
    Metric::text(
        "storage_state",
        "Whether the tier takes further values: ok, full, failing or exhausted.",
        |s| of(s, |tier| Word(state(s, tier))),
    ),
    Metric::gauge("storage_direct_io", Flag, "Whether the files bypass the page cache.", |s| {
        of(s, |tier| Value::flag(tier.folder.is_direct()))
    }),
    Metric::gauge("maxstorage", Bytes, "The configured limit of the files; 0 for none.", |s| {
        of(s, |_| Count(s.server.node.config().maxstorage))
    }),
    Metric::gauge(
        "storage_limit_bytes",
        Bytes,
        "The limit in force, which the file system may lower.",
        |s| of(s, |tier| Count(tier.storage.usage().limit)),
    ),
    Metric::gauge("storage_file_bytes", Bytes, "The size of the segment files.", |s| {
        of(s, |tier| Count(tier.storage.usage().files))
    }),
    Metric::gauge(
        "flash_memory",
        Bytes,
        "The size of the segment files, under KeyDB's name.",
        |s| of(s, |tier| Count(tier.storage.usage().files)),
    ),
    Metric::gauge(
        "storage_live_bytes",
        Bytes,
        "The part of the files that is still in use.",
        |s| of(s, |tier| Count(tier.storage.usage().live)),
    ),
    Metric::gauge("storage_segments", Number, "Segment files.", |s| {
        of(s, |tier| Count(tier.storage.usage().segments))
    }),
    Metric::gauge("storage_cold_keys", Number, "Keys whose values are on disk.", |s| {
        of(s, |tier| Value::of(tier.stubs.count.load(Relaxed)))
    }),
    Metric::gauge(
        "storage_cold_value_bytes",
        Bytes,
        "The size of those values, uncompressed.",
        |s| of(s, |tier| Value::of(tier.stubs.value_bytes.load(Relaxed))),
    ),
    Metric::gauge("storage_cold_key_bytes", Bytes, "The memory that those keys still take.", |s| {
        of(s, |tier| Value::of(tier.stubs.memory()))
    }),
    Metric::counter("storage_memory_hits", Number, "Hits that needed no value from disk.", |s| {
        of(s, |tier| Count(s.stats.hits.saturating_sub(tier.counts.disk_hits.load(Relaxed))))
    }),
    Metric::counter("storage_disk_hits", Number, "Hits whose values came from disk.", |s| {
        count(s, |counts| &counts.disk_hits)
    }),
    Metric::counter(
        "storage_reads",
        Number,
        "Values that were read from disk for commands.",
        |s| of(s, |tier| Count(tier.counts.read_latency.lock().total())),
    ),
    Metric::counter(
        "storage_read_usec",
        Microseconds,
        "The total time of those reads, with their wait for a thread.",
        |s| count(s, |counts| &counts.read_micros),
    ),
    Metric::gauge("storage_read_p50_usec", Microseconds, "The median time of those reads.", |s| {
        of(s, |tier| Count(tier.counts.read_latency.lock().percentile(50.0)))
    }),
    Metric::gauge(
        "storage_read_p99_usec",
        Microseconds,
        "The 99th percentile of those reads.",
        |s| of(s, |tier| Count(tier.counts.read_latency.lock().percentile(99.0))),
    ),
    Metric::counter(
        "storage_blocking_reads",
        Number,
        "Reads that held up a thread, because their keys were not declared.",
        |s| count(s, |counts| &counts.blocking_reads),
    ),
    Metric::counter("storage_read_errors", Number, "Reads that failed or timed out.", |s| {
        count(s, |counts| &counts.read_errors)
    }),
    Metric::counter("storage_write_errors", Number, "Writes that the disk refused.", |s| {
        count(s, |counts| &counts.write_errors)
    }),
    Metric::counter(
        "storage_damaged_values",
        Number,
        "Values that were damaged on disk for good.",
        |s| count(s, |counts| &counts.damaged),
    ),
    Metric::counter("storage_spilled_values", Number, "Values that moved to disk.", |s| {
        count(s, |counts| &counts.spilled)
    }),
    Metric::counter("storage_returned_values", Number, "Values that moved back to memory.", |s| {
        count(s, |counts| &counts.returned)
    }),
    Metric::counter("storage_spilled_bytes", Bytes, "Bytes written to move values to disk.", |s| {
        count(s, |counts| &counts.spilled_bytes)
    }),
    Metric::counter("storage_compacted_bytes", Bytes, "Bytes written by compaction.", |s| {
        count(s, |counts| &counts.compacted_bytes)
    }),
    Metric::counter(
        "storage_written_bytes",
        Bytes,
        "All bytes written to the segment files.",
        |s| {
            of(s, |Runtime { counts, .. }| {
                Count(counts.spilled_bytes.load(Relaxed) + counts.compacted_bytes.load(Relaxed))
            })
        },
    ),
];

fn of(snapshot: &Snapshot<'_>, read: impl FnOnce(&Runtime) -> Value) -> Value {
    snapshot.server.tier.get().map_or(Absent, read)
}

fn count(snapshot: &Snapshot<'_>, pick: fn(&Counts) -> &AtomicU64) -> Value {
    of(snapshot, |tier| Count(pick(&tier.counts).load(Relaxed)))
}

fn state(snapshot: &Snapshot<'_>, tier: &Runtime) -> &'static str {
    match tier.state(&snapshot.server.node) {
        _ if tier.fails_reads() => "failing",
        State::Ok => "ok",
        State::Full => "full",
        State::Failing => "failing",
        State::Exhausted => "exhausted",
    }
}
