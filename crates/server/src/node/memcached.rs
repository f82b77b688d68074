//! What a node keeps for its memcached clients beside their items.

use std::time::Instant;

use larder_base::time::Millis;
use parking_lot::Mutex;

/// The state of the memcached ports.
#[derive(Default)]
pub struct Memcached {
    /// When a delayed `flush_all` is due. It changes only in the exclusive section.
    pub flush_at: Mutex<Option<Millis>>,
    /// The last answers of auto discovery, for clients without and with TLS. Each is locked while the nodes are asked.
    pub discovered: [Mutex<Discovered>; 2],
}

/// An answer of auto discovery.
#[derive(Default)]
pub struct Discovered {
    /// Words of the form `host|ip|port`.
    pub nodes: String,
    /// The Unix time at which this node saw them change, so that it rises whichever node a client asks.
    pub version: i64,
    /// When the nodes were asked, and the version of the routing table then.
    pub asked: Option<(Instant, u64)>,
}
