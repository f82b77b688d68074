//! Chooses the copy that a client of the reader port reads from. It knows no link.

use std::collections::BTreeMap;

use larder_cluster::NodeId;
use larder_cluster::routing::{RoutingNode, RoutingTable};
use smallvec::SmallVec;

use crate::part::{Kind, Needs, Part};

/// The nodes that may be read, by the primary of their shard. It is derived once per routing table.
#[derive(Clone, Debug, Default)]
pub struct Copies(BTreeMap<NodeId, Vec<(Distance, NodeId)>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    ThisNode,
    ThisZone,
    OtherZone,
}

impl Copies {
    /// The working primaries of a table, and the replicas that neither lag nor sync.
    pub fn of(table: &RoutingTable) -> Copies {
        let distance = |node: &RoutingNode| match table.myself() {
            Some(myself) if myself.id == node.id => Distance::ThisNode,
            Some(myself) if myself.zone == node.zone => Distance::ThisZone,
            _ => Distance::OtherZone,
        };
        let mut copies = Copies::default();
        for node in
            table.nodes.iter().filter(|it| !it.is_failed && (it.serves_copy || !it.is_replica))
        {
            let shard = copies.0.entry(node.primary.unwrap_or(node.id)).or_default();
            shard.push((distance(node), node.id));
        }
        copies
    }

    /// The copies of a primary's data, the nearest first. Clients are spread over equally near ones. Each client keeps its order,
    /// so its reads do not go back in time while the copies stay the same.
    pub fn nearest(&self, primary: NodeId, client: u64) -> impl Iterator<Item = NodeId> + use<> {
        let mut copies: SmallVec<[_; 4]> =
            self.0.get(&primary).into_iter().flatten().copied().collect();
        copies.sort_unstable_by_key(|(distance, node)| {
            (*distance, larder_base::Rng::new(node.fingerprint() ^ client).next_u64())
        });
        copies.into_iter().map(|(_, node)| node)
    }
}

impl Part {
    /// Whether a replica can answer it. A request for a whole shard, such as SCAN, needs the primary's knowledge of its slots.
    pub fn may_use_copy(&self) -> bool {
        // One that only publishes must reach the node that orders all messages.
        let is_transaction = self.commands > 1 && (!self.writes || self.has_script());
        !self.keys.is_empty() || is_transaction || matches!(self.needs, Needs::Streams(_))
    }

    /// Whether it runs a script, which may try to write whatever its command's flags say.
    pub fn has_script(&self) -> bool {
        self.kind == Kind::Script
    }
}
