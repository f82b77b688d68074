//! Whether this node serves. A primary that was away (it has just started, was cut off with a minority, or stood still) may
//! have been replaced meanwhile without knowing it. So it serves again only when a majority of the primaries with slots, and
//! its own replicas, have answered a ping that was sent after its return.

use larder_base::Slot;
use larder_base::time::Millis;

use super::action::LogLevel;
use super::core::Core;
use super::node::{Node, NodeKey};
use crate::bus::{Body, Kind};
use crate::routing::{ClusterState, DownReason};

/// A replica that does not answer holds its primary's return up for the node timeout, within these bounds.
const WAIT_MS_MIN: i64 = 500;
const WAIT_MS_MAX: i64 = 5000;

/// A primary that hears no majority stops to take writes this part of the node timeout before it would suspect them.
const WRITE_MARGIN: i64 = 10;

/// A primary that started without data waits so long for nodes that have failed.
const FAILED_NODE_MS: i64 = 1000;

#[derive(Clone, Debug)]
pub(super) struct Availability {
    pub state: ClusterState,
    /// Since when this node asks for the others' view, and why.
    rejoining: Option<(Millis, DownReason)>,
    in_minority: bool,
    /// Since when this primary looks for a replica that still has its data.
    lost_data: Option<Millis>,
    /// When it last told the others to replace it.
    resigned: Option<Millis>,
}

impl Availability {
    pub const fn new(now: Millis) -> Availability {
        Availability {
            state: ClusterState::Down(DownReason::Starting),
            rejoining: Some((now, DownReason::Starting)),
            in_minority: false,
            lost_data: None,
            resigned: None,
        }
    }
}

impl Core {
    /// Until when workers may answer writes without this core having been asked again. It ends before the others can have
    /// agreed that this node does not answer, so that there are no two primaries for a slot where all links of this node are cut.
    #[must_use]
    pub fn write_deadline(&self) -> Millis {
        match self.availability.state {
            // What ran before a slot lost its owner was right to run.
            ClusterState::Ok | ClusterState::Down(DownReason::SlotsUncovered) => {}
            ClusterState::Down(_) => return Millis(i64::MIN),
        }
        let standstill = self.now.saturating_add(self.timeout() / 2);
        let voters = self.members.all().filter(|node| node.is_voter() && node.is_ok());
        let mut heard_until: Vec<Millis> = voters
            .map(|node| self.silent_from(node).unwrap_or(Millis::MAX))
            .map(|silent| silent.saturating_add(-self.timeout() / WRITE_MARGIN))
            .collect();
        let last = self.members.quorum() - 1;
        if last >= heard_until.len() {
            return standstill;
        }
        let (_, majority, _) =
            heard_until.select_nth_unstable_by(last, |one, other| other.cmp(one));
        standstill.min(*majority)
    }

    /// Others may be replacing this primary: it asks them before it goes on.
    pub(super) fn doubt_own_role(&mut self) {
        if self.members.me.is_voter() && self.availability.rejoining.is_none() {
            self.rejoin(DownReason::Minority);
        }
    }

    /// Whether most of the primaries with slots do not answer, or did not until a moment ago.
    pub(super) const fn is_cut_off(&self) -> bool {
        self.availability.in_minority || self.availability.rejoining.is_some()
    }

    pub(super) fn is_serving(&self) -> bool {
        self.availability.state == ClusterState::Ok
    }

