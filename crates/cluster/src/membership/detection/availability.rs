//! Whether this node serves. A primary that was away (it has just started, was cut off with a minority, or stood still) may
//! have been replaced meanwhile without knowing it. So it serves again only when a majority of the primaries with slots, and
//! its own replicas, have answered a ping that was sent after its return, and do not regard it as failed.

use larder_base::Slot;
use larder_base::time::Millis;

use crate::bus::{Gossip, Kind, flags, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Health, Node, NodeKey};
use crate::roster::flaws::{self, Flaw};
use crate::routing::{ClusterState, DownReason};

/// A replica that does not answer holds its primary's return up for the node timeout, within these bounds.
const WAIT_MS_MIN: i64 = 500;
const WAIT_MS_MAX: i64 = 5000;

/// A restarted primary waits so long for nodes that had failed before.
const FAILED_NODE_MS: i64 = 1000;
/// A Redis replica does not report that it is holding an election. One that began before the restart is over after this time.
const UNSEEN_ELECTION_MS: i64 = 2000;

#[derive(Clone, Debug)]
pub(super) struct Availability {
    pub state: ClusterState,
    /// Since when this node asks for the others' view, and why.
    rejoining: Option<(Millis, DownReason)>,
    /// Since when a majority has answered that.
    majority_since: Option<Millis>,
    in_minority: bool,
    /// Since when this primary has had no lease from its keepers.
    without_lease: Option<Millis>,
    /// This primary has told the keepers that they need not wait for its lease.
    pub has_released_lease: bool,
    /// When this node last served as a primary.
    pub served_at: Option<Millis>,
    pub grants: Grants,
}

/// What the module `grants` remembers, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Grants {
    /// The grant that this node's answers state.
    pub stated: i64,
    /// The longest of its grants that may be running. It is saved.
    pub longest: i64,
    /// The moment and the tick at which its node timeout last changed.
    pub changed: (Millis, u64),
    /// The shortest grant that a voter gives this node.
    pub shortest: i64,
}

impl Availability {
    pub fn new(now: Millis) -> Availability {
        Availability {
            state: ClusterState::Down(DownReason::Starting),
            rejoining: Some((now, DownReason::Starting)),
            majority_since: None,
            in_minority: false,
            without_lease: None,
            has_released_lease: false,
            served_at: None,
            grants: Grants::default(),
        }
    }

    pub fn rejoining_since(&self) -> Option<Millis> {
        self.rejoining.map(|(since, _)| since)
    }
}

impl Core {
    /// Others may be replacing this primary: it asks them before it goes on.
    pub(in crate::membership) fn doubt_own_role(&mut self) {
        let reason = self.detection.availability.rejoining.map(|(_, reason)| reason);
        // Every voter may report the failure. Asking again is needed only if an answer has been counted.
        let is_asking = reason.is_some() && self.members.overview().heard_voters == 0;
        if self.members.me.owns_slots() && !is_asking {
            self.rejoin(reason.unwrap_or(DownReason::Minority));
        }
    }

    pub(in crate::membership) const fn is_in_minority(&self) -> bool {
        self.detection.availability.in_minority
    }

    /// Whether most of the primaries with slots do not answer, or did not until a moment ago.
    pub(in crate::membership) const fn is_cut_off(&self) -> bool {
        self.detection.availability.in_minority || self.detection.availability.rejoining.is_some()
    }

    pub(in crate::membership) fn is_serving(&self) -> bool {
        self.detection.availability.state == ClusterState::Ok
    }

    /// Sees whether this process itself did not run for a while.
    pub(in crate::membership) fn notice_standstill(&mut self, last_run: Millis) {
        let gap = self.since(last_run);
        if gap <= self.timers().standstill() {
            return;
        }
        self.log(LogLevel::Warning, format!("This node stood still for {gap} milliseconds."));
        // The others' silence was this node's own.
        let now = self.now;
        for node in self.members.others_mut() {
            node.data_received = node.data_received.map(|_| now);
            node.ping_sent = node.ping_sent.map(|_| now);
        }
        self.rejoin(DownReason::StoodStill);
    }

    /// Asks all nodes again. A node that is already asking keeps its reason.
    pub(super) fn rejoin_for(&mut self, reason: DownReason) {
        self.rejoin(self.detection.availability.rejoining.map_or(reason, |(_, earlier)| earlier));
    }

    /// Asks everybody anew.
    pub(in crate::membership) fn rejoin(&mut self, reason: DownReason) {
        self.detection.availability.majority_since = None;
        self.detection.availability.rejoining = Some((self.now, reason));
        for node in self.members.others_mut() {
            node.heard = false;
        }
        for key in self.members.other_keys() {
            let link = self.members.get(key).and_then(|node| node.outbound);
            if let Some(link) = link.and_then(|id| self.links.get_mut(id)) {
                link.old_answers = link.pings;
            }
            self.send_ping(key, Kind::Ping);
        }
    }

