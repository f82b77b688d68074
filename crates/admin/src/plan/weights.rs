//! What the planner of slot moves knows about the slots and the nodes. It must never do I/O.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_cluster::{NodeId, SlotSet};

use super::pressure::Curve;

/// The measurements of a cluster. Without any, slots are shared out by number.
#[derive(Clone, Debug, Default)]
pub struct Weights {
    /// Estimated bytes of each slot that has keys.
    pub bytes: BTreeMap<Slot, u64>,
    /// The cores that each slot keeps busy, if the nodes count that.
    pub load: BTreeMap<Slot, f64>,
    /// The shards as they were when they were measured.
    pub sources: Vec<Source>,
    /// What each node can take.
    pub limits: BTreeMap<NodeId, Limits>,
}

impl Weights {
    /// Whether the shard of slot 0 refuses writes, and that slot has most of the bytes that it cannot evict.
    pub(super) fn is_full_of_unsharded_data(&self) -> bool {
        let held = |slot| self.bytes.get(&slot).copied().unwrap_or(0) as f64;
        let home = self.sources.iter().find(|source| source.slots.contains(Slot::HOME));
        home.is_some_and(|home| {
            let kept = home.slots.iter().map(held).sum::<f64>() * home.kept_share;
            home.fullness == Fullness::Refusing && 2.0 * held(Slot::HOME) > kept
        })
    }
}

/// A shard as it was measured. Its slots keep these properties wherever a plan puts them.
#[derive(Clone, Debug)]
pub struct Source {
    /// Its slots.
    pub slots: SlotSet,
    /// The share of its bytes that cannot be evicted.
    pub kept_share: f64,
    /// How full it is.
    pub fullness: Fullness,
    /// What its primary predicts for other sizes.
    pub estimate: Estimate,
}

/// Whether a shard has reached its `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fullness {
    /// It has not.
    Room,
    /// It evicts keys.
    Evicting,
    /// It refuses writes.
    Refusing,
}

/// A primary's estimate of its misses and evictions at other sizes.
#[derive(Clone, Debug)]
pub enum Estimate {
    /// It has too few reads, or is of a product or release without estimates.
    Missing,
    /// It has started or got other slots a short time ago, and will soon have one.
    Warming,
    /// It has one.
    Warm(Curve),
}

/// What one node can take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Its room for data in bytes; `None` without `maxmemory`.
    pub capacity: Option<u64>,
    /// The load, in cores, above which it is busy.
    pub busy_load: f64,
}
