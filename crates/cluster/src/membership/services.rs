//! What the reader and Sentinel ports need from the bus: each node's further ports, and which replicas are fit to be read.

use std::num::NonZeroU64;

use super::core::Core;
use super::node::{Health, Node, NodeKey};
use crate::bus::{Extensions, FailoverNotice, ServiceNotice, status};
use crate::node_id::NodeId;
use crate::replication::SyncState;
use crate::roster::flaws::{self, Flaw};
use crate::routing::{Intake, Ports};

/// The figures of a node that change too often for the routing table.
#[derive(Clone, Copy, Debug, Default)]
pub struct Contact {
    /// The age of the oldest unanswered ping, or 0.
    pub ping_ms: i64,
    /// The time since its last message.
    pub silent_ms: i64,
    /// The time since this process learned of it.
    pub known_ms: i64,
    /// Its replication offset.
    pub offset: u64,
    /// The epoch of its slots.
    pub config_epoch: u64,
    /// It is this node, or this node has a connection to it.
    pub is_linked: bool,
}

/// What the bus knows about a replica's primary.
#[derive(Clone, Copy, Debug)]
pub struct PrimaryStatus {
    /// A majority agrees that it has failed.
    pub has_failed: bool,
    /// Its replication offset, if its heartbeats arrive.
    pub offset: Option<u64>,
}

/// The nodes that decide a failover: the keepers, or else the primaries with slots.
#[derive(Clone, Copy, Debug, Default)]
pub struct Voters {
    /// Their number.
    pub all: usize,
    /// How many of them answer.
    pub reachable: usize,
    /// How many make a majority.
    pub quorum: usize,
}

impl Core {
    /// The present figures of a member.
    #[must_use]
    pub fn contact(&self, id: NodeId) -> Option<Contact> {
        let node = self.members.get(self.members.key_of(id)?)?;
        Some(Contact {
            ping_ms: node.ping_sent.map_or(0, |at| self.since(at)),
            silent_ms: node.data_received.map_or(0, |at| self.since(at)),
            known_ms: self.since(node.created),
            offset: if id == self.my_id() { self.data.offset } else { node.offset.unwrap_or(0) },
            config_epoch: node.config_epoch,
            is_linked: id == self.my_id() || self.is_linked(node),
        })
    }

    /// The members that do not answer, each with whether a majority agrees.
    pub fn silent_nodes(&self) -> impl Iterator<Item = (NodeId, bool)> {
        let silent = self.members.all().filter(|node| !node.is_ok() && !node.handshake);
        silent.map(|node| (node.id, node.is_failed()))
    }

    /// `None` unless this node is a replica.
    #[must_use]
    pub fn primary_status(&self) -> Option<PrimaryStatus> {
        let primary = self.followed_node()?;
        let is_heard = primary.is_ok() && self.is_in_contact(primary);
        let offset = primary.offset.filter(|_| is_heard);
        Some(PrimaryStatus { has_failed: primary.is_failed(), offset })
    }

    /// Counts the voters.
    #[must_use]
    pub fn voters(&self) -> Voters {
        let own = usize::from(self.members.me.is_voter());
        let reachable = self.members.overview().reachable_voters + own;
        Voters { all: self.members.voters(), reachable, quorum: self.members.quorum() }
    }

    /// Sets what this node announces from the next event on. It may be called during a save. Returns whether that is a change.
    pub fn set_intake(&mut self, intake: Intake) -> bool {
        std::mem::replace(&mut self.intake, intake) != intake
    }

    /// A bad disk may hang while this node saves its demotion. It then closes its port, and cannot say so in time. So it warns
    /// the others as soon as it asks for the handover.
    pub(super) fn announced_intake(&self) -> Intake {
        match self.intake {
            Intake::Open if self.has_asked_for_handover() => Intake::Ending,
            intake => intake,
        }
    }

    /// Tells all nodes at once if this node's notice has changed. Part of every event.
    pub(super) fn review_services(&mut self) {
        let primary = self.followed_node();
        let notice = ServiceNotice {
            ports: self.settings.services,
            serves_copy: self.has_reader_port() && primary.is_some_and(|it| self.is_current(it)),
            intake: self.announced_intake(),
            has_short_lease: self.allows_quick_failover(),
            disk_works: Some(self.has_reliable_disk() && !self.has_incomplete_aof()),
            is_behind: self
                .sync_state()
                .is_some_and(|it| ![SyncState::InSync, SyncState::Disconnected].contains(&it)),
            has_unreplicated_writes: self.members.me.owns_slots()
                && self.data.has_unreplicated_writes
                && self.data.has_aof
                && self.data.disk_fault_ms.is_none(),
            took_over_behind: self.members.me.owns_slots() && self.election.was_behind(),
            inherited_term: self.election.inherited_term().filter(|_| self.members.me.owns_slots()),
            reads_long_tickets: true,
            saw_crash: primary.is_some_and(|it| self.sees_crash(it)),
        };
        let before = self.members.me.services.replace(notice);
        if before != Some(notice) {
            self.output.table_changed = true;
            self.review_primary_of(self.members.me.key);
            if before.is_some() {
                self.broadcast_pong();
            }
        }
    }

