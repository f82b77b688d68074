//! Manual failover: the user tells a replica to take over. In its coordinated form the primary pauses its writes and tells the
//! offset at which it stands; the replica asks for votes when it has everything up to there, so nothing is lost.
//!
//! A replica ignores votes that come too late, but it cannot withdraw a proposal to the keepers. So with keepers the failover, and with it the
//! pause, outlasts its timeout until that proposal is decided.

use larder_base::time::Millis;

use crate::bus::{Body, Kind};
use crate::membership::action::{Action, CommandError, LogLevel};
use crate::membership::core::Core;
use crate::membership::event::FailoverKind;
use crate::membership::node::NodeKey;

/// The pause of the primary lasts so many times longer than the failover may, so that it cannot end too early.
const PAUSE_FACTOR: i64 = 2;
/// The primary waits this much longer than the replica, so that it hears of an election that was won at the last moment.
const NEWS_MS: i64 = 500;

#[derive(Clone, Debug, Default)]
pub(in crate::membership) struct ManualFailover {
    /// When it is given up; `None` while there is none.
    until: Option<Millis>,
    /// On the primary: the replica that asked.
    replica: Option<NodeKey>,
    /// On the primary: when the data plane ends the pause by itself.
    paused_until: Option<Millis>,
    /// On the replica: its request waits for the link to the primary, as just after a start.
    is_unsent: bool,
    /// On the replica: the offset of the paused primary.
    target: Option<u64>,
    /// On the replica: the epoch of that primary.
    term: u64,
    /// On the replica: all data is here, or does not matter.
    ready: bool,
}

/// The handover of a primary that shuts down.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Handover {
    /// The replica that is to take over.
    pub target: Option<NodeKey>,
    /// This primary has reported its own failure.
    pub resigned: bool,
}

impl ManualFailover {
    pub const fn is_running(&self) -> bool {
        self.until.is_some()
    }

    /// On the primary: the replica for which writes are paused.
    pub const fn replica(&self) -> Option<NodeKey> {
        self.replica
    }

    pub const fn paused_until(&self) -> Option<Millis> {
        self.paused_until
    }

    /// On the replica: whether it has the final offset of its primary. A primary that restarts now has forgotten its pause.
    pub const fn relies_on_pause(&self) -> bool {
        self.target.is_some()
    }

    /// Whether the replica may ask for votes though its primary works.
    pub const fn may_elect(&self) -> bool {
        self.until.is_some() && self.ready
    }
}

impl Core {
    pub(in crate::membership) fn manual_failover_ms(&self) -> i64 {
        i64::try_from(self.settings.manual_failover_timeout_ms).unwrap_or(i64::MAX / 4)
    }

    /// CLUSTER FAILOVER on this replica.
    pub(in crate::membership) fn start_manual_failover(
        &mut self,
        kind: FailoverKind,
    ) -> Result<(), CommandError> {
        let error = |text: &str| Err(CommandError(text.to_owned()));
        if !self.members.me.is_replica() {
            return error("You should send CLUSTER FAILOVER to a replica");
        }
        if self.is_guarded() && !self.keepers.agent().is_member() {
            return error(
                "This replica may lack acknowledged writes. Wait until it is in sync, or use CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS",
            );
        }
        let is_forced = kind != FailoverKind::Coordinated && self.has_keepers();
        let kind = if is_forced { FailoverKind::Force } else { kind };
        let Some(primary) = self.members.me.primary().and_then(|key| self.members.get(key)) else {
            return error("I'm a replica but my master is unknown to me");
        };
        let unreachable = primary.is_failed() || primary.outbound.is_none();
        let key = primary.key;
        if kind == FailoverKind::Coordinated && unreachable {
            return error("Master is down or failed, please use CLUSTER FAILOVER FORCE");
        }
        self.end_manual_failover();
        self.election.own = None;
        self.election.manual.until = Some(self.now.saturating_add(self.manual_failover_ms()));
        let line = match kind {
            FailoverKind::Coordinated => "Manual failover user request accepted.",
            FailoverKind::Force => "Forced failover user request accepted.",
            FailoverKind::Takeover | FailoverKind::AcceptLoss => {
                "Taking over the master (user request)."
            }
        };
        self.log(LogLevel::Warning, line.to_owned());
        match kind {
            FailoverKind::Coordinated => {
                self.election.manual.is_unsent = !self.send_to(key, Body::ManualFailover);
            }
            FailoverKind::Force => {
                self.election.manual.ready = true;
                self.pursue_election();
            }
            FailoverKind::Takeover | FailoverKind::AcceptLoss => {
                self.bump_epoch();
                self.replace_primary();
            }
        }
        Ok(())
    }

    /// A node has answered on its outbound link, which may be the one that a request has waited for.
    pub(in crate::membership) fn send_waiting_request(&mut self, node: NodeKey) {
        if self.election.manual.is_unsent && self.members.me.primary() == Some(node) {
            self.election.manual.is_unsent = !self.send_to(node, Body::ManualFailover);
        }
    }

