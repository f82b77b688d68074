//! A plain description of a cluster, and what follows from it: whether the cluster is down, and which losses it would not
//! survive. The tools, the status page, the metrics and the balancer all get their findings here. It must never know where
//! the description comes from.

mod databases;
mod differences;
mod findings;
mod load;
mod losses;
mod memory;
mod region_links;
#[cfg(test)]
mod tests;
mod work;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use databases::Databases;
pub use differences::{Definitions, Difference, Topic, differences};
pub use findings::{Finding, Kind, Verdict};
pub use larder_base::address::{Address, BadAddress};
pub use load::{Crowd, HotSlot, Reads, Traffic};
pub use losses::{Domain, Loss, Share};
pub use memory::Memory;
pub use region_links::RegionFault;
pub use work::{Work, WorkKind};

use crate::replication::SyncState;
use crate::roster::{Candidate, place_keepers};
use crate::{NodeId, SlotSet};

/// A running `larder cluster` command keeps a connection to every node whose name starts like this. Other commands and the
/// balancer stay out of its way.
pub const TOOL_NAME_PREFIX: &str = "larder-cluster:";

/// The nodes of a cluster, or a standalone primary and its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// All nodes, in any order.
    pub nodes: Vec<Node>,
    /// Slots that are on their way to another shard.
    pub moves: Vec<OpenMove>,
    /// The servers are not in cluster mode. They promise no failover, so losses are not assessed.
    pub is_standalone: bool,
    /// A write is acknowledged only when all members of its shard have it.
    pub is_no_loss: bool,
    /// Users, options and functions that are not the same on all nodes.
    pub differences: Vec<Difference>,
    /// How the cluster falls short of the region that its profile records, with the cure.
    pub unlinked_region: Option<String>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its node ID, or the run ID of a standalone server.
    pub id: NodeId,
    /// Where clients reach it.
    pub address: Address,
    /// Its availability zone, if it has one.
    pub zone: Option<String>,
    /// Its machine; `None` if it counts as a machine of its own ([`machine_of`]).
    pub machine: Option<String>,
    /// Primary or replica.
    pub role: Role,
    /// The slots that it owns.
    pub slots: SlotSet,
    /// Whether it works.
    pub health: Health,
    /// False with `cluster-replica-no-failover yes`.
    pub may_fail_over: bool,
    /// Its size, and how much it holds.
    pub memory: Memory,
    /// It is at `maxmemory` and has nothing to evict, so it refuses writes.
    pub is_full: bool,
    /// The keys that it cannot evict, if they take most of its room for data.
    pub unevictable: Option<Unevictable>,
    /// The error code with which it refuses all writes for another reason, such as `MISCONF`.
    pub write_refusal: Option<String>,
    /// The addresses of its replicas that are more than a second behind.
    pub lagging_replicas: Option<String>,
    /// What it says of its copy, if it is a replica in a cluster. Other products do not say.
    pub sync_state: Option<SyncState>,
    /// How long an fsync of its AOF takes, if that is unusually long.
    pub slow_fsync_ms: Option<u64>,
    /// Its links to other regions that are down or lag.
    pub region_faults: Vec<RegionFault>,
    /// What is wrong with its storage tier.
    pub storage_fault: Option<StorageFault>,
    /// Its own table of slot owners differs from this layout.
    pub disagrees: bool,
    /// The nodes that it cannot reach, although they are running.
    pub unreached: Vec<NodeId>,
    /// It is one of the nodes that decide failovers while keepers are on.
    pub is_keeper: bool,
    /// It only votes, and must get no data.
    pub is_witness: bool,
    /// False if, in no-loss mode, it may lack acknowledged writes of its shard.
    pub is_member: bool,
    /// It is a replica whose link to its primary has never been up.
    pub has_never_synced: bool,
    /// It has been inspected, and is neither Redis nor Valkey.
    pub is_larder: bool,
    /// Its program has been replaced on disk, or is of an earlier release than the one that asks.
    pub has_old_program: bool,
    /// Its release is outside the window of rolling upgrades.
    pub is_too_old: bool,
    /// The whole days until the first of its certificates expires.
    pub certificate_days: Option<u64>,
    /// Its running loads, syncs, saves and slot moves.
    pub work: Vec<Work>,
    /// `None` unless it has been inspected, and is a cluster node of Larder.
    pub databases: Option<Databases>,
    /// Its recent requests.
    pub traffic: Traffic,
    /// A tool has begun to change the number of shards, and has not finished.
    pub is_resizing: bool,
    /// Those of its fields of INFO that report a finding ([`Kind::fields`]).
    pub reports: BTreeMap<&'static str, String>,
}

