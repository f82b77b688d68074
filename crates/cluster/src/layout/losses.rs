//! Which losses of a node, a machine or a zone a cluster would not survive. A cluster survives if every shard keeps a copy
//! that can serve, and a majority of the voters (the primaries, or the keepers) is left to elect it. It must never know how a loss is worded.

use std::collections::BTreeMap;

use super::{Layout, Node, is_loopback};
use crate::NodeId;

/// Nodes that can fail together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Domain {
    /// One node.
    Node(NodeId),
    /// All nodes on a machine.
    Machine(String),
    /// All nodes in a zone.
    Zone(String),
}

/// A loss that the cluster would not survive, for one or both of two reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// What would be lost.
    pub domain: Domain,
    /// Set if no majority of the voters would be left.
    pub majority: Option<Share>,
    /// The primaries of the shards that would have no usable copy left.
    pub shards: Vec<NodeId>,
}

/// A part of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// How many are meant.
    pub held: usize,
    /// How many there are.
    pub of: usize,
}

impl Layout {
    /// Every loss that the cluster would not survive: nodes first, then machines, then zones. A cluster that has no majority
    /// now has none to lose, and only its shards are assessed.
    #[must_use]
    pub fn losses(&self) -> Vec<Loss> {
        if self.is_standalone {
            return Vec::new();
        }
        let mut at_stake: BTreeMap<Domain, (usize, Vec<NodeId>)> = BTreeMap::new();
        for voter in self.voters().filter(|node| !node.health.is_down()) {
            for domain in voter.domains() {
                at_stake.entry(domain).or_default().0 += 1;
            }
        }
        for (primary, copies) in self.usable_copies() {
            let domains = copies.first().into_iter().flat_map(|copy| copy.domains());
            for domain in domains.filter(|domain| copies.iter().all(|copy| copy.is_in(domain))) {
                at_stake.entry(domain).or_default().1.push(primary);
            }
        }
        let Share { held: up, of } = self.reachable_voters();
        let losses = at_stake.into_iter().filter_map(|(domain, (held, shards))| {
            let majority = (up > of / 2 && up - held <= of / 2).then_some(Share { held, of });
            (majority.is_some() || !shards.is_empty()).then_some(Loss { domain, majority, shards })
        });
        losses.filter(|loss| self.is_assessed(&loss.domain)).collect()
    }

    /// How many of the voters answer.
    #[must_use]
    pub fn reachable_voters(&self) -> Share {
        let held = self.voters().filter(|node| !node.health.is_down()).count();
        Share { held, of: self.voters().count() }
    }

    fn voters(&self) -> impl Iterator<Item = &Node> {
        let has_keepers = self.has_keepers();
        self.nodes
            .iter()
            .filter(move |node| if has_keepers { node.is_keeper } else { node.owns_slots() })
    }

    /// What the voters are called.
    pub(super) fn voters_name(&self) -> &'static str {
        if self.has_keepers() { "keepers" } else { "primaries" }
    }

    /// For the primary of each shard, the nodes that serve it or could take it over.
    fn usable_copies(&self) -> BTreeMap<NodeId, Vec<&Node>> {
        let mut shards: BTreeMap<_, _> = self.owners().map(|node| (node.id, Vec::new())).collect();
        let working = self.nodes.iter().filter(|node| node.health.is_working() && node.is_member);
        for node in working.filter(|node| node.is_primary() || node.may_fail_over) {
            if let Some(copies) = shards.get_mut(&node.primary().unwrap_or(node.id)) {
                copies.push(node);
            }
        }
        shards
    }

    /// A machine with one node would repeat that node's finding. A loopback address with all nodes is a trial cluster.
    fn is_assessed(&self, domain: &Domain) -> bool {
        let Domain::Machine(host) = domain else { return true };
        let count = self.nodes.iter().filter(|node| node.is_in(domain)).count();
        count > 1 && !(count == self.nodes.len() && is_loopback(host))
    }
}

impl Node {
    /// Whether it would be lost with the domain.
    #[must_use]
    pub fn is_in(&self, domain: &Domain) -> bool {
        match domain {
            Domain::Node(id) => self.id == *id,
            Domain::Machine(machine) => self.machine.as_ref() == Some(machine),
            Domain::Zone(zone) => self.zone.as_ref() == Some(zone),
        }
    }

    fn domains(&self) -> impl Iterator<Item = Domain> {
        let (machine, zone) = (self.machine.clone(), self.zone.clone());
        [Some(Domain::Node(self.id)), machine.map(Domain::Machine), zone.map(Domain::Zone)]
            .into_iter()
            .flatten()
    }
}
