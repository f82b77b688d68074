//! What an agent is told about its own node.

use larder_base::time::Millis;

use super::record::{Entry, Mode};
use super::words::{Writer, checksum};
use crate::node_id::NodeId;
use crate::replication::ReplicationId;

/// The state of the node at one moment.
#[derive(Clone, Debug)]
pub struct Facts {
    /// By a clock that never jumps, and that goes on while the machine is suspended.
    pub now: Millis,
    /// The node timeout.
    pub timeout_ms: i64,
    /// `no-loss-copies`.
    pub copies_min: usize,
    /// The node that this one replicates, or its own ID.
    pub primary: NodeId,
    /// The end of its journal.
    pub offset: u64,
    /// The replication ID of that journal.
    pub history: Option<ReplicationId>,
    /// Every write is synced to its AOF.
    pub syncs: bool,
    /// It has a complete AOF, which it can sync after every write when it is told to.
    pub has_aof: bool,
    /// It reaches most keepers, and has no other reason to refuse clients.
    pub is_fit: bool,
    /// It may replace its primary without an operator's command.
    pub may_stand: bool,
    /// The nodes among [`Agent::deposed`](super::Agent::deposed) whose lease no longer rests on this node.
    pub ungranted: Vec<NodeId>,
    /// A change that the node wants, beside those that the agent makes by itself.
    pub request: Option<Request>,
}

/// A change of the roster. The agent proposes it for as long as it is asked for and not yet true.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Switch to this mode.
    Mode(Mode),
    /// Make these nodes the keepers.
    Keepers(Vec<NodeId>),
    /// Make this node the primary of its shard.
    TakeOver {
        /// Even if it is no member. It then becomes the only one.
        accept_loss: bool,
    },
    /// Give this primary, which has no slots, an entry.
    Enter,
    /// Remove the entry of this primary if it has no slots.
    Remove(NodeId),
    /// Change nothing but the number, so that this roster replaces another with the same number.
    Renew,
}

/// What a founder makes the first roster of.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The shards. Each is named after its primary.
    pub entries: Vec<Entry>,
    /// The first keepers.
    pub keepers: Vec<NodeId>,
    /// All other nodes. Each must stop voting first.
    pub others: Vec<NodeId>,
    /// The greatest epoch that the founder has seen.
    pub epoch: u64,
}

impl Draft {
    /// A digest of the owners of the slots. The entries must be in the same order on all nodes.
    #[must_use]
    pub fn digest(entries: &[Entry]) -> u64 {
        let mut out = Writer::default();
        for entry in entries {
            out.word(entry.primary).slots(&entry.slots);
        }
        checksum(&out.0)
    }
}
