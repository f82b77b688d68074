//! Slots on the move: SETSLOT at the primaries, and what their replicas know of it, so that a move goes on where a replica
//! takes over. Who owns a slot is learned from the owners' claims alone.

use larder_base::Slot;

use crate::SlotSet;
use crate::bus::Kind;
use crate::membership::action::{CommandError, LogLevel};
use crate::membership::commands::{Reply, fail, ok};
use crate::membership::core::Core;
use crate::membership::event::SlotChange;
use crate::membership::node::NodeKey;
use crate::node_id::NodeId;

impl Core {
    /// Whether SETSLOT would do this now. A runtime that tells the replicas first asks before.
    ///
    /// # Errors
    /// Why not.
    pub fn check_slot_change(&self, number: u16, change: &SlotChange) -> Result<(), CommandError> {
        self.judge_slot_change(number, change).map(|_| ())
    }

    /// The slot, and the node that is named.
    fn judge_slot_change(
        &self,
        number: u16,
        change: &SlotChange,
    ) -> Result<(Slot, Option<NodeKey>), CommandError> {
        if self.members.me.is_replica() {
            return fail("Please use SETSLOT only with masters.");
        }
        let Some(slot) = Slot::new(number) else { return fail("Invalid or out of range slot") };
        if self.is_arriving(slot) {
            return fail("Slot import in progress.");
        }
        let me = self.members.me.key;
        let is_own = self.members.owner(slot) == Some(me);
        let node = match change {
            SlotChange::Migrating(_) if !is_own => {
                return fail(format!("I'm not the owner of hash slot {number}"));
            }
            SlotChange::Importing(_) if is_own => {
                return fail(format!("I'm already the owner of hash slot {number}"));
            }
            // The old values would be served again.
            SlotChange::Importing(_)
                if self.slots.departed.slots.contains(slot)
                    && self.data.slots_with_keys.contains(slot) =>
            {
                return fail(format!(
                    "The old keys of hash slot {number} are still being deleted here. Try again."
                ));
            }
            SlotChange::Migrating(id) | SlotChange::Importing(id) => {
                match self.target(id, "I don't know about node")? {
                    // Clients would be sent here again and again.
                    node if node == me => return fail("Target node is myself"),
                    node => node,
                }
            }
            SlotChange::Stable => return Ok((slot, None)),
            SlotChange::Node(id) => {
                let node = self.target(id, "Unknown node")?;
                if is_own && node != me && self.data.slots_with_keys.contains(slot) {
                    return fail(format!(
                        "Can't assign hashslot {number} to a different node while I still hold keys for this hash slot."
                    ));
                }
                node
            }
        };
        Ok((slot, Some(node)))
    }

    /// The primary that a user names.
    fn target(&self, id: &str, unknown: &str) -> Result<NodeKey, CommandError> {
        match self.members.find(id) {
            None => fail(format!("{unknown} {id}")),
            Some(node) if node.is_replica() => fail("Target node is not a master"),
            Some(node) => Ok(node.key),
        }
    }

    pub(in crate::membership) fn set_slot(&mut self, number: u16, change: &SlotChange) -> Reply {
        let (slot, node) = self.judge_slot_change(number, change)?;
        let state = |core: &Core| {
            let members = &core.members;
            let open =
                |slots: &std::collections::BTreeMap<Slot, NodeKey>| slots.get(&slot).copied();
            (members.owner(slot), open(&members.migrating), open(&members.importing))
        };
        let before = state(self);
        match (change, node) {
            (SlotChange::Migrating(_), Some(node)) => {
                self.members.migrating.insert(slot, node);
            }
            (SlotChange::Importing(_), Some(node)) => {
                self.members.importing.insert(slot, node);
            }
            (SlotChange::Node(_), Some(node)) => self.hand_over(slot, node),
            (SlotChange::Stable, _) | (_, None) => {
                self.members.importing.remove(&slot);
                self.members.migrating.remove(&slot);
            }
        }
        // Nodes that have heard of a move by the bus are told it again by redis-cli.
        if state(self) != before {
            self.save_unsynced();
            self.topology_changed();
        }
        ok()
    }

    /// SETSLOT NODE: the last step of moving a slot.
    fn hand_over(&mut self, slot: Slot, node: NodeKey) {
        let me = self.members.me.key;
        let was_own = self.members.owner(slot) == Some(me);
        if !self.data.slots_with_keys.contains(slot) {
            self.members.migrating.remove(&slot);
        }
        self.members.assign(slot, Some(node));
        if node == me {
            if let Some(source) = self.members.importing.remove(&slot) {
                self.announce_imported(slot, Some(source));
            }
        } else if !was_own || !self.members.me.slots.is_empty() {
            // It has others.
        } else if !self.settings.allow_replica_migration {
            self.log_empty(node);
        } else {
            let id = self.members.get(node).map(|node| node.id.to_string()).unwrap_or_default();
            let line =
                format!("Configuration change detected. Reconfiguring myself as a replica of {id}");
            self.log(LogLevel::Warning, line);
            self.follow(node);
        }
    }

