//! Keeps the roster in shape without an operator: replaces keepers that are gone, spreads them over the zones, and removes
//! entries without slots. It also ends a tie between two rosters with the same number.

use crate::bus::status;
use crate::membership::core::Core;
use crate::membership::node::{Health, Node};
use crate::node_id::NodeId;
use crate::roster::{Candidate, Request, place_keepers};

/// A keeper that has failed is replaced after so many node timeouts. A restart or a short outage of a zone changes nothing.
const GONE_TIMEOUTS: i64 = 10;

impl Core {
    pub(in crate::membership) fn review_roster(&mut self) {
        self.keepers.chore = self.next_chore();
    }

    fn next_chore(&self) -> Option<Request> {
        let (roster, me) = (self.keepers.agent.roster()?, &self.members.me);
        if self.members.others().any(|node| node.is_ok() && self.has_rival_roster(node)) {
            return self.has_most_keepers().then_some(Request::Renew);
        }
        if self.has_empty_entry()
            && self.slots.imports().is_empty()
            && self.slots.departed().is_empty()
        {
            return self.keepers.pending.is_empty().then_some(Request::Remove(me.id));
        }
        // One keeper does it, or two with different views would undo each other's work.
        let first = self.members.by_id().find(|node| node.is_voter() && node.is_ok())?;
        if first.key != me.key || self.is_cut_off() {
            return None;
        }
        let mut empty = roster.entries.iter().filter(|entry| entry.slots.is_empty());
        if let Some(orphan) = empty.find(|entry| self.members.key_of(entry.primary).is_none()) {
            return Some(Request::Remove(orphan.primary));
        }
        self.place_keepers(None).filter(|keepers| *keepers != roster.keepers).map(Request::Keepers)
    }

    /// Whether no rival roster can have more of the working keepers than this one. Only a primary with a majority can have served, so its
    /// roster must win. If both sides have as many, both ask, and the keepers choose one.
    fn has_most_keepers(&self) -> bool {
        let shares = |node: &Node| {
            node.key == self.members.me.key
                || node.failover.is_some_and(|it| it.roster == self.keepers.fingerprint)
        };
        let keepers = || self.members.all().filter(|node| node.is_voter() && node.is_ok());
        2 * keepers().filter(|node| shares(node)).count() >= keepers().count()
    }

    /// Whether the roster names this node as a primary without slots.
    pub(super) fn has_empty_entry(&self) -> bool {
        let own = self.keepers.agent.roster().and_then(|roster| roster.led_by(self.my_id()));
        own.is_some_and(|entry| entry.slots.is_empty())
    }

    /// Whether the roster names this node as a primary without slots, or may be about to name it. It must then stay in its shard.
    pub(in crate::membership) fn is_tied_to_roster(&self) -> bool {
        self.has_empty_entry() || self.keepers.agent.is_proposing()
    }

    /// The best keepers among the nodes other than `leaving`; `None` if there are too few.
    pub(super) fn place_keepers(&self, leaving: Option<NodeId>) -> Option<Vec<NodeId>> {
        let founding = self.keepers.agent.roster().map(|roster| roster.founding);
        let is_able = |node: &&Node| match node.health {
            _ if node.key == self.members.me.key => true,
            _ if node.handshake || Some(node.id) == leaving => false,
            Health::Failed(since) if node.keeper == Some(true) => {
                !node.no_address && self.since(since) < self.timeout().saturating_mul(GONE_TIMEOUTS)
            }
            _ if node.keeper == Some(true) => true,
            _ => {
                node.is_ok()
                    && node.reports(status::PRESENT)
                    && self.is_in_contact(node)
                    && founding.is_none_or(|founding| node.stamp.founding == founding)
            }
        };
        let candidates = self.members.all().filter(is_able).map(|node| Candidate {
            id: node.id,
            domain: [&node.about.zone, &node.about.machine]
                .into_iter()
                .find(|name| !name.is_empty())
                .map_or(node.host.as_str(), String::as_str),
            is_keeper: node.keeper == Some(true),
            owns_slots: node.owns_slots(),
        });
        place_keepers(&candidates.collect::<Vec<_>>())
    }
}
