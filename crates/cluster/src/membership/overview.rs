//! What the other nodes are together: it says whether there is a majority, and whether all slots have an owner. It changes with
//! their roles, health and slots, which is rare beside the messages that ask for it.

use super::node::{Health, Node, NodeKey};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Overview {
    /// Primaries with slots, or keepers.
    pub voters: usize,
    /// Those of them that answer.
    pub reachable_voters: usize,
    /// Those that have answered since this node began to rejoin.
    pub heard_voters: usize,
    /// Number of slots that have an owner.
    pub slots: usize,
    /// Owners of slots that have failed.
    pub failed_owners: usize,
    /// Places of the nodes that every heartbeat tells of, ascending.
    pub lost: Vec<usize>,
}

impl Overview {
    /// The node at this place has changed.
    fn exchange(&mut self, place: usize, old: Share, new: Share) {
        let update =
            |sum: &mut usize, part: fn(Share) -> usize| *sum = *sum + part(new) - part(old);
        update(&mut self.voters, |share| share.is_voter.into());
        update(&mut self.reachable_voters, |share| (share.is_voter && share.is_ok).into());
        update(&mut self.heard_voters, |share| (share.is_voter && share.is_heard).into());
        update(&mut self.slots, |share| share.slots.into());
        update(&mut self.failed_owners, |share| share.is_failed_owner.into());
        match (self.lost.binary_search(&place), new.is_lost) {
            (Ok(index), false) => drop(self.lost.remove(index)),
            (Err(index), true) => self.lost.insert(index, place),
            (Ok(_), true) | (Err(_), false) => {}
        }
    }
}

/// What one node adds to it. A search among these reads a fortieth of the memory that the nodes take.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    primary: Option<NodeKey>,
    slots: u16,
    is_voter: bool,
    is_ok: bool,
    is_heard: bool,
    is_failed_owner: bool,
    is_lost: bool,
    wants_replica: bool,
}

impl Share {
    fn of(node: &Node) -> Share {
        Share {
            primary: node.primary(),
            slots: u16::try_from(node.slots.len()).unwrap_or(u16::MAX),
            is_voter: node.is_voter(),
            is_ok: node.is_ok(),
            is_heard: node.heard,
            is_failed_owner: node.is_failed() && !node.slots.is_empty(),
            is_lost: is_lost(node),
            wants_replica: node.had_replicas && node.owns_slots() && !node.is_failed(),
        }
    }
}

/// The shares of all nodes, in their order, and their sum. After the change of one node only its own is derived anew.
#[derive(Clone, Debug, Default)]
pub(super) struct Shares {
    all: Vec<Share>,
    outdated: Vec<usize>,
    sum: Overview,
}

impl Shares {
    /// The node at this place may have changed, or is new.
    pub fn forget(&mut self, place: usize) {
        if self.outdated.last() != Some(&place) {
            self.outdated.push(place);
        }
    }

    /// Brings all shares up to date.
    pub fn sum(&mut self, nodes: &[Node]) -> &Overview {
        let new = self.all.len()..nodes.len();
        self.all.resize(nodes.len(), Share::default());
        for place in self.outdated.drain(..).chain(new) {
            if let (Some(share), Some(node)) = (self.all.get_mut(place), nodes.get(place)) {
                let old = std::mem::replace(share, Share::of(node));
                self.sum.exchange(place, old, *share);
            }
        }
        &self.sum
    }

    /// The nodes that follow this one.
    pub fn replicas<'n>(&mut self, nodes: &'n [Node], primary: NodeKey) -> Vec<&'n Node> {
        self.sum(nodes);
        let found = self.all.iter().zip(nodes).filter(|(share, _)| share.primary == Some(primary));
        found.map(|(_, node)| node).collect()
    }

    /// Primaries whose replicas are all gone or do not answer, ascending.
    pub fn orphans(
        &mut self,
        nodes: &[Node],
        place_of: impl Fn(NodeKey) -> Option<usize>,
    ) -> Vec<NodeKey> {
        self.sum(nodes);
        let mut alone: Vec<bool> = self.all.iter().map(|share| share.wants_replica).collect();
        let working = self.all.iter().filter(|share| share.is_ok);
        for place in working.filter_map(|share| place_of(share.primary?)) {
            if let Some(is_alone) = alone.get_mut(place) {
                *is_alone = false;
            }
        }
        nodes
            .iter()
            .zip(alone)
            .filter(|(_, is_alone)| *is_alone)
            .map(|(node, _)| node.key)
            .collect()
    }
}

/// A replica that missed the message of its primary's failure learns of it by heartbeats alone, also where another node has taken
/// that one's address.
fn is_lost(node: &Node) -> bool {
    let is_out_of_reach = node.is_failed() && node.no_address && !node.slots.is_empty();
    !node.handshake && (node.health == Health::Suspected || is_out_of_reach)
}
