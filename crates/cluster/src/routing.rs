//! What the data plane needs to know of the cluster to serve or redirect a command, as one immutable value.
//! The core publishes a new [`RoutingTable`] whenever one of its answers changes; readers keep an `Arc` of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::{Slot, SlotTable};

use crate::SlotSet;
use crate::node_id::NodeId;
use crate::slot_import::{SlotImport, parse_slots, render_slots};

/// Marks a slot without an owner in [`RoutingTable::owners`].
pub(crate) const NOBODY: u16 = u16::MAX;

/// Begins the word of [`RoutingTable::slot_imports`] that lists the departed slots.
const DEPARTED: &str = "departed=";

/// Why a node does not serve its slots (`CLUSTERDOWN`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownReason {
    /// The node has just started and waits for the others' view, or nothing was decided yet.
    Starting,
    /// A slot has no owner that works, and `cluster-require-full-coverage` is set.
    SlotsUncovered,
    /// Less than a majority of the primaries with slots can be reached.
    Minority,
    /// This node itself stood still for longer than half of the node timeout. It must hear a majority again first,
    /// since it may have been replaced meanwhile. A primary that has voted for its successor is in the same doubt.
    StoodStill,
    /// This primary started without data, or with less than a replica has. Such a replica is to take over.
    LostData,
    /// In no-loss mode: this primary has restarted, or cannot get its replies confirmed.
    Unconfirmed,
    /// This primary is stuck or cannot be called, and a replica is to take over.
    Unresponsive,
    /// A member reports that an operator has removed this node.
    Removed,
}

/// Whether the cluster serves, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// `cluster_state:ok`.
    Ok,
    /// `cluster_state:fail`. Reads may still be allowed (`cluster-allow-reads-when-down`), except after
    /// [`DownReason::LostData`], where there is nothing to read.
    Down(DownReason),
}

/// What this node does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It writes its own history, with or without slots.
    Primary,
    /// It follows another node.
    Replica {
        /// Id of the primary.
        primary: NodeId,
    },
}

/// One node as clients are told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutingNode {
    /// Its id.
    pub id: NodeId,
    /// The address that clients get, chosen by `cluster-preferred-endpoint-type`: an IP address, a host name, `?` for
    /// a host name that is not known, or `None` where clients are to use the address that they used already (an empty
    /// host in MOVED and ASK, a null in CLUSTER SLOTS).
    pub endpoint: Option<String>,
    /// The same for clients that come over IPv6.
    pub endpoint_ipv6: Option<String>,
    /// The IP address that clients get where a reply has one beside the endpoint. It is empty while it is unknown.
    pub client_ip: String,
    /// The same for clients that come over IPv6.
    pub client_ipv6: String,
    /// Its address on the bus, for connections among nodes (replication, MIGRATE).
    pub host: String,
    /// Its client ports as other nodes reach them.
    pub ports: Ports,
    /// Those that clients are told.
    pub client_ports: Ports,
    /// Whether it is a replica.
    pub is_replica: bool,
    /// Whether the cluster agrees that it does not answer.
    pub is_failed: bool,
    /// Availability zone, or empty.
    pub zone: String,
    /// Announced machine, or empty.
    pub machine: String,
    /// Announced host name, or empty.
    pub hostname: String,
    /// The node that it replicates.
    pub primary: Option<NodeId>,
    /// The ID of its shard, which a former primary shares with its successor.
    pub shard: Option<NodeId>,
    /// Whether it is a keeper.
    pub is_keeper: bool,
    /// Its further ports; `None` until it has been heard, and for Redis and Valkey.
    pub services: Option<ServicePorts>,
    /// It is a replica with a reader port, and neither lags nor syncs.
    pub serves_copy: bool,
    /// Whether it may run writes of Sentinel clients.
    pub intake: Intake,
    /// The epoch of its slots, or 0 if it has none.
    pub term: u64,
    /// It is a primary that has taken over every write of the primary with this term.
    pub inherited_term: Option<u64>,
    /// It knows the subscriptions and shared scripts in the tickets of a proxy's clients.
    pub reads_long_tickets: bool,
}

