//! The lease by which at most one primary acknowledges writes, on both of its sides.
//!
//! A primary serves while a majority has lately answered its pings. A keeper that has answered accepts no successor until that
//! answer has run out, and once it is asked to accept one, its answers no longer count. A chosen successor thus has a majority of
//! keepers on whom the old lease cannot rest. A primary that stops writing *releases* its lease, so that nobody waits for it.

use larder_base::time::Millis;

use crate::bus::{FailoverNotice, Kind, status};
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::{Node, NodeKey};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};
use crate::routing::{ClusterState, DownReason};
use crate::timers::CRASH_MS;

impl Core {
    /// Until when workers may answer reads and writes without this core having run again. The deadline passes before the others
    /// can replace this node, so a slot never has two primaries that serve it.
    #[must_use]
    pub fn deadline(&self) -> Millis {
        match self.detection.availability.state {
            // The replica waits for the pause. Until then, the last writes must get their replies, or clients would repeat them.
            _ if self.is_stepping_aside() && self.data.writes_paused => return Millis(i64::MIN),
            // What ran before a slot lost its owner was right to run.
            ClusterState::Ok | ClusterState::Down(DownReason::SlotsUncovered) => {}
            ClusterState::Down(_) => return Millis(i64::MIN),
        }
        let standstill = self.now.saturating_add(self.timers().standstill());
        // The pause would end by itself while this core waits for a disk.
        let pause = self
            .election
            .manual()
            .paused_until()
            .filter(|_| self.detection.availability.has_released_lease);
        standstill.min(pause.unwrap_or(Millis::MAX)).min(self.lease_end())
    }

    /// Until when the answers of a majority let this primary serve.
    pub(super) fn lease_end(&self) -> Millis {
        let voters = self.members.all().filter(|node| node.is_voter() && node.is_ok());
        let is_short = self.is_on_short_lease();
        let lease = |voter: &Node| {
            let full =
                self.lease_from(voter).saturating_add(self.timers().lease() - self.timeout());
            let full = full.min(self.granted_until(voter));
            if is_short { full.min(Core::short_lease_from(voter)) } else { full }
        };
        let mut leases: Vec<Millis> = voters.map(lease).collect();
        let last = self.lease_quorum() - 1;
        if last >= leases.len() {
            return Millis::MAX;
        }
        let (_, majority, _) = leases.select_nth_unstable_by(last, |one, other| other.cmp(one));
        *majority
    }

    /// A keeper that was forgotten still counts until the roster drops it.
    pub(in crate::membership) fn lease_quorum(&self) -> usize {
        let roster = self.keepers.agent().roster();
        roster.map_or_else(|| self.members.quorum(), |roster| roster.keepers.len() / 2 + 1)
    }

    /// Until when a voter cannot suspect this node. Only its answers count: behind a one-way cut its other messages still arrive.
    fn lease_from(&self, voter: &Node) -> Millis {
        if voter.key == self.members.me.key {
            return Millis::MAX;
        }
        let answered = voter.answered.unwrap_or(voter.created).saturating_add(self.timeout());
        let lease = match voter.ping_sent {
            _ if self.pings_everybody() => answered,
            Some(asked) => answered.max(asked.saturating_add(self.timeout() / 2)),
            None => Millis::MAX,
        };
        // A firewall that rejects this node's connections probably rejects the voter's, too.
        let refused = voter.refused.filter(|_| self.members.me.had_replicas);
        refused.map_or(lease, |at| lease.min(self.ended_from(at)))
    }

    /// Whether every node is pinged several times per node timeout. In a large cluster gossip replaces most pings.
    pub(super) fn pings_everybody(&self) -> bool {
        self.is_small() && self.ping_interval() <= self.timers().ping()
    }

    /// A node has answered, without an objection, a ping that was sent at `asked` or later.
    pub(in crate::membership) fn renew_lease(&mut self, key: NodeKey, asked: Millis) {
        let asked =
            self.detection.availability.rejoining_since().map_or(asked, |since| asked.max(since));
        self.take_grant(key, asked);
        let Some(node) = self.members.get_linked_mut(key) else { return };
        let answered = node.answered.map_or(asked, |before| before.max(asked));
        node.answered = Some(answered);
        let unanswered = node.links_lost.filter(|(_, last)| asked < *last);
        node.links_lost = unanswered.map(|(first, last)| (first.max(asked), last));
        node.lost_as_replica &= unanswered.is_some();
        // A late answer gives a lease that would run out before the next regular ping.
        let is_late =
            self.pings_everybody() && self.since(answered) > self.ping_timers().timeout() / 2;
        // The others close their links to a paused primary, which learns that only after it has sent its first pings.
        if is_late || unanswered.is_some() && self.is_on_short_lease() {
            self.send_ping(key, Kind::Ping);
        }
    }

    /// A shorter node timeout must not end the leases before the next pings are answered. No lease gets longer than it was.
    pub(in crate::membership) fn keep_leases(&mut self, old_timeout: i64) {
        let (now, shorter_by) = (self.now, (old_timeout - self.timeout()).max(0));
        for node in self.members.others_mut() {
            node.answered = node.answered.map(|at| at.saturating_add(shorter_by).min(now));
        }
    }

    /// Whether a node's answers give no lease, because it may no longer regard this node as the primary.
    pub(super) fn denies_lease(&self, node: &Node) -> bool {
        let own = self.keepers.agent().stamp();
        let is_of_other_roster = node.stamp.number > own.number
            || node.stamp.number > 0 && node.stamp.founding != own.founding;
        self.has_keepers()
            && (is_of_other_roster && !flaws::has(Flaw::ReplacedNodeIsNotTold)
                || withholds_lease(node)
                || self.has_rival_roster(node))
    }

