//! What a node remembers over a restart (`nodes_conf`), and how it finds out whose data is current.
//!
//! | State of this node | Module |
//! |---|---|
//! | A replica that is still loading, and only votes | `loading` |
//! | A restarted primary that is checking its replicas' offsets, is resigning, or is done | `primary_restart` |
//! | A replica that compares its data with its primary's before a full sync | `sync_check` |
//! | A replica of a shard that has restarted as a whole, for which the keepers vouch | `shard_restart` |

mod loading;
mod nodes_conf;
pub(super) mod primary_restart;
mod shard_restart;
pub(super) mod sync_check;

use std::collections::BTreeMap;

use larder_base::time::Millis;

use self::sync_check::Following;
use crate::node_id::NodeId;
use crate::replication::Version;

/// What this node knows of its own data, compared with the other copies.
#[derive(Clone, Debug)]
pub(super) struct Restart {
    /// Set if this core only votes, while the data is being loaded.
    loading: Option<Loading>,
    /// Set as long as this node is the primary that it was at its start.
    recovery: Option<Recovery>,
    following: Following,
    shard_restart: ShardRestart,
}

/// What the module `loading` remembers.
#[derive(Clone, Copy, Debug, Default)]
struct Loading {
    /// The first version that this node has heard from its primary.
    primary_version: Option<Version>,
    has_stopped: bool,
}

/// What a primary started with, and how far it has compared that with its replicas.
#[derive(Clone, Copy, Debug)]
struct Recovery {
    /// The offset of the loaded data.
    offset: u64,
    version: Option<Version>,
    /// It loaded no key of its slots.
    empty: bool,
    started: Millis,
    stage: RecoveryStage,
    /// Replicas that report no status are still expected to take over.
    trusts_other_kinds: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecoveryStage {
    Checking,
    Resigning {
        since: Millis,
        /// When it last reported its own failure.
        reported: Option<Millis>,
    },
    Done,
}

/// What the module `shard_restart` remembers.
#[derive(Clone, Debug)]
struct ShardRestart {
    /// When this process started.
    started: Millis,
    /// On a keeper: the nodes that have their shard's data, and when that was last seen.
    in_sync: BTreeMap<NodeId, Millis>,
    /// On a replica: the keepers that vouch for it, and until when.
    vouchers: BTreeMap<NodeId, Millis>,
}

impl Restart {
    pub fn new(now: Millis, is_loading: bool) -> Restart {
        Restart {
            loading: is_loading.then(Loading::default),
            recovery: None,
            following: Following::default(),
            shard_restart: ShardRestart {
                started: now,
                in_sync: BTreeMap::new(),
                vouchers: BTreeMap::new(),
            },
        }
    }

    /// When this node started, if it has been a primary since.
    pub fn recovery_began(&self) -> Option<Millis> {
        self.recovery.map(|recovery| recovery.started)
    }

    /// The version of the data with which this primary started.
    pub fn loaded_version(&self) -> Option<Version> {
        self.recovery?.version
    }

    /// Whether this primary started without a key of its slots.
    pub fn began_empty(&self) -> bool {
        self.recovery.is_some_and(|recovery| recovery.empty)
    }

    pub const fn end_recovery(&mut self) {
        self.recovery = None;
    }

    /// When the replication stream last brought something.
    pub const fn last_in_sync(&self) -> Option<Millis> {
        self.following.last_in_sync
    }

    pub const fn set_last_in_sync(&mut self, moment: Option<Millis>) {
        self.following.last_in_sync = moment;
    }

    /// When the stream from the present primary ended, while there is no new one.
    pub const fn stream_lost(&self) -> Option<Millis> {
        self.following.stream_lost
    }

    /// Since when the primary has to show that it has its data.
    pub const fn primary_doubted(&self) -> Option<Millis> {
        self.following.doubted
    }
}
