//! A primary that has restarted may have lost writes that a replica still has: its files are older, or gone. So it serves neither
//! clients nor replicas until its replicas have reported their offsets. If one of them is ahead, the primary resigns: it reports its
//! own failure, and that replica is elected.

use super::{Recovery, RecoveryStage};
use crate::bus::{Body, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::DataReport;
use crate::membership::node::Node;
use crate::replication::{Era, Fork, Offset, Position, PrimaryDescription, ReplicationId, Version};
use crate::roster::Mode;
use crate::roster::flaws::{self, Flaw};
use crate::routing::DownReason;

/// A replica of another kind does not report whether it will stand for election. It gets so many node timeouts to do so.
const RESIGNATION_TIMEOUTS: i64 = 5;

/// Why a node does not let a replica sync now. The text is the error reply; replicas of every kind retry after these codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// The node has restarted, and a replica may have more data.
    #[error("LOADING This node has restarted and is checking whether a replica has newer data")]
    Recovering,
    /// The node is a replica itself.
    #[error("NOMASTERLINK This node is not a primary")]
    NotPrimary,
}

impl Core {
    /// At the start: a primary with slots begins to check.
    pub(in crate::membership) fn begin_recovery(&mut self) {
        let me = &self.members.me;
        if !me.owns_slots() || self.is_guarded() {
            return;
        }
        let keys = &self.data.slots_with_keys;
        let empty = !keys.intersects(&me.slots);
        // A file with keys of other slots only is from another shard, and so is its offset.
        let loaded = self.data.loaded.filter(|_| keys.is_empty() || !empty);
        let shard = me.about.shard_id;
        let version = loaded.zip(shard).and_then(|(loaded, shard)| {
            Some(Version { era: Era::of(loaded.id, shard)?, offset: loaded.offset.0 })
        });
        self.check_copy(loaded.map_or(0, |position| position.offset.0), version);
    }

    /// Begins to compare this primary's copy with the others.
    pub(in crate::membership) fn check_copy(&mut self, offset: u64, version: Option<Version>) {
        self.output.named_for = None;
        self.restart.recovery = Some(Recovery {
            offset,
            version: version.filter(|it| it.offset > 0),
            empty: !self.data.slots_with_keys.intersects(&self.members.me.slots),
            started: self.now,
            stage: RecoveryStage::Checking,
            trusts_other_kinds: true,
        });
    }

