//! The source's side of a slot move: granting it, calling it off, and removing the keys of slots that have left.
//!
//! A target requests slots with a claim in a PING. Such a claim counts only while the move is granted, and a grant lives in this
//! process alone. So a request that arrives after a call-off, a restart or a failover of the source takes nothing.
//!
//! Every node of the shard records the slots that left, in nodes.conf too. Their keys are hidden at once. The primary deletes
//! them when the new owner has confirmed its claim, so a restart or a failover in between leaves none behind. With keepers, the
//! record outlasts the keys, because a snapshot from before the move brings them back. Keys of other foreign slots are never
//! deleted: they may be the only copy, left by an interrupted MIGRATE.

use std::collections::BTreeSet;

use larder_base::Slot;

use crate::SlotSet;
use crate::bus::{Header, Kind, status};
use crate::membership::action::Action;
use crate::membership::commands::{Reply, fail, ok};
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::NodeKey;
use crate::node_id::NodeId;

/// A slot without keys stays recorded for this long: reports of the data and the replication stream lag behind the bus.
const SETTLE_MS: i64 = 2000;
/// Time between two pings to a new owner that has not confirmed its claim.
const PING_MS: i64 = 1000;

impl Core {
    /// Whether a target waits for the source to release the slots, so that a granted move can be called off safely. Valkey and
    /// Larder releases without a status byte claim the slots by themselves.
    #[must_use]
    pub fn awaits_release(&self, target: NodeId) -> bool {
        let node = self.members.key_of(target).and_then(|key| self.members.get(key));
        node.is_some_and(|node| node.reports(status::PRESENT))
    }

    /// Whether a target can be told the ages and use counts of the keys. Only Larder can, and only Larder sends notices on failover.
    #[must_use]
    pub fn takes_key_usage(&self, target: NodeId) -> bool {
        let node = self.members.key_of(target).and_then(|key| self.members.get(key));
        node.is_some_and(|node| node.failover.is_some())
    }

    /// Lets `target` request these slots. Writes are paused until it has, or until [`Core::keep_slots`].
    pub(in crate::membership) fn grant_slots(&mut self, target: NodeId, slots: SlotSet) -> Reply {
        if self.election.manual().replica().is_some() {
            return fail("A failover occurred during slot export");
        }
        self.slots.granted.push((target, slots));
        ok()
    }

    /// The claims in a primary's PING, without the slots of this shard that it has no grant for. A node that really owns them also
    /// claims them in its PONG, so it is asked for one.
    pub(super) fn without_late_request(&mut self, sender: NodeKey, header: &Header) -> SlotSet {
        let may_request = header.status & status::PRESENT != 0 && !self.shares_shard(sender);
        let own = self.members.my_primary().filter(|node| may_request && node.key != sender);
        let Some(own) = own.filter(|node| node.slots.intersects(&header.slots)) else {
            return header.slots.clone();
        };
        let grants = self.slots.granted.iter().filter(|(target, _)| *target == header.sender);
        let refused = grants.fold(own.slots.clone(), |rest, (_, slots)| rest.difference(slots));
        let is_asked = self.members.get(sender).is_some_and(|node| node.ping_sent.is_some());
        if refused.intersects(&header.slots) && !is_asked {
            self.send_ping(sender, Kind::Ping);
        }
        header.slots.difference(&refused)
    }

    /// Calls off a granted move. The link on which the request would come is closed too, so that the request cannot be taken for
    /// that of a later move.
    pub(in crate::membership) fn keep_slots(&mut self, target: NodeId, slots: &SlotSet) -> Reply {
        self.slots.granted.retain(|(_, granted)| !granted.intersects(slots));
        let me = self.members.me.key;
        if slots.iter().any(|slot| self.members.owner(slot) != Some(me)) {
            return fail("Slots are no longer owned by myself");
        }
        let target = self.members.key_of(target);
        for link in self.links.find(|link| target.is_some() && link.node == target) {
            if let LinkId::Inbound(_) = link {
                self.close_link(link);
            }
        }
        ok()
    }

