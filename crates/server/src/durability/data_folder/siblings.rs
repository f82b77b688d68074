//! Finds out at the start whether another node of this node's shard is running. The cluster bus is not open yet.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::NodeLine;

use crate::system::clock::Instant;

/// All nodes of a shard may be starting together.
const WAIT: Duration = Duration::from_secs(3);
const ATTEMPT: Duration = Duration::from_millis(500);

/// Whether one of them accepts connections. The nodes then compare their copies, and an empty one gives way.
pub fn is_one_running(nodes: &[NodeLine]) -> bool {
    let Some(own) = nodes.iter().find(|node| node.flags & flags::MYSELF != 0) else { return false };
    let shard = |node: &NodeLine| node.primary.unwrap_or(node.id);
    let siblings = || nodes.iter().filter(|node| node.id != own.id && shard(node) == shard(own));
    // A loading primary has opened only its port for clients.
    let listens = |node: &NodeLine| {
        let ports = [node.bus_port, node.port].into_iter().filter(|port| *port != 0);
        let mut addresses =
            ports.flat_map(|port| (node.host.as_str(), port).to_socket_addrs()).flatten();
        addresses.any(|address| TcpStream::connect_timeout(&address, ATTEMPT).is_ok())
    };
    let begun = Instant::now();
    while siblings().next().is_some() && begun.elapsed() < WAIT {
        if siblings().any(listens) {
            return true;
        }
        std::thread::sleep(ATTEMPT / 5);
    }
    false
}