/// Keys that fill a node, and that its policy cannot evict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unevictable {
    /// Their percentage of the room for data.
    pub percent: u64,
    /// Most of their bytes stay for lack of a TTL, and not because of `key-groups`.
    pub lacks_ttl: bool,
    /// Their largest prefixes as printable text, if those have been measured.
    pub prefixes: Vec<String>,
    /// The name and rules of a key group with which most of them could be evicted, if a sample shows one.
    pub group: Option<String>,
}

/// A state of a node's storage tier that needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageFault {
    /// Reads or writes of its disk fail.
    Failing,
    /// It takes no more values, and the node cannot evict.
    Full,
    /// So many values were damaged.
    Damaged(u64),
}

/// What a node does in its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It accepts writes for its slots, if it has any.
    Primary,
    /// It replicates this node.
    Replica(NodeId),
}

/// Whether a node works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It serves; a replica is in sync with its primary.
    Up,
    /// It answers, but is loading, syncing or refusing requests.
    Unready,
    /// It could not be inspected, but the other nodes consider it up.
    Unknown,
    /// It does not answer, and the cluster has not agreed on that yet.
    Suspected,
    /// The cluster has agreed that it has failed.
    Failed,
}

/// A slot migration that has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenMove {
    /// The slots that move.
    pub slots: SlotSet,
    /// The source.
    pub from: NodeId,
    /// The target.
    pub to: NodeId,
    /// An atomic migration ends by itself. One that goes key by key needs a tool to drive it.
    pub is_atomic: bool,
}

impl Layout {
    /// A cluster of these nodes without open moves.
    #[must_use]
    pub fn new(nodes: Vec<Node>) -> Layout {
        Layout { nodes, ..Layout::default() }
    }

    /// The node with this ID.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The node with this ID, to change it.
    pub fn node_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        self.nodes.iter_mut().find(|node| node.id == id)
    }

    /// The primaries that own slots: one for each shard.
    pub fn owners(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().filter(|node| node.owns_slots())
    }

    /// The replicas of a primary, whatever their health.
    pub fn replicas_of(&self, primary: NodeId) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().filter(move |node| node.role == Role::Replica(primary))
    }

    /// The slots that no node owns.
    #[must_use]
    pub fn unassigned(&self) -> SlotSet {
        self.owners().fold(SlotSet::all(), |rest, node| rest.difference(&node.slots))
    }

    /// The [name](Node::name) of a node, or its ID if the layout lacks it.
    #[must_use]
    pub fn name(&self, id: NodeId) -> String {
        self.node(id).map_or_else(|| id.to_string(), Node::name)
    }

    /// Whether keepers decide the failovers, instead of the primaries.
    #[must_use]
    pub fn has_keepers(&self) -> bool {
        self.nodes.iter().any(|node| node.is_keeper)
    }

    /// Whether there are enough nodes for keepers, and all are known to be Larder.
    #[must_use]
    pub fn suits_keepers(&self) -> bool {
        self.nodes.len() >= crate::roster::KEEPERS_MIN && self.nodes.iter().all(|it| it.is_larder)
    }

    /// Chooses the keepers as the cluster would. With too few nodes, nothing changes.
    pub fn place_keepers(&mut self) {
        let working = self.nodes.iter().filter(|node| !node.health.is_down());
        let candidates = working.map(|node| Candidate {
            id: node.id,
            domain: node.zone.as_ref().unwrap_or(&node.address.host),
            is_keeper: node.is_keeper,
            owns_slots: node.owns_slots(),
        });
        if let Some(keepers) = place_keepers(&candidates.collect::<Vec<_>>()) {
            self.nodes.iter_mut().for_each(|node| node.is_keeper = keepers.contains(&node.id));
        }
    }

    /// Whether, in no-loss mode, no node that answers has all acknowledged writes of this primary's shard.
    #[must_use]
    pub fn lacks_members(&self, primary: NodeId) -> bool {
        let mut shard = self.replicas_of(primary).chain(self.node(primary));
        self.is_no_loss && !shard.any(|node| node.is_member && !node.health.is_down())
    }

    /// Makes a replica the primary of its shard, as a failover does. Any other node is left as it is.
    pub fn fail_over(&mut self, replica: NodeId) {
        let Some(old) = self.node(replica).and_then(Node::primary) else { return };
        let slots = self.node_mut(old).map(|node| std::mem::take(&mut node.slots));
        for node in &mut self.nodes {
            if node.id == replica {
                node.role = Role::Primary;
                node.slots = slots.clone().unwrap_or_default();
            } else if node.id == old || node.role == Role::Replica(old) {
                node.role = Role::Replica(replica);
            }
        }
    }

    /// Makes a node without slots a replica of `primary`.
    pub fn set_primary(&mut self, id: NodeId, primary: NodeId) {
        if let Some(node) = self.node_mut(id) {
            (node.role, node.is_member) = (Role::Replica(primary), true);
        }
    }
}

