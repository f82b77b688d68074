//! Failure detection: a node that does not answer is suspected; when a majority of the primaries with slots suspects it, it has
//! failed, and everybody is told.
//!
//! A refused connection means that the process has ended, so such a node is suspected after a third of the node timeout. A
//! silent node gets the full timeout. `crash` has the conditions for a still earlier suspicion.
//!
//! A node that suspects another accepts any member's gossip that it has failed. A FAIL message can be missed, and heartbeats
//! mention a failed node only by chance, so in a large cluster the reports would never add up to a majority again.

use larder_base::Slot;
use larder_base::time::Millis;

use crate::bus::{Body, ExtensionSet, Kind, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::members::Members;
use crate::membership::node::{Health, Node, NodeKey};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};

/// A report counts for so many node timeouts.
const REPORT_TIMEOUTS: i64 = 2;
/// A failed primary whose slots nobody took is accepted again after so many node timeouts.
const UNDO_TIMEOUTS: i64 = 2;

/// Suspicions are told no more often than this for each node of the cluster.
const TELL_MS_PER_NODE: i64 = 1;

/// In clusters up to this size each node that sees a majority agree tells everybody.
const ALL_TELL_MAX: usize = 100;
/// In larger ones about so many do: hundreds see it at the same moment, and that of each failed node.
const TELLERS: usize = 16;

impl Core {
    /// Whether a node has been silent for the node timeout, though it was asked in time to answer.
    ///
    /// Silence counts from its last sign of life to anybody, and not from the ping, so that a failure is seen after one node
    /// timeout whenever the last ping was. A node that stands still for less than half of it is never suspected.
    pub(in crate::membership) fn is_silent(&self, node: &Node) -> bool {
        self.silent_from(node).is_some_and(|from| self.now > from)
    }

    /// After which moment a node counts as silent if nothing changes. A primary without a majority serves nothing, so it counts as
    /// silent even where it is heard, provided that it has a replica.
    pub(in crate::membership) fn silent_from(&self, node: &Node) -> Option<Millis> {
        let is_willing = |replica: &Node| replica.is_ok() && !replica.no_failover;
        let stopped = node
            .without_majority
            .filter(|_| node.owns_slots() && self.members.replicas_of(node.key).any(is_willing));
        let stopped = stopped.map(|since| since.saturating_add(self.timers().without_majority()));
        stopped.into_iter().chain(self.unheard_from(node)).min()
    }

    fn unheard_from(&self, node: &Node) -> Option<Millis> {
        let heard = node.data_received.max(node.pong_received).unwrap_or(node.created);
        // A node without an address cannot be asked.
        let asked = node.ping_sent.or(node.no_address.then_some(node.created))?;
        let asked = asked.saturating_add(self.timeout() / 2);
        let silent = asked.max(heard.saturating_add(self.timeout()));
        // A process that has ended is not waited for as long as one that may only be slow; but it may be started again at once.
        // Failing a primary early that nobody can replace would only take the other shards down.
        let refused = node.refused.filter(|_| node.replaceable);
        let ended = refused.map(|at| self.ended_from(at));
        Some(ended.into_iter().chain(self.crashed_from(node)).fold(silent, Millis::min))
    }

    /// After which moment a process counts as ended whose port has refused connections since `refused`.
    pub(super) fn ended_from(&self, refused: Millis) -> Millis {
        refused.saturating_add(self.timers().refusal())
    }

    /// Whether a running replica could replace this primary.
    pub(super) fn has_successor(&self, primary: &Node) -> bool {
        self.members.replicas_of(primary.key).any(|node| match node.key == self.members.me.key {
            true => self.abstention().is_none(),
            false => node.may_stand() && node.is_ok() && node.refused.is_none(),
        })
    }

    /// Whether an election may be under way to replace this primary, which failed at `since`.
    fn is_being_replaced(&self, primary: &Node, since: Millis) -> bool {
        // By then the news of the failure has reached the replicas.
        let known_from = since.saturating_add(self.timeout() / 10);
        let may_be_electing = |node: &Node| {
            if node.key == self.members.me.key {
                return self.abstention().is_none();
            }
            let is_running = node.is_ok() && node.refused.is_none();
            let is_up_to_date =
                node.reports(status::PRESENT) && node.data_received > Some(known_from);
            let stands = if is_up_to_date { node.is_candidate() } else { node.may_stand() };
            // A replica that is out of reach may have won with this node's vote.
            stands && (is_running || node.voted_for >= Some(since))
        };
        primary.is_resigning() || self.members.replicas_of(primary.key).any(may_be_electing)
    }

