//! What a node keeps for its memcached clients beside their items.

use larder_base::time::Millis;
use parking_lot::Mutex;

use crate::system::clock::Instant;

/// The state of the memcached ports.
#[derive(Default)]
pub struct Memcached {
    /// When a delayed `flush_all` is due. It changes only in the exclusive section.
    pub flush_at: Mutex<Option<Millis>>,
    /// What auto discovery last found for clients without TLS. It is locked while the nodes are asked.
    pub discovered: Mutex<Discovered>,
    /// The same for clients with TLS.
    pub discovered_tls: Mutex<Discovered>,
}

/// The nodes that auto discovery has found.
#[derive(Default)]
pub struct Discovered {
    /// Those that have a memcached port.
    pub nodes: Vec<Announced>,
    /// It rises with each change of `nodes`. In a cluster it is the Unix time at which this node saw the change, so that it
    /// rises whichever node a client asks.
    pub version: i64,
    /// When the nodes were asked, and the version of the routing table then.
    pub asked: Option<(Instant, u64)>,
}

/// Where memcached clients reach a node.
#[derive(PartialEq, Eq)]
pub struct Announced {
    /// For clients that come over IPv4.
    pub ipv4: AnnouncedHost,
    /// For clients that come over IPv6.
    pub ipv6: AnnouncedHost,
    /// The memcached port.
    pub port: u16,
}

/// The name and the address of a node.
#[derive(PartialEq, Eq)]
pub struct AnnouncedHost {
    /// Empty if the address stands in for it.
    pub name: String,
    /// Empty if it is the address that the client has connected to.
    pub ip: String,
}