    /// Records slots that this node's shard has lost to another shard.
    pub(in crate::membership) fn slots_departed(&mut self, slots: &SlotSet) {
        self.slots.departed.slots.extend(slots.iter());
        self.slots.departed.grown = Some(self.now);
        self.slots.departed.pinged = Some(self.now);
        self.save_unsynced();
        self.topology_changed();
    }

    /// Deletes the keys of departed slots that the sender of a PONG owns. A PING is no proof of ownership, because a target
    /// requests slots with one.
    pub(in crate::membership) fn delete_departed(&mut self, sender: NodeKey, header: &Header) {
        if !self.slots.departed.slots.intersects(&header.slots)
            || !self.members.me.is_primary()
            || !self.is_in_majority()
        {
            return;
        }
        let confirmed: SlotSet = self
            .unconfirmed_slots()
            .filter(|slot| header.slots.contains(*slot))
            .filter(|slot| self.members.owner(*slot) == Some(sender))
            .collect();
        if !confirmed.is_empty() {
            self.slots.departed.deleting.extend(confirmed.iter());
            self.push(Action::DeleteSlots(confirmed));
        }
    }

    /// Whether this primary has released some of these slots and their new owner has not announced its claim yet. If this node
    /// fails meanwhile, its replica may take the slots back.
    #[must_use]
    pub fn awaits_claim(&self, slots: &SlotSet) -> bool {
        self.members.me.is_primary() && self.unconfirmed_slots().any(|slot| slots.contains(slot))
    }

    /// Whether a working node is about to claim slots that this primary has released. A replica that took over now would claim
    /// them too.
    pub(in crate::membership) fn is_releasing_slots(&self) -> bool {
        let owners = self.unconfirmed_slots().filter_map(|slot| self.members.owner(slot));
        let mut owners = owners.filter_map(|key| self.members.get(key));
        !self.has_keepers() && owners.any(|node| self.is_in_contact(node))
    }

    fn unconfirmed_slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.slots
            .departed
            .slots
            .iter()
            .filter(|slot| !self.slots.departed.deleting.contains(*slot))
    }

    /// Forgets departed slots that have no keys any more or are coming back, and asks the owners of the others to confirm.
    pub(in crate::membership) fn review_departed(&mut self) {
        let own = &self.members.me.slots;
        self.slots.granted.retain(|(_, slots)| slots.difference(own).is_empty());
        if self.slots.departed.slots.is_empty() {
            return;
        }
        let is_primary = self.members.me.is_primary();
        let primary = self.members.my_primary().map(|node| node.key);
        let is_settled = self.slots.departed.grown.is_none_or(|at| self.since(at) >= SETTLE_MS)
            && (is_primary || self.data.primary_link_up);
        let is_over = |slot: &Slot| {
            (is_settled && !self.data.slots_with_keys.contains(*slot))
                || (primary.is_some() && self.members.owner(*slot) == primary)
                || self.members.importing.contains_key(slot)
                || self.is_arriving(*slot)
        };
        for slot in self.slots.departed.slots.iter().filter(is_over).collect::<Vec<_>>() {
            self.slots.departed.slots.remove(slot);
            self.slots.departed.deleting.remove(slot);
            if self.has_keepers() && self.members.owner(slot) != primary {
                self.slots.departed.former.insert(slot);
            }
            self.topology_changed();
        }
        if !is_primary {
            self.slots.departed.deleting = SlotSet::new();
        } else if self.slots.departed.pinged.is_none_or(|at| self.since(at) >= PING_MS) {
            self.slots.departed.pinged = Some(self.now);
            let owners: BTreeSet<NodeKey> =
                self.unconfirmed_slots().filter_map(|slot| self.members.owner(slot)).collect();
            for owner in owners {
                self.send_ping(owner, Kind::Ping);
            }
        }
    }
}
