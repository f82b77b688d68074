//! Evens out the shards by the bytes and the load of their slots. It must never do I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use larder_base::Slot;
use larder_base::sort::CompactSort;
use larder_cluster::{NodeId, SlotSet};

use super::draft::{Draft, Step};
use super::placement::{Sizes, place_replicas, spread_primaries};

/// Every slot weighs so many bytes more than it holds, so that an empty cluster is balanced by numbers of slots.
const EMPTY_SLOT_BYTES: u64 = 64;
/// Two shards are equal if they differ by at most the mean weight divided by this.
const TOLERANCE_DIVISOR: u64 = 25;
/// A slot that makes up more than this fraction of a transfer is chosen before its lighter neighbours.
const HEAVY_DIVISOR: u64 = 64;

/// What each slot holds and costs. A slot that is not listed has neither keys nor load.
#[derive(Clone, Debug, Default)]
pub struct Weights {
    /// Estimated bytes of its keys.
    pub bytes: BTreeMap<Slot, u64>,
    /// CPU time of its commands, in any unit.
    pub load: BTreeMap<Slot, u64>,
}

impl Weights {
    /// The estimated bytes of these slots.
    #[must_use]
    pub fn bytes_of(&self, slots: &SlotSet) -> u64 {
        slots.iter().filter_map(|slot| self.bytes.get(&slot)).sum()
    }

    /// Each of the slots with one weight, to which the cluster's bytes and its load contribute equally.
    pub(super) fn combined(&self) -> impl Fn(&SlotSet) -> Vec<(Slot, u64)> {
        let bytes = self.bytes.values().sum::<u64>() + EMPTY_SLOT_BYTES * Slot::COUNT as u64;
        let load = u128::from(self.load.values().sum::<u64>().max(1));
        move |slots| {
            let weigh = |slot| {
                let own = |table: &BTreeMap<Slot, u64>| table.get(&slot).copied().unwrap_or(0);
                let scaled = u128::from(own(&self.load)) * u128::from(bytes) / load;
                (slot, EMPTY_SLOT_BYTES + own(&self.bytes) + u64::try_from(scaled).unwrap_or(bytes))
            };
            slots.iter().map(weigh).collect()
        }
    }
}

struct Shard {
    id: NodeId,
    /// Ascending.
    slots: Vec<(Slot, u64)>,
    weight: u64,
}

/// Evens out all working primaries, also those without slots. Replicas and roles change only where that cures a risk.
pub fn rebalance(draft: &mut Draft, weights: &Weights) {
    let weigh = weights.combined();
    let primaries = draft
        .layout
        .nodes
        .iter()
        .filter(|node| node.is_primary() && !node.health.is_down() && !node.is_witness);
    let mut shards: Vec<Shard> = primaries
        .map(|node| {
            let slots = weigh(&node.slots);
            Shard { id: node.id, weight: slots.iter().map(|(_, weight)| weight).sum(), slots }
        })
        .collect();
    let ids: Vec<NodeId> = shards.iter().map(|shard| shard.id).collect();
    place_replicas(draft, &ids, &[], &[], Sizes::Similar);

    let mean = shards.iter().map(|shard| shard.weight).sum::<u64>() / shards.len().max(1) as u64;
    while even_out(&mut shards, mean) {}
    let before: Vec<(NodeId, SlotSet)> = ids.iter().map(|id| (*id, draft.slots(*id))).collect();
    let mut moves = Vec::new();
    for shard in &shards {
        let after: SlotSet = shard.slots.iter().map(|(slot, _)| *slot).collect();
        for (from, held) in
            before.iter().filter(|(id, held)| *id != shard.id && held.intersects(&after))
        {
            moves.push((*from, shard.id, held.intersection(&after)));
        }
    }
    // A primary that gives its last slot away becomes a replica, so it has to receive first.
    while let Some(at) = moves.iter().position(|(from, _, slots)| draft.slots(*from) != *slots) {
        let (from, to, slots) = moves.remove(at);
        draft.push(Step::Move { from, to, slots });
    }
    spread_primaries(draft);
}

/// Moves slots from a heavy shard to the lightest one. Each call that returns true lowers the sum of the squared weights.
fn even_out(shards: &mut [Shard], mean: u64) -> bool {
    shards.compact_sort_by_key(|shard| (shard.weight, shard.id));
    let Some((lightest, others)) = shards.split_first_mut() else { return false };
    for heavy in others.iter_mut().rev() {
        let chosen = choose(heavy, lightest.weight, mean);
        if !chosen.is_empty() {
            let moved = heavy.slots.extract_if(.., |(slot, _)| chosen.contains(*slot));
            for (slot, weight) in moved {
                lightest.slots.push((slot, weight));
                (heavy.weight, lightest.weight) = (heavy.weight - weight, lightest.weight + weight);
            }
            lightest.slots.compact_sort();
            return true;
        }
    }
    false
}

/// The slots that `heavy` should give to a shard of weight `light`; none if the gain would be within the tolerance.
fn choose(heavy: &Shard, light: u64, mean: u64) -> SlotSet {
    let (gap, worthwhile) = (heavy.weight - light, (mean / TOLERANCE_DIVISOR / 2).max(1));
    let to_mean = heavy.weight.saturating_sub(mean).min(mean.saturating_sub(light));
    let amount = if to_mean > 2 * worthwhile { to_mean } else { gap / 2 };
    let mut order: Vec<(Slot, u64)> = heavy.slots.iter().rev().copied().collect();
    order.compact_sort_by_key(|(_, weight)| {
        Reverse(Some(*weight).filter(|it| *it > amount / HEAVY_DIVISOR))
    });
    let (mut chosen, mut sum) = (SlotSet::new(), 0);
    for (slot, weight) in &order {
        if sum + weight <= amount {
            chosen.insert(*slot);
            sum += weight;
        }
    }
    if sum > worthwhile {
        return chosen;
    }
    // No set of slots fits, but a single larger one may still narrow the gap.
    let gain = |weight: u64| weight.min(gap.saturating_sub(weight));
    let best = order.iter().max_by_key(|(_, weight)| gain(*weight));
    best.filter(|(_, weight)| gain(*weight) > worthwhile)
        .map(|(slot, _)| *slot)
        .into_iter()
        .collect()
}
