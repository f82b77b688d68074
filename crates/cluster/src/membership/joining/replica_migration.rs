//! A spare replica moves to a primary that has lost all of its own. Among nodes of this version, zones and machines decide which
//! replica moves. Other servers choose by their own rule, and all replicas must agree, so a mixed cluster keeps to that rule.

use std::collections::BTreeMap;

use super::balance_plan;
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Node, NodeKey};
use crate::routing::ClusterState;

/// A primary must have been without a replica for so long, since its own ones may only be changing over.
const ORPHANED_MS_MIN: i64 = 5000;

/// How many working replicas each primary has that has any.
type Replicas = BTreeMap<NodeKey, usize>;

impl Core {
    /// All at once: to count them for each primary would take a thousand times as long in a cluster of a thousand nodes.
    fn working_replicas(&self) -> Replicas {
        let mut counts = Replicas::new();
        let working = self.members.all().filter(|node| node.is_ok());
        for primary in working.filter_map(Node::primary) {
            *counts.entry(primary).or_default() += 1;
        }
        counts
    }

    /// Notes since when primaries are without replicas, and moves there if this is the replica that can best be spared.
    pub(in crate::membership) fn consider_migration(&mut self) {
        let Some(primary) = self.members.me.primary() else { return self.joining.orphans.clear() };
        let orphans = self.members.orphans().iter().filter(|key| **key != primary);
        if !orphans.clone().eq(self.joining.orphans.keys()) {
            let since = |key: &NodeKey| self.joining.orphans.get(key).copied().unwrap_or(self.now);
            self.joining.orphans = orphans.map(|key| (*key, since(key))).collect();
        }
        if self.joining.orphans.is_empty()
            || !self.settings.allow_replica_migration
            || self.is_tied_to_roster()
            || self.detection.state() != ClusterState::Ok
        {
            return;
        }
        let barrier = usize::try_from(self.settings.migration_barrier).unwrap_or(usize::MAX);
        let siblings = self.members.replicas_of(primary).filter(|node| node.is_ok()).count();
        if siblings <= barrier.max(1) || !self.is_review_due() {
            return;
        }
        let waited =
            self.joining.orphans.iter().filter(|(_, since)| self.since(**since) > ORPHANED_MS_MIN);
        let target =
            waited.filter_map(|(key, _)| self.members.get(*key)).min_by_key(|node| node.id);
        let Some(node) = target.filter(|node| self.is_chosen_for(node, siblings)) else { return };
        let (key, id) = (node.key, node.id);
        self.log(LogLevel::Warning, format!("Migrating to orphaned master {id}"));
        self.follow(key);
    }

    fn is_chosen_for(&self, orphan: &Node, siblings: usize) -> bool {
        let mut replicas = self.members.others().filter(|node| node.is_replica() && node.is_ok());
        if !replicas.all(|node| node.upkeep.is_some()) {
            return self.is_most_dispensable(siblings);
        }
        let chosen = balance_plan::replica_for(&self.layout(), &self.barriers(), orphan.id);
        chosen == Some(self.members.me.id)
    }

    /// The rule of Redis: among the replicas of the primaries that have the most, the one with the smallest ID.
    fn is_most_dispensable(&self, siblings: usize) -> bool {
        let replicas = self.working_replicas();
        let most = replicas.values().copied().max().unwrap_or(0).max(siblings);
        let spare = self.members.all().filter(|node| {
            let count = node.primary().and_then(|primary| replicas.get(&primary));
            node.is_ok() && count == Some(&most)
        });
        spare.map(|node| node.id).min() == Some(self.members.me.id)
    }
}
