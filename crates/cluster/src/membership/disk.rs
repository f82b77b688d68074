//! A primary whose disk hangs, fails or is full hands its slots to a replica whose disk works.
//!
//! The handover is a coordinated failover, so no acknowledged write is lost. This node cannot
//! save a vote. So the other voters must be a majority without it, and it
//! stops serving before the election, whose result it may never learn. If it restarts from its
//! outdated files, it asks the majority before it serves, like any primary.

use super::action::{Action, LogLevel};
use super::core::Core;
use super::node::Node;
use crate::bus::{Body, status};

/// A shorter fault is waited out, whatever the node timeout.
const FAULT_MS_MIN: i64 = 2000;
/// Workers of job queues get this long to record and acknowledge the jobs that they have taken, because the handover
/// closes their connections. Celery loses or repeats a job if one of those writes fails.
const DRAIN_MS: i64 = 400;
/// A disk counts as working so many node timeouts after its last fault, so that roles do not flap.
const PROBATION_TIMEOUTS: i64 = 10;

const FAULTY_TICKS_MIN: u32 = 4;

fn disk_works(node: &Node) -> Option<bool> {
    node.services?.disk_works
}

impl Core {
    pub(super) fn has_reliable_disk(&self) -> bool {
        let is_over = |at| self.since(at) > self.timeout() * PROBATION_TIMEOUTS;
        !self.data.cannot_save && self.disk.faulty_at.is_none_or(is_over)
    }

    pub(super) fn has_bad_disk(&self) -> bool {
        self.data.cannot_save || self.disk.faulty_ticks >= FAULTY_TICKS_MIN
    }

    /// A vote must be saved before it is sent, and this node would stand still until then.
    pub(super) fn may_vote(&self) -> bool {
        !self.data.cannot_save && !self.is_stepping_aside()
    }

    /// Whether a replica may win an election at any moment, without this node hearing of it.
    pub(super) fn is_stepping_aside(&self) -> bool {
        self.manual.replica().is_some() && self.disk.asked_at.is_some()
    }

    pub(super) fn tick_disk(&mut self) {
        // After a pause of the process, a call to the disk seems to hang until its thread runs again.
        self.disk.faulty_ticks =
            self.data.disk_fault_ms.map_or(0, |_| self.disk.faulty_ticks.saturating_add(1));
        if self.disk.faulty_ticks >= FAULTY_TICKS_MIN {
            self.disk.faulty_at = Some(self.now);
        }
        // After an attempt that has timed out, reads are served for a while.
        let pause = self.manual_failover_ms().saturating_mul(3);
        if self.manual.is_running() || self.disk.asked_at.is_some_and(|at| self.since(at) < pause) {
            return;
        }
        self.disk.asked_at = None;
        let due_ms = (self.timeout() * 2 / 3).max(FAULT_MS_MIN);
        let is_near = self.data.disk_fault_ms >= Some(due_ms - DRAIN_MS);
        if !is_near || !self.members.me.owns_slots() || self.is_cut_off() || self.ending {
            return;
        }
        let Some((key, title)) = self.healthier_replica().map(|it| (it.key, it.title())) else {
            return;
        };
        self.push(Action::Drain { until: self.now.saturating_add(DRAIN_MS) });
        if self.data.disk_fault_ms < Some(due_ms) {
            return;
        }
        self.disk.asked_at = Some(self.now);
        let line = format!(
            "The disk of this primary hangs, fails or is full. Asking the replica {title} to take over."
        );
        self.log(LogLevel::Warning, line);
        self.send_to(key, Body::ManualFailover);
    }

    fn healthier_replica(&self) -> Option<&Node> {
        let is_running = |node: &&Node| node.is_ok() && self.is_linked(node);
        let voters =
            self.members.others().filter(|it| it.is_voter() && disk_works(it) != Some(false));
        if voters.filter(is_running).count() < self.members.quorum() {
            return None;
        }
        let replicas = self.members.replicas_of(self.members.me.key).filter(is_running);
        replicas
            .filter(|it| {
                disk_works(it) == Some(true) && self.is_in_sync(it) && it.reports(status::ELIGIBLE)
            })
            .max_by_key(|it| it.offset)
    }
}
