//! What the cluster configuration file of a node tells about its membership.

use std::fs;
use std::path::Path;

use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::{NodeLine, NodesConf};

fn read(nodes_conf: &Path) -> Option<NodesConf> {
    NodesConf::parse(&fs::read_to_string(nodes_conf).ok()?).ok()?
}

/// Whether a cluster configuration file is that of a node which was removed from its cluster.
pub fn is_removed(nodes_conf: &Path) -> bool {
    read(nodes_conf).is_some_and(|conf| stands_alone(&conf))
}

/// CLUSTER RESET leaves a node without peers and without slots.
pub fn stands_alone(conf: &NodesConf) -> bool {
    matches!(conf.nodes.as_slice(), [own] if own.slots.is_empty())
}

/// The members that a node knows, and that listen on none of these `ports`: an operator has added them, or their folders are gone.
pub fn others(nodes_conf: &Path, ports: &[u16]) -> Vec<NodeLine> {
    let mut nodes = read(nodes_conf).map(|conf| conf.nodes).unwrap_or_default();
    nodes.retain(|node| {
        node.flags & (flags::MYSELF | flags::NOADDR) == 0 && !ports.contains(&node.port)
    });
    nodes
}
