//! The goals of `create`, `add` and `remove`, which derive the number of shards from the nodes. It must never do I/O.

use larder_base::Slot;
use larder_base::sort::CompactSort;
use larder_cluster::layout::{Layout, Node, ranges_text};
use larder_cluster::{NodeId, SlotSet};

use super::draft::{Draft, Step, stays};
use super::goal::{Goal, reach, surplus_for_home};
use super::placement::{choose_primaries, spread_primaries};
use super::sizes::{self, WantedSizes};

/// With fewer shards, no majority is left when one primary fails.
const SHARDS_FOR_FAILOVER: usize = 3;

/// Why a wish cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Too few nodes for one shard.
    #[error("A shard with {replicas} replicas needs {} nodes, and there are {nodes}.", replicas + 1)]
    TooFewNodes {
        /// The nodes that were given.
        nodes: usize,
        /// The replicas that each shard is to have.
        replicas: usize,
    },
    /// A node owns slots that this creation would not have given it.
    #[error(
        "Node {node} already owns slots {slots}, which do not fit a new cluster of {shards} shards."
    )]
    OwnsSlots {
        /// Its address.
        node: String,
        /// Its slots.
        slots: String,
        /// The shards of the new cluster.
        shards: usize,
    },
    /// No shard would be left.
    #[error("No shard would be left to take over the slots.")]
    NothingLeft,
    /// The wanted number of shards cannot be reached by removing nodes.
    #[error("At most {0} shards can remain without these nodes.")]
    TooManyShards(usize),
    /// A declared shape has no shard, or more shards than there are slots.
    #[error("A cluster has 1 to 16384 shards, not {0}.")]
    ShardCount(usize),
    /// A declared shape does not have a place for each node, or a node for each place.
    #[error("This shape needs {needed} nodes, not {nodes}.")]
    NodeCount {
        /// The places in the shape.
        needed: usize,
        /// The nodes that were given.
        nodes: usize,
    },
}

/// Makes a cluster of all nodes of the layout. Without `replicas`, each shard gets one if that leaves three shards.
///
/// # Errors
/// The nodes are too few, or own other slots than an interrupted creation would have given them.
pub fn create(draft: &mut Draft, replicas: Option<usize>) -> Result<(), Refusal> {
    let nodes = draft.layout.nodes.len();
    let replicas = replicas.unwrap_or(usize::from(nodes >= 2 * SHARDS_FOR_FAILOVER));
    let shards = (nodes / (replicas + 1)).min(Slot::COUNT);
    if shards == 0 {
        return Err(Refusal::TooFewNodes { nodes, replicas });
    }
    assign_shares(draft, shards, replicas)?;
    let spares = idle(draft);
    reach(draft, &Goal { spares: &spares, ..Goal::default() });
    Ok(())
}

/// Gives each shard of a new cluster its range of slots. A refusal adds no step.
pub(super) fn assign_shares(
    draft: &mut Draft,
    shards: usize,
    replicas: usize,
) -> Result<(), Refusal> {
    let (layout, owners) = (&draft.layout, draft.owners());
    let wanted = WantedSizes::of(layout, &owners, &[], replicas + 1);
    let count = shards.saturating_sub(owners.len());
    let mut chosen = choose_primaries(layout, &owners, &idle(draft), count, wanted);
    chosen.compact_sort_by_key(|id| layout.node(*id).map(|node| node.address.clone()));
    let open = match sizes::shares(layout, &chosen).filter(|_| chosen.len() == count) {
        Some(shares) => shares,
        None => equal_shares(layout, shards)?,
    };
    if chosen.len() < open.len() {
        return Err(Refusal::TooFewNodes { nodes: chosen.len(), replicas });
    }
    for (node, slots) in chosen.into_iter().zip(open) {
        draft.push(Step::Assign { node, slots });
    }
    Ok(())
}

/// Those of so many equal ranges that have no owner yet.
fn equal_shares(layout: &Layout, shards: usize) -> Result<Vec<SlotSet>, Refusal> {
    if layout.unassigned().is_empty() && layout.owners().count() == shards {
        return Ok(Vec::new());
    }
    let edge = |shard: usize| u16::try_from(Slot::COUNT * shard / shards).unwrap_or(u16::MAX);
    let mut open: Vec<SlotSet> =
        (0..shards).map(|shard| SlotSet::of_range(edge(shard)..=edge(shard + 1) - 1)).collect();
    for owner in layout.owners() {
        let Some(at) = open.iter().position(|slots| *slots == owner.slots) else {
            let (node, slots) = (owner.address.to_string(), ranges_text(&owner.slots));
            return Err(Refusal::OwnsSlots { node, slots, shards });
        };
        open.remove(at);
    }
    Ok(open)
}

/// The primaries without slots.
fn idle(draft: &Draft) -> Vec<NodeId> {
    let idle = draft.layout.nodes.iter().filter(|node| node.is_primary() && node.slots.is_empty());
    idle.filter(|node| !node.is_witness).map(|node| node.id).collect()
}

