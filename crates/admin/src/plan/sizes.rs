//! What the sizes of the machines mean for a placement. A replica holds all that its primary does, so a shard is best made of equal
//! machines, and is otherwise best led by its smallest. It must never weigh zones, or do I/O.

use larder_base::Slot;
use larder_cluster::layout::{Layout, Memory, Node};
use larder_cluster::{NodeId, SlotSet};

use super::draft::stays;

/// A replica that is smaller than its primary counts as so many pairs of unequal members.
const SMALLER_REPLICA: usize = 8;

/// Whether two nodes are known to be of different sizes.
pub(super) fn differ(a: &Memory, b: &Memory) -> bool {
    a.is_smaller_than(b) || b.is_smaller_than(a)
}

/// Divides the slots without an owner among the `new` primaries of a new cluster, by their room for data. `None` if all primaries
/// are of one size, if one has no `maxmemory`, or if the present owners cannot come from an interrupted run of this division.
pub(super) fn shares(layout: &Layout, new: &[NodeId]) -> Option<Vec<SlotSet>> {
    let new: Vec<&Node> = new.iter().filter_map(|id| layout.node(*id)).collect();
    let all = || layout.owners().chain(new.iter().copied());
    let open = layout.unassigned();
    if !(1..=open.len()).contains(&new.len())
        || all().any(|node| node.memory.limit.is_none())
        || !all().any(|a| all().any(|b| differ(&a.memory, &b.memory)))
    {
        return None;
    }
    // What an empty node uses is not available for data.
    let weight = |node: &Node| {
        u128::from(node.memory.room().unwrap_or(0).saturating_sub(node.memory.used).max(1))
    };
    let part = |count: usize, node: &Node, total: u128| {
        usize::try_from(count as u128 * weight(node) / total).unwrap_or(count)
    };
    let total = all().map(weight).sum();
    // The use of a node varies a little between two runs.
    let has_share = |owner: &Node| {
        let share = part(Slot::COUNT, owner, total);
        owner.slots.len().abs_diff(share) <= 1 + share / 4
    };
    if !layout.owners().all(has_share) {
        return None;
    }
    // Each shard gets one slot beforehand, so that none stays without.
    let (mut slots, mut spare) = (open.iter(), open.len() - new.len());
    let mut rest: u128 = new.iter().copied().map(weight).sum();
    let share = |node: &&Node| {
        let count = part(spare, node, rest);
        (spare, rest) = (spare - count, rest - weight(node));
        slots.by_ref().take(count + 1).collect()
    };
    Some(new.iter().map(share).collect())
}

/// How badly the members of a shard match; 0 if they are of one size.
pub(super) fn mismatch(primary: &Node, replicas: &[&Node]) -> usize {
    let members = || replicas.iter().copied().chain([primary]).map(|node| &node.memory);
    let pairs: usize = members().map(|a| members().filter(|b| a.is_smaller_than(b)).count()).sum();
    let smaller = replicas.iter().filter(|node| node.memory.is_smaller_than(&primary.memory));
    pairs + smaller.count() * SMALLER_REPLICA
}

/// Whether this replica would have to evict as its shard's primary, and whether other members would be too small for it. Nodes in
/// `ignored` do not count.
pub(super) fn harm_as_heir(layout: &Layout, heir: &Node, ignored: &[NodeId]) -> (bool, bool) {
    let Some(primary) = heir.primary().and_then(|id| layout.node(id)) else {
        return (false, false);
    };
    let mut members = layout.replicas_of(primary.id).chain([primary]);
    (
        heir.memory.is_below(primary.memory.held()),
        members.any(|it| !ignored.contains(&it.id) && it.memory.is_too_small_for(&heir.memory)),
    )
}

/// The sizes of the primaries that a cluster still lacks. It is empty if all nodes are of one size.
#[derive(Clone)]
pub(super) struct WantedSizes(Vec<Memory>);

impl WantedSizes {
    /// Divides the nodes that stay into shards of `members` nodes by their size, and wants the smallest of each as a primary. The
    /// shards of `primaries` have theirs already.
    pub fn of(
        layout: &Layout,
        primaries: &[NodeId],
        leaving: &[NodeId],
        members: usize,
    ) -> WantedSizes {
        let nodes = layout.nodes.iter().filter(|node| stays(node, leaving));
        let mut sizes: Vec<Memory> = nodes.map(|node| node.memory).collect();
        sizes.sort_by_key(Memory::room);
        if !sizes.iter().any(|a| sizes.last().is_some_and(|b| differ(a, b))) {
            return WantedSizes(Vec::new());
        }
        let mut wanted = WantedSizes(sizes.into_iter().step_by(members.max(1)).collect());
        for id in primaries {
            // A primary that leaves hands its shard to a replica.
            let mut shard = layout.node(*id).into_iter().chain(layout.replicas_of(*id));
            if let Some(primary) = shard.find(|node| stays(node, leaving)) {
                wanted.take(primary);
            }
        }
        wanted
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a new primary, and returns whether its size was wanted.
    pub fn take(&mut self, primary: &Node) -> bool {
        let found = self.0.iter().position(|size| !differ(size, &primary.memory));
        found.map(|at| self.0.remove(at)).is_some()
    }

    /// Lower is better. A wanted size comes first, and of those the one with the fewest candidates, while their zones are still free.
    /// Otherwise a smaller node comes first, because any replica fits it.
    pub fn rank(&self, node: &Node, candidates: &[&Node]) -> (bool, usize) {
        let count = |is_counted: fn(&Memory, &Memory) -> bool| {
            candidates.iter().filter(|other| is_counted(&other.memory, &node.memory)).count()
        };
        if self.0.is_empty() {
            (false, 0)
        } else if self.0.iter().any(|size| !differ(size, &node.memory)) {
            (false, count(|a, b| !differ(a, b)))
        } else {
            (true, count(Memory::is_smaller_than))
        }
    }
}