    /// A ping that was never answered would make all later answers on its link seem too old. So links are renewed on which the
    /// awaited answer does not come.
    pub(in crate::membership) fn renew_unanswered_links(&mut self) {
        let rejoining = self.detection.availability.rejoining.map(|(since, _)| since);
        let primary = self.members.me.primary();
        let is_late = |asked: Millis| self.since(asked) > self.timeout() / 2;
        if !rejoining.is_some_and(is_late) && !self.restart.primary_doubted().is_some_and(is_late) {
            return;
        }
        let unanswered = self.members.others().filter_map(|node| {
            let id = node.outbound?;
            let link = self.links.get(id)?;
            let asked = if primary == Some(node.key) {
                self.restart.primary_doubted()
            } else {
                rejoining.filter(|_| link.answers <= link.old_answers)
            }?;
            (is_late(asked) && link.created < asked).then_some(id)
        });
        for id in unanswered.collect::<Vec<_>>() {
            self.close_link(id);
        }
    }

    /// Whether enough nodes have answered since the return of this one, and no replica is about to replace it.
    fn is_confirmed(&mut self) -> bool {
        let heard = self.members.overview().heard_voters + usize::from(self.members.me.is_voter());
        if heard < self.lease_quorum() {
            self.detection.availability.majority_since = None;
            return false;
        }
        // Replicas get their time from now on: they may have been out of reach together with the majority.
        let since = *self.detection.availability.majority_since.get_or_insert(self.now);
        let waited = self.since(since);
        let restarted = self.restart.recovery_began().filter(|_| self.is_recovering());
        // A replica that cannot reach the keepers would stay a candidate for ever.
        let defers = waited <= self.recovery_wait_ms() || !self.is_fenced_by_keepers();
        let replicas_agree = self.other_copies().all(|node| {
            !(defers && self.may_take_over(node) && self.is_in_contact(node))
                && match restarted {
                    Some(restarted) => self.is_checked(node, restarted, waited),
                    None => node.heard || waited > self.replica_wait_ms(),
                }
        });
        // nodes.conf may not name the newest replicas. A primary without data cannot afford to miss one.
        let has_reported =
            |node: &Node| node.offset.is_some() || (!node.is_ok() && waited > FAILED_NODE_MS);
        replicas_agree
            && (!(restarted.is_some() && self.restart.began_empty())
                || waited > self.recovery_wait_ms()
                || self.members.others().all(has_reported))
    }

    /// The replicas of this primary. After a restart, its nodes.conf may still give another member of the shard an earlier role.
    pub(in crate::membership) fn other_copies(&self) -> impl Iterator<Item = &Node> {
        let (me, by_shard) = (&self.members.me, self.has_keepers() && self.is_recovering());
        self.members.others().filter(move |node| {
            node.primary() == Some(me.key)
                || by_shard && node.slots.is_empty() && node.about.shard_id == me.about.shard_id
        })
    }

    fn may_take_over(&self, replica: &Node) -> bool {
        replica.is_candidate() || replica.relies_on_pause && self.is_recovering()
    }

    /// Whether a restarted primary knows enough of this replica, or has waited long enough for it.
    fn is_checked(&self, replica: &Node, restarted: Millis, waited: i64) -> bool {
        if replica.heard {
            return replica.reports(status::PRESENT)
                || replica.no_failover
                || waited > UNSEEN_ELECTION_MS;
        }
        waited
            > match replica.health {
                _ if replica.no_failover => FAILED_NODE_MS,
                Health::Failed(at) if at <= restarted => FAILED_NODE_MS,
                Health::Ok if !replica.is_loading() => self.recovery_wait_ms(),
                Health::Failed(_) | Health::Suspected | Health::Ok => {
                    self.replica_wait_ms().max(FAILED_NODE_MS)
                }
            }
    }

    fn replica_wait_ms(&self) -> i64 {
        self.timeout().clamp(WAIT_MS_MIN, WAIT_MS_MAX)
    }

    fn recovery_wait_ms(&self) -> i64 {
        self.timeout().max(1000).saturating_mul(2)
    }

    /// Whether an answer is no reason for this primary to serve: the node regards it as failed, or is a replica whose offset may
    /// still grow from the stream of the previous process.
    pub(in crate::membership) fn objects(&self, key: NodeKey, gossip: &[Gossip]) -> bool {
        let me = &self.members.me;
        let Some(node) = self.members.get(key).filter(|_| me.owns_slots()) else { return false };
        if self.denies_lease(node) {
            return true;
        }
        if node.primary() == Some(me.key) {
            return self.may_take_over(node)
                || (self.is_recovering() && node.reports(status::REPLICATING));
        }
        gossip.iter().any(|entry| entry.id == me.id && entry.flags & flags::FAIL != 0)
            && self.members.replicas_of(me.key).any(|replica| !replica.no_failover)
    }

