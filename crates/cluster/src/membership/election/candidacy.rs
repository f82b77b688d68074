//! Whether a replica stands for election when its primary has failed, and why not.

use super::log_phrases::NOT_STANDING;
use super::voting::Abstention;
use crate::bus::status;
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Health, Node};

/// An unchanged reason is logged again after this time.
const LOG_AGAIN_MS: i64 = 60_000;
/// A replica waits at least this long for the last writes of a failed primary that answers. Its link retries once a second.
const CATCH_UP_MS_MIN: i64 = 2000;

impl Core {
    /// Whether this replica is to hold an election now. `manual`: an operator wants one.
    pub(super) fn wants_to_replace_primary(&self, manual: bool) -> bool {
        manual && self.followed_node().is_some_and(|primary| !primary.slots.is_empty())
            || self.needs_new_primary() && self.abstention().is_none()
    }

    fn needs_new_primary(&self) -> bool {
        let primary = self.followed_node().filter(|primary| !primary.slots.is_empty());
        primary.is_some_and(|primary| primary.is_failed() || self.outranks_primary())
    }

    /// Why this replica would not stand.
    pub(in crate::membership) fn abstention(&self) -> Option<Abstention> {
        if self.settings.replica_no_failover {
            Some(Abstention::Forbidden)
        } else if self.is_loading() {
            Some(Abstention::Loading)
        } else if self.election.is_ending {
            Some(Abstention::ShuttingDown)
        } else if self.data.cannot_save {
            Some(Abstention::CannotSave)
        } else if self.is_unresponsive() {
            Some(Abstention::Unresponsive)
        } else if self.is_guarded() {
            (!self.keepers.agent().is_member()).then_some(Abstention::NotMember)
        } else if self.outranks_primary() {
            None
        } else if self.awaits_restart() {
            Some(Abstention::AwaitsRestart)
        } else if self.may_lead_without_aof() {
            None
        } else if !self.has_sufficient_copy() {
            Some(Abstention::OldData)
        } else if self.is_empty_beside_better() {
            Some(Abstention::NoData)
        } else {
            let is_back =
                |node: &&Node| node.reports(status::RECOVERING) && node.without_majority.is_none();
            let back = self.primary_with_more_data().filter(is_back);
            back.map(|_| Abstention::PrimaryIsBack)
        }
    }

    /// Tells the operator why the shard stays down.
    pub(in crate::membership) fn explain_abstention(&mut self) {
        let reason = self.needs_new_primary().then(|| self.abstention()).flatten();
        let Some(reason) = reason else {
            self.election.abstained = None;
            return;
        };
        if self
            .election
            .abstained
            .is_some_and(|(last, at)| last == reason && self.since(at) < LOG_AGAIN_MS)
        {
            return;
        }
        self.election.abstained = Some((reason, self.now));
        let why = match reason {
            Abstention::Forbidden => {
                "cluster-replica-no-failover is set, replica-priority is 0 on a node with a Sentinel port, or this replica \
                 could not run a write of its primary. CLUSTER FAILOVER FORCE promotes this replica anyway"
            }
            Abstention::ShuttingDown => "this replica is shutting down",
            Abstention::Loading => "this replica is loading its data",
            Abstention::OldData => {
                "this replica has not been in sync with its primary since it started, or not within the time that \
                 cluster-replica-validity-factor allows. Start the primary, or accept the old data with CLUSTER FAILOVER FORCE"
            }
            Abstention::NoData => {
                "this replica has no data of its shard, and another node has. Start that node, or accept the loss with \
                 CLUSTER FAILOVER FORCE"
            }
            Abstention::NotMember => {
                "this replica may lack acknowledged writes. Start a node that has them, or accept the loss with CLUSTER \
                 FAILOVER TAKEOVER ACCEPT-LOSS"
            }
            Abstention::AwaitsRestart => {
                "the primary's AOF has writes that no replica has, so it gets time to restart (cluster-restart-wait). CLUSTER \
                 FAILOVER FORCE gives those writes up"
            }
            Abstention::CannotSave => {
                "this replica cannot save its cluster configuration. Repair its disk"
            }
            Abstention::Unresponsive => {
                "a worker of this replica does not answer, or the keepers cannot call this replica"
            }
            Abstention::PrimaryIsBack => "the primary has restarted and has more data",
        };
        self.log(LogLevel::Warning, format!("{NOT_STANDING}: {why}."));
    }

    /// Whether the data is not older than `cluster-replica-validity-factor` allows.
    pub(in crate::membership) fn has_recent_data(&self) -> bool {
        let factor = i64::from(self.settings.replica_validity_factor);
        let ping = i64::try_from(self.settings.replication_ping_ms).unwrap_or(i64::MAX);
        let allowed = ping.saturating_add(self.timeout().saturating_mul(factor + 1));
        factor == 0 || self.restart.last_in_sync().is_some_and(|at| self.since(at) <= allowed)
    }

    /// A replica without data never competes with one that has some, nor with a failed primary, which may come back with it: it
    /// would have to throw it away.
    fn is_empty_beside_better(&self) -> bool {
        self.shard_offset() == 0 && {
            let mut better = self.rivals().chain(self.followed_node().filter(|p| p.is_failed()));
            better.any(|node| node.offset.is_some_and(|offset| offset > 0))
        }
    }

    pub(in crate::membership) fn primary_with_more_data(&self) -> Option<&Node> {
        self.followed_node().filter(|node| self.is_further(node) && self.is_in_contact(node))
    }

    /// A failed primary that still answers stops serving when it hears of the election. Its last writes are worth a short wait.
    pub(super) fn awaits_last_writes(&self) -> bool {
        let patience = self.timeout().max(CATCH_UP_MS_MIN);
        self.primary_with_more_data().is_some_and(
            |primary| matches!(primary.health, Health::Failed(at) if self.since(at) < patience),
        )
    }

    /// The other replicas of the same primary that may ask for votes.
    pub(in crate::membership) fn rivals(&self) -> impl Iterator<Item = &Node> {
        let me = &self.members.me;
        let replicas = me.primary().into_iter().flat_map(|key| self.members.replicas_of(key));
        replicas.filter(|node| node.key != me.key && node.is_ok() && !node.no_failover)
    }
}