/// Whether a node's forwarding port may run writes of Sentinel clients. They repeat their unanswered requests when they learn of
/// another primary, so the Sentinel ports name a successor only when its predecessor's intake is over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Intake {
    /// It has no such clients.
    #[default]
    Over,
    /// It serves them, as the primary or for its successor.
    Open,
    /// It closes its port, and answers their last requests.
    Ending,
}

/// The ports of a node for clients that know no cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServicePorts {
    /// The forwarding port.
    pub forward: Ports,
    /// The reader port.
    pub reader: Ports,
    /// The Sentinel port.
    pub sentinel: Ports,
    /// How Sentinel ports list the reader port.
    pub listing: Listing,
}

/// How a node appears in SENTINEL REPLICAS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// It is left out, because of `replica-announced no`.
    pub is_hidden: bool,
    /// It has the priority 0, because its options forbid a promotion.
    pub is_never_promoted: bool,
}

/// The two client ports of a node; 0 where there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// Without TLS.
    pub plain: u16,
    /// With TLS.
    pub tls: u16,
}

impl Ports {
    /// The port for a connection with (`tls`) or without TLS; the other one if there is no such port.
    #[must_use]
    pub const fn choose(self, tls: bool) -> u16 {
        if self.plain == 0 || (tls && self.tls != 0) { self.tls } else { self.plain }
    }
}

/// The cluster as the data plane sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutingTable {
    /// Grows with each table that the core publishes.
    pub version: u64,
    /// Whether commands are served.
    pub state: ClusterState,
    /// Role of this node.
    pub role: Role,
    /// Slots that this node serves as their primary. Empty on a replica.
    pub own_slots: SlotSet,
    /// All nodes that clients may be told of, this one included, ascending by id.
    pub nodes: Vec<Arc<RoutingNode>>,
    /// Slots that this node is handing over, each with the node that gets it (an index into `nodes`): `ASK` for missing keys.
    pub migrating: BTreeMap<u16, u16>,
    /// Slots that this node is taking over, each with its present owner (an index into `nodes`): served after ASKING.
    pub importing: BTreeMap<u16, u16>,
    /// Slots that come to this shard whole. Their keys are here, and nobody sees them yet.
    pub imports: Vec<SlotImport>,
    /// Slots that have moved to another shard. Keys that are still here are hidden until they are deleted.
    pub departed: SlotSet,
    /// Own slots whose move the keepers are deciding. They are neither read nor written.
    pub frozen: SlotSet,
    /// This node was reset, as a removal does, and has not joined a cluster since.
    pub has_left: bool,
    /// The number of primaries with slots.
    pub shards: usize,
    pub(crate) owners: SlotTable<u16>,
    pub(crate) myself: u16,
}

impl RoutingTable {
    /// The table of a node that knows nothing yet: nobody owns a slot, nothing is served.
    #[must_use]
    pub fn empty() -> RoutingTable {
        RoutingTable {
            version: 0,
            state: ClusterState::Down(DownReason::Starting),
            role: Role::Primary,
            own_slots: SlotSet::new(),
            nodes: Vec::new(),
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            imports: Vec::new(),
            departed: SlotSet::new(),
            frozen: SlotSet::new(),
            has_left: false,
            shards: 0,
            owners: SlotTable::filled(NOBODY),
            myself: 0,
        }
    }

    #[inline]
    fn node_at(&self, index: u16) -> Option<&RoutingNode> {
        self.nodes.get(usize::from(index)).map(Arc::as_ref)
    }

    /// This node.
    #[must_use]
    pub fn myself(&self) -> Option<&RoutingNode> {
        self.node_at(self.myself)
    }

