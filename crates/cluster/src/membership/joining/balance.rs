//! Keeps the cluster safe against the loss of a zone or machine. Every replica makes the same plan (`balance_plan`), and the one
//! that the plan names takes the step. The step changes the cluster, so all wait for `cluster-balance-delay` again.
//!
//! Heartbeats can be old, especially in a large cluster. So the replica pings all nodes before it acts, and checks their answers.

use std::hash::{Hash, Hasher};

use larder_base::time::Millis;
use rustc_hash::FxHasher;

use super::balance_plan::{self, Barriers, Cure};
use super::state::{Balance, BalanceStage};
use crate::bus::Kind;
use crate::layout::{self, Address, Layout, Role};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::FailoverKind;
use crate::membership::node::{Health, Node};

/// A step that has to wait is tried again after this time, and after this time for each node of the cluster.
const RETRY_MS: i64 = 1000;
const RETRY_MS_PER_NODE: i64 = 30;
/// A failed failover pauses writes, so each further attempt waits twice as long, up to so many doublings.
const DOUBLINGS_MAX: u32 = 8;

impl Core {
    pub(super) fn review_balance(&mut self) {
        if !self.members.me.is_replica() || !self.settings.upkeep.balance {
            self.joining.balance = Balance::default();
            return;
        }
        let fingerprint = self.calm_fingerprint();
        let balance = &mut self.joining.balance;
        if fingerprint.is_none() || fingerprint != balance.fingerprint {
            balance.fingerprint = fingerprint;
            balance.stage = BalanceStage::Waiting { since: self.now };
            return;
        }
        self.joining.balance.stage = match std::mem::take(&mut self.joining.balance.stage) {
            BalanceStage::Waiting { since } if self.since(since) >= self.balance_delay() => {
                self.plan_step()
            }
            BalanceStage::Planned { cure, due } if self.now >= due => self.ask_all(cure),
            BalanceStage::Asking { cure, since } => self.take_step_if_clear(cure, since),
            stage => stage,
        };
    }

    fn balance_delay(&self) -> i64 {
        i64::try_from(self.settings.upkeep.balance_delay_ms).unwrap_or(i64::MAX)
    }

    /// A hash of everything that the plan depends on, or `None` while the cluster is in trouble. A node that has failed and
    /// owns no slots is no trouble, or a single lost machine would stop balancing for good.
    fn calm_fingerprint(&self) -> Option<u64> {
        let mut hasher = FxHasher::default();
        self.routing().version.hash(&mut hasher);
        for node in self.members.all().filter(|node| !node.handshake) {
            if node.health == Health::Suspected || (node.is_failed() && node.owns_slots()) {
                return None;
            }
            // Balancing must not undo the handover of a primary whose disk has failed.
            if node.services.is_some_and(|notice| notice.disk_works == Some(false)) {
                return None;
            }
            let barrier = self.notice_of(node).map(|notice| notice.barrier);
            (node.key, node.primary(), node.no_failover, barrier).hash(&mut hasher);
        }
        self.is_serving().then(|| hasher.finish())
    }

    /// The cluster as the tools describe it.
    pub(in crate::membership) fn layout(&self) -> Layout {
        let describe = |node: &Node| {
            let role = match node.is_primary() {
                true => Role::Primary,
                false => Role::Replica(self.members.get(node.primary()?)?.id),
            };
            Some(layout::Node {
                zone: Some(node.about.zone.clone()).filter(|zone| !zone.is_empty()),
                role,
                slots: node.slots.clone(),
                health: match node.health {
                    Health::Ok => layout::Health::Up,
                    Health::Suspected => layout::Health::Suspected,
                    Health::Failed(_) => layout::Health::Failed,
                },
                may_fail_over: !node.no_failover,
                is_keeper: node.keeper == Some(true),
                ..layout::Node::new(node.id, Address::new(node.client_host(false), node.port))
                    .on_machine(&node.about.machine)
            })
        };
        Layout::new(self.members.all().filter_map(describe).collect())
    }

