//! How the load is spread over the shards and zones. It must never know how findings are worded.

use std::collections::{BTreeMap, BTreeSet};

use super::{Layout, Node};

/// A full shard is under pressure if its hit ratio is so many points below that of the others.
const HIT_GAP_MIN: u64 = 10;

/// What a node reports of its recent requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Its recent reads, if there were enough to judge by.
    pub reads: Option<Reads>,
    /// It is at `maxmemory`, and has evicted keys.
    pub evicts: bool,
    /// A slot that gets a large part of its requests.
    pub hot_slot: Option<HotSlot>,
    /// It has kept answering `CROSSSLOT`.
    pub refuses_cross_slot: bool,
}

/// The recent reads of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reads {
    /// Their rate.
    pub per_second: u64,
    /// The percentage that has found its key.
    pub hit_percent: u64,
}

/// A slot with a hot key or hash tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotSlot {
    /// Its number.
    pub slot: u16,
    /// Its requests per second.
    pub per_second: u64,
    /// Its percentage of the node's requests.
    pub percent: u64,
    /// The cause as printable text, such as `the key "news"`, if the user may see it.
    pub cause: Option<String>,
}

/// A zone with more than its share of the primaries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crowd {
    /// The zone.
    pub zone: String,
    /// Its primaries.
    pub held: usize,
    /// The most that an even spread would give it.
    pub share: usize,
}

impl Layout {
    /// The zones whose loss would interrupt more shards than necessary. Without keepers the primaries vote, so
    /// [`Layout::losses`] decides where they belong.
    #[must_use]
    pub fn crowds(&self) -> Vec<Crowd> {
        let may_lead = |node: &&Node| {
            node.health.is_working()
                && (node.owns_slots() || node.primary().is_some() && node.may_fail_over)
        };
        let zones: BTreeSet<_> =
            self.nodes.iter().filter(may_lead).flat_map(|it| &it.zone).collect();
        if zones.is_empty() || !self.has_keepers() {
            return Vec::new();
        }
        let share = self.owners().count().div_ceil(zones.len());
        let mut held = BTreeMap::<&String, usize>::new();
        for zone in self.owners().flat_map(|node| &node.zone) {
            *held.entry(zone).or_default() += 1;
        }
        let crowded = held.into_iter().filter(|(_, held)| *held > share);
        crowded.map(|(zone, held)| Crowd { zone: zone.clone(), held, share }).collect()
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.owners().nth(1).is_some()
    }

    /// The hit percentages of a primary that evicts and of the other shards, if its own is much lower.
    pub(super) fn pressure_on(&self, owner: &Node) -> Option<(u64, u64)> {
        let own = owner.traffic.reads.filter(|_| owner.traffic.evicts)?.hit_percent;
        let others = self.owners().filter(|node| node.id != owner.id);
        let (mut reads, mut hits) = (0_u64, 0_u64);
        for other in others.filter_map(|node| node.traffic.reads) {
            reads = reads.saturating_add(other.per_second);
            hits = hits.saturating_add(other.per_second.saturating_mul(other.hit_percent));
        }
        let others = hits.checked_div(reads)?;
        (others.saturating_sub(own) >= HIT_GAP_MIN).then_some((own, others))
    }
}
