//! One node of the cluster, as this node sees it.

use std::num::NonZeroU32;

use larder_base::time::Millis;

use super::event::LinkId;
use super::settings::{EndpointType, Settings};
use crate::SlotSet;
use crate::bus::{
    Address, ExtensionSet, Extensions, FailoverNotice, ServiceNotice, SettingsSummary,
    UpkeepNotice, flags, status,
};
use crate::node_id::NodeId;
use crate::roster::Stamp;
use crate::routing::{Ports, RoutingNode};

/// A node's number in this process. Unlike the id it never changes, and it is never given to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct NodeKey(pub NonZeroU32);

/// What a node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRole {
    /// Only its address is known so far.
    Unknown,
    /// It may own slots.
    Primary,
    /// It follows a node; `None` while that one is not known here.
    Replica(Option<NodeKey>),
}

/// Whether a node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// As far as this node knows.
    Ok,
    /// It does not answer this node (`fail?`).
    Suspected,
    /// A majority agrees, since this moment (`fail`).
    Failed(Millis),
}

/// What a voter's last answer has promised.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub ms: i64,
    pub lease_ends: Millis,
}

/// A node. What each message looks up for all the nodes that it tells of comes first, in three lines of the processor's cache: a
/// cluster of a thousand does little else.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(super) struct Node {
    pub id: NodeId,
    pub key: NodeKey,
    /// How many nodes report this one as failing.
    pub reporters: u32,
    /// Last proof of life, others' reports included.
    pub pong_received: Option<Millis>,
    /// The oldest ping that awaits an answer.
    pub ping_sent: Option<Millis>,
    pub health: Health,
    pub role: NodeRole,
    /// Its id is only a guess: it has not answered yet.
    pub handshake: bool,
    /// It has answered this process at its present address, which may otherwise come from an old nodes.conf.
    pub has_answered_here: bool,
    /// Another node answers at its address.
    pub no_address: bool,
    /// It is to be greeted with MEET until it answers.
    pub meet: bool,
    /// It answered a ping that was sent after this node began to rejoin.
    pub heard: bool,
    /// Client port of the cluster's own kind.
    pub port: u16,
    /// The other client port, or 0.
    pub other_port: u16,
    pub bus_port: u16,
    /// Flags of its last header.
    pub peer_flags: u16,
    /// [`status`] bits of its last header.
    pub status: u8,
    pub no_failover: bool,
    /// It is a replica that takes over at the offset at which its primary has paused.
    pub relies_on_pause: bool,
    /// It has or had replicas, so others' spare replicas may move to it.
    pub had_replicas: bool,
    /// May be empty.
    pub host: Address,
    pub outbound: Option<LinkId>,
    pub inbound: Option<LinkId>,
    pub slots: SlotSet,
    /// When anything came from it.
    pub data_received: Option<Millis>,
    pub config_epoch: u64,
    /// Replication offset, and whether it was told since this process started.
    pub offset: Option<u64>,
    /// The last offset that it reported as a replica. After its promotion, the old primary's data is the same up to there.
    pub replica_offset: Option<u64>,
    /// When the last ping was sent that it answered without regarding this node as failed.
    pub answered: Option<Millis>,
    /// The grant that it stated in that answer.
    pub grant: Option<Grant>,
    /// When this node last answered its ping. `None` if it has released the lease from that answer.
    pub granted: Option<Millis>,
    /// Since when it reports that it lacks a majority.
    pub without_majority: Option<Millis>,
    /// What it announced about its copy and about leases.
    pub failover: Option<FailoverNotice>,
    /// When this node last voted for it.
    pub voted_for: Option<Millis>,
    /// It has reported its own failure.
    pub resigned: bool,
    /// When it last refused a connection, it had no slots or a replica that could take them.
    pub replaceable: bool,
    /// What its heartbeats say besides the header. `forgotten` is always empty.
    pub about: Extensions,
    /// The nodes that it reports as failing, ascending, and when it last did.
    pub reports: Vec<(NodeKey, Millis)>,
    /// No report about this node is older.
    pub reported_since: Millis,
    pub created: Millis,
    /// Since when it refuses connections.
    pub refused: Option<Millis>,
    /// When it closed a link in order, if nothing has come from it since.
    pub hung_up: Option<Millis>,
    /// The first and the last loss of a link with it since the last ping that it has answered.
    pub links_lost: Option<(Millis, Millis)>,
    /// It replicated this node at one of those losses. It may have been promoted since.
    pub lost_as_replica: bool,
    /// Outbound links that were opened since its last sign of life.
    pub attempts: u32,
    /// When the next one may be opened.
    pub connect_from: Millis,
    /// Since when there is an outbound link but no inbound one.
    pub one_way_since: Option<Millis>,
    /// What its last heartbeat announced for balancing and for the replacement of lost nodes.
    pub upkeep: Option<UpkeepNotice>,
    /// What it announced about its further ports and its copy.
    pub services: Option<ServiceNotice>,
    /// The address that it had before another node answered there.
    pub former_host: Address,
    /// Whether it is a keeper; `None` while keepers are off.
    pub keeper: Option<bool>,
    /// The roster that it had at its last message.
    pub stamp: Stamp,
    /// The summary of its settings at its last message.
    pub settings_summary: Option<SettingsSummary>,
}

