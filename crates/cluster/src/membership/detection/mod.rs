//! Which nodes are alive, and whether this one may serve. The evidence comes over the bus: see `links`, `heartbeat` and `gossip`.
//!
//! | State | Module |
//! |---|---|
//! | A peer is healthy, suspected by this node, or failed by agreement | `failure` |
//! | A primary's process has crashed, which shortens the wait | `crash` |
//! | This node serves, is in a minority, or rejoins after an absence | `availability` |
//! | This primary holds its lease, or has released it | `lease`, `grants` |
//! | This node is stuck, or cannot be called | `responsiveness` |
//! | This keeper waits for nodes.conf to be saved, and only answers pings | `during_save` |

mod availability;
mod crash;
mod debug_faults;
mod during_save;
mod failure;
mod gossip;
mod grants;
mod heartbeat;
mod lease;
pub(super) mod links;
mod responsiveness;
pub(super) mod send_queue;

use larder_base::time::Millis;

use self::availability::Availability;
use self::debug_faults::Faults;
use self::responsiveness::Responsiveness;
use super::event::{Event, LinkId};
use crate::bus::Decoded;
use crate::routing::ClusterState;

/// What this node has concluded about itself. Each `Node` has the health of that peer.
#[derive(Clone, Debug)]
pub(super) struct Detection {
    availability: Availability,
    responsiveness: Responsiveness,
    /// Nodes are suspected that the others were not told of.
    untold_suspicions: bool,
    /// When they were last told of any.
    told_suspicions: Option<Millis>,
    deferred: Deferred,
    faults: Faults,
}

/// What has arrived while nodes.conf was being saved: see `during_save`.
#[derive(Clone, Debug, Default)]
struct Deferred {
    events: Vec<Event>,
    messages: Vec<(LinkId, Decoded)>,
    /// The size of the messages, including those that were dropped.
    bytes: usize,
    /// They are being processed, after later pings have been answered.
    is_replaying: bool,
}

impl Detection {
    pub fn new(now: Millis) -> Detection {
        Detection {
            availability: Availability::new(now),
            responsiveness: Responsiveness::default(),
            untold_suspicions: false,
            told_suspicions: None,
            deferred: Deferred::default(),
            faults: Faults::default(),
        }
    }

    pub const fn state(&self) -> ClusterState {
        self.availability.state
    }

    pub const fn served_at(&self) -> Option<Millis> {
        self.availability.served_at
    }

    pub const fn has_released_lease(&self) -> bool {
        self.availability.has_released_lease
    }

    pub const fn stated_grant_ms(&self) -> u64 {
        self.availability.grants.stated.unsigned_abs()
    }

    pub const fn longest_grant_ms(&self) -> u64 {
        self.availability.grants.longest.unsigned_abs()
    }

    pub const fn sends_random_pings(&self) -> bool {
        !self.faults.no_random_pings
    }
}