    /// Whether this node was removed from its cluster, and has neither joined nor begun another one.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.has_left && self.own_slots.is_empty()
    }

    /// The primary that owns `slot`.
    #[inline]
    #[must_use]
    pub fn owner(&self, slot: Slot) -> Option<&RoutingNode> {
        // `NOBODY` is beyond the last node.
        self.node_at(self.owners[slot])
    }

    /// The last slot of those that follow `slot` without a gap and have the same owner.
    #[must_use]
    pub fn end_of_run(&self, slot: Slot) -> Slot {
        let (_, rest) = self.owners.entries().split_at(slot.index());
        let run = rest.iter().take_while(|owner| Some(*owner) == rest.first()).count();
        let end = slot.index() + run.saturating_sub(1);
        u16::try_from(end).ok().and_then(Slot::new).unwrap_or(slot)
    }

    /// Whether this node is the primary of `slot`.
    #[inline]
    #[must_use]
    pub fn is_own(&self, slot: Slot) -> bool {
        self.own_slots.contains(slot)
    }

    /// Whether this node follows the owner of `slot`, and so may serve reads of it after READONLY.
    #[must_use]
    pub fn is_copied(&self, slot: Slot) -> bool {
        match (&self.role, self.owner(slot)) {
            (Role::Replica { primary, .. }, Some(owner)) => owner.id == *primary,
            _ => false,
        }
    }

    /// Whether the reader port may use this replica's copy of `slot`. Only primaries know where the keys of a moving slot are.
    #[must_use]
    pub fn is_copy_readable(&self, slot: Slot) -> bool {
        self.myself().is_some_and(|myself| myself.serves_copy)
            && self.is_copied(slot)
            && self.migrating_to(slot).is_none()
            && self.importing_from(slot).is_none()
            && !self.departed.contains(slot)
            && !self.imports.iter().any(|import| import.slots.contains(slot))
    }

    /// The node that `slot` is being handed over to.
    #[must_use]
    pub fn migrating_to(&self, slot: Slot) -> Option<&RoutingNode> {
        self.node_at(*self.migrating.get(&slot.get())?)
    }

    /// The node that `slot` is being taken over from.
    #[must_use]
    pub fn importing_from(&self, slot: Slot) -> Option<&RoutingNode> {
        self.node_at(*self.importing.get(&slot.get())?)
    }

    /// The slots on the move, as Valkey 8.1 notes them in a full copy for a replica: `7<id,13>id,`; the first comes, the second goes.
    #[must_use]
    pub fn open_slots(&self) -> String {
        let list = |slots: &BTreeMap<u16, u16>, direction: char| -> String {
            let nodes = slots
                .iter()
                .filter_map(|(slot, at)| Some((slot, self.nodes.get(usize::from(*at))?)));
            nodes.map(|(slot, node)| format!("{slot}{direction}{},", node.id)).collect()
        };
        list(&self.importing, '<') + &list(&self.migrating, '>')
    }

    /// The slots that come to this shard whole and those that have left it, for a full copy.
    #[must_use]
    pub fn slot_imports(&self) -> String {
        let mut words: Vec<String> = self.imports.iter().map(SlotImport::to_string).collect();
        if !self.departed.is_empty() {
            words.push(format!("{DEPARTED}{}", render_slots(&self.departed)));
        }
        words.join(" ")
    }

    /// The departed slots in a text of [`RoutingTable::slot_imports`].
    #[must_use]
    pub fn departed_in(text: &str) -> Option<SlotSet> {
        text.split_whitespace().find_map(|word| parse_slots(word.strip_prefix(DEPARTED)?))
    }

    /// Takes over how clients are told to reach the nodes, and nothing else.
    pub fn take_endpoints(&mut self, newer: &RoutingTable) {
        for node in &mut self.nodes {
            if let Some(newer) = newer.node(node.id) {
                let node = Arc::make_mut(node);
                node.endpoint.clone_from(&newer.endpoint);
                node.endpoint_ipv6.clone_from(&newer.endpoint_ipv6);
            }
        }
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&RoutingNode> {
        let index = self.nodes.binary_search_by_key(&id, |node| node.id).ok()?;
        self.nodes.get(index).map(Arc::as_ref)
    }
}