    /// When the next node may have to be suspected.
    pub(in crate::membership) fn next_suspicion(&self) -> Option<Millis> {
        // What comes later is seen by the next tick.
        let soon = self.last_tick.saturating_add(crate::membership::TICK_MS.cast_signed());
        let nodes = self.members.in_turn(soon).filter(|node| node.is_ok() && !node.handshake);
        nodes.filter_map(|node| self.silent_from(node)).min().map(|from| from.saturating_add(1))
    }

    /// Suspects these nodes, and tells those who decide at once: waiting for the next heartbeat would cost up to half of the
    /// node timeout.
    pub(in crate::membership) fn suspect(&mut self, silent: &[NodeKey]) {
        for key in silent {
            let Some(node) = self.members.get_mut(*key) else { continue };
            node.health = Health::Suspected;
            let id = node.id;
            if self.settings.log_details {
                self.log(LogLevel::Debug, format!("*** NODE {id} possibly failing"));
            }
            self.fail_if_agreed(*key);
        }
        if !silent.is_empty() {
            self.save_soon();
            self.detection.untold_suspicions = true;
        }
        self.tell_suspicions();
    }

    /// Where hundreds of nodes are gone, their silence is noticed over a while: one message tells of many.
    fn tell_suspicions(&mut self) {
        let pause = self.per_node(TELL_MS_PER_NODE);
        if !self.detection.untold_suspicions
            || !self.members.me.is_voter()
            || self.detection.told_suspicions.is_some_and(|at| self.since(at) < pause)
        {
            return;
        }
        self.detection.untold_suspicions = false;
        self.detection.told_suspicions = Some(self.now);
        let is_suspected = |key: NodeKey| {
            self.members.get(key).is_some_and(|node| node.health == Health::Suspected)
        };
        let hears = |node: &&Node| {
            node.is_ok() && (node.is_voter() || node.primary().is_some_and(is_suspected))
        };
        let to: Vec<NodeKey> = self.members.others().filter(hears).map(|node| node.key).collect();
        let body = self.heartbeat(Kind::Pong, None);
        self.broadcast(&to, &body);
    }

    /// A primary with slots says whether a node answers it.
    pub(super) fn failure_reported(&mut self, reporter: NodeKey, about: NodeKey, failing: bool) {
        let now = self.now;
        let is_new = self.members.take_report(about, reporter, failing.then_some(now));
        if is_new && self.settings.log_details {
            let what = if failing { "as not reachable" } else { "is back online" };
            let title = |key| self.members.get(key).map(Node::title).unwrap_or_default();
            let line = format!("Node {} reported node {} {what}.", title(reporter), title(about));
            self.log(LogLevel::Verbose, line);
        }
        if failing {
            self.fail_if_agreed(about);
        }
    }

    /// A member gossips that a node has failed, which confirms this node's own suspicion.
    ///
    /// A FAIL message reaches only the nodes that its sender is connected to. Those stop reporting the failure in every
    /// heartbeat, so in a large cluster the remaining nodes might never collect a majority of reports.
    pub(super) fn failure_gossiped(&mut self, sender: NodeKey, about: NodeKey) {
        let is_suspected = |node: &&Node| node.health == Health::Suspected && self.is_silent(node);
        let Some(node) = self.members.get(about).filter(is_suspected) else { return };
        let Some(sender) = self.members.get(sender) else { return };
        let line = format!(
            "Node {} does not answer, and {} reports that it has failed.",
            node.title(),
            sender.title()
        );
        self.log(LogLevel::Notice, line);
        self.set_failed(about);
    }

    /// A keeper gets answers from a node. If that is a primary which failed some time ago and is not heard here, the cluster has
    /// taken it back, and the fault lies on the path to this node. A replica must not replace it for that.
    pub(super) fn doubt_failure(&mut self, key: NodeKey) {
        let is_outdated = |node: &Node| {
            matches!(node.health, Health::Failed(at) if self.since(at) > self.timeout())
                && node.owns_slots()
                && !self.is_in_contact(node)
                && self.has_keepers()
                && !flaws::has(Flaw::FailureOutlastsReturn)
        };
        if self.members.get(key).is_some_and(is_outdated)
            && let Some(node) = self.members.get_mut(key)
        {
            (node.health, node.resigned) = (Health::Suspected, false);
            self.nodes_changed();
        }
    }