    /// A replica asks this primary to pause.
    pub(in crate::membership) fn pause_for_failover(&mut self, replica: NodeKey) {
        let node = self.members.get(replica);
        let Some(id) =
            node.filter(|node| node.primary() == Some(self.members.me.key)).map(|n| n.id)
        else {
            return;
        };
        // A pause that is in force goes on without a gap, because the offset that it has reported must stay final.
        self.slots.revoke_exports();
        self.election.manual.replica = Some(replica);
        self.pause_for(self.manual_failover_ms());
        self.log(LogLevel::Warning, format!("Manual failover requested by replica {id}."));
    }

    /// Keeps writes paused for at least so many milliseconds, and then for as long as the news of a result may take.
    fn pause_for(&mut self, ms: i64) {
        let timeout = self.manual_failover_ms();
        let until = self.now.saturating_add(ms.saturating_add(NEWS_MS.min(timeout / 2)));
        self.election.manual.until = self.election.manual.until.max(Some(until));
        let until = self.now.saturating_add(timeout.saturating_mul(PAUSE_FACTOR));
        self.election.manual.paused_until = Some(until);
        self.push(Action::PauseWrites { until });
    }

    /// A node reports that it no longer relies on a pause. It may have won, and the roster that says so may be on the other link.
    pub(in crate::membership) fn pause_released(&mut self, node: NodeKey) {
        if self.election.manual.replica == Some(node) && self.has_keepers() {
            self.pause_for(0);
        }
    }

    /// Whether the keepers may still be deciding for this primary's replica. That replica sends nothing while it saves.
    fn awaits_decision(&self) -> bool {
        let replica = self.election.manual.replica.and_then(|key| self.members.get(key));
        let heard = replica.filter(|node| node.relies_on_pause).and_then(|node| node.data_received);
        self.has_keepers() && heard.is_some_and(|at| self.since(at) <= self.manual_failover_ms())
    }

    /// Whether the offset in this node's messages is final.
    pub(in crate::membership) fn is_paused_for_failover(&self) -> bool {
        self.election.manual.replica.is_some()
            && self.data.writes_paused
            && !self.is_releasing_slots()
    }

    /// The data plane reported: the pause took effect, or the stream was applied up to the target.
    pub(in crate::membership) fn manual_failover_reported(&mut self) {
        if self.is_paused_for_failover()
            && let Some(replica) = self.election.manual.replica
        {
            self.send_ping(replica, Kind::Ping);
        }
        let complete = self.election.manual.target.is_some_and(|target| self.data.offset >= target);
        if complete && !self.election.manual.ready {
            self.election.manual.ready = true;
            let line =
                "All master replication stream processed, manual failover can start.".to_owned();
            self.log(LogLevel::Warning, line);
            self.pursue_election();
        }
    }

    /// The primary says that it is paused at this offset.
    pub(in crate::membership) fn primary_paused(&mut self, sender: NodeKey, offset: u64) {
        let waits = self.election.manual.until.is_some() && self.election.manual.target.is_none();
        if self.members.me.primary() != Some(sender) || !waits {
            return;
        }
        self.election.manual.target = Some(offset);
        self.election.manual.term = self.members.get(sender).map_or(0, |node| node.config_epoch);
        let line =
            format!("Received replication offset for paused master manual failover: {offset}");
        self.log(LogLevel::Warning, line);
        self.push(Action::AwaitOffset(offset));
        self.manual_failover_reported();
    }

    /// Gives up a manual failover that takes too long. This precedes every event: a replica that was paused must not count
    /// the votes that wait in its sockets, because its primary accepts writes again.
    pub(in crate::membership) fn expire_manual_failover(&mut self) {
        let is_proposing = self.election.manual.ready && self.keepers.agent().is_proposing();
        if self.election.manual.until.is_none_or(|until| self.now <= until) || is_proposing {
            return;
        }
        if self.awaits_decision() {
            self.pause_for(0);
        } else {
            self.log(LogLevel::Warning, "Manual failover timed out.".to_owned());
            self.end_manual_failover();
        }
    }

    /// Keeps the replica informed during a manual failover.
    pub(in crate::membership) fn tick_manual_failover(&mut self) {
        if let Some(replica) = self.election.manual.replica {
            self.send_ping(replica, Kind::Ping);
        }
    }

    /// This replica has become the primary. It has all writes only if its predecessor had paused for it.
    pub(in crate::membership) fn note_succession(&mut self) {
        let manual = &self.election.manual;
        let is_complete = manual.target.is_some() && manual.ready;
        self.election.inherited_term = is_complete.then_some(manual.term);
    }

    /// Ends a manual failover, whether or not it has succeeded.
    pub(in crate::membership) fn end_manual_failover(&mut self) {
        if self.election.manual.replica.is_some() {
            self.push(Action::ResumeWrites);
        }
        self.election.manual = ManualFailover::default();
    }
}
