//! Whether WAIT can vouch for the writes of a forwarding client. A lone server that loses writes also loses its connections. Here
//! the connection outlives a primary, and the successor would count the replicas of a history that may lack those writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use larder_cluster::NodeId;
use larder_cluster::replication::Offset;
use larder_commands::{Args, CommandError};

use crate::frame::{elements, integer};

const LOST: CommandError = CommandError::text(
    "UNCERTAIN A primary was replaced or disconnected after this connection had written to it, so those writes may be lost. \
     Check or repeat them, and then wait again",
);

/// The moments at which primaries may have lost writes, as one node has seen them. Its workers share it.
#[derive(Default)]
pub struct Losses {
    count: AtomicU64,
    /// The count after each node's last one.
    last: Mutex<BTreeMap<NodeId, u64>>,
}

impl Losses {
    /// A node has lost its slots, or may have restarted.
    pub fn note(&self, node: NodeId) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.insert(node, self.count.fetch_add(1, Ordering::AcqRel) + 1);
    }

    /// The present moment.
    pub fn now(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    fn has_one_since(&self, node: NodeId, moment: u64) -> bool {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).get(&node) > Some(&moment)
    }
}

/// The writes of one client that no replica has confirmed. `own` is where this node's journal ended after the client's last write here.
#[derive(Default)]
pub struct Written {
    /// The nodes that have run forwarded ones, each with a moment before the first.
    nodes: Vec<(NodeId, u64)>,
    /// A moment before all requests that are under way.
    began: u64,
    /// The value of `own` up to which nothing is open.
    settled: Offset,
    doubt: Doubt,
    /// The replicas that the running WAIT asks for.
    wanted: Option<i64>,
    /// The doubt also concerns writes from before this node's last term as a primary.
    has_older_doubt: bool,
}

/// The same for a client that moves to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unconfirmed {
    /// The nodes that have run the writes.
    pub nodes: Vec<NodeId>,
    /// One of them has been replaced since, and nobody can check what its successor has.
    pub may_be_lost: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Doubt {
    #[default]
    None,
    Unreported,
    /// It lasts until the next write, so that repeating WAIT alone confirms nothing.
    Reported,
}

impl Written {
    /// What a client takes along that leaves the node `me`. The next node decides whether a demotion has lost the writes here.
    pub fn export(
        &self,
        own: Offset,
        (me, is_owner): (NodeId, bool),
        losses: &Losses,
    ) -> Unconfirmed {
        let is_in_doubt = match self.doubt {
            Doubt::None => false,
            Doubt::Unreported => is_owner || self.has_older_doubt || own == self.settled,
            Doubt::Reported => own == self.settled,
        };
        let here = (own != self.settled).then_some(me);
        Unconfirmed {
            nodes: self.nodes.iter().map(|(node, _)| *node).chain(here).collect(),
            may_be_lost: is_in_doubt
                || self.nodes.iter().any(|(node, since)| losses.has_one_since(*node, *since)),
        }
    }

    /// The state of a client that has come with writes on these other nodes, and with writes here after `settled`.
    pub fn import(others: Unconfirmed, settled: Offset, losses: &Losses) -> Written {
        Written {
            nodes: others.nodes.into_iter().map(|node| (node, losses.now())).collect(),
            settled,
            doubt: if others.may_be_lost { Doubt::Unreported } else { Doubt::None },
            has_older_doubt: others.may_be_lost,
            ..Written::default()
        }
    }

    /// The client forwards a request while no other is under way.
    pub fn note_request(&mut self, moment: u64) {
        (self.began, self.wanted) = (moment, None);
    }

    /// A node has answered a forwarded write.
    pub fn note_write(&mut self, node: NodeId) {
        if self.doubt == Doubt::Reported {
            self.doubt = Doubt::None;
        }
        if self.nodes.iter().all(|(other, _)| *other != node) {
            self.nodes.push((node, self.began));
        }
    }

    /// This node has lost its slots.
    pub fn note_demotion(&mut self, own: Offset) {
        if own != self.settled {
            self.has_older_doubt |= self.doubt == Doubt::Unreported;
            self.doubt = Doubt::Unreported;
        }
    }

    /// Checks that a primary can still vouch for all writes.
    ///
    /// # Errors
    /// The reply to WAIT.
    pub fn check(&mut self, own: Offset, losses: &Losses) -> Result<(), CommandError> {
        let is_lost = match self.doubt {
            Doubt::None => false,
            Doubt::Unreported => true,
            Doubt::Reported => own == self.settled,
        };
        if is_lost || self.nodes.iter().any(|(node, since)| losses.has_one_since(*node, *since)) {
            *self = Written {
                settled: own,
                doubt: Doubt::Reported,
                began: self.began,
                ..Written::default()
            };
            return Err(LOST);
        }
        self.doubt = Doubt::None;
        Ok(())
    }

    /// The client's next reply is that of this WAIT or WAITAOF.
    pub fn begin_wait(&mut self, args: Args<'_>) {
        self.wanted = args.i64(args.len().saturating_sub(2)).ok();
    }

    /// Whether such a reply is due.
    pub fn waits(&self) -> bool {
        self.wanted.is_some()
    }

    /// Takes that reply. Writes that the wanted replicas have confirmed no longer concern a later WAIT.
    pub fn end_wait(&mut self, own: Offset, reply: &[u8]) {
        let replicas = integer(reply).or_else(|| integer(elements(reply)?.last()?));
        if self.wanted.take().is_some_and(|wanted| replicas >= Some(wanted.max(1))) {
            self.nodes.clear();
            self.settled = own;
        }
    }
}