impl Node {
    /// A node of which nothing but the id is known.
    pub fn new(key: NodeKey, id: NodeId, now: Millis) -> Node {
        Node {
            key,
            id,
            created: now,
            host: Address::default(),
            port: 0,
            other_port: 0,
            bus_port: 0,
            about: Extensions::default(),
            peer_flags: 0,
            status: 0,
            role: NodeRole::Unknown,
            health: Health::Ok,
            handshake: false,
            meet: false,
            has_answered_here: false,
            no_address: false,
            no_failover: false,
            relies_on_pause: false,
            had_replicas: false,
            config_epoch: 0,
            offset: None,
            replica_offset: None,
            answered: None,
            grant: None,
            // An earlier process of this node may have answered it.
            granted: Some(now),
            without_majority: None,
            failover: None,
            voted_for: None,
            resigned: false,
            replaceable: false,
            slots: SlotSet::new(),
            ping_sent: None,
            pong_received: None,
            data_received: None,
            refused: None,
            hung_up: None,
            links_lost: None,
            lost_as_replica: false,
            outbound: None,
            attempts: 0,
            connect_from: now,
            inbound: None,
            one_way_since: None,
            upkeep: None,
            services: None,
            former_host: Address::default(),
            keeper: None,
            stamp: Stamp::default(),
            settings_summary: None,
            reports: Vec::new(),
            reporters: 0,
            reported_since: now,
            heard: false,
        }
    }

    /// As logs name it: the id, and behind it the name for people or the address.
    pub fn title(&self) -> String {
        match &*self.about.nodename {
            "" => format!("{} ({}:{})", self.id, self.host.as_str(), self.port),
            name => format!("{} ({name})", self.id),
        }
    }

    pub fn is_primary(&self) -> bool {
        self.role == NodeRole::Primary
    }

    pub const fn is_replica(&self) -> bool {
        matches!(self.role, NodeRole::Replica(_))
    }

    /// The primary that it follows.
    pub const fn primary(&self) -> Option<NodeKey> {
        match self.role {
            NodeRole::Replica(primary) => primary,
            NodeRole::Unknown | NodeRole::Primary => None,
        }
    }

    /// Whether it counts for a majority: as a keeper, or as a primary with slots while keepers are off.
    pub fn is_voter(&self) -> bool {
        self.keeper.unwrap_or_else(|| self.owns_slots())
    }

    /// Whether it is a primary with slots.
    pub fn owns_slots(&self) -> bool {
        self.is_primary() && !self.slots.is_empty()
    }

    pub const fn is_failed(&self) -> bool {
        matches!(self.health, Health::Failed(_))
    }

    pub fn is_ok(&self) -> bool {
        self.health == Health::Ok
    }

    /// Whether its last header had this [`status`] bit.
    pub const fn reports(&self, bit: u8) -> bool {
        self.status & bit != 0
    }

    /// Whether it only votes, because it is loading its data.
    pub const fn is_loading(&self) -> bool {
        self.peer_flags & flags::REPLICA != 0 && self.reports(status::RECOVERING)
    }

    /// Whether this replica would stand for election, as far as that is known.
    pub const fn may_stand(&self) -> bool {
        !self.no_failover && (!self.reports(status::PRESENT) || self.reports(status::ELIGIBLE))
    }

    /// Whether this replica regards its primary as failed, and would replace it.
    pub const fn is_candidate(&self) -> bool {
        self.peer_flags & flags::PRIMARY_FAILED != 0 && self.may_stand()
    }

    /// Whether this primary asks to be replaced.
    pub const fn is_resigning(&self) -> bool {
        if self.reports(status::PRESENT) { self.reports(status::RESIGNING) } else { self.resigned }
    }

    /// The address that clients are told.
    pub fn client_host(&self, ipv6: bool) -> &str {
        let announced = if ipv6 { &self.about.client_ipv6 } else { &self.about.client_ipv4 };
        if announced.is_empty() { self.host.as_str() } else { announced }
    }

    /// The address that clients are told, by `cluster-preferred-endpoint-type`.
    pub fn endpoint(&self, settings: &Settings, ipv6: bool) -> Option<&str> {
        match settings.endpoint_type {
            EndpointType::Ip => Some(self.client_host(ipv6)),
            EndpointType::Hostname if self.about.hostname.is_empty() => Some("?"),
            EndpointType::Hostname => Some(&self.about.hostname),
            EndpointType::Unknown => None,
        }
    }

