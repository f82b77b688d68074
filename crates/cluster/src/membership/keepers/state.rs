//! What the core holds for keepers and no-loss mode. The module `keepers` works on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::time::Millis;

use crate::SlotSet;
use crate::membership::action::CommandError;
use crate::membership::event::Command;
use crate::node_id::NodeId;
use crate::replication::Version;
use crate::roster::{Agent, Facts, Mode, Orders, Request, Roster};

#[derive(Clone, Debug)]
pub(in crate::membership) struct Keeping {
    pub agent: Agent,
    /// The roster that roles and slots were last taken from.
    pub applied: Option<Arc<Roster>>,
    /// Its number and digest.
    pub fingerprint: (u64, u64),
    /// What the data plane was last told.
    pub orders: Orders,
    pub frozen: SlotSet,
    pub pending: Vec<Pending>,
    /// A change that this node wants for the upkeep of the roster.
    pub chore: Option<Request>,
    /// The mode that this node restores after its rescue.
    pub rescued_mode: Option<Mode>,
    /// At the last review, or according to nodes.conf, all members knew what a loading node is.
    pub knew_loading: bool,
}

/// What the module `loading` remembers.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::membership) struct Loading {
    /// The first version that this node has heard from its primary.
    pub primary_version: Option<Version>,
    pub has_stopped: bool,
}

/// A command that waits for the keepers.
#[derive(Clone, Debug)]
pub(in crate::membership) struct Pending {
    pub ticket: u64,
    pub command: Command,
    pub since: Millis,
    pub request: Option<Request>,
}

impl Keeping {
    pub fn new(me: NodeId, now: Millis) -> Keeping {
        let agent = idle_agent(me, now, 0);
        let (orders, frozen) = (Orders::default(), SlotSet::new());
        Keeping {
            agent,
            applied: None,
            fingerprint: (0, 0),
            orders,
            frozen,
            pending: Vec::new(),
            chore: None,
            rescued_mode: None,
            knew_loading: false,
        }
    }

    /// Notes the agent's newest roster as applied, and returns the one before.
    pub fn note_applied(&mut self) -> Option<Arc<Roster>> {
        let roster = self.agent.last_roster().cloned();
        self.fingerprint = roster.as_ref().map_or((0, 0), |it| (it.number, it.digest()));
        std::mem::replace(&mut self.applied, roster)
    }
}

/// The agent of a node that has no roster yet.
pub(in crate::membership) fn idle_agent(me: NodeId, now: Millis, seed: u64) -> Agent {
    let facts = Facts {
        now,
        timeout_ms: 1,
        copies_min: 1,
        primary: me,
        offset: 0,
        history: None,
        syncs: false,
        has_aof: false,
        is_fit: false,
        may_stand: false,
        ungranted: Vec::new(),
        request: None,
    };
    Agent::new(me, None, None, facts, seed)
}

pub(in crate::membership) fn not_in_transaction() -> CommandError {
    CommandError(
        "This command needs a decision of the keepers, so it cannot run in a transaction"
            .to_owned(),
    )
}

/// A node's view of keepers and no-loss mode, for INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterStatus {
    /// The number of its roster.
    pub number: u64,
    /// The keepers.
    pub keepers: Vec<NodeId>,
    /// The cluster is in no-loss mode.
    pub is_no_loss: bool,
    /// The nodes that the roster names as members of this node's shard.
    pub members: Vec<NodeId>,
    /// This node holds every acknowledged write of its shard.
    pub is_member: bool,
}

/// What `shard_restart` remembers.
#[derive(Clone, Debug)]
pub(in crate::membership) struct Revival {
    /// When this process started.
    pub started: Millis,
    /// On a keeper: the nodes that have their shard's data, and when that was last seen.
    pub in_sync: BTreeMap<NodeId, Millis>,
    /// On a replica: the keepers that vouch for it, and until when.
    pub vouchers: BTreeMap<NodeId, Millis>,
}

impl Revival {
    pub const fn new(started: Millis) -> Revival {
        Revival { started, in_sync: BTreeMap::new(), vouchers: BTreeMap::new() }
    }
}