    /// Whether this node has restarted as a primary and does not know yet that it has the best data of its shard. A replica
    /// that synced from it now could lose its own.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovery_offset().is_some()
    }

    /// The offset that a recovering primary reports. Its present one is higher if keys have expired since the start.
    pub(super) fn recovery_offset(&self) -> Option<u64> {
        Some(self.unfinished_recovery()?.offset)
    }

    fn unfinished_recovery(&self) -> Option<Recovery> {
        self.restart.recovery.filter(|recovery| recovery.stage != RecoveryStage::Done)
    }

    /// Whether this primary is about to write under an ID that it has loaded or drawn at its start. In no-loss mode, nodes.conf
    /// must name every ID before the AOF does, and members need no order.
    pub(in crate::membership) fn must_name_history(&self) -> bool {
        let me = &self.members.me;
        me.is_primary()
            && self.output.named_for != me.about.shard_id
            && !self.is_recovering()
            && self.keepers.agent().roster().is_none_or(|roster| roster.mode != Mode::NoLoss)
    }

    /// The ID for a new history of this primary. It gets a later era only once this node knows that it has the best copy.
    pub(in crate::membership) fn next_history(&mut self) -> Option<ReplicationId> {
        let me = &self.members.me;
        let shard = me.about.shard_id?;
        if self.is_recovering() {
            return self.own_era()?.name(shard, &mut self.rng);
        }
        let members = self.members.others().filter(|node| node.about.shard_id == Some(shard));
        let eras = members.filter_map(|node| Some(node.failover?.version?.era));
        let era = Era::after(eras.chain(self.own_era()).max(), me.config_epoch, &mut self.rng);
        self.output.named_for = Some(shard);
        era.name(shard, &mut self.rng)
    }

    /// Whether this primary asks to be replaced.
    pub(in crate::membership) fn is_resigning(&self) -> bool {
        let stage = self.restart.recovery.map(|recovery| recovery.stage);
        matches!(stage, Some(RecoveryStage::Resigning { reported: Some(_), .. }))
            || self.election.has_resigned_for_shutdown()
    }

    /// Whether the data here is known to be worthless, so that not even `cluster-allow-reads-when-down` serves it.
    pub(in crate::membership) fn has_lost_data(&self) -> bool {
        self.restart.recovery.is_some_and(|recovery| match recovery.stage {
            RecoveryStage::Checking => recovery.empty,
            RecoveryStage::Resigning { .. } => true,
            RecoveryStage::Done => false,
        })
    }

    /// The reply to `REPLCONF larder-node`. Send an [`Event::Data`](crate::membership::Event::Data) first.
    ///
    /// # Errors
    /// The error reply.
    pub fn describe_primary(&self) -> Result<PrimaryDescription, NotReady> {
        if self.members.me.is_replica() {
            return Err(NotReady::NotPrimary);
        }
        // A replica that already knows that no-loss mode is off comes without credentials. This node compares its copy once it
        // knows that too, and would wait for ever for such a replica to stop replicating.
        let has_no_term = self.is_guarded()
            && self.keepers.agent().orders().term == 0
            && !flaws::has(Flaw::PrimaryWithoutTermFeedsReplicas);
        let history = self.data.history.filter(|_| !self.is_recovering() && !has_no_term);
        let fork = |ended: &Position| {
            let era = Era::of(ended.id, self.members.me.about.shard_id?)?;
            Some(Fork { era, offset: ended.offset.0 })
        };
        Ok(PrimaryDescription {
            node: self.members.me.id,
            history: history.ok_or(NotReady::Recovering)?,
            restarted_at: self.restart.recovery.map(|recovery| Offset(recovery.offset)),
            forks: self.data.ancestors.iter().filter_map(fork).collect(),
        })
    }

    /// A primary that changes its replication ID while it runs, for example when the backlog is freed, has lost nothing. Its
    /// replicas no longer recognise the ID, and must not conclude that they are ahead.
    pub(in crate::membership) fn history_reported(&mut self, before: &DataReport) {
        let is_continued = self.data.ancestors.first().is_some_and(|it| it.offset.0 > 0);
        if self.data.history != before.history
            && !is_continued
            && let Some(recovery) = &mut self.restart.recovery
            && recovery.stage == RecoveryStage::Done
        {
            recovery.offset = recovery.offset.max(self.data.offset);
        }
    }

    /// Whether this replica has more data than this primary started with, and can be expected to take over.
    fn is_successor(&self, node: &Node, recovery: &Recovery) -> bool {
        let is_able = match node.reports(status::PRESENT) {
            true => !node.reports(status::ENDING),
            false => recovery.trusts_other_kinds,
        };
        let has_more = match self.version_of(node).zip(recovery.version) {
            Some((theirs, loaded)) => theirs > loaded,
            None => node.offset.is_some_and(|offset| offset > recovery.offset),
        };
        is_able && node.is_ok() && !node.no_failover && has_more
    }

    /// Goes on with the recovery after any event.
    pub(in crate::membership) fn review_recovery(&mut self) {
        if !self.members.me.owns_slots() {
            self.restart.recovery = None;
        }
        let Some(recovery) = self.restart.recovery else { return };
        let successors = || self.other_copies().filter(|node| self.is_successor(node, &recovery));
        match recovery.stage {
            RecoveryStage::Checking if successors().any(|node| node.answered.is_some()) => {
                self.resign();
            }
            RecoveryStage::Checking if !self.is_cut_off() => self.enter_stage(RecoveryStage::Done),
            RecoveryStage::Resigning { .. } if self.data.written => {
                self.enter_stage(RecoveryStage::Done);
            }
            RecoveryStage::Resigning { .. } if successors().next().is_none() => {
                let line = "No replica with newer data takes over. This primary will serve the data that it has.";
                self.log(LogLevel::Warning, line.to_owned());
                self.enter_stage(RecoveryStage::Checking);
                self.rejoin(DownReason::Starting);
            }
            RecoveryStage::Checking | RecoveryStage::Resigning { .. } | RecoveryStage::Done => {}
        }
    }

    /// Whether a replica that came too late for the check, and reports that it is ahead, can take over without the loss of a write.
    pub(in crate::membership) fn yields_to(&self, replica: &Node) -> bool {
        self.restart.recovery.is_some_and(|recovery| {
            recovery.stage == RecoveryStage::Done
                && !self.data.written
                && self.is_successor(replica, &recovery)
        })
    }

    /// Stops serving. The failure is reported by a later tick, whose data report shows whether a write slipped in before.
    pub(in crate::membership) fn resign(&mut self) {
        let line = "This primary has restarted with less data than a replica has. That replica is to take over.";
        self.log(LogLevel::Warning, line.to_owned());
        self.enter_stage(RecoveryStage::Resigning { since: self.now, reported: None });
    }

    fn enter_stage(&mut self, stage: RecoveryStage) {
        if let Some(recovery) = &mut self.restart.recovery {
            recovery.stage = stage;
        }
    }

    /// Repeats the report of this node's own failure until a replica has taken over.
    pub(in crate::membership) fn tick_recovery(&mut self) {
        let Some(mut recovery) = self.restart.recovery else { return };
        let RecoveryStage::Resigning { since, reported } = &mut recovery.stage else { return };
        if self.is_in_minority() {
            // No election can succeed meanwhile.
            *since = self.now;
        }
        if self.since(*since) > self.timeout().max(1000) * RESIGNATION_TIMEOUTS {
            recovery.trusts_other_kinds = false;
        }
        let is_due = reported.is_none_or(|at| self.since(at) >= self.timeout() / 4);
        if is_due {
            *reported = Some(self.now);
        }
        self.restart.recovery = Some(recovery);
        if is_due {
            let to = self.members.other_keys();
            self.broadcast(&to, &Body::Fail(self.members.me.id));
        }
    }
}
