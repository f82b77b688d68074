//! A primary whose disk hangs, fails or is full hands its slots to a replica whose disk works.
//!
//! The handover is a coordinated failover, so no acknowledged write is lost. This node may be unable to
//! save a vote. So the other voters must normally be a majority without it, and it
//! stops serving before the election, whose result it may never learn. If it restarts from its
//! outdated files, it asks the majority before it serves, like any primary.

use crate::bus::{Body, status};
use crate::membership::action::{Action, LogLevel};
use crate::membership::core::Core;
use crate::membership::node::Node;

/// Workers of job queues get this long to record and acknowledge the jobs that they have taken, because the handover
/// closes their connections. Celery loses or repeats a job if one of those writes fails.
const DRAIN_MS: i64 = 400;

const FAULTY_TICKS_MIN: u32 = 4;

fn can_vote(node: &Node) -> bool {
    node.failover.is_none_or(|notice| notice.can_vote)
}

impl Core {
    pub(in crate::membership) fn has_reliable_disk(&self) -> bool {
        let is_over = |at| self.since(at) > self.timers().probation();
        !self.has_bad_disk() && self.election.disk.faulty_at.is_none_or(is_over)
    }

    pub(in crate::membership) fn has_bad_disk(&self) -> bool {
        self.data.cannot_save
            || self.data.is_disk_full
            || self.election.disk.faulty_ticks >= FAULTY_TICKS_MIN
    }

    /// A vote must be saved before it is sent, and this node would stand still until then.
    pub(in crate::membership) fn may_vote(&self) -> bool {
        !self.data.cannot_save && (!self.is_stepping_aside() || self.is_own_vote_needed())
    }

    /// A full disk can save a vote, because its room is allocated in advance. Some file systems cannot keep that promise, so a primary
    /// that steps aside votes only if the others are too few.
    fn is_own_vote_needed(&self) -> bool {
        self.data.is_disk_full
            && !self.data.cannot_save
            && self.members.me.keeper == Some(true)
            && self.other_votes() + 1 == self.lease_quorum()
    }

    /// The other voters that run, and can save a vote.
    pub(in crate::membership) fn other_votes(&self) -> usize {
        let voters = self.members.others().filter(|it| it.is_voter() && can_vote(it));
        voters.filter(|node| node.is_ok() && self.is_linked(node)).count()
    }

    /// Whether a replica may win an election at any moment, without this node hearing of it.
    pub(in crate::membership) fn is_stepping_aside(&self) -> bool {
        self.election.manual.replica().is_some() && self.has_asked_for_handover()
    }

    /// Whether this node has recently asked a replica to take over because of its disk.
    pub(in crate::membership) fn has_asked_for_handover(&self) -> bool {
        self.election.disk.asked_at.is_some()
    }

    pub(in crate::membership) fn tick_disk(&mut self) {
        // After a pause of the process, a call to the disk seems to hang until its thread runs again.
        self.election.disk.faulty_ticks = self
            .data
            .disk_fault_ms
            .map_or(0, |_| self.election.disk.faulty_ticks.saturating_add(1));
        if self.election.disk.faulty_ticks >= FAULTY_TICKS_MIN {
            self.election.disk.faulty_at = Some(self.now);
        }
        // After an attempt that has timed out, reads are served for a while.
        let pause = self.manual_failover_ms().saturating_mul(3);
        if self.election.manual.is_running()
            || self.election.disk.asked_at.is_some_and(|at| self.since(at) < pause)
        {
            return;
        }
        self.election.disk.asked_at = None;
        let due_ms = self.timers().disk_fault();
        let is_near = self.data.disk_fault_ms >= Some(due_ms - DRAIN_MS);
        if !is_near || !self.members.me.owns_slots() || self.is_cut_off() || self.election.is_ending
        {
            return;
        }
        let Some((key, title)) = self.healthier_replica().map(|it| (it.key, it.title())) else {
            return;
        };
        self.push(Action::Drain { until: self.now.saturating_add(DRAIN_MS) });
        if self.data.disk_fault_ms < Some(due_ms) {
            return;
        }
        self.election.disk.asked_at = Some(self.now);
        let line = format!(
            "The disk of this primary hangs, fails or is full. Asking the replica {title} to take over."
        );
        self.log(LogLevel::Warning, line);
        self.send_to(key, Body::ManualFailover);
    }

    fn healthier_replica(&self) -> Option<&Node> {
        let is_running = |node: &&Node| node.is_ok() && self.is_linked(node);
        if self.other_votes() < self.lease_quorum() && !self.is_own_vote_needed() {
            return None;
        }
        let is_better_off = |node: &&Node| {
            let fitness = self.fitness(node);
            fitness.is_in_sync
                && fitness.has_reliable_files == Some(true)
                && node.reports(status::ELIGIBLE)
        };
        let replicas = self.members.replicas_of(self.members.me.key).filter(is_running);
        replicas.filter(is_better_off).max_by_key(|it| it.offset)
    }
}
