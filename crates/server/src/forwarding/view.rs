//! The routing table and the options as one worker's forwarder uses them. Deriving them for each request would cost too much.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::routing::{ClusterState, RoutingNode, RoutingTable};
use larder_forward::copies::Copies;
use larder_forward::link::Login;
use larder_forward::plan::{Options, Scripts};
use larder_forward::queue::Directory;
use larder_forward::topology::Topology;
use larder_script::ScriptDigest;

use crate::config::Config;
use crate::server::Server;

/// The cluster and the configuration at one moment.
pub struct View {
    pub table: Arc<RoutingTable>,
    /// The node's own table. It differs from `table` after a removal.
    installed: Arc<RoutingTable>,
    pub topology: Topology,
    pub copies: Copies,
    pub config: Arc<Config>,
    revision: u64,
    /// How long a request waits for an owner, and a link for a reply.
    pub patience_ms: i64,
    /// Since when each present outage has lasted.
    outages: BTreeMap<Outage, Millis>,
}

/// A reason for which slots are not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    Failed(NodeId),
    Unassigned,
    Down,
}

/// Where a node accepts links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
}

impl View {
    pub fn of(server: &Server, now: Millis) -> View {
        View::after(None, server, now)
    }

    /// A removed node keeps its `former` table, so that the requests under way get their replies before it closes its clients.
    fn after(former: Option<&Arc<RoutingTable>>, server: &Server, now: Millis) -> View {
        let revision = server.node.revision.load(Ordering::Acquire);
        let (installed, config) = (server.cluster.table(), server.node.config());
        let table = Arc::clone(former.filter(|_| installed.is_removed()).unwrap_or(&installed));
        let patience_ms = crate::cluster::settings::forward_timeout_ms(&config);
        let patience_ms = i64::try_from(patience_ms).unwrap_or(i64::MAX);
        let topology = Topology::of(&table);
        let failed = table.nodes.iter().filter(|node| node.is_failed);
        let outages = failed
            .map(|node| Outage::Failed(node.id))
            .chain(topology.has_unassigned_slots().then_some(Outage::Unassigned))
            .chain((table.state != ClusterState::Ok).then_some(Outage::Down));
        let outages = outages.map(|outage| (outage, now)).collect();
        let copies = Copies::of(&table);
        View { topology, copies, table, installed, config, revision, patience_ms, outages }
    }

    /// Returns whether anything had changed.
    pub fn refresh(&mut self, server: &Server, now: Millis) -> bool {
        let is_stale = self.revision != server.node.revision.load(Ordering::Acquire)
            || !Arc::ptr_eq(&self.installed, &server.cluster.table());
        if is_stale {
            let fresh = View::after(Some(&self.table), server, now);
            let earlier = std::mem::replace(self, fresh).outages;
            for (outage, since) in &mut self.outages {
                *since = earlier.get(outage).copied().unwrap_or(now);
            }
        }
        is_stale
    }

    /// Whether a slot has not been served for as long as a request would wait.
    pub fn is_hopeless(&self, slot: Slot, now: Millis) -> bool {
        let own =
            self.table.owner(slot).map_or(Outage::Unassigned, |owner| Outage::Failed(owner.id));
        let mut since = [own, Outage::Down].into_iter().filter_map(|it| self.outages.get(&it));
        since.any(|since| now.since(*since) >= self.patience_ms)
    }

    /// When a request that begins now is given up.
    pub fn deadline(&self, now: Millis) -> Millis {
        now.saturating_add(self.patience_ms)
    }

    pub fn options(&self) -> Options {
        Options {
            splits_transactions: self.config.forward_split_transactions,
            renames_across_slots: self.config.forward_rename_across_slots,
        }
    }

    pub fn is_myself(&self, node: NodeId) -> bool {
        self.table.myself().is_some_and(|myself| myself.id == node)
    }

    /// Links log in as replicas do. A cluster without replicas often has only `requirepass`.
    pub fn login(&self) -> Login {
        let Config { primaryuser, primaryauth, requirepass, .. } = &*self.config;
        let (user, password) = match primaryauth.is_empty() {
            true => (None, requirepass),
            false => (primaryuser.as_deref(), primaryauth),
        };
        let user = user.map_or(larder_acl::DEFAULT, str::as_bytes).to_vec();
        Login { user, password: password.reveal().as_bytes().to_vec() }
    }

    /// Where a node is reached; `None` if it is unknown or has failed.
    pub fn endpoint(&self, node: NodeId) -> Option<Endpoint> {
        let found = self.table.node(node).filter(|node| !node.is_failed)?;
        // This node's announced address may not be reachable from the node itself.
        let (host, plain, tls) = match self.is_myself(node) {
            true => (self.own_host()?, self.config.port, self.config.tls_port),
            false => (found.host.as_str(), found.ports.plain, found.ports.tls),
        };
        let is_tls = self.config.tls_cluster || plain == 0;
        Some(Endpoint { host: host.to_owned(), port: if is_tls { tls } else { plain }, is_tls })
    }

    fn own_host(&self) -> Option<&str> {
        let bind = &self.config.bind;
        let host = bind.iter().find(|host| !host.starts_with('-')).or(bind.first())?;
        Some(match host.trim_start_matches('-') {
            "*" | "0.0.0.0" => "127.0.0.1",
            "::*" | "::" => "::1",
            host => host,
        })
    }
}

/// The nodes and scripts that this node knows.
pub struct Known<'a> {
    pub server: &'a Server,
    pub view: &'a View,
}

impl Scripts for Known<'_> {
    fn source(&self, digest: &[u8]) -> Option<Vec<u8>> {
        Some(self.server.node.scripts.known.find(&ScriptDigest::parse(digest)?)?.source().to_vec())
    }
}

impl Directory for Known<'_> {
    fn node_at(&self, host: &[u8], port: u16) -> Option<NodeId> {
        let has_port = |node: &&Arc<RoutingNode>| {
            [node.client_ports, node.ports]
                .iter()
                .any(|ports| ports.plain == port || ports.tls == port)
        };
        let has_host = |node: &&Arc<RoutingNode>| {
            let hosts = [node.endpoint.as_ref(), node.endpoint_ipv6.as_ref(), Some(&node.host)];
            hosts.into_iter().flatten().any(|other| other.as_bytes() == host)
        };
        // A redirect may omit the host, or give it in another form. The port decides then, if only one node has it.
        let nodes = self.view.table.nodes.iter().filter(|node| !node.is_failed).filter(has_port);
        let only = || nodes.clone().next().filter(|_| nodes.clone().count() == 1);
        nodes.clone().find(has_host).or_else(only).map(|node| node.id)
    }
}
