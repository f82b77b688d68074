//! A primary that shuts down first hands its slots to a replica. Everything goes over the bus, so the handover needs neither a
//! password nor the replica's client port.
//!
//! A replica of this version is asked to start a manual failover. Other kinds know no such request: the primary pauses writes,
//! waits until the replica has all of them, and then reports its own failure.

use larder_base::time::Millis;

use super::manual_failover::Handover;
use crate::bus::{Body, Kind, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::{Event, FailoverKind, ShutdownStep};
use crate::membership::node::{Node, NodeKey};
use crate::node_id::NodeId;

/// Why a planned failover does not begin. The text is the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SwitchRefusal {
    /// One is under way.
    #[error("INPROG Failover already in progress")]
    InProgress,
    /// No replica is in sync and may be promoted.
    #[error("NOGOODSLAVE No suitable replica to promote")]
    NoReplica,
    /// This node cannot start it.
    #[error("ERR This node cannot take over. Send SENTINEL FAILOVER to the node of the primary")]
    WrongNode,
}

impl Core {
    /// Whether a handover is in progress. It ends when a replica has taken over, or when none can.
    #[must_use]
    pub const fn is_handing_over(&self) -> bool {
        self.election.handover.is_some()
    }

    /// Begins a planned failover of `primary`, which is this node or the one that it replicates.
    ///
    /// # Errors
    /// Why nothing has begun.
    pub fn switch_over(&mut self, now: Millis, primary: NodeId) -> Result<(), SwitchRefusal> {
        self.handle(now, Event::Tick);
        if self.election.manual.is_running() || self.election.own.is_some() {
            return Err(SwitchRefusal::InProgress);
        }
        if primary == self.my_id() {
            let successor = self.choose_successor(None).filter(|it| self.is_in_sync(it));
            let key = successor.ok_or(SwitchRefusal::NoReplica)?.key;
            self.send_to(key, Body::ManualFailover);
        } else {
            let is_fit = self.followed_node().is_some_and(|node| node.id == primary)
                && self.is_in_sync(&self.members.me)
                && self.abstention().is_none();
            if !is_fit || self.start_manual_failover(FailoverKind::Coordinated).is_err() {
                return Err(SwitchRefusal::WrongNode);
            }
        }
        self.settle();
        Ok(())
    }

    pub(in crate::membership) fn shutdown_step(&mut self, step: ShutdownStep) {
        self.election.is_ending = step != ShutdownStep::Aborted;
        self.election.handover = None;
        if let Some(primary) = self.members.me.primary() {
            if self.election.is_ending {
                self.end_manual_failover();
            }
            // The primary may be shutting down too, and must not wait for this replica.
            self.send_ping(primary, Kind::Ping);
        } else if step == ShutdownStep::HandOver && self.is_serving() {
            self.election.handover = Some(Handover::default());
            self.pursue_handover();
        }
    }

    pub(in crate::membership) fn pursue_handover(&mut self) {
        let Some(handover) = self.election.handover.take().filter(|_| self.members.me.owns_slots())
        else {
            return;
        };
        let Some(target) = self.choose_successor(handover.target) else {
            let line = "No replica can take over before this node shuts down: none that may fail over is running, or most \
                        primaries are gone.";
            self.log(LogLevel::Warning, line.to_owned());
            return;
        };
        let (key, title) = (target.key, target.title());
        let takes_requests = target.reports(status::PRESENT);
        let has_all = target.offset.is_some_and(|offset| offset >= self.data.offset);
        if handover.target != Some(key) {
            let line =
                format!("Asking the replica {title} to take over before this node shuts down.");
            self.log(LogLevel::Notice, line);
        }
        self.election.handover = Some(Handover { target: Some(key), ..handover });
        if self.election.manual.replica() != Some(key) {
            if takes_requests {
                self.send_to(key, Body::ManualFailover);
            } else {
                self.pause_for_failover(key);
            }
        } else if !takes_requests && has_all && self.is_paused_for_failover() {
            self.election.handover = Some(Handover { target: Some(key), resigned: true });
            // At every tick, because a voter whose link is not established yet misses the message.
            self.broadcast_fail(self.members.me.id);
        }
    }

    /// The replica to hand over to: the one that was asked already, or else the one that is furthest.
    fn choose_successor(&self, asked: Option<NodeKey>) -> Option<&Node> {
        let is_running = |node: &&Node| node.is_ok() && self.is_linked(node);
        let voters = self.members.others().filter(|node| node.is_voter()).filter(is_running);
        if voters.count() + usize::from(self.members.me.is_voter()) < self.members.quorum() {
            return None;
        }
        let may_lead = |node: &&Node| !self.is_guarded() || node.reports(status::ELIGIBLE);
        let replicas =
            self.members.replicas_of(self.members.me.key).filter(is_running).filter(may_lead);
        let willing = replicas.filter(|node| self.fitness(node).is_willing);
        willing.max_by_key(|node| (Some(node.key) == asked, self.fitness(node), node.offset))
    }

    /// The primary of this replica asks it to take over.
    pub(in crate::membership) fn handover_requested(&mut self) {
        if self.settings.replica_no_failover
            || self.election.is_ending
            || self.election.manual.is_running()
        {
            return;
        }
        let line = match self.start_manual_failover(FailoverKind::Coordinated) {
            Ok(()) => "The primary asks to be replaced. This replica takes over.".to_owned(),
            Err(error) => {
                format!("The primary asks to be replaced. This replica cannot take over: {error}")
            }
        };
        self.log(LogLevel::Notice, line);
    }
}