impl Node {
    /// A healthy primary without slots or a zone.
    #[must_use]
    pub fn new(id: NodeId, address: Address) -> Node {
        Node {
            id,
            machine: machine_of(&address.host),
            address,
            zone: None,
            role: Role::Primary,
            slots: SlotSet::new(),
            health: Health::Up,
            may_fail_over: true,
            memory: Memory::default(),
            is_full: false,
            unevictable: None,
            write_refusal: None,
            lagging_replicas: None,
            sync_state: None,
            slow_fsync_ms: None,
            region_faults: Vec::new(),
            storage_fault: None,
            disagrees: false,
            unreached: Vec::new(),
            is_keeper: false,
            is_witness: false,
            is_member: true,
            has_never_synced: false,
            work: Vec::new(),
            databases: None,
            traffic: Traffic::default(),
            is_resizing: false,
            is_larder: false,
            has_old_program: false,
            is_too_old: false,
            certificate_days: None,
            reports: BTreeMap::new(),
        }
    }

    /// The node on the machine that it announces. An empty name leaves it on that of its address.
    #[must_use]
    pub fn on_machine(mut self, name: &str) -> Node {
        if !name.is_empty() {
            self.machine = Some(name.to_owned());
        }
        self
    }

    /// How messages name it: by its address, or by its ID if it has no address.
    #[must_use]
    pub fn name(&self) -> String {
        if self.address.is_known() { self.address.to_string() } else { self.id.to_string() }
    }

    /// The node that it replicates.
    #[must_use]
    pub fn primary(&self) -> Option<NodeId> {
        match self.role {
            Role::Primary => None,
            Role::Replica(primary) => Some(primary),
        }
    }

    /// Whether it is a replica that lags or has a bad disk.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        matches!(self.sync_state, Some(SyncState::Lagging | SyncState::BadDisk))
    }

    /// Whether it is a primary, with or without slots.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.role == Role::Primary
    }

    /// Whether it is the primary of a shard with slots. Without keepers, only these nodes vote in a failover.
    #[must_use]
    pub fn owns_slots(&self) -> bool {
        self.is_primary() && !self.slots.is_empty()
    }
}

impl Health {
    /// One word for tables and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Health::Up => "up",
            Health::Unready => "unready",
            Health::Unknown => "unknown",
            Health::Suspected => "suspected",
            Health::Failed => "failed",
        }
    }

    /// Whether the node does not answer.
    #[must_use]
    pub fn is_down(self) -> bool {
        matches!(self, Health::Suspected | Health::Failed)
    }

    /// Whether the node does its job, as far as is known.
    #[must_use]
    pub fn is_working(self) -> bool {
        matches!(self, Health::Up | Health::Unknown)
    }
}

/// The machine of a node is its host. Nodes on `localhost` form a trial cluster in which each stands for a machine of its
/// own, so they have none.
#[must_use]
pub fn machine_of(host: &str) -> Option<String> {
    (!["", "localhost", "127.0.0.1", "::1"].contains(&host)).then(|| host.to_owned())
}

fn is_loopback(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Slots as people read them, such as `0-99, 200`. A long list is cut short.
#[must_use]
pub fn ranges_text(slots: &SlotSet) -> String {
    const SHOWN: usize = 4;
    let text = |range: std::ops::RangeInclusive<u16>| match range.into_inner() {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    };
    let shown = slots.ranges().take(SHOWN).map(text).collect::<Vec<_>>().join(", ");
    match slots.ranges().skip(SHOWN).count() {
        0 => shown,
        1 => format!("{shown} and 1 more range"),
        more => format!("{shown} and {more} more ranges"),
    }
}
