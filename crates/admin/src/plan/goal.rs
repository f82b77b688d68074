//! The planner behind `create`, `add`, `remove` and `apply`. Each of them states a [`Goal`], and this module finds the steps and
//! their order. Slots are shared out by number here, and `balance` replaces that where their weights speak against it.
//! It must never do I/O.

use std::cmp::Reverse;

use larder_base::Slot;
use larder_cluster::layout::{Layout, Node};
use larder_cluster::{NodeId, SlotSet};

use super::balance;
use super::draft::{Draft, FailoverMode, Step, stays};
use super::placement::{Sizes, best_heir, place_replicas};

/// What is to become of the nodes of a cluster whose slots all have owners.
#[derive(Default)]
pub(super) struct Goal<'a> {
    /// The primaries of new shards, which get a fair share of the slots.
    pub opening: &'a [NodeId],
    /// The primaries of the shards that give all their slots away.
    pub closing: &'a [NodeId],
    /// Nodes outside the shards that become replicas.
    pub spares: &'a [NodeId],
    /// Nodes that the cluster forgets.
    pub leaving: &'a [NodeId],
    /// How alike the numbers of replicas have to be.
    pub sizes: Sizes,
    /// The old shards get a fair share of the slots too.
    pub fills_all: bool,
}

/// Adds the steps to the goal. Their order keeps the data copied: a closing shard keeps its replicas until it is empty, a new
/// shard gets its replicas before its slots, and nodes leave last.
pub(super) fn reach(draft: &mut Draft, goal: &Goal<'_>) {
    let Goal { opening, closing, spares, leaving, sizes, fills_all } = *goal;
    for primary in draft.owners() {
        if leaving.contains(&primary)
            && !closing.contains(&primary)
            && let Some(heir) = best_heir(&draft.layout, primary, leaving)
        {
            draft.push(Step::FailOver(heir, FailoverMode::Coordinated));
        }
    }
    if !closing.is_empty() {
        let (mut by_number, mut staying) = (draft.clone(), draft.owners());
        staying.retain(|id| !closing.contains(id));
        drain(&mut by_number, closing);
        balance::resize(draft, by_number, (&staying, closing), leaving);
    }

    let mut shards = draft.owners();
    shards.extend(opening.iter().filter(|id| draft.slots(**id).is_empty()));
    let is_freed = |node: &&Node| {
        let shard = node.primary().unwrap_or(node.id);
        let has_ended = closing.contains(&shard) || leaving.contains(&shard);
        has_ended && stays(node, leaving) && !spares.contains(&node.id)
    };
    let freed = draft.layout.nodes.iter().filter(is_freed).map(|node| node.id);
    let mut spares: Vec<NodeId> = spares.iter().copied().chain(freed).collect();
    // The home shard cannot close. If all its nodes leave, it passes to a node of a shard that has closed in its place.
    if let Some(primary) = draft.layout.home().map(|node| node.id).filter(|id| leaving.contains(id))
        && let Some(node) = spares.pop().or_else(|| surplus_for_home(&draft.layout, leaving))
    {
        draft.push(Step::Replicate { node, primary });
        draft.push(Step::FailOver(node, FailoverMode::Coordinated));
        shards.iter_mut().filter(|id| **id == primary).for_each(|id| *id = node);
    }
    place_replicas(draft, &shards, &spares, leaving, sizes);
    if fills_all || !opening.is_empty() {
        let mut by_number = draft.clone();
        fill(&mut by_number, &shards, if fills_all { &shards } else { opening });
        balance::resize(draft, by_number, (&shards, &[]), leaving);
    }
    if !leaving.is_empty() {
        draft.push(Step::Forget(leaving.to_vec()));
    }
}

/// A node for a home shard whose nodes all leave, from a shard that is larger than it. An interrupted removal leaves such a shard
/// behind, because the nodes of the shard that it has closed follow their slots.
pub(super) fn surplus_for_home(layout: &Layout, leaving: &[NodeId]) -> Option<NodeId> {
    let home = layout.home()?.id;
    let members = |primary| layout.replicas_of(primary).chain(layout.node(primary));
    if members(home).any(|node| stays(node, leaving)) {
        return None;
    }
    let staying = |primary| members(primary).filter(move |node| stays(node, leaving));
    let largest = layout.owners().max_by_key(|owner| staying(owner.id).count())?.id;
    let replica = staying(largest).find(|node| node.id != largest)?;
    (staying(largest).count() > members(home).count()).then_some(replica.id)
}

/// Brings each receiver up to an equal share of the slots, at the expense of the largest shards.
fn fill(draft: &mut Draft, shards: &[NodeId], receivers: &[NodeId]) {
    let share = Slot::COUNT / shards.len().max(1);
    let needs = receivers.iter().map(|id| (*id, share.saturating_sub(draft.slots(*id).len())));
    let needs: Vec<(NodeId, usize)> = needs.collect();
    let mut gifts: Vec<_> = shards.iter().map(|id| (*id, draft.slots(*id).len(), 0)).collect();
    for _ in 0..needs.iter().map(|(_, count)| count).sum::<usize>() {
        if let Some((_, _, given)) =
            gifts.iter_mut().min_by_key(|(_, held, given)| Reverse(held - given))
        {
            *given += 1;
        }
    }
    transfer(draft, gifts.into_iter().map(|(id, _, given)| (id, given)), needs);
}

/// Gives all slots of the `closing` shards to the smallest of the others.
fn drain(draft: &mut Draft, closing: &[NodeId]) {
    let gifts: Vec<_> = closing.iter().map(|id| (*id, draft.slots(*id).len())).collect();
    let kept = draft.layout.owners().filter(|node| !closing.contains(&node.id));
    let mut needs: Vec<_> = kept.map(|node| (node.id, node.slots.len(), 0)).collect();
    for _ in 0..gifts.iter().map(|(_, count)| count).sum::<usize>() {
        if let Some((_, _, taken)) = needs.iter_mut().min_by_key(|(_, held, taken)| held + taken) {
            *taken += 1;
        }
    }
    transfer(
        draft,
        gifts.into_iter(),
        needs.into_iter().map(|(id, _, taken)| (id, taken)).collect(),
    );
}

/// Matches numbers of slots to give with numbers to take. Each shard gives its highest slots, which keeps ranges whole.
fn transfer(
    draft: &mut Draft,
    gifts: impl Iterator<Item = (NodeId, usize)>,
    mut needs: Vec<(NodeId, usize)>,
) {
    for (from, mut left) in gifts {
        for (to, need) in &mut needs {
            let count = left.min(*need);
            if count > 0 {
                let held = draft.slots(from);
                let first = held.iter().nth(held.len() - count).map_or(0, Slot::get);
                let slots = held.intersection(&SlotSet::of_range(first..=u16::MAX));
                draft.push(Step::Move { from, to: *to, slots });
                (left, *need) = (left - count, *need - count);
            }
        }
    }
}
