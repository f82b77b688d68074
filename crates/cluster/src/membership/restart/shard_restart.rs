//! With keepers, a shard whose nodes have all restarted does not wait for ever for its primary.
//!
//! A replica cannot know whether its primary went on without it. But a primary serves only with a
//! majority of the keepers, so any majority has a keeper that saw the shard's last moments. Each
//! keeper therefore saves which nodes are in sync, and vouches for those once their primary has
//! stayed away. A replica stands for election if a majority vouches for it. Keepers with full disks cannot
//! update their lists, so the replica must also know by itself that its files had not fallen behind.
//!
//! A cluster without an AOF has chosen availability over data, so there the best copy that can be reached needs no such proof.

use crate::bus::status;
use crate::membership::core::Core;
use crate::membership::election::lag::LOAD_SIGN_MS_MIN;
use crate::membership::event::Persistence;
use crate::membership::node::{Health, Node, NodeKey};
use crate::node_id::NodeId;
use crate::roster::{Message, Mode};

/// The keepers review their lists and repeat their word at every so many ticks.
const REVIEW_TICKS: u64 = 3;

impl Core {
    pub(in crate::membership) fn tick_revival(&mut self) {
        // In a small cluster, any node may become a keeper while a shard is down.
        if self.members.me.keeper != Some(true) && !self.is_small()
            || self.keepers.agent().roster().is_none_or(|it| it.mode == Mode::NoLoss)
        {
            if !std::mem::take(&mut self.restart.shard_restart.in_sync).is_empty() {
                self.save_soon();
            }
        } else if self.is_due_every(REVIEW_TICKS) {
            self.review_in_sync();
            if self.members.me.keeper == Some(true) && !self.is_loading() {
                self.vouch();
            }
        }
    }

    fn review_in_sync(&mut self) {
        let me = self.members.me.key;
        let heard = |node: &Node| if node.key == me { Some(self.now) } else { node.data_received };
        let last_in_sync = |node: &Node| {
            let primary = node.primary().and_then(|key| self.members.get(key));
            // A former primary that lives on as a replica has written nothing that this node could miss.
            let primary = primary.filter(|it| !it.is_replica());
            let primary = primary.or_else(|| self.shard_primary(node))?;
            let listed = self.restart.shard_restart.in_sync.get(&node.id).copied();
            let present = heard(node).filter(|_| self.is_in_sync(node) || node.owns_slots());
            let last = present.max(listed)?;
            // A replica may show writes that its primary has not announced any more.
            let mut copies = self.members.replicas_of(primary.key).chain([primary]);
            let has_all = self.version_of(node).is_some()
                && copies.all(|other| self.compare_copies(node, other).is_ge());
            // A primary that writes nothing leaves no listed node behind.
            let is_stopped = match primary.key == me {
                true => self.is_recovering() || self.lacks_majority() || self.is_stepping_down(),
                false => primary.reports(status::RECOVERING) || primary.without_majority.is_some(),
            };
            let is_idle =
                has_all || is_stopped || node.key == me && self.has_missed_nothing(primary);
            let is_outdated =
                heard(primary).is_some_and(|at| at.since(last) > self.timers().out_of_sync());
            (!is_outdated || is_idle && listed.is_some()).then_some((node.id, last))
        };
        let in_sync = self.members.all().filter_map(last_in_sync).collect();
        let before = std::mem::replace(&mut self.restart.shard_restart.in_sync, in_sync);
        if !before.keys().eq(self.restart.shard_restart.in_sync.keys()) {
            self.save_soon();
        }
    }

    fn vouch(&mut self) {
        let word_for = |node: &Node| {
            let primary = self.members.get(node.primary()?)?;
            let stays_away = matches!(primary.health, Health::Failed(_));
            let term = self.keepers.agent().roster()?.led_by(primary.id)?.term;
            (stays_away && self.restart.shard_restart.in_sync.contains_key(&node.id))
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
    pub(in crate::membership) fn vouched_for(&mut self, keeper: NodeId, term: u64) {
        let (now, valid) = (self.now, self.timeout().max(1000));
        if self.keepers.agent().entry().is_none_or(|entry| entry.term != term) {
            return;
        }
        self.restart.shard_restart.vouchers.retain(|_, until| now < *until);
        self.restart.shard_restart.vouchers.insert(keeper, now.saturating_add(valid));
    }

    /// The primary may have a few more writes, so it gets a node timeout to return. It gets more while it loads, and while a replica
    /// is missing whose copy may be better.
    fn has_waited_for_primary(&self) -> bool {
        let Some(primary) = self.followed_node() else { return false };
        let Health::Failed(failed) = primary.health else { return false };
        let is_back = |node: &Node| {
            node.key == self.members.me.key || self.is_reached(node) && !node.is_loading()
        };
        let is_complete =
            !self.seems_to_load(primary) && self.members.replicas_of(primary.key).all(is_back);
        self.since(self.restart.shard_restart.started) >= self.timeout()
            && (is_complete || self.since(failed) >= self.timers().revival())
    }

    /// A primary opens its client port before it loads, and its bus afterwards. It has no address once another node answers there.
    fn seems_to_load(&self, primary: &Node) -> bool {
        primary.has_address()
            && !self.is_in_contact(primary)
            && self.data.primary_reached.is_some_and(|at| self.since(at) < LOAD_SIGN_MS_MIN)
    }

    /// Whether this replica may lead a shard without an AOF, whatever the age of its copy. An empty one may only where no snapshot
    /// is expected either, and while no node is loading one.
    pub(in crate::membership) fn may_lead_without_aof(&self) -> bool {
        let has_data = self.shard_offset() > 0;
        let is_allowed = match self.data.persistence {
            Persistence::Aof => false,
            Persistence::Snapshots => has_data,
            Persistence::None => true,
        };
        let loads = || {
            self.followed_node().is_some_and(|primary| self.seems_to_load(primary))
                || self.rivals().any(Node::is_loading)
        };
        is_allowed
            && self.has_keepers()
            && self.has_waited_for_primary()
            && self.primary_with_more_data().is_none()
            && !self.rivals().any(|rival| self.is_further(rival))
            && (has_data || !loads())
    }

    /// Whether this replica may lead although it has not been in sync lately. After a restart it must have an AOF of the shard's
    /// history, because a snapshot may be of any age.
    pub(in crate::membership) fn may_revive_shard(&self) -> bool {
        let Some(roster) = self.keepers.agent().roster() else { return false };
        let vouches = |keeper: &&NodeId| {
            self.restart.shard_restart.vouchers.get(keeper).is_some_and(|until| self.now < *until)
        };
        let has_version = self.version_of(&self.members.me).is_some();
        let has_kept_copy = match self.restart.following.last_in_sync {
            Some(_) => has_version && !self.election.lags_too_long(),
            None => {
                self.data.has_aof
                    && !self.data.has_stale_files
                    && (has_version || self.has_comparable_data())
            }
        };
        // With a version, a better copy may lead too, and wins the election.
        let is_comparable = |rival: &Node| has_version && self.version_of(rival).is_some();
        roster.keepers.iter().filter(vouches).count() > roster.keepers.len() / 2
            && has_kept_copy
            && self.has_waited_for_primary()
            && self.rivals().all(|it| is_comparable(it) || !self.is_further(it))
    }
}