    /// Its client ports as other nodes reach them.
    pub const fn ports(&self, settings: &Settings) -> Ports {
        match settings.tls_cluster {
            true => Ports { plain: self.other_port, tls: self.port },
            false => Ports { plain: self.port, tls: self.other_port },
        }
    }

    /// The ports that clients are told.
    pub fn client_ports(&self, settings: &Settings) -> Ports {
        let own = self.ports(settings);
        let or = |announced: u16, own: u16| if announced == 0 { own } else { announced };
        Ports {
            plain: or(self.about.client_port, own.plain),
            tls: or(self.about.client_tls_port, own.tls),
        }
    }

    /// All that clients are told of it.
    pub fn for_clients(&self, settings: &Settings, primary: Option<NodeId>) -> RoutingNode {
        RoutingNode {
            id: self.id,
            endpoint: self.endpoint(settings, false).map(str::to_owned),
            endpoint_ipv6: self.endpoint(settings, true).map(str::to_owned),
            client_ip: self.client_host(false).to_owned(),
            client_ipv6: self.client_host(true).to_owned(),
            host: self.host.as_str().to_owned(),
            ports: self.ports(settings),
            client_ports: self.client_ports(settings),
            is_replica: self.is_replica(),
            is_failed: self.is_failed() || self.is_loading(),
            zone: self.about.zone.clone(),
            machine: self.about.machine.clone(),
            hostname: self.about.hostname.clone(),
            primary,
            shard: self.about.shard_id,
            is_keeper: self.keeper == Some(true),
            services: self.services.map(|notice| notice.ports),
            serves_copy: self.services.is_some_and(|notice| notice.serves_copy),
            intake: self.services.map(|notice| notice.intake).unwrap_or_default(),
            term: if self.owns_slots() { self.config_epoch } else { 0 },
            inherited_term: self.services.and_then(|notice| notice.inherited_term),
            reads_long_tickets: self.services.is_some_and(|notice| notice.reads_long_tickets),
        }
    }

    pub const fn has_address(&self) -> bool {
        !self.no_address && !self.host.is_empty() && self.bus_port != 0
    }

    /// Which extensions it understands.
    pub const fn extension_set(&self) -> ExtensionSet {
        if self.reports(status::PRESENT) {
            ExtensionSet::Larder
        } else if self.peer_flags & flags::LIGHT_MODULE != 0 {
            ExtensionSet::All
        } else if self.peer_flags & flags::LIGHT_PUBLISH != 0 {
            ExtensionSet::ClientAddresses
        } else if self.peer_flags & flags::EXTENSIONS != 0 || self.about.shard_id.is_some() {
            ExtensionSet::Shards
        } else {
            ExtensionSet::Hostname
        }
    }

    /// Flags for gossip, nodes.conf and CLUSTER NODES.
    pub const fn flags(&self) -> u16 {
        let mut bits = match self.role {
            NodeRole::Unknown => 0,
            NodeRole::Primary => flags::PRIMARY,
            NodeRole::Replica(_) => flags::REPLICA,
        };
        bits |= match self.health {
            Health::Ok => 0,
            Health::Suspected => flags::PFAIL,
            Health::Failed(_) => flags::FAIL,
        };
        if self.handshake {
            bits |= flags::HANDSHAKE;
        }
        if self.no_address {
            bits |= flags::NOADDR;
        }
        if self.no_failover {
            bits |= flags::NOFAILOVER;
        }
        if self.had_replicas {
            bits |= flags::MIGRATE_TO;
        }
        bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bus::{self, Body, Decoded, Kind, Message};
    use crate::membership::{Core, Start};

    #[test]
    fn client_addresses_are_sent_to_valkey_8_and_not_to_redis() {
        let settings =
            Settings { announce_client_ipv4: "10.0.0.9".to_owned(), ..Settings::default() };
        let mut core = Core::new(settings, Start::default(), Millis(0)).unwrap();
        let mut peer = core.members.me.clone();
        let valkey_8 = flags::EXTENSIONS | flags::LIGHT_PUBLISH;
        for (peer_flags, address) in [(valkey_8, "10.0.0.9"), (flags::EXTENSIONS, "")] {
            peer.peer_flags = peer_flags;
            let message = Message { header: core.header(), body: core.heartbeat(Kind::Ping, None) };
            let Ok(Decoded::Full(Message { body: Body::Heartbeat { extensions, .. }, .. })) =
                bus::decode(&bus::encode(&message, peer.extension_set()))
            else {
                panic!("a heartbeat");
            };
            assert_eq!(extensions.client_ipv4, address);
        }
    }
}
