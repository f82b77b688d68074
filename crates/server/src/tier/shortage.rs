//! What follows when memory is full and the tier takes no values. A cold key frees almost no memory, so it is evicted only if
//! that removes the cause:
//!
//! | Cause | Cold keys are evicted |
//! |---|---|
//! | Live values fill the files, or cold keys fill the memory | Yes, unless a snapshot still needs them |
//! | The disk fails or hangs, compaction lags, or other files have just taken the space | No |
//! | Memory is full of what cannot move | Those with an entry in a search index; all if their stubs are much of that memory |
//!
//! If no other victim is left, writers wait for a while, and are then refused. A replica cannot evict, so it stops reading.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Obstacle, Runtime, State, Tier, micros};
use crate::node::Node;

/// For how long writers wait if no victim helps.
const WAIT_MICROS: u64 = 2_000_000;
/// A search that finds no victim reads many keys, so it is not repeated sooner than this.
const SEARCH_REST_MICROS: u64 = 50_000;
/// Stubs count as the cause of a full memory from this fraction of the room for data on.
const STUBS_SHARE: usize = 4;

/// The cold keys that the policy may evict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ColdVictims {
    /// Any of them.
    All,
    /// Those that take memory in a search index.
    Indexed,
    /// None of them.
    None,
}

/// A time in which memory is full, and only keys that must stay are left.
#[derive(Default)]
pub struct Shortage {
    /// When a search for a victim first failed, and when one last did; 0 for never.
    since: AtomicU64,
    searched_at: AtomicU64,
}

impl Shortage {
    /// Notes that a search has found no victim.
    pub fn note(&self) {
        let now = micros();
        self.searched_at.store(now, Relaxed);
        // It fails if the shortage has begun earlier.
        let _ = self.since.compare_exchange(0, now, Relaxed, Relaxed);
    }

    /// Memory is below `maxmemory` again.
    pub fn end(&self) {
        self.since.store(0, Relaxed);
        self.searched_at.store(0, Relaxed);
    }

    /// Whether a search has failed a moment ago.
    pub fn is_search_futile(&self) -> bool {
        is_within(&self.searched_at, SEARCH_REST_MICROS)
    }

    /// Whether writers still wait instead of being refused.
    pub fn holds_writes(&self) -> bool {
        is_within(&self.since, WAIT_MICROS)
    }
}

/// Whether a moment is set, and lies less than `span` in the past.
pub(super) fn is_within(moment: &AtomicU64, span: u64) -> bool {
    let moment = moment.load(Relaxed);
    moment != 0 && micros().saturating_sub(moment) < span
}

impl Tier {
    /// Whether this replica must stop reading from its primary until its disk takes values again.
    pub fn holds_replication(&self, node: &Node) -> bool {
        self.get().is_some_and(|tier| tier.outgrows_replica(node) && tier.has_disk_trouble())
    }
}

impl Runtime {
    /// The cold keys whose eviction helps now. `data_bytes_max` is the part of `maxmemory` that an empty server leaves.
    pub fn cold_victims(&self, node: &Node, data_bytes_max: usize) -> ColdVictims {
        let obstacle = *self.obstacle.lock();
        match obstacle {
            Obstacle::Lasting(State::Exhausted)
                if self.stubs.memory() < data_bytes_max / STUBS_SHARE =>
            {
                ColdVictims::Indexed
            }
            Obstacle::Lasting(State::Exhausted) => ColdVictims::All,
            _ if obstacle.is_of_disk() || node.engine.keyspace.has_snapshot() => ColdVictims::None,
            _ if self.is_crowded() || (self.is_full(node) && !self.space.may_return()) => {
                ColdVictims::All
            }
            _ => ColdVictims::None,
        }
    }

    /// Whether the disk takes no values although `maxstorage` has room for them.
    pub(super) fn has_disk_trouble(&self) -> bool {
        self.obstacle.lock().is_of_disk() || self.space.is_taken()
    }

    /// Whether this is a replica that does not evict, and is clearly above `maxmemory`. A little excess is usual, because the
    /// primary's evictions follow its writes.
    pub(super) fn outgrows_replica(&self, node: &Node) -> bool {
        node.maxmemory.load(Relaxed) == 0 && self.excess(node) > self.margin() / 2 * 3
    }
}
