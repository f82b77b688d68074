//! Which nodes a cluster has, and what each of them is to know at its first start. It starts nothing.

use larder_base::{Rng, Slot};
use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::{ExtraFields, NodeLine, NodesConf};
use larder_cluster::{NodeId, SlotSet};

/// A node.
pub struct Node {
    /// Its client port.
    pub port: u16,
    /// Its zone.
    pub zone: String,
    id: NodeId,
    /// The shard's primary; its own id if it is that itself.
    primary: NodeId,
    shard: usize,
}

/// See the head of this file.
pub struct Layout {
    /// All nodes: the primaries first, then their first replicas, and so on.
    pub nodes: Vec<Node>,
    shards: usize,
}

impl Layout {
    /// Nodes on successive ports. Each replica is in another zone than its primary, as far as there are others.
    ///
    /// # Errors
    /// There are not so many ports.
    pub fn new(shards: u16, replicas: u16, zones: u16, port: u16) -> Result<Layout, String> {
        let seed =
            getrandom::u64().map_err(|error| format!("The system gives no randomness: {error}"))?;
        let mut rng = Rng::new(seed);
        let count = u32::from(shards) * (u32::from(replicas) + 1);
        if u32::from(port) + count - 1 > 55_535 {
            return Err(format!(
                "{count} nodes from port {port} on need ports above 55535: choose a lower --port"
            ));
        }
        let mut nodes: Vec<Node> = Vec::new();
        for (number, port) in (0..u16::try_from(count).unwrap_or(u16::MAX)).zip(port..) {
            let (shard, round) = (number % shards, number / shards);
            let id = NodeId::random(&mut rng);
            nodes.push(Node {
                port,
                zone: format!("zone-{}", (shard + round) % zones + 1),
                id,
                primary: nodes.get(usize::from(shard)).map_or(id, |node| node.id),
                shard: usize::from(shard),
            });
        }
        Ok(Layout { nodes, shards: usize::from(shards) })
    }

    /// What a node is to know: all others, with their slots. So nobody has to introduce them.
    pub fn nodes_conf(&self, own: &Node) -> String {
        let line = |node: &Node| {
            let is_primary = node.primary == node.id;
            let role = if is_primary { flags::PRIMARY } else { flags::REPLICA };
            NodeLine {
                id: node.id,
                host: "127.0.0.1".to_owned(),
                port: node.port,
                bus_port: node.port + 10_000,
                hostname: String::new(),
                extra: ExtraFields {
                    shard_id: self.nodes.get(node.shard).map(|primary| primary.id),
                    zone: node.zone.clone(),
                    ..ExtraFields::default()
                },
                flags: if node.id == own.id { role | flags::MYSELF } else { role },
                primary: (!is_primary).then_some(node.primary),
                ping_sent: 0,
                pong_received: 0,
                config_epoch: node.shard as u64 + 1,
                connected: true,
                slots: if is_primary { self.slots_of(node.shard) } else { SlotSet::new() },
                migrating: Vec::new(),
                importing: Vec::new(),
            }
        };
        let conf = NodesConf {
            nodes: self.nodes.iter().map(line).collect(),
            current_epoch: self.shards as u64,
            ..NodesConf::default()
        };
        conf.render()
    }

    /// An equal share of the slots, in one range.
    fn slots_of(&self, shard: usize) -> SlotSet {
        let end = |shard: usize| Slot::COUNT * shard / self.shards;
        let mut slots = SlotSet::new();
        for slot in
            (end(shard)..end(shard + 1)).filter_map(|slot| Slot::new(u16::try_from(slot).ok()?))
        {
            slots.insert(slot);
        }
        slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_one_primary_and_every_replica_another_zone() {
        for (shards, replicas, zones) in [(1, 0, 1), (3, 1, 3), (5, 2, 3), (7, 3, 4)] {
            let layout = Layout::new(shards, replicas, zones, 7000).unwrap();
            for own in &layout.nodes {
                let conf = NodesConf::parse(&layout.nodes_conf(own)).unwrap().unwrap();
                let owned: usize = conf.nodes.iter().map(|node| node.slots.len()).sum();
                assert_eq!((owned, conf.nodes.len()), (Slot::COUNT, layout.nodes.len()));
                let primary = layout.nodes.iter().find(|node| node.id == own.primary).unwrap();
                assert!(own.id == primary.id || own.zone != primary.zone);
            }
        }
    }
}
