//! A node that sends heartbeats, but serves nobody: its requests do not complete, or nobody can call it.
//!
//! Such a replica abstains. Such a primary *steps down* if a replica can replace it: it stops acknowledging, releases its lease,
//! and reports that it lacks a majority, for which the others treat it as failed. It cannot hand over, because that needs its
//! workers and its replication links. Without a successor it serves on as well as it can.

use std::collections::BTreeMap;

use larder_base::time::Millis;

use crate::bus::status;
use crate::membership::TICK_MS;
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::{LinkId, Stall, StallCause};
use crate::membership::node::{Node, NodeKey};
use crate::routing::DownReason;

/// A replica acknowledges once a second, so its link counts as working for at least this long.
const LINK_SILENCE_MS_MIN: i64 = 2500;
/// A script that stalls a new primary within this time is taken for the one that stalled its predecessor.
const SCRIPT_RELAPSE_MS: i64 = 600_000;
/// The notice has two bits for the count.
const STALLS_MAX: u8 = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Responsiveness {
    /// Only a tick changes it, so the workers are fenced before any message reports it.
    is_stepping_down: bool,
    /// What this primary announces while it steps down: see `FailoverNotice::stalls`.
    announced_stalls: u8,
    /// The count that its predecessor announced, and when this node was last a replica.
    inherited: Option<(u8, Millis)>,
    /// When each replica of this primary was last seen in sync.
    in_sync_at: BTreeMap<NodeKey, Millis>,
    /// The keepers whose pings to this node get no answer, and since when.
    unanswered: BTreeMap<NodeKey, Millis>,
}

impl Core {
    /// Whether this primary acknowledges nothing, so that a replica replaces it.
    pub(in crate::membership) const fn is_stepping_down(&self) -> bool {
        self.detection.responsiveness.is_stepping_down
    }

    pub(in crate::membership) const fn announced_stalls(&self) -> u8 {
        self.detection.responsiveness.announced_stalls
    }

    /// Whether this node has replaced a stalled primary less than a node timeout ago.
    #[must_use]
    pub fn has_just_succeeded_a_stall(&self) -> bool {
        let is_recent = |(stalls, promoted)| stalls > 0 && self.since(promoted) < self.timeout();
        self.members.me.owns_slots()
            && self.detection.responsiveness.inherited.is_some_and(is_recent)
    }

    /// Whether this replica could serve nobody after a promotion.
    pub(in crate::membership) fn is_unresponsive(&self) -> bool {
        self.has_keepers()
            && (self.data.stall.is_some_and(|it| it.lasted_ms >= self.timeout())
                || self.uncalled_since().is_some())
    }

    /// Whether a majority of the keepers has had no answer from this node for a node timeout, and no replica has a working link.
    #[must_use]
    pub fn is_uncallable(&self) -> bool {
        let is_working = |heard| self.since(heard) < self.timeout().max(LINK_SILENCE_MS_MIN);
        self.uncalled_since().is_some() && !self.data.replica_heard.is_some_and(is_working)
    }

    fn uncalled_since(&self) -> Option<Millis> {
        let is_witness = |key| self.members.get(key).is_some_and(|it| it.is_voter() && it.is_ok());
        let reports = self.detection.responsiveness.unanswered.iter();
        let mut moments: Vec<Millis> =
            reports.filter(|(key, _)| is_witness(**key)).map(|(_, since)| *since).collect();
        moments.sort_unstable();
        let majority = moments.get(self.lease_quorum() - 1).copied();
        majority.filter(|since| self.has_keepers() && self.since(*since) >= self.timeout())
    }

    /// For how long a node has not answered this one, once that is unusual.
    pub(super) fn unanswered_ms(&self, node: &Node) -> u64 {
        // The answer may be among the messages that wait for a save.
        let is_reading = self.detection.deferred.bytes == 0;
        let late = node.ping_sent.filter(|at| is_reading && self.since(*at) >= self.timeout() / 2);
        let Some(asked) = late.filter(|_| self.has_keepers()) else { return 0 };
        let before_ping = node.pong_received.map_or(0, |at| asked.since(at));
        (self.since(asked) + before_ping.clamp(0, self.timers().ping())).unsigned_abs()
    }

