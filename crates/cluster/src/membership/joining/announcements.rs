//! Connects the features that keep a cluster in shape to the clock and to heartbeats: `seeds`, `replacement`, `removal` and
//! `balance`.

use crate::bus::{Extensions, UpkeepNotice};
use crate::membership::core::Core;
use crate::membership::node::{Node, NodeKey};

/// The reviews that look at all nodes run once in so many ticks.
const REVIEW_TICKS: u64 = 5;

impl Core {
    pub(in crate::membership) fn tick_upkeep(&mut self) {
        self.search_seeds();
        self.end_old_inquiries();
        if self.is_review_due() {
            self.review_roster();
            self.review_rescue();
            self.review_removals();
            self.review_replacement();
            self.review_balance();
        }
    }

    pub(super) const fn is_review_due(&self) -> bool {
        self.is_due_every(REVIEW_TICKS)
    }

    /// Adds this node's announcements to a heartbeat.
    pub(in crate::membership) fn announce_upkeep(&self, extensions: &mut Extensions) {
        extensions.upkeep = Some(self.own_notice());
        let banned = extensions.forgotten.iter().map(|(id, _)| *id);
        extensions.removed = banned.filter(|id| self.is_removed(*id)).collect();
    }

    /// Takes a member's announcements out of its heartbeat.
    pub(in crate::membership) fn learn_upkeep(
        &mut self,
        key: NodeKey,
        extensions: &mut Extensions,
    ) {
        for id in std::mem::take(&mut extensions.removed) {
            self.note_removed(id);
        }
        let notice = extensions.upkeep.take();
        if self.members.get(key).is_some_and(|node| node.upkeep != notice)
            && let Some(node) = self.members.get_linked_mut(key)
        {
            node.upkeep = notice;
        }
    }

    /// What a node announces; `None` for Redis and Valkey.
    pub(super) fn notice_of(&self, node: &Node) -> Option<UpkeepNotice> {
        if node.key == self.members.me.key { Some(self.own_notice()) } else { node.upkeep }
    }

    fn own_notice(&self) -> UpkeepNotice {
        let settings = &self.settings;
        let barrier = u16::try_from(settings.migration_barrier.max(1)).ok();
        let invited = self.joining.replacement.and_then(|one| self.members.get(one.newcomer));
        UpkeepNotice {
            balances: settings.upkeep.balance,
            busy: self.is_busy(),
            seeks_shard: self.seeks_shard(),
            barrier: barrier.filter(|_| settings.allow_replica_migration),
            invites: invited.map(|node| node.id),
        }
    }

    /// Whether something is in progress here that an automatic change of roles would disturb.
    pub(in crate::membership) fn is_busy(&self) -> bool {
        self.data.operator_present
            || self.is_tied_to_roster()
            || self.election.is_ending()
            || self.election.manual().is_running()
            || !self.slots.imports().is_empty()
            || !self.members.migrating.is_empty()
            || !self.members.importing.is_empty()
    }
}
