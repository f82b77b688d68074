//! What the core holds for keepers and no-loss mode.

use std::sync::Arc;

use larder_base::time::Millis;

use crate::SlotSet;
use crate::membership::action::CommandError;
use crate::membership::event::Command;
use crate::node_id::NodeId;
use crate::nodes_conf::NodesConf;
use crate::roster::{Agent, Facts, Mode, Orders, Report, Request, Roster};

#[derive(Clone, Debug)]
pub(in crate::membership) struct Keepers {
    pub(super) agent: Agent,
    /// The roster that roles and slots were last taken from.
    pub(super) applied: Option<Arc<Roster>>,
    /// Its number and digest.
    pub(super) fingerprint: (u64, u64),
    /// What the data plane was last told.
    pub(super) orders: Orders,
    pub(super) frozen: SlotSet,
    pub(super) pending: Vec<Pending>,
    /// A change that this node wants for the upkeep of the roster.
    pub(super) chore: Option<Request>,
    /// The mode that this node restores after its rescue.
    pub(super) rescued_mode: Option<Mode>,
}

/// A command that waits for the keepers.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub ticket: u64,
    pub command: Command,
    pub since: Millis,
    pub request: Option<Request>,
}

impl Keepers {
    pub fn new(me: NodeId, now: Millis) -> Keepers {
        let agent = idle_agent(me, now, 0);
        let (orders, frozen) = (Orders::default(), SlotSet::new());
        Keepers {
            agent,
            applied: None,
            fingerprint: (0, 0),
            orders,
            frozen,
            pending: Vec::new(),
            chore: None,
            rescued_mode: None,
        }
    }

    pub const fn agent(&self) -> &Agent {
        &self.agent
    }

    pub const fn orders(&self) -> &Orders {
        &self.orders
    }

    pub const fn fingerprint(&self) -> (u64, u64) {
        self.fingerprint
    }

    pub const fn frozen(&self) -> &SlotSet {
        &self.frozen
    }

    pub fn take_report(&mut self, now: Millis, report: &Report) {
        self.agent.take_report(now, report);
    }

    /// A node has refused a connection.
    pub fn refused_by(&mut self, id: NodeId) {
        self.agent.refused_by(id);
    }

    pub fn save(&self, conf: &mut NodesConf) {
        conf.rescued_mode = self.rescued_mode;
        conf.roster = self.agent.saved().cloned();
    }

    /// The agent gets its roster only when it starts, because it needs the restored nodes.
    pub const fn restore(&mut self, conf: &NodesConf) {
        self.rescued_mode = conf.rescued_mode;
    }

    /// Notes the agent's newest roster as applied, and returns the one before.
    pub(super) fn note_applied(&mut self) -> Option<Arc<Roster>> {
        let roster = self.agent.last_roster().cloned();
        self.fingerprint = roster.as_ref().map_or((0, 0), |it| (it.number, it.digest()));
        std::mem::replace(&mut self.applied, roster)
    }
}

/// The agent of a node that has no roster yet.
pub(super) fn idle_agent(me: NodeId, now: Millis, seed: u64) -> Agent {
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

pub(super) fn not_in_transaction() -> CommandError {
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