    /// Objections end without notice, so a primary that waits for that asks at every tick.
    pub(in crate::membership) fn ask_objectors_again(&mut self) {
        if self.detection.availability.rejoining.is_none() || self.is_resigning() {
            return;
        }
        let objectors =
            self.members.others().filter(|node| !node.heard && node.ping_sent.is_none());
        for key in objectors.map(|node| node.key).collect::<Vec<_>>() {
            self.send_ping(key, Kind::Ping);
        }
    }

    /// Whether this primary has long been without a lease. Its keepers may answer and still deny it, as in an election that
    /// cannot end. Silent ones put it into a minority sooner.
    fn is_denied_lease(&mut self) -> bool {
        let lacks = self.has_keepers()
            && self.members.me.owns_slots()
            && !self.is_cut_off()
            && self.lease_end() <= self.now;
        let since = self.detection.availability.without_lease.unwrap_or(self.now);
        self.detection.availability.without_lease = lacks.then_some(since);
        lacks && self.since(since) >= self.timeout() * 3 / 4
    }

    /// Recomputes whether this node serves.
    pub(in crate::membership) fn update_state(&mut self) {
        let reachable =
            self.members.overview().reachable_voters + usize::from(self.members.me.is_voter());
        let majority = reachable >= self.members.quorum() && !self.lacks_majority();
        self.review_release();
        if majority && std::mem::take(&mut self.detection.availability.in_minority) {
            self.rejoin(DownReason::Minority);
        }
        self.detection.availability.in_minority = !majority && self.members.voters() > 0;
        if self.detection.availability.rejoining.is_some()
            && (!self.members.me.owns_slots() || self.is_confirmed())
        {
            self.detection.availability.rejoining = None;
        }
        self.review_recovery();
        self.review_release();
        let is_denied = self.is_denied_lease();
        let others = self.members.overview();
        let assigned = others.slots + self.members.me.slots.len();
        let uncovered = assigned < Slot::COUNT || others.failed_owners > 0;
        let state = match self.detection.availability.rejoining {
            _ if self.is_removed_here() => ClusterState::Down(DownReason::Removed),
            _ if self.keepers.agent().is_unconfirmed() => {
                ClusterState::Down(DownReason::Unconfirmed)
            }
            _ if self.has_lost_data() => ClusterState::Down(DownReason::LostData),
            _ if self.detection.availability.in_minority => {
                ClusterState::Down(DownReason::Minority)
            }
            _ if self.is_stepping_down()
                && self.members.me.owns_slots()
                && !flaws::has(Flaw::UnresponsivePrimaryAcknowledges) =>
            {
                ClusterState::Down(DownReason::Unresponsive)
            }
            Some((_, reason)) => ClusterState::Down(reason),
            // The writes that it accepted now would be lost.
            None if self.has_proposed_successor() && !self.is_paused_for_failover() => {
                ClusterState::Down(DownReason::StoodStill)
            }
            None if is_denied && !self.is_paused_for_failover() => {
                ClusterState::Down(DownReason::Minority)
            }
            None if uncovered && self.settings.require_full_coverage || !majority => {
                ClusterState::Down(DownReason::SlotsUncovered)
            }
            None => ClusterState::Ok,
        };
        if state == ClusterState::Ok && self.members.me.owns_slots() {
            self.detection.availability.served_at = Some(self.now);
        }
        let before = std::mem::replace(&mut self.detection.availability.state, state);
        if before == state {
            return;
        }
        self.output.table_changed = true;
        if (before == ClusterState::Ok) != (state == ClusterState::Ok) {
            let word = if state == ClusterState::Ok { "ok" } else { "fail" };
            self.log(LogLevel::Warning, format!("Cluster state changed: {word}"));
        }
        // The other reasons have lines of their own.
        let why = match state {
            ClusterState::Down(DownReason::Minority) if self.has_keepers() => {
                "This node may be in a minority partition; it waits for most keepers to answer. Only if the other machines are off, \
                 `larder cluster fix ADDRESS --accept-loss` lets it serve without them"
            }
            ClusterState::Down(DownReason::Unconfirmed)
                if self.keepers.agent().orders().term == 0 && !self.keepers.agent().is_member() =>
            {
                "This primary has restarted, and may lack acknowledged writes. A replica that has them will take over. If none \
                 is left, CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS on a node of this shard serves the data of that node"
            }
            ClusterState::Down(DownReason::Minority) => {
                "This node may be in a minority partition; it waits for most primaries to answer"
            }
            ClusterState::Down(DownReason::Removed) => {
                "An operator has removed this node from the cluster. To use it again, stop it, delete its files, start it, and \
                 add it with `larder cluster apply` or `add`"
            }
            ClusterState::Down(DownReason::SlotsUncovered) if assigned > 0 => {
                "At least one hash slot is not served by any available node"
            }
            ClusterState::Down(_) | ClusterState::Ok => return,
        };
        self.log(LogLevel::Warning, format!("The cluster is down. {why}."));
    }
}
