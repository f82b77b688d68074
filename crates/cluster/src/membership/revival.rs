//! With keepers, a shard whose nodes have all restarted does not wait for ever for its primary.
//!
//! A replica cannot know whether its primary went on without it. But a primary serves only with a
//! majority of the keepers, so any majority has a keeper that saw the shard's last moments. Each
//! keeper therefore saves which nodes are in sync, and vouches for those once their primary has
//! stayed away. A replica stands for election if a majority vouches for it. Keepers with full disks cannot
//! update their lists, so the replica must also know by itself that its files had not fallen behind.

use super::action::LogLevel;
use super::core::Core;
use super::node::{Health, Node, NodeKey};
use crate::node_id::NodeId;
use crate::roster::{Message, Mode};

/// The primary gets so many node timeouts to return.
const WAIT_TIMEOUTS: i64 = 5;
/// The keepers review their lists and repeat their word at every so many ticks.
const REVIEW_TICKS: u64 = 3;

impl Core {
    pub(super) fn tick_revival(&mut self) {
        if self.members.me.keeper != Some(true)
            || self.keeping.agent.roster().is_none_or(|it| it.mode == Mode::NoLoss)
        {
            if !std::mem::take(&mut self.revival.in_sync).is_empty() {
                self.save_soon();
            }
        } else if self.ticks.is_multiple_of(REVIEW_TICKS) {
            self.review_in_sync();
            self.vouch();
        }
    }

    fn review_in_sync(&mut self) {
        let me = self.members.me.key;
        let heard = |node: &Node| if node.key == me { Some(self.now) } else { node.data_received };
        let last_in_sync = |node: &Node| {
            let primary = node.primary().and_then(|key| self.members.get(key)).unwrap_or(node);
            let present = heard(node).filter(|_| self.is_in_sync(node) || node.owns_slots());
            let last = present.max(self.revival.in_sync.get(&node.id).copied())?;
            let is_outdated = heard(primary).is_some_and(|at| at.since(last) > self.timeout());
            (!is_outdated).then_some((node.id, last))
        };
        let in_sync = self.members.all().filter_map(last_in_sync).collect();
        let before = std::mem::replace(&mut self.revival.in_sync, in_sync);
        if !before.keys().eq(self.revival.in_sync.keys()) {
            self.save_soon();
        }
    }

    fn vouch(&mut self) {
        let word_for = |node: &Node| {
            let primary = self.members.get(node.primary()?)?;
            // Finding the failure has taken the first timeout.
            let stays_away = matches!(primary.health, Health::Failed(at) if self.since(at) >= self.timeout() * (WAIT_TIMEOUTS - 1));
            let understands = node.services?.disk_works.is_some();
            let term = self.keeping.agent.roster()?.led_by(primary.id)?.term;
            (stays_away && understands && self.revival.in_sync.contains_key(&node.id))
                .then_some((node.key, term))
        };
        let words: Vec<(NodeKey, u64)> = self.members.all().filter_map(word_for).collect();
        for (key, term) in words {
            if key == self.members.me.key {
                self.vouched_for(self.my_id(), term);
            } else if let Some(link) =
                self.members.get(key).filter(|it| self.is_linked(it)).and_then(|it| it.outbound)
            {
                self.send_roster_message(&[link], &Message::WasInSync { term });
            }
        }
    }

    /// A keeper says that this replica was in sync when the primary of that term stopped.
    pub(super) fn vouched_for(&mut self, keeper: NodeId, term: u64) {
        let (now, valid) = (self.now, self.timeout().max(1000));
        if self.keeping.agent.entry().is_none_or(|entry| entry.term != term) {
            return;
        }
        let stood = self.may_revive_shard();
        self.revival.vouchers.retain(|_, until| now < *until);
        self.revival.vouchers.insert(keeper, now.saturating_add(valid));
        if !stood && self.may_revive_shard() {
            let line = format!(
                "The primary has not returned after a restart of its shard. This replica was in sync, and stands for election. Writes beyond offset {} will be lost.",
                self.shard_offset()
            );
            self.log(LogLevel::Warning, line);
        }
    }

    /// Whether this replica stands although it has not been in sync since it started. A snapshot may
    /// be of any age, so it must have an AOF of the shard's present history.
    pub(super) fn may_revive_shard(&self) -> bool {
        let Some(roster) = self.keeping.agent.roster() else { return false };
        let vouches = |keeper: &&NodeId| {
            self.revival.vouchers.get(keeper).is_some_and(|until| self.now < *until)
        };
        roster.keepers.iter().filter(vouches).count() > roster.keepers.len() / 2
            && self.following.last_in_sync.is_none()
            && self.data.has_aof
            && !self.data.has_stale_files
            && self.has_comparable_data()
            && self.rivals().all(|it| it.offset <= Some(self.shard_offset()))
    }
}
