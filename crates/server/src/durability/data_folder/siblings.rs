//! Finds out at the start whether another node of this node's shard has loaded its data. The cluster bus is not open yet.

use std::time::Duration;

use larder_base::address::Address;
use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::NodeLine;
use larder_protocol::Value;

use crate::node::Node;
use crate::system::clock::Instant;
use crate::system::dialing;

/// All nodes of a shard may be starting together.
const WAIT: Duration = Duration::from_secs(3);
/// The wait for a node that is loading. It has a bound, because that node may be waiting for this one.
const WAIT_FOR_LOAD: Duration = Duration::from_secs(15);
const ATTEMPT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Loading,
    Loaded,
}

/// Whether one of them has. An open port proves nothing: a node whose own files are broken has one too.
pub fn has_one_loaded(server: &Node, nodes: &[NodeLine]) -> bool {
    let Some(own) = nodes.iter().find(|node| node.flags & flags::MYSELF != 0) else { return false };
    let shard = |node: &NodeLine| node.primary.unwrap_or(node.id);
    let siblings = || nodes.iter().filter(|node| node.id != own.id && shard(node) == shard(own));
    let (begun, mut wait) = (Instant::now(), WAIT);
    while siblings().next().is_some() && begun.elapsed() < wait {
        match siblings().filter_map(|node| state(server, node)).max() {
            Some(State::Loaded) => return true,
            Some(State::Loading) => wait = WAIT_FOR_LOAD,
            None => {}
        }
        std::thread::sleep(ATTEMPT / 5);
    }
    false
}

/// Logs in as a replica would. `None` if the node does not answer, or refuses the login.
fn state(server: &Node, node: &NodeLine) -> Option<State> {
    let config = server.config();
    let other_kind = if config.tls_replication { node.extra.tls_port } else { node.extra.tcp_port };
    let address = Address::new(&node.host, if other_kind == 0 { node.port } else { other_kind });
    let tls = server.certificates.current().filter(|_| config.tls_replication);
    let connection = dialing::open(&address, config.bind_source_addr.as_deref(), ATTEMPT).ok()?;
    let user = config.primaryuser.as_deref().unwrap_or("default");
    let requests = [vec!["AUTH", user, config.primaryauth.reveal()], vec!["PING"]];
    let skipped = usize::from(config.primaryauth.is_empty());
    let replies = connection.encrypt(tls.as_ref()).ok()?.pipeline(requests.get(skipped..)?).ok()?;
    match replies.last()? {
        Value::Error(text) if text.starts_with(b"LOADING") => Some(State::Loading),
        Value::Error(text) if text.starts_with(b"NO") => None,
        _ => Some(State::Loaded),
    }
}