    /// Whether a new member runs Larder, but had not heard this node when it sent its heartbeats. Until it is asked again, this node
    /// would treat it like Redis, and would not report its subscribers to it.
    pub(super) fn awaits_services(&self, node: &Node) -> bool {
        node.services.is_none()
            && node.reports(status::PRESENT)
            && self.since(node.created) < self.timeout()
    }

    /// Takes the notice in a member's heartbeat.
    pub(super) fn learn_services(&mut self, key: NodeKey, about: &mut Extensions) {
        let Some(node) = self.members.get(key) else { return };
        // A node that has just restarted sends none of Larder's extensions before it has heard this node.
        let is_withheld = node.reports(status::PRESENT) && about.upkeep.is_none();
        let ports = node.services.filter(|_| is_withheld).map(|known| known.ports);
        let kept = ports.map(|ports| ServiceNotice { ports, ..ServiceNotice::default() });
        let notice = about.services.take().or(kept);
        if node.services != notice
            && let Some(node) = self.members.get_mut(key)
        {
            node.services = notice;
            self.output.nodes_changed = true;
            self.review_primary_of(key);
        }
    }

    /// What this node announces to all others.
    pub(super) fn failover_notice(&self) -> FailoverNotice {
        FailoverNotice {
            version: self.own_version(),
            can_vote: !self.data.cannot_save && (!self.has_bad_disk() || self.data.is_disk_full),
            was_in_sync: self.has_keepers() && self.was_in_sync(),
            lacks_majority: self.is_stepping_down()
                || self.lacks_majority() && !flaws::has(Flaw::LostMajorityIsNotReported),
            has_released_lease: self.detection.has_released_lease(),
            withholds_lease: false,
            roster: self.keepers.fingerprint(),
            grant_ms: NonZeroU64::new(self.detection.stated_grant_ms()),
            unanswered_ms: 0,
            stalls: self.announced_stalls(),
        }
    }

    /// Tells all nodes at once if a flag has changed. Only keepers act on them. Part of every event.
    pub(super) fn review_failover_notice(&mut self) {
        if self.has_keepers() {
            let flags = FailoverNotice { version: None, roster: (0, 0), ..self.failover_notice() };
            if self.members.me.failover.replace(flags).is_some_and(|before| before != flags) {
                self.broadcast_pong();
            }
        }
    }

    /// Takes the notice in a member's heartbeat. A broadcast is the same for all nodes, so only an answer can end a withholding.
    pub(super) fn learn_failover_notice(
        &mut self,
        key: NodeKey,
        is_answer: bool,
        about: &mut Extensions,
    ) {
        let Some(node) = self.members.get(key) else { return };
        let known = node.failover;
        // A node that has just restarted sends none of Larder's extensions before it has heard this node.
        let is_withheld = node.reports(status::PRESENT) && about.upkeep.is_none();
        let kept = known
            .filter(|_| is_withheld)
            .map(|it| FailoverNotice { version: it.version, ..FailoverNotice::default() });
        let is_loading = node.is_loading();
        let notice = about.failover.take().or(kept).map(|mut notice| {
            // A loading node cannot know its version yet. The keepers' lists go by its last one, as for a node that is away.
            notice.version =
                notice.version.or(known.filter(|_| is_loading).and_then(|it| it.version));
            notice.withholds_lease |= !is_answer && known.is_some_and(|it| it.withholds_lease);
            notice
        });
        self.members.take_failover_notice(key, notice, self.now);
    }

    /// A replica's notice can bring the suspicion of its primary forward.
    fn review_primary_of(&mut self, replica: NodeKey) {
        if let Some(primary) = self.members.get(replica).and_then(Node::primary) {
            self.members.set_turn(primary, self.now);
        }
    }

    pub(super) fn has_reader_port(&self) -> bool {
        self.settings.services.reader != Ports::default()
    }

    /// A copy stays in use while its primary is gone, since there is no newer one. It does not if only this node misses the primary.
    fn is_current(&self, primary: &Node) -> bool {
        let is_last_state = !self.is_linked(primary) && self.data.offset > 0;
        self.has_synced()
            && !self.election.lags_too_long()
            && primary.health != Health::Suspected
            && (self.data.primary_link_up || is_last_state)
    }
}