    /// A slot has come here: the newest epoch makes all others believe it.
    fn announce_imported(&mut self, slot: Slot, source: Option<NodeKey>) {
        if self.bump_epoch() {
            let line = format!("configEpoch updated after importing slot {}", slot.get());
            self.log(LogLevel::Warning, line);
        }
        // The source hears last. It may announce at once that it has become a replica, and Redis and Valkey take its slots for
        // unserved until they have this claim.
        let (body, mut to) = (self.heartbeat(Kind::Pong, None), self.members.other_keys());
        to.retain(|key| Some(*key) != source);
        to.extend(source);
        self.broadcast(&to, &body);
    }

    /// The last step of a move was done at the source and missed here, perhaps by the primary that this node has replaced.
    pub(in crate::membership) fn take_abandoned_slots(&mut self) {
        if self.members.importing.is_empty() || !self.members.me.is_primary() {
            self.slots.abandoned.clear();
            return;
        }
        let (now, members) = (self.now, &self.members);
        let given_up = members.importing.iter().filter(|(slot, source)| {
            members.unclaimed.contains(**slot) && members.owner(**slot) == Some(**source)
        });
        let abandoned = given_up
            .map(|(slot, _)| (*slot, self.slots.abandoned.get(slot).copied().unwrap_or(now)))
            .collect();
        self.slots.abandoned = abandoned;
        for (slot, since) in self.slots.abandoned.clone() {
            if !self.has_heard_all_claims(since, self.members.owner(slot)) {
                continue;
            }
            self.slots.abandoned.remove(&slot);
            self.members.importing.remove(&slot);
            self.members.assign(slot, Some(self.members.me.key));
            let number = slot.get();
            let line = format!("Slot {number} was given up by its source. Taking it over.");
            self.log(LogLevel::Notice, line);
            self.announce_imported(slot, None);
            self.save_unsynced();
            self.topology_changed();
        }
    }

    /// Whether a node belongs to the shard of this one, which a replica joins when it begins to follow.
    pub(super) fn shares_shard(&self, key: NodeKey) -> bool {
        let own = self.members.me.about.shard_id;
        own.is_some() && own == self.members.get(key).and_then(|node| node.about.shard_id)
    }

    /// The primary of this replica begins, gives up or ends the move of a slot.
    pub(in crate::membership) fn primary_set_slot(&mut self, number: u16, change: &SlotChange) {
        let (Some(slot), Some(primary)) = (Slot::new(number), self.members.me.primary()) else {
            return;
        };
        if self.has_keepers() {
            return;
        }
        let named = |id: &str| self.members.find(id).map(|node| node.key);
        self.slots.promised.remove(slot);
        match change {
            SlotChange::Migrating(id) => {
                if let Some(node) = named(id) {
                    self.members.migrating.insert(slot, node);
                }
            }
            SlotChange::Importing(id) => {
                if let Some(node) = named(id) {
                    self.members.importing.insert(slot, node);
                }
            }
            // The slot stays open here until the primary claims it.
            SlotChange::Node(id) if named(id) == Some(primary) => {
                self.slots.promised.insert(slot);
            }
            SlotChange::Stable | SlotChange::Node(_) => {
                self.members.migrating.remove(&slot);
                self.members.importing.remove(&slot);
            }
        }
        self.save_unsynced();
        self.topology_changed();
    }

    /// Completes the SETSLOT NODE commands of the primary that this node has replaced. That primary may have saved a claim that
    /// nobody heard. If the slots stayed open, it would win them with its old data when it returns.
    pub(super) fn take_promised_slots(&mut self) {
        for slot in std::mem::take(&mut self.slots.promised).iter() {
            let source = self.members.importing.get(&slot).copied();
            if source.is_some() && source == self.members.owner(slot) {
                self.members.importing.remove(&slot);
                self.members.assign(slot, Some(self.members.me.key));
            }
        }
    }

    /// A full copy tells all slots that are on the move.
    pub(in crate::membership) fn take_open_slots(&mut self, text: &str) {
        if !self.members.me.is_replica() {
            return;
        }
        self.members.migrating.clear();
        self.members.importing.clear();
        self.slots.imports.clear();
        self.slots.promised = SlotSet::new();
        for entry in text.split(',') {
            let Some(at) = entry.find(['<', '>']) else { continue };
            let (number, rest) = entry.split_at(at);
            let (direction, id) = rest.split_at(1);
            let slot = number.parse().ok().and_then(Slot::new);
            let node = NodeId::parse(id.as_bytes()).and_then(|id| self.members.key_of(id));
            if let (Some(slot), Some(node)) = (slot, node) {
                let members = &mut self.members;
                let open =
                    if direction == "<" { &mut members.importing } else { &mut members.migrating };
                open.insert(slot, node);
            }
        }
        self.save_unsynced();
        self.topology_changed();
    }
}
