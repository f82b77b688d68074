//! How the load is spread over the shards and zones, and the findings about that. It must never know where they are shown.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, Layout, Node};
use crate::NodeId;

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

    pub(super) fn load_findings(&self) -> Vec<Finding> {
        let mut findings: Vec<Finding> = self.crowds().into_iter().map(Finding::Crowded).collect();
        if self.owners().count() < 2 {
            return findings;
        }
        let refusing = self.nodes.iter().filter(|node| node.traffic.refuses_cross_slot);
        let refusing: Vec<NodeId> = refusing.map(|node| node.id).collect();
        findings.extend((!refusing.is_empty()).then_some(Finding::CrossSlot(refusing)));
        for owner in self.owners() {
            findings.extend(self.pressure_on(owner));
            let hot = owner.traffic.hot_slot.clone();
            findings.extend(hot.map(|hot| Finding::HotSlot(owner.id, hot)));
        }
        let resizing = self.nodes.iter().any(|node| node.is_resizing);
        findings.extend(resizing.then_some(Finding::Resizing));
        findings
    }

    fn pressure_on(&self, owner: &Node) -> Option<Finding> {
        let own = owner.traffic.reads.filter(|_| owner.traffic.evicts)?.hit_percent;
        let others = self.owners().filter(|node| node.id != owner.id);
        let (mut reads, mut hits) = (0_u64, 0_u64);
        for other in others.filter_map(|node| node.traffic.reads) {
            reads = reads.saturating_add(other.per_second);
            hits = hits.saturating_add(other.per_second.saturating_mul(other.hit_percent));
        }
        let others = hits.checked_div(reads)?;
        (others.saturating_sub(own) >= HIT_GAP_MIN)
            .then_some(Finding::Pressure(owner.id, own, others))
    }
}

impl Crowd {
    pub(super) fn sentence(&self, layout: &Layout) -> String {
        format!(
            "Zone {} holds {} of the {} primaries, so its loss would interrupt that many shards. The cluster spreads them by \
             itself where replicas allow it, and `larder cluster rebalance` does so at once.",
            self.zone.escape_debug(),
            self.held,
            layout.owners().count()
        )
    }
}

impl HotSlot {
    pub(super) fn sentence(&self, primary: &str) -> String {
        let HotSlot { slot, per_second, percent, cause } = self;
        let cause = cause.as_deref().unwrap_or("one key or hash tag");
        format!(
            "Primary {primary} gets {percent} % of its requests, {per_second} a second, for {cause} in slot {slot}. No move can \
             spread one slot. If that node is busy, read from replicas, use client-side caching, or split the key or tag."
        )
    }
}

pub(super) fn pressure(primary: &str, own: u64, others: u64) -> String {
    format!(
        "Primary {primary} evicts keys and hits {own} % of its reads, while the other shards hit {others} %. \
         `larder cluster rebalance` moves slots if that raises the hit ratio. Otherwise give this shard more memory, or split its \
         largest hash tags."
    )
}

pub(super) fn cross_slot(nodes: &str) -> String {
    format!(
        "Clients of {nodes} keep getting CROSSSLOT errors, because their requests use keys of several slots at once. Give those \
         keys a common hash tag, set the option that the error names, or return to one shard."
    )
}

pub(super) const RESIZING: &str = "The number of shards is changing. If no `larder cluster` command is running, repeat the one \
                                   that was interrupted.";
