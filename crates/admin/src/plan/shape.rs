//! The goal of `apply`: from any layout to given numbers of shards and replicas. It must never do I/O.

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_cluster::layout::{Layout, Node};

use super::draft::{Draft, Step, stays};
use super::goal::{Goal, reach};
use super::placement::{Sizes, choose_primaries};
use super::resize::{Refusal, assign_shares, closing_order, staying};
use super::sizes::WantedSizes;

/// The size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The number of primaries.
    pub shards: usize,
    /// The number of replicas of each primary.
    pub replicas: usize,
}

impl Shape {
    /// The number of nodes.
    #[must_use]
    pub fn nodes(self) -> usize {
        self.shards.saturating_mul(self.replicas.saturating_add(1))
    }

    /// Checks that so many nodes can have this shape.
    ///
    /// # Errors
    /// They are too few or too many, or no cluster can have this shape.
    pub fn require_nodes(self, nodes: usize) -> Result<(), Refusal> {
        if !(1..=Slot::COUNT).contains(&self.shards) {
            return Err(Refusal::ShardCount(self.shards));
        }
        let needed = self.nodes();
        if nodes == needed { Ok(()) } else { Err(Refusal::NodeCount { needed, nodes }) }
    }
}

/// Gives the shape to all nodes but the `leaving` ones. Slots without an owner count as those of a new cluster.
///
/// # Errors
/// The working nodes that stay do not fit the shape.
pub fn reshape(draft: &mut Draft, shape: Shape, leaving: &[NodeId]) -> Result<(), Refusal> {
    shape.require_nodes(draft.layout.nodes.iter().filter(|node| stays(node, leaving)).count())?;
    let slots = draft.layout.unassigned();
    let mut is_unfinished = draft.is_resizing;
    if !slots.is_empty()
        && let Err(refusal) = assign_shares(draft, shape.shards, shape.replicas)
    {
        // The creation of another shape was interrupted. Moves correct the shares once all slots are served.
        let node = draft.owners().first().copied().ok_or(refusal)?;
        draft.push(Step::Assign { node, slots });
        is_unfinished = true;
    }

    let owners: Vec<NodeId> =
        closing_order(&draft.layout, leaving).iter().map(|node| node.id).collect();
    let (closing, kept) = owners.split_at(owners.len().saturating_sub(shape.shards));
    for &primary in kept {
        // A shard whose nodes all leave passes to a new replica, which spares it the move of its slots.
        if staying(&draft.layout, primary, leaving) == 0 {
            let has_no_replica = |node: &Node| staying(&draft.layout, node.id, leaving) == 1;
            match recruit(&draft.layout, shape, &owners, leaving, has_no_replica) {
                // The home shard gets a node of a closing shard, once that is empty.
                Err(_) if draft.layout.home().is_some_and(|home| home.id == primary) => {}
                node => draft.push(Step::Replicate { node: node?, primary }),
            }
        }
    }

    let (mut shards, mut opening) = (owners.clone(), Vec::new());
    while shards.len() < shape.shards {
        // An interrupted run may have given replicas to a primary that has no slots yet.
        let progress = |node: &Node| (node.is_primary(), staying(&draft.layout, node.id, leaving));
        let node = recruit(&draft.layout, shape, &shards, leaving, progress)?;
        if !draft.layout.node(node).is_some_and(Node::is_primary) {
            draft.push(Step::Detach(node));
        }
        shards.push(node);
        opening.push(node);
    }

    let spares: Vec<NodeId> =
        outside(&draft.layout, &shards, leaving).iter().map(|node| node.id).collect();
    // Unequal shares of unchanged shards are the work of `rebalance`, or of the operator.
    let fills_all = is_unfinished || owners.len() != shape.shards;
    let sizes = Sizes::Equal;
    reach(draft, &Goal { opening: &opening, closing, spares: &spares, leaving, sizes, fills_all });
    Ok(())
}

/// The nodes that stay and belong to none of the shards.
fn outside<'a>(layout: &'a Layout, shards: &[NodeId], leaving: &[NodeId]) -> Vec<&'a Node> {
    let nodes = layout.nodes.iter().filter(|node| stays(node, leaving));
    nodes.filter(|node| !shards.contains(&node.primary().unwrap_or(node.id))).collect()
}

/// Chooses a future primary: a node outside the shards with the highest `rank`, or else a replica of the largest shard.
fn recruit<R: Ord>(
    layout: &Layout,
    shape: Shape,
    shards: &[NodeId],
    leaving: &[NodeId],
    rank: impl Fn(&Node) -> R,
) -> Result<NodeId, Refusal> {
    let mut candidates = outside(layout, shards, leaving);
    if let Some(best) = candidates.iter().map(|node| rank(node)).max() {
        candidates.retain(|node| rank(node) == best);
    } else if let Some(largest) = shards.iter().max_by_key(|id| staying(layout, **id, leaving)) {
        candidates.extend(layout.replicas_of(*largest).filter(|node| stays(node, leaving)));
    }
    let candidates: Vec<NodeId> = candidates.iter().map(|node| node.id).collect();
    let sizes = WantedSizes::of(layout, shards, leaving, shape.replicas + 1);
    choose_primaries(layout, shards, &candidates, 1, sizes).pop().ok_or(Refusal::NothingLeft)
}
