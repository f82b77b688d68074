//! How nodes find, enter and leave a cluster, and which shard a replica serves. `announcements` connects these to the clock and to
//! heartbeats, and `state` has their records.
//!
//! | State of a node | Module |
//! |---|---|
//! | New, or missing a member, so that it calls its seeds | `seeds` |
//! | Unknown here, until it has proved the secret | `admission` |
//! | Without a shard, until a primary invites it in place of a lost node | `replacement` |
//! | A replica that is idle, waits, has planned a step, or asks the others before it | `balance`, `balance_plan` |
//! | A spare replica that moves to a primary without any | `replica_migration` |
//! | Forgotten for a minute, removed for good, or added again | `removal` |

mod admission;
mod announcements;
mod balance;
mod balance_plan;
mod removal;
mod replacement;
mod replica_migration;
mod seeds;
mod state;

use std::collections::BTreeMap;

use larder_base::time::Millis;

use self::state::{Admission, Balance, Removals, Replacement, Seeds};
use super::node::NodeKey;
use crate::bus::Token;
use crate::node_id::NodeId;
use crate::nodes_conf::NodesConf;

/// Most nodes on the list of forgotten ones.
const FORGOTTEN_MAX: usize = 10_000;

/// The changes of membership that are under way.
#[derive(Clone, Debug, Default)]
pub(super) struct Joining {
    seeds: Seeds,
    admission: Admission,
    /// Forgotten nodes, and until when they are not added again.
    forgotten: BTreeMap<NodeId, Millis>,
    removals: Removals,
    balance: Balance,
    /// On a primary: the new node that it has invited into its shard.
    replacement: Option<Replacement>,
    /// Primaries without replicas, and since when.
    orphans: BTreeMap<NodeKey, Millis>,
}

impl Joining {
    pub fn new(nonce_key: Token) -> Joining {
        Joining { seeds: Seeds::new(nonce_key), ..Joining::default() }
    }

    pub const fn forgotten(&self) -> &BTreeMap<NodeId, Millis> {
        &self.forgotten
    }

    /// Keeps a node out for so many milliseconds. Returns false if too many are kept out already.
    pub fn ban(&mut self, id: NodeId, now: Millis, ms: i64) -> bool {
        self.forgotten.retain(|_, until| *until > now);
        let has_room = self.forgotten.len() < FORGOTTEN_MAX;
        if has_room {
            self.forgotten.insert(id, now.saturating_add(ms));
        }
        has_room
    }

    /// Whether this node was reset, and has not been added to a cluster since.
    pub const fn has_left(&self) -> bool {
        self.removals.has_left
    }

    pub fn save(&self, conf: &mut NodesConf) {
        conf.left_cluster = self.removals.has_left;
        conf.removed_nodes = self.removals.removed.iter().copied().collect();
        conf.removed_places = self.removals.places.iter().copied().collect();
    }

    pub fn restore(&mut self, conf: &NodesConf) {
        self.removals.has_left = conf.left_cluster;
        self.removals.removed = conf.removed_nodes.iter().copied().collect();
        self.removals.places = conf.removed_places.iter().copied().collect();
    }
}
