//! Which nodes belong to the cluster, and when each address is dialled.

use std::collections::BTreeMap;

use larder_base::address::Address;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::trunk::proxied::{Directory, Standing};

use crate::{Action, Proxy};

const RETRY_MS: i64 = 500;
/// A refusal shows in the node's logs and counters.
const RETRY_AFTER_REFUSAL_MS: i64 = 5000;

/// Why no trunk was opened. Each has a sentence for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No TCP connection came about.
    Unreachable(String),
    /// The node may accept a later attempt.
    Passing(String),
    /// An operator must change something.
    Refused(String),
}

/// An address at which a node is expected.
#[derive(Default)]
struct Target {
    is_seed: bool,
    /// The node that was last found or announced there.
    node: Option<NodeId>,
    /// When the running dial began.
    dialed_at: Option<Millis>,
    next_attempt: Option<Millis>,
    failure: Option<Failure>,
    /// Its node wants to see a new connection.
    owes_dial: bool,
}

pub(crate) struct Nodes {
    targets: BTreeMap<Address, Target>,
    members: BTreeMap<NodeId, Address>,
    has_served: bool,
}

impl Nodes {
    pub fn new(seeds: &[Address], members: BTreeMap<NodeId, Address>) -> Nodes {
        let seed = |it: &Address| (it.clone(), Target { is_seed: true, ..Target::default() });
        let mut nodes =
            Nodes { targets: seeds.iter().map(seed).collect(), members, has_served: false };
        nodes.follow_members();
        nodes
    }

    fn follow_members(&mut self) {
        let is_member = |address: &Address| self.members.values().any(|it| it == address);
        self.targets
            .retain(|address, it| it.is_seed || it.dialed_at.is_some() || is_member(address));
        for (id, address) in &self.members {
            self.targets.entry(address.clone()).or_default().node = Some(*id);
        }
    }

    /// A node wants to see a new connection, which one that is under way does not count for.
    pub fn redial(&mut self, node: NodeId) {
        for target in self.targets.values_mut().filter(|it| it.node == Some(node)) {
            (target.owes_dial, target.next_attempt) = (true, None);
        }
    }

    /// A dial has ended, and has found this node.
    pub fn note_answer(&mut self, address: &Address, node: NodeId) {
        if let Some(target) = self.targets.get_mut(address) {
            (target.dialed_at, target.node) = (None, Some(node));
        }
    }
}

impl Proxy {
    /// A dial has failed.
    pub fn failed(&mut self, address: &Address, failure: Failure) {
        let dialed_at = self.nodes.targets.get(address).and_then(|it| it.dialed_at);
        if let (Failure::Unreachable(_), Some(dialed_at)) = (&failure, dialed_at) {
            self.note_unreachable(address, dialed_at);
        }
        let Some(target) = self.nodes.targets.get_mut(address) else { return };
        let (Failure::Unreachable(text) | Failure::Passing(text) | Failure::Refused(text)) =
            &failure;
        if target.failure.as_ref() != Some(&failure) {
            self.actions.push_back(Action::Warning(format!("Cannot use {address}: {text}")));
        }
        let is_refused = matches!(failure, Failure::Refused(_));
        let pause = if is_refused { RETRY_AFTER_REFUSAL_MS } else { RETRY_MS };
        target.next_attempt = Some(self.now.saturating_add(pause));
        // A refusal of a further dial shows in the cluster until its cause is gone.
        target.owes_dial |= is_refused;
        (target.dialed_at, target.failure) = (None, Some(failure));
    }

    /// Whether the proxy has never had a node, and all that it knows refuse it.
    pub fn is_refused_everywhere(&self) -> bool {
        let refuses = |it: &Target| matches!(it.failure, Some(Failure::Refused(_)));
        !self.nodes.has_served && self.nodes.targets.values().all(refuses)
    }

    /// Dials the nodes without a trunk that answers. A new connection gets through long before TCP revives a silent one.
    pub(crate) fn dial(&mut self) {
        let now = self.now;
        for (address, target) in &mut self.nodes.targets {
            let mut trunks = self.trunks.values().filter(|it| Some(it.node) == target.node);
            let is_due =
                target.dialed_at.is_none() && target.next_attempt.is_none_or(|at| at <= now);
            if is_due
                && (std::mem::take(&mut target.owes_dial) || trunks.all(|it| it.is_silent(now)))
            {
                target.dialed_at = Some(now);
                target.next_attempt = Some(now.saturating_add(RETRY_MS));
                self.actions.push_back(Action::Dial(address.clone()));
            }
        }
    }

    /// Whether the first directory from an address shows the proxy's own cluster. A machine may have been given to another one.
    /// A cluster that was rebuilt has no known node, so a seed is trusted while no other node answers.
    pub(crate) fn admits(&mut self, address: &Address, directory: &Directory) -> bool {
        let is_alone =
            self.trunks.values().all(|it| it.directory.is_none() || it.is_silent(self.now));
        let is_known = directory.members.iter().any(|it| self.nodes.members.contains_key(&it.id));
        let target = self.nodes.targets.get_mut(address);
        let Some(target) = target.filter(|it| is_known || it.is_seed && is_alone) else {
            self.failed(address, Failure::Refused("it belongs to another cluster.".to_owned()));
            return false;
        };
        (target.failure, self.nodes.has_served) = (None, true);
        true
    }

    /// Takes the members from the directories. The view of a node that leaves or is cut off counts only if there is no other.
    pub(crate) fn review_members(&mut self) {
        let directories = || self.trunks.values().filter_map(|it| it.directory.as_ref());
        let is_current = |it: &&Directory| it.standing < Standing::Doubtful;
        let (mut members, sources): (_, Vec<_>) = match directories().any(|it| is_current(&it)) {
            true => (BTreeMap::new(), directories().filter(is_current).collect()),
            false => (self.nodes.members.clone(), directories().collect()),
        };
        let listed = sources.iter().flat_map(|it| &it.members).filter(|it| it.address.is_known());
        members.extend(listed.map(|it| (it.id, it.address.clone())));
        if members != self.nodes.members {
            self.actions.push_back(Action::Remember(members.clone()));
            self.nodes.members = members;
            self.nodes.follow_members();
        }
    }
}
