//! The cluster as a Sentinel describes it: one primary, its replicas, and other Sentinels. A [`Directory`] is a function of a
//! routing table, and events are the difference between two directories. Nothing here takes part in a failover.

use larder_base::Slot;
use std::collections::BTreeMap;

use crate::routing::{ClusterState, DownReason, Ports, RoutingNode, RoutingTable, ServicePorts};

/// Several clients connect to every Sentinel that they have ever heard of.
const OTHER_SENTINELS_MAX: usize = 4;

/// How a client has reached this node, which decides the addresses that it is told.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Approach {
    /// It uses TLS.
    pub is_tls: bool,
    /// It uses IPv6.
    pub is_ipv6: bool,
    /// The IP address that it connected to. A node without peers knows no other address of itself.
    pub local_ip: String,
}

/// One port of one node.
#[derive(Clone, Copy, Debug)]
pub struct Instance<'t> {
    /// The node.
    pub node: &'t RoutingNode,
    /// Its host name or IP address.
    pub host: &'t str,
    /// The port.
    pub port: u16,
}

/// What one client is told.
#[derive(Clone, Debug)]
pub struct Directory<'t> {
    /// The forwarding port of the first shard's primary.
    pub primary: Instance<'t>,
    /// The reader ports of that primary's replicas.
    pub replicas: Vec<Instance<'t>>,
    /// The Sentinel ports of some other nodes.
    pub sentinels: Vec<Instance<'t>>,
    table: &'t RoutingTable,
}

/// Whether a node may have missed a failover, because it is starting, cut off or removed.
#[must_use]
pub fn is_in_doubt(table: &RoutingTable) -> bool {
    table.has_left
        || !matches!(table.state, ClusterState::Ok | ClusterState::Down(DownReason::SlotsUncovered))
}

/// Whether some node has a Sentinel port.
#[must_use]
pub fn has_sentinels(table: &RoutingTable) -> bool {
    table.nodes.iter().filter_map(|node| node.services).any(|it| it.sentinel != Ports::default())
}

impl<'t> Directory<'t> {
    /// `None` if no primary is known to have a forwarding port.
    #[must_use]
    pub fn of(table: &'t RoutingTable, approach: &'t Approach) -> Option<Directory<'t>> {
        let myself = table.myself()?.id;
        let instance = |node: &'t RoutingNode, ports: fn(ServicePorts) -> Ports| {
            let port = ports(node.services?).choose(approach.is_tls);
            let own = (node.id == myself).then_some(approach.local_ip.as_str());
            let host = host_of(node, approach).or(own)?;
            (port != 0).then_some(Instance { node, host, port })
        };
        let nodes = || table.nodes.iter().map(|node| &**node);
        let replicas_of =
            |primary: &'t RoutingNode| nodes().filter(move |node| follows(table, node, primary));
        let next_run = |slot: &Slot| Slot::new(table.end_of_run(*slot).get() + 1);
        let mut primaries = std::iter::successors(Slot::new(0), next_run)
            .filter_map(|slot| instance(table.owner(slot)?, |ports| ports.forward));
        // Clients stay with a shard during its failover, or they would have to move twice.
        let is_alive = |primary: &Instance<'t>| {
            !primary.node.is_failed || replicas_of(primary.node).any(|node| !node.is_failed)
        };
        let primary = primaries.clone().find(is_alive).or_else(|| primaries.next())?;
        let replicas = replicas_of(primary.node)
            .filter(|node| node.services.is_some_and(|it| !it.listing.is_hidden))
            .filter_map(|it| instance(it, |ports| ports.reader));
        let others = |keepers| nodes().filter(move |it| it.id != myself && it.is_keeper == keepers);
        let sentinels = others(true).chain(others(false));
        let sentinels = sentinels.filter_map(|node| instance(node, |ports| ports.sentinel));
        Some(Directory {
            primary,
            replicas: replicas.collect(),
            sentinels: sentinels.take(OTHER_SENTINELS_MAX).collect(),
            table,
        })
    }

    /// The channels and messages that lead a subscriber from `before` to this directory, for the service `name`.
    #[must_use]
    pub fn events_since(&self, before: &Directory<'_>, name: &str) -> Vec<(&'static str, String)> {
        let (old, new) = (before.primary, self.primary);
        let primary = format!("{name} {} {}", new.host, new.port);
        let has_switched = !old.has_address_of(&new);
        let mut events = Vec::new();
        if has_switched {
            let text = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port);
            events.push(("+switch-master", text));
            // node-redis misses the first event, and needs this one even if the old primary never returns.
            events.push((
                "+slave",
                format!("slave {} {} {} @ {primary}", old.address(), old.host, old.port),
            ));
        } else if old.node.is_failed != new.node.is_failed {
            let channels =
                if new.node.is_failed { ["+sdown", "+odown"] } else { ["-sdown", "-odown"] };
            events.extend(channels.map(|channel| (channel, format!("master {primary}"))));
        }
        for (channel, it) in changes(self.table, &before.replicas, &self.replicas, "+slave") {
            events.push((
                channel,
                format!("slave {} {} {} @ {primary}", it.address(), it.host, it.port),
            ));
        }
        for (channel, it) in changes(self.table, &before.sentinels, &self.sentinels, "+sentinel") {
            events.push((
                channel,
                format!("sentinel {} {} {} @ {primary}", it.node.id, it.host, it.port),
            ));
        }
        events
    }
}