    /// Takes that figure from a member's heartbeat. One that arrives on the member's own link shows that it can call this node.
    pub(in crate::membership) fn note_unanswered(&mut self, link: LinkId, key: NodeKey, ms: u64) {
        let reports = &mut self.detection.responsiveness.unanswered;
        match i64::try_from(ms) {
            Ok(ms @ 1..) if matches!(link, LinkId::Outbound(_)) => {
                reports.insert(key, self.now.saturating_add(-ms));
            }
            _ => _ = reports.remove(&key),
        }
    }

    pub(in crate::membership) fn tick_responsiveness(&mut self) {
        if let Some(primary) = self.followed_node() {
            let stalls = primary.failover.map_or(0, |it| it.stalls);
            self.detection.responsiveness.inherited = Some((stalls, self.now));
        }
        self.note_replicas_in_sync();
        let stall = self.data.stall.filter(|it| it.lasted_ms >= self.patience_with(it));
        let began = match stall {
            Some(stall) => Some(self.now.saturating_add(-stall.age_ms)),
            None => self.uncalled_since().filter(|_| self.is_uncallable()),
        };
        let steps_down = began.is_some_and(|began| self.can_be_replaced(began));
        let stalls = stall.filter(|_| steps_down).map_or(0, |it| self.earlier_stalls(&it) + 1);
        let own = &mut self.detection.responsiveness;
        own.announced_stalls = stalls.min(STALLS_MAX);
        if std::mem::replace(&mut own.is_stepping_down, steps_down) == steps_down {
            return;
        }
        if !steps_down {
            return self.rejoin_for(DownReason::StoodStill);
        }
        let fault = match stall.map(|it| it.cause) {
            Some(StallCause::Worker) => "A worker of this primary does not answer",
            Some(StallCause::Script) => "A script that has written keeps other clients waiting",
            None => "Neither the keepers nor a replica can call this primary",
        };
        self.log(
            LogLevel::Warning,
            format!("{fault}. It stops serving, and a replica takes over."),
        );
    }

    fn note_replicas_in_sync(&mut self) {
        let mut before = std::mem::take(&mut self.detection.responsiveness.in_sync_at);
        let last = |node: &Node| match node.is_ok() && self.is_in_sync(node) {
            true => Some((node.key, self.now)),
            false => before.remove_entry(&node.key),
        };
        if self.has_keepers() {
            let replicas = self.members.replicas_of(self.members.me.key);
            self.detection.responsiveness.in_sync_at = replicas.filter_map(last).collect();
        }
    }

    /// Whether a failover would help against a fault that began then. This node does not count as a voter, because a stuck worker
    /// keeps its bus from going on after the demotion.
    fn can_be_replaced(&self, began: Millis) -> bool {
        let began = began.saturating_add(-2 * TICK_MS.cast_signed());
        let is_successor = |node: &Node| {
            node.is_ok()
                && node.reports(status::PRESENT)
                && node.may_stand()
                && self.detection.responsiveness.in_sync_at.get(&node.key) >= Some(&began)
        };
        self.members.me.owns_slots()
            && self.members.replicas_of(self.members.me.key).any(is_successor)
            && self.other_votes() >= self.lease_quorum()
    }

    /// How many primaries in a row a stall has replaced just before this one began.
    fn earlier_stalls(&self, stall: &Stall) -> u8 {
        let window = match stall.cause {
            StallCause::Worker => self.timers().probation(),
            StallCause::Script => SCRIPT_RELAPSE_MS,
        };
        let is_relapse =
            |(_, promoted): &(u8, Millis)| self.since(*promoted) - stall.age_ms < window;
        self.detection.responsiveness.inherited.filter(is_relapse).map_or(0, |(count, _)| count)
    }

    fn patience_with(&self, stall: &Stall) -> i64 {
        self.timers().stall(self.earlier_stalls(stall))
    }
}
