//! Which nodes a cluster has, and what each of them is to know at its first start. It starts nothing.

use std::fmt;

use larder_base::{DatabaseSet, Rng, Slot};
use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::{ExtraFields, NodeLine, NodesConf};
use larder_cluster::roster::{Candidate, Entry, KEEPERS_MIN, Mode, Saved, place_keepers};
use larder_cluster::{NodeId, SlotSet};

use super::network::{Network, Ports};

use crate::display::plural;

/// How many shards a cluster has, and how many nodes each of them.
#[derive(Clone)]
pub struct Shape {
    pub nodes_by_shard: Vec<u16>,
    /// Nodes of the folder that were removed from the cluster.
    pub removed: u16,
}

impl Shape {
    pub fn new(shards: u16, replicas: u16) -> Shape {
        Shape { nodes_by_shard: vec![replicas + 1; usize::from(shards)], removed: 0 }
    }

    pub fn shards(&self) -> u16 {
        self.nodes_by_shard.iter().map(|_| 1).sum()
    }

    pub fn members(&self) -> u16 {
        self.nodes_by_shard.iter().sum()
    }

    pub fn nodes(&self) -> u16 {
        self.members() + self.removed
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shards, replicas) = (self.shards(), self.members() - self.shards());
        let (replicas, how) =
            match self.nodes_by_shard.iter().min() == self.nodes_by_shard.iter().max() {
                true => (replicas / shards.max(1), "each"),
                false => (replicas, "in all"),
            };
        write!(
            f,
            "{}, {} {how}",
            plural(shards.into(), "shard"),
            plural(replicas.into(), "replica")
        )
    }
}

/// A node.
pub struct Node {
    /// Its ports.
    pub ports: Ports,
    /// Its zone.
    pub zone: String,
    id: NodeId,
    /// The shard's primary; its own id if it is that itself.
    primary: NodeId,
    shard: usize,
}

/// The nodes of a cluster. Of an existing cluster only the ports and zones are used.
pub struct Layout {
    /// All nodes: the primaries first, then their first replicas, and so on.
    pub nodes: Vec<Node>,
    pub shards: usize,
    pub unsharded: DatabaseSet,
    /// The first roster, if the cluster begins with keepers.
    roster: Option<Saved>,
    rng: Rng,
}

impl Layout {
    /// Nodes on successive ports. Each replica is in another zone than its primary, as far as there are others:
    /// `zone` turns a running number into a name.
    ///
    /// # Errors
    /// There are not so many ports.
    pub fn new(
        shape: &Shape,
        network: &Network,
        zone: impl Fn(u16) -> String,
    ) -> Result<Layout, String> {
        let seed =
            getrandom::u64().map_err(|error| format!("The system gives no randomness: {error}"))?;
        let mut rng = Rng::new(seed);
        let shards = shape.shards().max(1);
        let mut nodes: Vec<Node> = Vec::new();
        for number in 0..shape.nodes() {
            let (shard, round) = (number % shards, number / shards);
            let id = NodeId::random(&mut rng);
            nodes.push(Node {
                ports: network.ports(number)?,
                zone: zone(shard + round),
                id,
                primary: nodes.get(usize::from(shard)).map_or(id, |node| node.id),
                shard: usize::from(shard),
            });
        }
        let unsharded = DatabaseSet::EMPTY;
        Ok(Layout { nodes, shards: usize::from(shards), unsharded, roster: None, rng })
    }

    /// Lets a new cluster begin with keepers.
    pub fn plan_keepers(&mut self, mode: Mode) -> Result<(), String> {
        let candidates = self.nodes.iter().map(|node| Candidate {
            id: node.id,
            domain: &node.zone,
            is_keeper: false,
            owns_slots: node.primary == node.id,
        });
        let keepers = place_keepers(&candidates.collect::<Vec<_>>()).ok_or_else(|| {
            format!("--no-loss needs at least {KEEPERS_MIN} nodes. Use more --replicas or --shards")
        })?;
        let entries = self.nodes.iter().take(self.shards).map(|node| {
            Entry::new(node.id, node.id, node.shard as u64 + 1, self.slots_of(node.shard))
        });
        let entries = entries.collect();
        self.roster = Some(Saved::for_new_cluster(self.rng.next_u64(), mode, keepers, entries));
        Ok(())
    }

    /// What a node is to know: all others, with their slots. So nobody has to introduce them.
    pub fn nodes_conf(&self, own: &Node, network: &Network) -> String {
        let line = |node: &Node| {
            let is_primary = node.primary == node.id;
            let role = if is_primary { flags::PRIMARY } else { flags::REPLICA };
            let mut line = NodeLine {
                id: node.id,
                host: String::new(),
                port: 0,
                bus_port: 0,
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
            };
            set_address(&mut line, network, node.ports);
            line
        };
        let conf = NodesConf {
            nodes: self.nodes.iter().map(line).collect(),
            current_epoch: self.shards as u64,
            roster: self.roster.clone(),
            unsharded: self.unsharded,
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

/// Puts the address of a node into its line of nodes.conf; false if the line has it already.
pub fn set_address(line: &mut NodeLine, network: &Network, ports: Ports) -> bool {
    let host = network.host.to_string();
    // The client port of the cluster's own kind comes first, and the other one is an extra field.
    let (port, other) = match network.tls_cluster {
        true => (ports.tls, (ports.plain, 0)),
        false => (ports.plain, (0, ports.tls)),
    };
    if (&line.host, line.port, line.bus_port) == (&host, port, ports.bus) {
        return false;
    }
    (line.host, line.port, line.bus_port) = (host, port, ports.bus);
    (line.extra.tcp_port, line.extra.tls_port) = other;
    true
}

#[cfg(test)]
mod tests {
    use larder_server::config::Config;

    use super::*;

    #[test]
    fn every_slot_has_one_primary_and_every_replica_another_zone() {
        for (shards, replicas, zones) in [(1, 0, 1), (3, 1, 3), (5, 2, 3), (7, 3, 4)] {
            let network = Network::new(&Config::default(), 7000, 0).unwrap();
            let zone = |number| format!("zone-{}", number % zones);
            let layout = Layout::new(&Shape::new(shards, replicas), &network, zone).unwrap();
            for own in &layout.nodes {
                let conf = NodesConf::parse(&layout.nodes_conf(own, &network)).unwrap().unwrap();
                let owned: usize = conf.nodes.iter().map(|node| node.slots.len()).sum();
                assert_eq!((owned, conf.nodes.len()), (Slot::COUNT, layout.nodes.len()));
                let primary = layout.nodes.iter().find(|node| node.id == own.primary).unwrap();
                assert!(own.id == primary.id || own.zone != primary.zone);
            }
        }
    }
}
