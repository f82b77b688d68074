//! The cluster as this node knows it from gossip, without asking any other node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use larder_admin::replies::{field, items, text};
use larder_admin::{Address, Info, NodeState, Survey, Value};
use larder_cluster::bus::flags;
use larder_cluster::layout::{Health, Layout, Node, OpenMove, Role};
use larder_cluster::nodes_conf::{NodeLine, NodesConf};
use larder_cluster::routing::{ClusterState, RoutingTable};
use larder_cluster::{NodeId, SlotSet};
use larder_diagnostics::timeline::Topology;

use crate::host::{Host, Viewer};

/// The layout of the cluster; `None` outside cluster mode, or if the viewer may not run CLUSTER NODES.
pub fn layout(host: &dyn Host, viewer: &dyn Viewer) -> Option<Layout> {
    let Topology::Cluster(table) = host.topology() else { return None };
    let lines = NodesConf::parse(text(&viewer.read(&["CLUSTER", "NODES"])?)).ok()??.nodes;
    let members = lines.iter().filter(|line| line.flags & flags::HANDSHAKE == 0);
    let mut layout = Layout::new(members.map(|line| node(line, &table)).collect());
    layout.nodes.sort_by(|a, b| (&a.address, a.id).cmp(&(&b.address, b.id)));
    if let Some(roster) = viewer.read(&["CLUSTER", "ROSTER"]) {
        read_roster(&mut layout, &roster);
    }
    for line in lines.iter().filter(|line| line.primary.is_none()) {
        let leaving = line.migrating.iter().map(|(slot, to)| (*slot, line.id, *to));
        let arriving = line.importing.iter().map(|(slot, from)| (*slot, *from, line.id));
        layout.moves.extend(leaving.chain(arriving).map(|(slot, from, to)| OpenMove {
            slots: SlotSet::of_range(slot..=slot),
            from,
            to,
            is_atomic: false,
        }));
    }
    Some(layout)
}

/// The sections of INFO from which findings about this node come.
pub fn own_info(viewer: &dyn Viewer) -> Info {
    viewer.read(&["INFO"]).map(|reply| Info::parse(text(&reply))).unwrap_or_default()
}

/// The [`layout`], with all that `larder cluster status` would learn from this node. Gossip tells less of the others, so the worst
/// verdict of all nodes is that of the cluster.
pub fn layout_with_own_state(host: &dyn Host, viewer: &dyn Viewer, info: &Info) -> Option<Layout> {
    let Topology::Cluster(table) = host.topology() else { return None };
    let mut layout = layout(host, viewer)?;
    // The majority would soon agree on a real failure, so the fault lies on the path from here.
    let voters = layout.reachable_voters();
    let is_unreached =
        |node: &&mut Node| node.health == Health::Suspected && node.address.is_known();
    let mut unreached = Vec::new();
    for node in layout
        .nodes
        .iter_mut()
        .filter(is_unreached)
        .filter(|_| voters.of > 1 && voters.held > voters.of / 2)
    {
        node.health = Health::Up;
        unreached.push(node.id);
    }
    if let Some(own) = host.id().and_then(|id| layout.node_mut(id)) {
        let serves = table.state == ClusterState::Ok || !own.is_primary();
        own.health = if info.is_ready() && serves { Health::Up } else { Health::Unready };
        own.unreached = unreached;
        info.describe(own);
    }
    Some(layout)
}

fn read_roster(layout: &mut Layout, roster: &Value) {
    let names = |map: &Value, list: &str, id: NodeId| {
        field(map, list).map(items).unwrap_or_default().iter().any(|one| text(one) == id.as_str())
    };
    layout.is_no_loss = field(roster, "no-loss").and_then(Value::as_integer) == Some(1);
    let shards = field(roster, "shards").map(items).unwrap_or_default();
    for node in &mut layout.nodes {
        node.is_keeper = names(roster, "keepers", node.id);
        node.is_member =
            !layout.is_no_loss || shards.iter().any(|it| names(it, "members", node.id));
    }
}

fn node(line: &NodeLine, table: &RoutingTable) -> Node {
    let health = match line.flags {
        set if set & flags::FAIL != 0 => Health::Failed,
        set if set & (flags::PFAIL | flags::NOADDR) != 0 => Health::Suspected,
        _ => Health::Up,
    };
    Node {
        zone: table.node(line.id).map(|node| node.zone.clone()).filter(|zone| !zone.is_empty()),
        role: line.primary.map_or(Role::Primary, Role::Replica),
        slots: line.slots.clone(),
        health,
        may_fail_over: line.flags & flags::NOFAILOVER == 0,
        ..Node::new(line.id, Address::new(&line.host, line.port))
            .on_machine(table.node(line.id).map_or("", |node| &node.machine))
    }
}

/// A survey in which only this node has answered. `local` is an address of this node.
pub fn survey(host: &dyn Host, viewer: &dyn Viewer, local: IpAddr) -> Option<Survey> {
    let (id, info) = (host.id()?, Info::parse(text(&viewer.read(&["INFO"])?)));
    let address = Address::new(local.to_canonical().to_string(), host.client_port());
    let mut layout = layout(host, viewer).unwrap_or_else(|| standalone(id, &address, &info));
    if let Some(own) = layout.node_mut(id) {
        if !own.address.is_known() {
            own.address = address;
        }
        own.health = if info.is_ready() { Health::Up } else { Health::Unready };
        info.describe(own);
    }
    let states = BTreeMap::from([(id, NodeState { info: Some(info), ..NodeState::default() })]);
    Some(Survey { layout, states, seed: id })
}

fn standalone(id: NodeId, address: &Address, info: &Info) -> Layout {
    let primary =
        NodeId::parse(info.text("master_replid").as_bytes()).filter(|_| info.is_replica());
    let (role, slots) = match primary {
        // The replication ID stands in for the primary, whose own ID is not known here.
        Some(primary) => (Role::Replica(primary), SlotSet::new()),
        None => (Role::Primary, SlotSet::all()),
    };
    let own = Node { role, slots, ..Node::new(id, address.clone()) };
    Layout { is_standalone: true, ..Layout::new(vec![own]) }
}

/// Whether there is no other node to ask.
pub fn is_alone(survey: &Survey) -> bool {
    let has_links = |info: &Info| info.is_replica() || !info.replicas().is_empty();
    survey.layout.nodes.len() == 1 && !survey.info(survey.seed).is_some_and(has_links)
}
