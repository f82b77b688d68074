//! How the server learns how much memory it uses. The program supplies the allocator.

use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;

use crate::telemetry::snapshot_memory::SnapshotMemory;

/// How the server learns about its allocator.
#[derive(Clone, Copy)]
pub struct MemoryProbe {
    /// Bytes allocated now, counted exactly, without `observed`.
    pub used: fn() -> usize,
    /// About `used` less `in_progress`, and much cheaper. Within a loop turn it sees other threads' allocations a little late.
    pub estimate: fn() -> usize,
    /// The calling worker begins or ends a loop turn.
    pub set_working: fn(bool),
    /// What other workers have allocated in their present turns. Until a turn ends, a script's variables or a half-written reply
    /// cannot be told from data.
    pub in_progress: fn() -> usize,
    /// What the calling worker has allocated in its present turn.
    pub own_in_progress: fn() -> usize,
    /// The calling thread only serves observers from now on, so no key is evicted for its memory.
    pub observe: fn(),
    /// The bytes of those threads, given an upper bound.
    pub observed: fn(usize) -> usize,
    /// The allocator's name for INFO.
    pub allocator: &'static str,
    /// What the allocator says itself.
    pub figures: fn() -> AllocatorFigures,
    /// The allocator's report for people.
    pub report: fn() -> String,
    /// Gives free memory back to the system.
    pub purge: fn(),
    /// Gives back a freed large buffer that has not been reused since the last call.
    pub age_spare: fn(),
    /// Returns the freed objects that the calling thread keeps for reuse.
    pub flush_cache: fn(),
    /// Begins to keep huge pages ready for what is to come, behind everybody's back.
    pub make_huge: fn(),
    /// Releases those pages and makes no more (`true`), or goes on (`false`).
    pub pause_huge: fn(bool),
}

/// The allocator's own view, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllocatorFigures {
    /// Handed out.
    pub allocated: usize,
    /// In pages that hold something handed out.
    pub active: usize,
    /// In physical memory, the allocator's own needs included.
    pub resident: usize,
    /// In pages that the system may take at any time.
    pub muzzy: usize,
    /// The part of `allocated` that is freed, and that threads keep for reuse.
    pub cached: usize,
}

/// Memory in use at some moments, in bytes.
#[derive(Default)]
pub struct MemoryMarks {
    /// The most that was seen.
    pub peak: AtomicUsize,
    /// When the server had just started.
    pub at_start: AtomicUsize,
    /// What the last snapshots added.
    pub of_snapshots: Mutex<SnapshotMemory>,
}