/// The working replicas of the shard that has the fewest, since WAIT counts those. Each has a port that answers no redirects,
/// if it offers one.
pub fn fewest_replicas<'t>(
    table: &'t RoutingTable,
    approach: &'t Approach,
    is_linked: impl Fn(&RoutingNode) -> bool,
) -> Vec<Instance<'t>> {
    let instance = |node: &'t RoutingNode| {
        let offered = node
            .services
            .into_iter()
            .flat_map(|it| [it.reader, it.forward])
            .find(|it| *it != Ports::default());
        let port = offered.unwrap_or(node.client_ports).choose(approach.is_tls);
        Instance { node, host: host_of(node, approach).unwrap_or(&approach.local_ip), port }
    };
    let next_run = |slot: &Slot| Slot::new(table.end_of_run(*slot).get() + 1);
    let owners = std::iter::successors(Slot::new(0), next_run).filter_map(|slot| table.owner(slot));
    let primaries: BTreeMap<_, _> = owners.map(|node| (node.id, node)).collect();
    let replicas = primaries.values().map(|primary| {
        let nodes = table.nodes.iter().map(|node| &**node);
        nodes
            .filter(|it| follows(table, it, primary) && !it.is_failed && is_linked(it))
            .map(instance)
            .collect()
    });
    replicas.min_by_key(Vec::len).unwrap_or_default()
}

impl Instance<'_> {
    /// `host:port`, with brackets around an IPv6 address.
    #[must_use]
    pub fn address(&self) -> String {
        let Instance { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    fn has_address_of(&self, other: &Instance<'_>) -> bool {
        (self.host, self.port) == (other.host, other.port)
    }
}

/// Whether `node` replicates `primary`, or still its predecessor, as it does for a moment after a failover.
fn follows(table: &RoutingTable, node: &RoutingNode, primary: &RoutingNode) -> bool {
    node.primary.is_some_and(|followed| {
        let shard = table.node(followed).and_then(|it| it.shard);
        followed == primary.id || (shard.is_some() && shard == primary.shard)
    })
}

/// Whether a node of an earlier table is still a working member, with the same ports.
fn still_serves(table: &RoutingTable, old: &RoutingNode) -> bool {
    let ports = |node: &RoutingNode| node.services.map(|it| (it.reader, it.sentinel));
    table.node(old.id).is_some_and(|new| !new.is_failed && ports(new) == ports(old))
}

/// The instances that are new, or whose health has changed. The protocol has no event for a removal, so that counts as a failure,
/// unless the node only has another role now.
fn changes<'t>(
    table: &RoutingTable,
    before: &[Instance<'t>],
    after: &[Instance<'t>],
    added: &'static str,
) -> Vec<(&'static str, Instance<'t>)> {
    let changed = after.iter().filter_map(|new| {
        let old = before.iter().find(|old| old.has_address_of(new));
        match (old.map(|old| old.node.is_failed), new.node.is_failed) {
            (None, _) => Some((added, *new)),
            (Some(false), true) => Some(("+sdown", *new)),
            (Some(true), false) => Some(("-sdown", *new)),
            (Some(_), _) => None,
        }
    });
    let removed = before.iter().filter(|old| !after.iter().any(|new| new.has_address_of(old)));
    let gone = removed.filter(|old| !still_serves(table, old.node));
    changed.chain(gone.map(|old| ("+sdown", *old))).collect()
}

/// A TLS client gets the host name, because certificates seldom name IP addresses.
fn host_of<'t>(node: &'t RoutingNode, approach: &Approach) -> Option<&'t str> {
    let (endpoint, ip) = match approach.is_ipv6 {
        true => (&node.endpoint_ipv6, &node.client_ipv6),
        false => (&node.endpoint, &node.client_ip),
    };
    let hosts = [approach.is_tls.then_some(&node.hostname), endpoint.as_ref(), Some(ip)];
    hosts.into_iter().flatten().map(String::as_str).find(|host| !matches!(*host, "" | "?"))
}