    /// Whether a node has another roster with this one's number. Two can be chosen if a keeper starts from older files.
    pub(in crate::membership) fn has_rival_roster(&self, node: &Node) -> bool {
        let (number, digest) = self.keepers.fingerprint();
        node.stamp == self.keepers.agent().stamp()
            && node.failover.is_some_and(|it| it.roster.0 == number && it.roster.1 != digest)
            && !flaws::has(Flaw::EqualNumbersMeanEqualRosters)
    }

    /// The keepers, if this node is a primary that serves only while they answer.
    fn confirming_keepers(&self) -> impl Iterator<Item = &Node> {
        let roster = self.keepers.agent().roster().filter(|_| self.members.me.owns_slots());
        let ids = roster.into_iter().flat_map(|roster| &roster.keepers);
        ids.filter_map(|id| self.members.get(self.members.key_of(*id)?))
    }

    /// The same, if they also wait for the end of its lease. In no-loss mode its successor does.
    fn own_keepers(&self) -> impl Iterator<Item = &Node> {
        let is_guarded = self.is_guarded();
        self.confirming_keepers().filter(move |_| !is_guarded)
    }

    /// Whether the keepers end this primary's lease before they choose another, so that it need not stop for every candidate.
    pub(in crate::membership) fn is_fenced_by_keepers(&self) -> bool {
        self.own_keepers().next().is_some()
    }

    /// Whether this primary's pings have been without an answer from a majority for a whole lease. It may still hear the keepers.
    pub(in crate::membership) fn lacks_majority(&self) -> bool {
        let answers = |node: &&Node| {
            node.key == self.members.me.key
                || node.ping_sent.is_none_or(|at| self.since(at) <= self.ping_timers().lease())
        };
        self.confirming_keepers().next().is_some()
            && !(flaws::has(Flaw::GuardedPrimaryIgnoresLostMajority) && self.is_guarded())
            && self.confirming_keepers().filter(answers).count() < self.lease_quorum()
    }

    /// Whether the keepers may choose another primary for this node's shard at any moment.
    pub(super) fn has_proposed_successor(&self) -> bool {
        self.own_keepers().any(|node| match node.key == self.members.me.key {
            true => self.keepers.agent().deposes(node.id),
            false => withholds_lease(node) && self.is_in_contact(node),
        })
    }

    /// Releases the lease while this primary writes nothing, and asks for a new one afterwards. Part of every event.
    pub(super) fn review_release(&mut self) {
        let is_released = self.own_keepers().next().is_some()
            && (self.is_paused_for_failover()
                || self.is_resigning()
                || self.is_stepping_down()
                || self.has_proposed_successor());
        let was_released =
            std::mem::replace(&mut self.detection.availability.has_released_lease, is_released);
        if was_released && !is_released {
            self.rejoin_for(DownReason::StoodStill);
        }
    }

    /// Hurries both sides along while a successor waits: a primary repeats its release, and a keeper asks for one.
    pub(in crate::membership) fn tick_lease(&mut self) {
        let is_released = self.detection.availability.has_released_lease;
        let agent = self.keepers.agent();
        let deposed = agent.deposed().filter_map(|id| self.members.get(self.members.key_of(id)?));
        let leased = deposed.filter(|node| !self.has_grant_ended(node));
        let nodes = self.own_keepers().filter(|_| is_released).chain(leased);
        let unasked =
            nodes.filter(|node| node.ping_sent.is_none() && node.key != self.members.me.key);
        for key in unasked.map(|node| node.key).collect::<Vec<_>>() {
            self.send_ping(key, Kind::Ping);
        }
    }

    /// Notes what a heartbeat means for the sender's lease from this node. It comes before the answer to a ping.
    pub(in crate::membership) fn note_grant(
        &mut self,
        link: LinkId,
        key: NodeKey,
        is_ping: bool,
        notice: Option<FailoverNotice>,
    ) {
        let Some(node) = self.members.get(key) else { return };
        let is_released = notice.is_some_and(|it| it.has_released_lease);
        // Only on the link of its pings is a release known to be newer than the last ping that was answered.
        let granted =
            if is_released && node.inbound == Some(link) && !self.detection.deferred.is_replaying {
                None
            } else if is_ping && !is_released && !self.keepers.agent().deposes(node.id) {
                Some(self.now)
            } else {
                return;
            };
        self.members.set_granted(key, granted);
    }

    /// The primaries for which a successor is proposed, and whose lease no longer rests on this node.
    pub(in crate::membership) fn ungranted_primaries(&self) -> Vec<NodeId> {
        let node = |id| self.members.get(self.members.key_of(id)?);
        let deposed = self.keepers.agent().deposed();
        deposed.filter(|id| node(*id).is_none_or(|node| self.has_grant_ended(node))).collect()
    }

    fn has_grant_ended(&self, primary: &Node) -> bool {
        // Redis and Valkey count this node's answers all the same, so waiting would gain nothing.
        let is_other_product = primary.offset.is_some() && !primary.reports(status::PRESENT);
        let is_refused = |at| !primary.is_ok() || self.since(at) > CRASH_MS;
        let has_ended = (primary.hung_up.is_some() || primary.data_received.is_none())
            && primary.inbound.is_none()
            && (primary.refused.is_some_and(is_refused)
                || primary.no_address && primary.is_failed());
        primary.key == self.members.me.key
            || is_other_product
            || has_ended
            || primary.granted.is_none_or(|at| self.since(at) > self.honoured_grant())
            || flaws::has(Flaw::SuccessorIgnoresLease)
    }
}

fn withholds_lease(keeper: &Node) -> bool {
    keeper.failover.is_some_and(|notice| notice.withholds_lease)
}