    /// Sees whether this process itself did not run for a while.
    pub(super) fn notice_standstill(&mut self, last_run: Millis) {
        let gap = self.since(last_run);
        if gap <= self.timeout() / 2 {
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

    /// Asks everybody anew.
    fn rejoin(&mut self, reason: DownReason) {
        self.availability.rejoining = Some((self.now, reason));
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
    pub(super) fn renew_unanswered_links(&mut self) {
        let rejoining = self.availability.rejoining.map(|(since, _)| since);
        let primary = self.members.me.primary();
        let is_late = |asked: Millis| self.since(asked) > self.timeout() / 2;
        if !rejoining.is_some_and(is_late) && !self.following.doubted.is_some_and(is_late) {
            return;
        }
        let unanswered = self.members.others().filter_map(|node| {
            let asked = if primary == Some(node.key) {
                self.following.doubted
            } else {
                rejoining.filter(|_| !node.heard)
            };
            let (asked, id) = (asked?, node.outbound?);
            (is_late(asked) && self.links.get(id)?.created < asked).then_some(id)
        });
        for id in unanswered.collect::<Vec<_>>() {
            self.close_link(id);
        }
    }

    /// Whether enough nodes have answered since the return of this one.
    fn is_confirmed(&self, since: Millis) -> bool {
        let me = &self.members.me;
        let heard = self.members.overview().heard_voters + usize::from(me.is_voter());
        let wait = self.timeout().clamp(WAIT_MS_MIN, WAIT_MS_MAX);
        heard >= self.members.quorum()
            && (self.since(since) > wait || self.members.replicas_of(me.key).all(|node| node.heard))
    }

    /// Whether this primary asks to be replaced itself.
    pub(super) const fn has_lost_data(&self) -> bool {
        self.availability.lost_data.is_some()
    }

    /// Recomputes whether this node serves.
    pub(super) fn update_state(&mut self) {
        let reachable =
            self.members.overview().reachable_voters + usize::from(self.members.me.is_voter());
        let majority = reachable >= self.members.quorum();
        if majority && std::mem::take(&mut self.availability.in_minority) {
            self.rejoin(DownReason::Minority);
        }
        self.availability.in_minority = !majority && self.members.voters() > 0;
        if let Some((since, _)) = self.availability.rejoining
            && (!self.members.me.is_voter() || self.is_confirmed(since))
        {
            self.availability.rejoining = None;
        }
        let others = self.members.overview();
        let assigned = others.slots + self.members.me.slots.len();
        let uncovered = assigned < Slot::COUNT || others.failed_owners > 0;
        let state = match self.availability.rejoining {
            _ if self.availability.lost_data.is_some() => ClusterState::Down(DownReason::LostData),
            _ if self.availability.in_minority => ClusterState::Down(DownReason::Minority),
            Some((_, reason)) => ClusterState::Down(reason),
            None if uncovered && self.settings.require_full_coverage || !majority => {
                ClusterState::Down(DownReason::SlotsUncovered)
            }
            None => ClusterState::Ok,
        };
        let before = std::mem::replace(&mut self.availability.state, state);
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
            ClusterState::Down(DownReason::Minority) => {
                "This node may be in a minority partition; it waits for most primaries to answer"
            }
            ClusterState::Down(DownReason::SlotsUncovered) if assigned > 0 => {
                "At least one hash slot is not served by any available node"
            }
            ClusterState::Down(_) | ClusterState::Ok => return,
        };
        self.log(LogLevel::Warning, format!("The cluster is down. {why}."));
    }

    /// At the start: a primary of slots without any data may have lost it. Its replicas would lose it too if they copied
    /// from here. Which nodes these are may not be in nodes.conf yet.
    pub(super) fn look_for_lost_data(&mut self) {
        if self.members.me.is_voter() && self.data.slots_with_keys.is_empty() {
            self.availability.lost_data = Some(self.now);
        }
    }

    /// Looks for a replica with data, and has the others elect it: they are told that this node has failed, which is true.
    pub(super) fn resign_if_data_is_elsewhere(&mut self) {
        let Some(since) = self.availability.lost_data else { return };
        let me = self.members.me.key;
        let patience = self.timeout().max(1000).saturating_mul(2);
        let waited = self.since(since) > patience;
        let has_data = |node: &Node| node.offset.is_some_and(|offset| offset > 0);
        let somewhere = self.members.replicas_of(me).any(has_data);
        // Nodes that failed before this one started may only need a moment to be reached again.
        let given_up = |node: &Node| !node.is_ok() && self.since(since) > FAILED_NODE_MS;
        let all_told = self.members.others().all(|node| node.offset.is_some() || given_up(node));
        if !self.members.me.is_voter() || (!somewhere && (all_told || waited)) {
            self.availability.lost_data = None;
            self.update_state();
            return;
        }
        let last = self.availability.resigned;
        if !somewhere || last.is_some_and(|at| self.since(at) < self.timeout() / 4) {
            return;
        }
        if last.is_none() {
            let line = "This primary has lost its data. A replica that has it is to take over.";
            self.log(LogLevel::Warning, line.to_owned());
        }
        self.availability.resigned = Some(self.now);
        let to: Vec<NodeKey> = self.members.other_keys();
        let id = self.members.me.id;
        self.broadcast(&to, &Body::Fail(id));
    }
}
