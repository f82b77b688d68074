//! Why a request does not run here, as a value. A codec chooses the words, and a forwarding port can act on it instead.

use larder_base::Slot;
use larder_cluster::routing::RoutingNode;
use larder_commands::CommandError;

/// The answer of a closed gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The request is wrong or forbidden.
    Error(CommandError),
    /// No node serves it.
    Unserved(Unserved),
    /// Another node serves it.
    Elsewhere(Redirect),
}

/// Why no node of the cluster serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unserved {
    /// Its keys are in several slots.
    CrossSlot,
    /// Its slot has no owner.
    NoOwner,
    /// The cluster is down.
    Down,
    /// The cluster is down, and serves only reads.
    DownForWrites,
}

/// Where a request belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// To the owner of its slot.
    Moved(Slot, Box<RoutingNode>),
    /// To the node that imports its slot, for this request only.
    Ask(Slot, Box<RoutingNode>),
    /// Partly here and partly to another node, until the migration of its slot has gone further.
    Split,
    /// To the primary of this replica, outside a cluster: its host and port.
    Primary(Box<str>, u16),
}

impl From<CommandError> for Rejection {
    #[inline]
    fn from(error: CommandError) -> Rejection {
        Rejection::Error(error)
    }
}

impl Rejection {
    /// The slot belongs to this node.
    pub fn moved(slot: Slot, owner: &RoutingNode) -> Rejection {
        Rejection::Elsewhere(Redirect::Moved(slot, Box::new(owner.clone())))
    }

    /// The keys have migrated to this node.
    pub fn ask(slot: Slot, target: &RoutingNode) -> Rejection {
        Rejection::Elsewhere(Redirect::Ask(slot, Box::new(target.clone())))
    }
}

impl Redirect {
    /// The word under which INFO errorstats counts it.
    pub fn code(&self) -> &'static str {
        match self {
            Redirect::Moved(..) => "MOVED",
            Redirect::Ask(..) => "ASK",
            Redirect::Split => "TRYAGAIN",
            Redirect::Primary(..) => "REDIRECT",
        }
    }
}

impl From<Unserved> for CommandError {
    fn from(reason: Unserved) -> CommandError {
        CommandError::text(match reason {
            Unserved::CrossSlot => "CROSSSLOT Keys in request don't hash to the same slot",
            Unserved::NoOwner => "CLUSTERDOWN Hash slot not served",
            Unserved::Down => "CLUSTERDOWN The cluster is down",
            Unserved::DownForWrites => {
                "CLUSTERDOWN The cluster is down and only accepts read commands"
            }
        })
    }
}