/// Makes shards and replicas of the `new` nodes. Shards that lack replicas are served first. Without `replicas`, new shards
/// get as many as the old ones have on average.
pub fn add(draft: &mut Draft, new: &[NodeId], replicas: Option<usize>) {
    let layout = &draft.layout;
    let takes_data = |id: &NodeId| layout.node(*id).is_none_or(|node| !node.is_witness);
    let new: &[NodeId] = &new.iter().copied().filter(takes_data).collect::<Vec<_>>();
    let is_old = |node: &&Node| !new.contains(&node.id) && !node.health.is_down();
    let old_shards = layout.owners().filter(is_old).count().max(1);
    let members = layout.owners().flat_map(|owner| layout.replicas_of(owner.id));
    // An interrupted run may have given old replicas to new primaries that have no slots yet.
    let lent =
        new.iter().filter(|id| draft.slots(**id).is_empty()).flat_map(|id| layout.replicas_of(*id));
    let old_replicas = members.chain(lent).filter(is_old).count();
    let size = 1 + replicas.unwrap_or((2 * old_replicas + old_shards) / (2 * old_shards));
    let affordable = (old_shards + old_replicas + new.len()) / size;
    let wanted = (new.len() / size).min(affordable.saturating_sub(old_shards));

    let primaries = new.iter().filter(|id| layout.node(**id).is_some_and(Node::is_primary));
    let (mut begun, mut spares): (Vec<NodeId>, Vec<NodeId>) = primaries
        .partition(|id| !draft.slots(**id).is_empty() || layout.replicas_of(**id).next().is_some());
    let mut shards = draft.owners();
    shards.extend(begun.iter().filter(|id| draft.slots(**id).is_empty()));
    let (count, sizes) =
        (wanted.saturating_sub(begun.len()), WantedSizes::of(layout, &shards, &[], size));
    let chosen = choose_primaries(layout, &shards, &spares, count, sizes);
    spares.retain(|id| !chosen.contains(id));
    begun.extend(chosen);

    reach(draft, &Goal { opening: &begun, spares: &spares, ..Goal::default() });
    spread_primaries(draft);
}

/// Makes the `new` nodes replicas of one primary.
pub fn add_replicas(draft: &mut Draft, new: &[NodeId], primary: NodeId) {
    for node in new {
        if draft.layout.node(*node).and_then(Node::primary) != Some(primary) {
            draft.push(Step::Replicate { node: *node, primary });
        }
    }
}

/// Takes the `old` nodes out of the cluster. A shard that loses all its nodes gives its slots away. Without `shards`, further
/// shards do so only if a cluster with a replica in each shard would otherwise lack two or more.
///
/// # Errors
/// No shard would be left, or fewer than `shards`.
pub fn remove(draft: &mut Draft, old: &[NodeId], shards: Option<usize>) -> Result<(), Refusal> {
    let closing = shards_to_close(&draft.layout, old, shards)?;
    reach(draft, &Goal { closing: &closing, leaving: old, ..Goal::default() });
    spread_primaries(draft);
    Ok(())
}

fn shards_to_close(
    layout: &Layout,
    old: &[NodeId],
    wanted: Option<usize>,
) -> Result<Vec<NodeId>, Refusal> {
    let owners = closing_order(layout, old);
    let possible = owners.iter().filter(|owner| staying(layout, owner.id, old) > 0).count()
        + usize::from(surplus_for_home(layout, old).is_some());
    let has_replica =
        |owner: &&Node| layout.replicas_of(owner.id).any(|node| !node.health.is_down());
    let kept = match wanted {
        Some(wanted) if wanted > possible => return Err(Refusal::TooManyShards(possible)),
        Some(wanted) => wanted,
        None if owners.iter().all(has_replica) => {
            let nodes = layout.nodes.iter().filter(|node| stays(node, old)).count();
            possible.min(nodes.div_ceil(2).max(SHARDS_FOR_FAILOVER))
        }
        None => possible,
    };
    if kept == 0 {
        return Err(Refusal::NothingLeft);
    }
    Ok(owners.iter().take(owners.len() - kept).map(|owner| owner.id).collect())
}

/// How many nodes of a primary's shard stay.
pub(super) fn staying(layout: &Layout, primary: NodeId, old: &[NodeId]) -> usize {
    layout.replicas_of(primary).chain(layout.node(primary)).filter(|node| stays(node, old)).count()
}

/// The primaries, beginning with the one whose shard is best closed. The home shard comes last, because its data cannot move.
pub(super) fn closing_order<'a>(layout: &'a Layout, old: &[NodeId]) -> Vec<&'a Node> {
    let mut owners: Vec<&Node> = layout.owners().collect();
    let home = layout.home().map(|node| node.id);
    // An interrupted run has left the shard that it was draining with the fewest slots.
    owners.compact_sort_by_key(|owner| {
        (
            home == Some(owner.id),
            staying(layout, owner.id, old),
            !old.contains(&owner.id),
            owner.slots.len(),
        )
    });
    owners
}
