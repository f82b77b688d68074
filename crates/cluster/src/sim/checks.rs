//! What must hold, always or after the faults have ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::Slot;

use super::world::{WRITTEN_SLOTS, World};
use crate::membership::{Asker, Query, Value};
use crate::node_id::NodeId;
use crate::routing::{Role, RoutingNode};

impl World {
    /// Prints every node's view.
    pub fn describe(&self) {
        for node in &self.nodes {
            let Some(core) = &node.core else { continue };
            let deadline = core.deadline().since(node.clock(self.now));
            println!("node {} {:?} writes for {deadline} ms", node.index, core.routing().state);
            if let Ok(Value::Verbatim(lines)) = core.query(&Query::Nodes(Asker::default()), |_| 0) {
                println!("{lines}");
            }
        }
    }

    /// No two nodes that may take writes own a slot by the same epoch. Epoch 0 is none: nodes that have lost their nodes.conf take the
    /// slots of their keys so, and are alone until they are brought back. And a user may have given a node the epoch (BUMPEPOCH) in which
    /// its replica was elected a moment later, while it was gone or stood still: it asks the others before it takes writes again.
    pub fn check_owners(&self) -> Result<(), String> {
        let cores = self.nodes.iter().filter_map(|node| Some((node, node.core.as_ref()?)));
        let writable = cores.filter(|(node, core)| node.clock(self.now) < core.deadline());
        let owners: Vec<_> = writable
            .map(|(node, core)| (node.index, core.config_epoch(), core.routing()))
            .collect();
        for (position, (one, epoch, table)) in owners.iter().enumerate() {
            for (other, other_epoch, other_table) in &owners[position + 1..] {
                if *epoch > 0
                    && epoch == other_epoch
                    && table.own_slots.intersects(&other_table.own_slots)
                {
                    return Err(format!("nodes {one} and {other} own a slot by epoch {epoch}"));
                }
            }
        }
        Ok(())
    }

    /// The owners of a slot, as the nodes see it, and why these do not serve it.
    fn explain(&self, slot: u16) -> String {
        let slot = Slot::new(slot).unwrap();
        let mut owners: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
        for core in self.nodes.iter().filter_map(|node| node.core.as_ref()) {
            *owners.entry(core.routing().owner(slot).map(|node| node.id)).or_default() += 1;
        }
        let mut text = String::new();
        for (owner, views) in owners {
            let cores = self.nodes.iter().filter_map(|node| Some((node, node.core.as_ref()?)));
            let shard = cores.filter(|(_, core)| {
                let follows = match core.routing().role {
                    Role::Replica { primary, .. } => Some(primary),
                    Role::Primary => None,
                };
                owner.is_some() && (Some(core.my_id()) == owner || follows == owner)
            });
            let shard = shard.map(|(node, core)| {
                let table = core.routing();
                let failed = |node: &&Arc<RoutingNode>| node.is_failed;
                let failed = table.nodes.iter().filter(failed).map(|node| &node.host);
                let failed = failed.collect::<Vec<_>>();
                let all = (0..16_384).filter_map(Slot::new);
                let free = all.filter(|slot| table.owner(*slot).is_none()).count();
                format!(
                    "node {}: {:?}, {:?}, misses the owners of {free} slots, sees {failed:?} as failed",
                    node.index, table.role, table.state
                )
            });
            let shard = shard.collect::<Vec<_>>().join("; ");
            text += &format!("\n  {views} nodes say {owner:?} ({shard})");
        }
        text
    }

    /// All nodes that run know one another.
    pub fn check_members(&self) -> Result<(), String> {
        let cores = || self.nodes.iter().filter_map(|node| Some((node.index, node.core.as_ref()?)));
        for (index, core) in cores() {
            let (id, table) = (core.my_id(), core.routing());
            let unaware = cores().filter(|(_, other)| other.routing().node(id).is_none()).count();
            if unaware > 0 {
                let known = table.nodes.len();
                return Err(format!(
                    "{unaware} nodes do not know node {index}, which knows {known}"
                ));
            }
        }
        Ok(())
    }

    /// Every slot is served by exactly one node.
    pub fn check_coverage(&self) -> Result<(), String> {
        for slot in (0..16_384).step_by(64) {
            let serving: Vec<usize> =
                (0..self.nodes.len()).filter(|node| self.serves(*node, slot)).collect();
            if serving.len() != 1 {
                let why = if self.explains { self.explain(slot) } else { String::new() };
                return Err(format!("slot {slot} is served by nodes {serving:?}{why}"));
            }
        }
        Ok(())
    }

    /// All nodes have the same view.
    pub fn check_agreement(&self) -> Result<(), String> {
        // Ids that were lost with a nodes.conf stay behind as failed nodes until a user forgets them.
        let ids: Vec<_> =
            self.nodes.iter().filter_map(|n| Some(n.core.as_ref()?.my_id())).collect();
        let view = |node: usize| {
            let table = self.nodes[node].core.as_ref().expect("all nodes run").routing();
            let owners: Vec<_> =
                (0..16_384).filter_map(Slot::new).map(|s| table.owner(s).map(|n| n.id)).collect();
            let nodes: Vec<_> = table
                .nodes
                .iter()
                .filter(|n| ids.contains(&n.id))
                .map(|n| (n.id, n.is_replica, n.is_failed))
                .collect();
            (owners, nodes)
        };
        let first = view(0);
        for node in 1..self.nodes.len() {
            let other = view(node);
            if other.0 != first.0 {
                return Err(format!("nodes 0 and {node} disagree about the owners of slots"));
            }
            if other.1 != first.1 {
                return Err(format!(
                    "nodes 0 and {node} disagree about the nodes: {:?} and {:?}",
                    first.1, other.1
                ));
            }
        }
        Ok(())
    }

    /// Every slot that was written still has data.
    pub fn check_data(&self, written: &[u16]) -> Result<(), String> {
        for slot in written {
            let owner = (0..self.nodes.len()).find(|node| self.serves(*node, *slot));
            let data = owner.map(|node| self.nodes[node].data.writes.contains_key(slot));
            if data != Some(true) {
                return Err(format!("the data of slot {slot} is lost (owner: {owner:?})"));
            }
        }
        Ok(())
    }

    /// Slots of which some node has data.
    pub fn written_slots(&self) -> Vec<u16> {
        let step = 16_384 / WRITTEN_SLOTS;
        let slots = (0..WRITTEN_SLOTS).map(|n| n * step);
        slots.filter(|slot| self.nodes.iter().any(|n| n.data.writes.contains_key(slot))).collect()
    }
}
