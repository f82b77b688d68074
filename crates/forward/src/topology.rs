//! What planning needs to know of the routing table. It is derived once per table, not per request.

use std::collections::BTreeMap;

use larder_base::Slot;
use larder_cluster::routing::{Role, RoutingTable};
use larder_cluster::{NodeId, SlotSet};
use larder_commands::rules::{Route, Special};
use larder_commands::{Command, Flags};

/// The shards of a cluster, as one node sees them.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The runs of consecutive slots with one owner, ascending: their last slot and that owner.
    pub(crate) runs: Vec<(Slot, Option<NodeId>)>,
    /// Each primary that owns slots, with the first of them.
    pub shards: Vec<(NodeId, Slot)>,
    /// All slots, by their owner if they have one.
    pub(crate) slots_by_owner: BTreeMap<Option<NodeId>, SlotSet>,
    /// The nodes without slots: replicas and spare primaries.
    pub others: Vec<NodeId>,
    /// All nodes, this one included.
    pub(crate) nodes: Vec<NodeId>,
    /// A slot of this node's own shard, or else of any shard.
    pub(crate) home: Option<Slot>,
    /// One shard owns all slots, and none of them is migrating.
    pub is_one_shard: bool,
    /// The node that publishes all messages runs Larder, so it knows the subscribers of the others.
    pub(crate) publisher_has_census: bool,
}

impl Topology {
    /// The topology of a routing table.
    pub fn of(table: &RoutingTable) -> Topology {
        let mut topology = Topology::default();
        let mut next = Slot::new(0);
        while let Some(first) = next {
            let (last, owner) = (table.end_of_run(first), table.owner(first).map(|node| node.id));
            topology.runs.push((last, owner));
            let owned = topology.slots_by_owner.entry(owner).or_default();
            *owned = owned.union(&SlotSet::of_range(first.get()..=last.get()));
            topology.shards.extend(owner.map(|owner| (owner, first)));
            next = Slot::new(last.get() + 1);
        }
        topology.shards.sort_unstable();
        topology.shards.dedup_by_key(|(owner, _)| *owner);
        let shard_of = |id: NodeId| {
            let at = topology.shards.binary_search_by_key(&id, |(owner, _)| *owner).ok()?;
            topology.shards.get(at)
        };
        let primary = match table.role {
            Role::Primary => table.myself().map(|node| node.id),
            Role::Replica { primary } => Some(primary),
        };
        let home = primary.and_then(shard_of).or(topology.shards.first()).map(|(_, slot)| *slot);
        let nodes: Vec<NodeId> = table.nodes.iter().map(|node| node.id).collect();
        let others = nodes.iter().copied().filter(|id| shard_of(*id).is_none()).collect();
        let publisher = table.owner(message_slot());
        topology.publisher_has_census = publisher.is_none_or(|node| node.services.is_some());
        Topology { home, others, nodes, is_one_shard: is_one_shard(table), ..topology }
    }

    /// Whether some slot has no owner.
    pub fn has_unassigned_slots(&self) -> bool {
        self.runs.iter().any(|(_, owner)| owner.is_none())
    }

    /// The last slot up to which `node` owns all slots from `slot` on; `None` if it does not own `slot`.
    pub(crate) fn end_of_run(&self, slot: Slot, node: NodeId) -> Option<Slot> {
        let (last, owner) = self.runs.get(self.runs.partition_point(|(last, _)| *last < slot))?;
        (*owner == Some(node)).then_some(*last)
    }
}

/// The owner of this slot publishes all messages. One node per channel would reorder a client's messages to different channels.
pub fn message_slot() -> Slot {
    Slot::of_key(b"")
}

/// Whether a command with this route misses other nodes if it runs on one primary alone, as it does in a script.
/// The primary of a single shard knows the subscribers of all nodes, so it can answer PUBSUB alone.
pub fn needs_several_nodes(route: Route, table: &RoutingTable) -> bool {
    match route {
        Route::All { .. } | Route::Scan | Route::EverySlot => !is_one_shard(table),
        Route::Nodes(_) => table.nodes.len() > 1 && !is_one_shard(table),
        Route::Entry | Route::Primary | Route::Owner | Route::Split(_) => false,
    }
}

/// Whether a script or transaction of an unsharded database may run this command on the home shard alone. It may not if that
/// would leave a change such as FLUSHALL half done.
pub fn may_stay_home(row: &Command) -> bool {
    !matches!(row.rules.route, Route::All { .. })
        || row.rules.has(Special::WholeDatabase)
        || !row.flags.has(Flags::WRITE)
}

/// Whether one shard owns all slots, and none of them is migrating. Any keys may then be used together.
pub fn is_one_shard(table: &RoutingTable) -> bool {
    let is_whole = |first: Slot| {
        table.owner(first).is_some() && table.end_of_run(first).index() == Slot::COUNT - 1
    };
    table.migrating.is_empty() && table.importing.is_empty() && Slot::new(0).is_some_and(is_whole)
}
