//! Whether WAIT can vouch for the writes of a forwarding client. A lone server that loses writes also loses its connections. Here
//! the connection outlives a primary, and the successor would count the replicas of a history that may lack those writes.

use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::replication::Offset;
use larder_commands::{Args, CommandError};

use crate::frame::{elements, integer};
use crate::losses::{Doubt, Losses};

const LOST: CommandError = CommandError::text(
    "UNCERTAIN A primary was replaced or disconnected after this connection had written to it, so those writes may be lost. \
     Check or repeat them, and then wait again",
);

/// The writes of one client that no replica has confirmed. `own` is where this node's journal ended after the client's last write here.
#[derive(Default)]
pub struct Written {
    /// The nodes that have run forwarded ones, each with a moment before the first.
    nodes: Vec<(NodeId, u64)>,
    /// A moment before all requests that are under way.
    began: u64,
    /// The value of `own` up to which nothing is open.
    settled: Offset,
    /// This node and a moment before it lost its slots, if the client had open writes here then.
    demotion: Option<(NodeId, u64)>,
    loss: Loss,
    /// The replicas that the running WAIT asks for.
    wanted: Option<i64>,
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
enum Loss {
    #[default]
    None,
    Unreported,
    /// It lasts until the next write, so that repeating WAIT alone confirms nothing.
    Reported,
}

impl Written {
    /// What a client takes along that leaves the node `me`.
    pub fn export(&self, own: Offset, me: NodeId, losses: &Losses, now: Millis) -> Unconfirmed {
        let mut open = Unconfirmed { nodes: Vec::new(), may_be_lost: self.has_loss(own) };
        for (node, since) in self.nodes.iter().chain(&self.demotion) {
            match losses.holders(*node, *since, now) {
                Ok(holders) => open.nodes.extend(holders),
                // The ticket names the last of these writes, so the next primary can tell.
                Err(_) if self.demotion == Some((*node, *since)) && own == self.settled => {
                    open.nodes.push(me);
                }
                Err(_) => open.may_be_lost = true,
            }
        }
        open.nodes.extend((own != self.settled).then_some(me));
        open.nodes.sort_unstable();
        open.nodes.dedup();
        open
    }

    /// The state of a client that has come with writes on these other nodes, and with writes here after `settled`. `is_primary` tells
    /// this node's view of a member that has not failed.
    pub fn import(
        others: Unconfirmed,
        settled: Offset,
        losses: &Losses,
        is_primary: impl Fn(NodeId) -> Option<bool>,
    ) -> Written {
        // The former node may have heard of a failover before this one, or after it.
        let since = |node| match is_primary(node) {
            Some(true) => Some(losses.now()),
            Some(false) => losses.before_demotion(node).or(Some(losses.now())),
            None => losses.before_demotion(node),
        };
        let nodes: Vec<_> = others.nodes.iter().filter_map(|it| Some((*it, since(*it)?))).collect();
        let is_lost = others.may_be_lost || nodes.len() < others.nodes.len();
        let loss = if is_lost { Loss::Unreported } else { Loss::None };
        Written { nodes, settled, loss, began: losses.now(), ..Written::default() }
    }

    /// The client forwards a request while no other is under way.
    pub fn note_request(&mut self, moment: u64) {
        (self.began, self.wanted) = (moment, None);
    }

    /// A node has answered a forwarded write.
    pub fn note_write(&mut self, node: NodeId) {
        self.forget_report();
        if self.nodes.iter().all(|(other, _)| *other != node) {
            self.nodes.push((node, self.began));
        }
    }

    /// This node, `me`, has lost its slots after that moment.
    pub fn note_demotion(&mut self, own: Offset, me: NodeId, moment: u64) {
        if std::mem::replace(&mut self.settled, own) != own {
            self.forget_report();
            // The oldest one is enough, because its writes have come back here or are lost.
            let earlier = self.demotion.replace((me, moment));
            self.nodes.extend(earlier.filter(|_| self.nodes.iter().all(|(node, _)| *node != me)));
        }
    }

    fn forget_report(&mut self) {
        if self.loss == Loss::Reported {
            self.loss = Loss::None;
        }
    }

    fn has_loss(&self, own: Offset) -> bool {
        match self.loss {
            Loss::None => false,
            Loss::Unreported => true,
            Loss::Reported => own == self.settled,
        }
    }

    fn doubts<'w>(&'w self, losses: &'w Losses, now: Millis) -> impl Iterator<Item = Doubt> + 'w {
        let places = self.nodes.iter().chain(&self.demotion);
        places.filter_map(move |(node, since)| losses.holders(*node, *since, now).err())
    }

    /// Whether a new primary is about to say if it has the client's writes. [`Written::check`] would not wait for that.
    pub fn is_undecided(&self, losses: &Losses, now: Millis) -> bool {
        self.doubts(losses, now).any(|doubt| doubt == Doubt::Undecided)
    }

    /// Checks that a primary can still vouch for all writes.
    ///
    /// # Errors
    /// The reply to WAIT.
    pub fn check(&mut self, own: Offset, losses: &Losses, now: Millis) -> Result<(), CommandError> {
        if self.has_loss(own) || self.doubts(losses, now).next().is_some() {
            *self = Written {
                settled: own,
                loss: Loss::Reported,
                began: self.began,
                ..Written::default()
            };
            return Err(LOST);
        }
        self.loss = Loss::None;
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
            self.demotion = None;
            self.settled = own;
        }
    }
}