    /// Number of reports about a node that still count.
    pub(in crate::membership) fn report_count(&self, node: &Node) -> usize {
        if node.reporters == 0 {
            return 0;
        }
        let valid = |at: &Millis| self.since(*at) <= self.timeout() * REPORT_TIMEOUTS;
        self.members.reports_about(node.key).filter(valid).count()
    }

    /// A node that has just joined counts only the primaries that it has heard from, so its majority may be too small.
    fn knows_the_voters(&self) -> bool {
        self.has_keepers()
            || self.members.me.is_voter()
            || self.members.overview().slots == Slot::COUNT
    }

    fn fail_if_agreed(&mut self, key: NodeKey) {
        if !self.knows_the_voters() {
            return;
        }
        let wanted = self.members.quorum() - usize::from(self.members.me.is_voter());
        let agreed = |members: &Members| {
            let node = members.get(key).filter(|node| node.health == Health::Suspected);
            node.is_some_and(|node| node.reporters as usize >= wanted)
        };
        // A node that has just been heard again is about to answer, and may be serving already.
        if !agreed(&self.members) || !self.members.get(key).is_some_and(|node| self.is_silent(node))
        {
            return;
        }
        let oldest = self.now.saturating_add(-self.timeout() * REPORT_TIMEOUTS);
        self.members.forget_reports(key, oldest);
        let Some(node) = self.members.get(key).filter(|_| agreed(&self.members)) else { return };
        let (id, title) = (node.id, node.title());
        self.log(LogLevel::Notice, format!("Marking node {title} as failing (quorum reached)."));
        self.set_failed(key);
        let nodes = self.members.len();
        if nodes <= ALL_TELL_MAX || self.rng.below_usize(nodes) < TELLERS {
            self.broadcast_fail(id);
        }
    }

    pub(in crate::membership) fn set_failed(&mut self, key: NodeKey) {
        let now = self.now;
        let Some(node) = self.members.get_mut(key) else { return };
        node.health = Health::Failed(now);
        let (id, link) = (node.id, node.inbound.filter(|_| node.owns_slots() && !node.resigned));
        self.nodes_changed();
        // An answer on this link may just have renewed that primary's lease, and the other link may be down.
        if let Some(link) = link.filter(|_| self.members.me.is_voter()) {
            self.send_on(link, Body::Fail(id), ExtensionSet::default());
        }
    }

    pub(in crate::membership) fn broadcast_fail(&mut self, id: NodeId) {
        let to = self.members.other_keys();
        self.broadcast(&to, &Body::Fail(id));
    }

    /// A member says that a majority agrees.
    pub(in crate::membership) fn fail_received(&mut self, sender: NodeKey, failed: NodeId) {
        let Some(key) = self.members.key_of(failed) else { return };
        if key == sender
            && let Some(node) = self.members.get_mut(key)
        {
            node.resigned = true;
        }
        let Some(sender) = self.members.get(sender).map(Node::title) else { return };
        if key == self.members.me.key {
            // They do not hear this node, and a replica may be taking over.
            self.doubt_own_role();
            return;
        }
        let Some(node) = self.members.get(key).filter(|node| !node.is_failed()) else { return };
        let failed = node.title();
        self.log(LogLevel::Notice, format!("FAIL message received from {sender} about {failed}"));
        self.set_failed(key);
    }

    /// A failed node answers again.
    pub(in crate::membership) fn reachable_again(&mut self, key: NodeKey, since: Millis) {
        let old = self.since(since) > self.timeout() * UNDO_TIMEOUTS;
        let contested =
            self.members.get(key).is_some_and(|node| self.is_being_replaced(node, since));
        let Some(node) = self.members.get_mut(key) else { return };
        let why = match (node.owns_slots(), old) {
            (true, false) if contested => return,
            (true, false) => "it is reachable again and no replica is replacing it.",
            (true, true) => "is reachable again and nobody is serving its slots after some time.",
            (false, _) if node.is_replica() => "replica is reachable again.",
            (false, _) => "master without slots is reachable again.",
        };
        node.health = Health::Ok;
        node.resigned = false;
        let line = format!("Clear FAIL state for node {}: {why}", node.title());
        self.log(LogLevel::Notice, line);
        self.nodes_changed();
        if self.members.me.primary() == Some(key) {
            // The others keep the failure while they take this replica for a candidate.
            self.broadcast_pong();
        }
    }
}
