//! Keeps removed nodes out of a cluster that finds its nodes by itself, and lets an operator add them again at once.
//!
//! - A node that was reset ignores its seeds until it is added to a cluster.
//! - With a `cluster-secret`, members remember the nodes that CLUSTER FORGET named. Such a node may have been down at that time.
//!   It greets the members when it returns, and is refused.
//! - CLUSTER FORGET bans an ID for a minute, and members spread that ban. With a `cluster-secret`, a node that is added again
//!   under its old ID greets every member, and that lifts the ban.

use larder_base::time::Millis;

use super::core::Core;
use crate::bus::{Gossip, flags};
use crate::node_id::NodeId;

/// Most removed nodes that are remembered.
const REMOVED_MAX: usize = 1000;
/// The default of `cluster-blacklist-ttl`, which other members may have.
const BAN_MS_MIN: i64 = 60_000;

impl Core {
    pub(super) fn ban_ms(&self) -> i64 {
        i64::try_from(self.settings.forget_ms).unwrap_or(i64::MAX)
    }

    /// When every ban that has begun by now is over.
    fn end_of_bans(&self) -> Millis {
        self.now.saturating_add(self.ban_ms().max(BAN_MS_MIN))
    }

    pub(super) fn is_removed(&self, id: NodeId) -> bool {
        self.settings.upkeep.secret.is_some() && self.upkeep.removals.removed.contains(&id)
    }

    /// An operator has removed this node, here or on another member.
    pub(super) fn note_removed(&mut self, id: NodeId) {
        let is_member = self.members.key_of(id).is_some();
        if self.settings.upkeep.secret.is_none() || is_member || self.is_removed(id) {
            return;
        }
        let removed = &mut self.upkeep.removals.removed;
        removed.push_back(id);
        removed.drain(..removed.len().saturating_sub(REMOVED_MAX));
        self.save_unsynced();
    }

    /// Whether gossip describes a removed node that has failed. Its sender has missed the removal, so the ban is spread again.
    pub(super) fn bans_again(&mut self, entry: &Gossip) -> bool {
        let is_stale = entry.flags & (flags::FAIL | flags::PFAIL) != 0 && self.is_removed(entry.id);
        if is_stale {
            self.forgotten.insert(entry.id, self.now.saturating_add(self.ban_ms()));
        }
        is_stale
    }

    /// An operator adds a node, which may have been removed before.
    pub(super) fn lift_ban(&mut self, id: NodeId) {
        let was_banned = self.is_forgotten(id);
        self.forgotten.remove(&id);
        if was_banned && self.settings.upkeep.secret.is_some() {
            let until = self.end_of_bans();
            self.upkeep.removals.readmitted.insert(id, until);
        }
    }

    pub(super) fn is_readmitted(&self, id: NodeId) -> bool {
        self.upkeep.removals.readmitted.contains_key(&id)
    }

    /// CLUSTER RESET.
    pub(super) fn leave_cluster(&mut self) {
        self.upkeep.removals = Default::default();
        self.upkeep.removals.has_left = true;
        self.topology_changed();
    }

    /// This node has completed a handshake, so it is part of a cluster.
    pub(super) fn enter_cluster(&mut self) {
        if std::mem::take(&mut self.upkeep.removals.has_left) {
            self.upkeep.removals.returning_until = Some(self.end_of_bans());
            self.topology_changed();
        }
    }

    /// Whether this node greets each member that it learns of as a new node does: with a MEET without gossip.
    pub(super) fn is_returning(&self) -> bool {
        self.settings.upkeep.secret.is_some()
            && self.upkeep.removals.returning_until.is_some_and(|until| self.now < until)
    }

    pub(super) fn review_removals(&mut self) {
        let (removals, members, now) = (&mut self.upkeep.removals, &self.members, self.now);
        removals.readmitted.retain(|_, until| *until > now);
        let before = removals.removed.len();
        removals.removed.retain(|id| members.key_of(*id).is_none());
        if removals.removed.len() != before {
            self.save_soon();
        }
    }
}