    pub(super) fn barriers(&self) -> Barriers {
        let barrier = |node: &Node| Some((node.id, self.notice_of(node)?.barrier?.into()));
        self.members.all().filter_map(barrier).collect()
    }

    fn plan_step(&mut self) -> BalanceStage {
        let cure = balance_plan::next_cure(&self.layout(), &self.barriers());
        let balance = &mut self.joining.balance;
        let Some(cure) = cure.filter(|cure| cure.replica == self.members.me.id) else {
            *balance = Balance { fingerprint: balance.fingerprint, ..Balance::default() };
            return BalanceStage::Idle;
        };
        match balance.next_attempt {
            Some(due) if due > self.now => BalanceStage::Planned { cure, due },
            _ => self.ask_all(cure),
        }
    }

    fn ask_all(&mut self, cure: Cure) -> BalanceStage {
        for key in self.members.other_keys() {
            self.send_ping(key, Kind::Ping);
        }
        BalanceStage::Asking { cure, since: self.now }
    }

    fn take_step_if_clear(&mut self, cure: Cure, asked: Millis) -> BalanceStage {
        let Some(obstacle) = self.obstacle(asked) else { return self.take_step(cure) };
        if self.joining.balance.obstacle.as_ref() != Some(&obstacle) {
            let line = format!("Balancing waits, because {obstacle}. {}", cure.reason);
            self.log(LogLevel::Notice, line);
            self.joining.balance.obstacle = Some(obstacle);
        }
        let due = self.now.saturating_add(RETRY_MS.max(self.per_node(RETRY_MS_PER_NODE)));
        BalanceStage::Planned { cure, due }
    }

    /// Why no step may be taken now. All nodes were pinged at `asked`.
    fn obstacle(&self, asked: Millis) -> Option<String> {
        let mut nodes = self.members.all().filter(|node| !node.handshake && !node.is_failed());
        nodes.find_map(|node| {
            let is_me = node.key == self.members.me.key;
            let is_in_sync = self.is_in_sync(node) && (!is_me || self.has_caught_up());
            let what = match self.notice_of(node) {
                _ if !is_me && node.data_received < Some(asked) => "has not answered yet",
                None => "cannot take part",
                Some(notice) if !notice.balances => "has cluster-balance no",
                Some(notice) if notice.busy => {
                    "is busy with a 'larder cluster' command, a slot migration, a failover or its shutdown"
                }
                Some(_) if !node.is_primary() && !is_in_sync => "is not in sync with its primary",
                Some(_) => return None,
            };
            Some(format!("node {} {what}", node.title()))
        })
    }

    /// Whether this replica has all that its primary last reported. A failover pauses writes until the rest has arrived.
    fn has_caught_up(&self) -> bool {
        self.followed_node().is_some_and(|primary| primary.offset <= Some(self.data.offset))
    }

    fn take_step(&mut self, cure: Cure) -> BalanceStage {
        let reason = &cure.reason;
        self.joining.balance.obstacle = None;
        let target = cure.moves_to.and_then(|id| self.members.get(self.members.key_of(id)?));
        if let Some((key, title)) = target.map(|node| (node.key, node.title())) {
            let line =
                format!("Balancing: this spare replica moves to the shard of {title}. {reason}");
            self.log(LogLevel::Warning, line);
            self.follow(key);
            self.broadcast_pong();
            return BalanceStage::Idle;
        }
        let line = format!("Balancing: this replica takes over from its primary. {reason}");
        self.log(LogLevel::Warning, line);
        if let Err(error) = self.start_manual_failover(FailoverKind::Coordinated) {
            self.log(LogLevel::Warning, format!("Balancing: the failover cannot begin: {error}"));
        }
        let timeout = i64::try_from(self.settings.manual_failover_timeout_ms).unwrap_or(i64::MAX);
        let pause = self.balance_delay().max(timeout.saturating_mul(2));
        let balance = &mut self.joining.balance;
        balance.attempts = (balance.attempts + 1).min(DOUBLINGS_MAX);
        let due = self.now.saturating_add(pause.saturating_mul(1 << balance.attempts));
        balance.next_attempt = Some(due);
        BalanceStage::Planned { cure, due }
    }
}
