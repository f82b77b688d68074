//! Takes roles, slots and the electorate from a roster that the agent has learned.

use std::sync::Arc;

use crate::SlotSet;
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::election::log_phrases::ELECTION_WON;
use crate::membership::node::{Node, NodeKey, NodeRole};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};
use crate::roster::{Mode, Roster};
use crate::routing::DownReason;

impl Core {
    /// Whether a roster is about this node's cluster. A stray node from another one must not take the slots of a whole cluster
    /// away.
    pub(super) fn is_own_cluster(&self, roster: &Roster) -> bool {
        if self.keepers.agent.stamp().founding == roster.founding
            || self.keepers.agent.shares_keeper_with(roster)
        {
            return true;
        }
        let me = self.members.me.key;
        let is_real =
            |node: &&Node| node.owns_slots() && (node.key != me || !self.slots.are_presumed());
        let mut owners = self.members.all().filter(is_real).peekable();
        let is_named = |node: &Node| roster.entry(node.id).or(roster.led_by(node.id)).is_some();
        owners.peek().is_none() || owners.any(is_named)
    }

    pub(super) fn apply_roster(&mut self) {
        let Some(roster) = self.keepers.agent.last_roster().cloned() else { return };
        if self.keepers.applied.as_ref().is_some_and(|before| Arc::ptr_eq(before, &roster)) {
            return;
        }
        let before = self.keepers.note_applied().filter(|before| before.is_active());
        let had = self.members.my_primary().map(|node| node.slots.clone()).unwrap_or_default();
        let was_unconfirmed = self.keepers.orders.is_gated && self.keepers.orders.term == 0;
        self.log_roster(before.as_deref(), &roster);
        self.current_epoch = self.current_epoch.max(roster.number);
        self.slots.set_presumed(false);
        self.keepers.chore = None;
        self.appoint_keepers(&roster);
        self.assign_slots(&roster);
        self.remove_placeholders(&roster);
        self.take_appointed_role();
        let has = self.members.my_primary().map(|node| node.slots.clone()).unwrap_or_default();
        self.slots.forget_former(&has);
        // A roster from after a rescue gives the shards other names, so slots that seem to have moved may only have a new primary.
        let is_comparable =
            before.is_some_and(|it| it.founding == roster.founding || !has.is_empty());
        if is_comparable && !had.difference(&has).is_empty() {
            self.slots_departed(&had.difference(&has));
        } else if has.is_empty() {
            self.follow_owner_of(&had);
        }
        if self.is_guarded() {
            self.restart.end_recovery();
            self.election.abandon();
        } else if was_unconfirmed && self.members.me.is_primary() {
            // It has restarted, and must now compare its data with its replicas' as any primary does.
            self.begin_recovery();
            self.rejoin(DownReason::Starting);
        }
        self.review_imports_by_roster();
        if !roster.is_active() {
            self.drop_all_imports();
            self.slots.forget_former(&SlotSet::all());
        }
        if self.members.me.is_primary() && !has.difference(&had).is_empty() {
            // The source deletes its keys when it hears this.
            self.broadcast_pong();
        }
        self.save_now();
        self.topology_changed();
    }

    fn log_roster(&mut self, before: Option<&Roster>, roster: &Roster) {
        if before.map(|before| before.mode) != Some(roster.mode) {
            let line = match roster.mode {
                Mode::Off => "Keepers are off: the primaries vote on failovers",
                Mode::Keepers => "Keepers are on, and no-loss mode is off",
                Mode::NoLoss => "No-loss mode is on",
            };
            self.log(LogLevel::Warning, line.to_owned());
        }
        if before.is_none_or(|before| before.keepers != roster.keepers) {
            let names: Vec<String> = roster.keepers.iter().map(|id| self.title_of(*id)).collect();
            self.log(LogLevel::Notice, format!("The keepers are {}", names.join(", ")));
        }
    }

    pub(super) fn title_of(&self, id: NodeId) -> String {
        let node = self.members.key_of(id).and_then(|key| self.members.get(key));
        node.map_or_else(|| id.to_string(), Node::title)
    }

    /// A node that the roster names may be unknown here so far. Gossip brings its address.
    fn named_node(&mut self, id: NodeId) -> Option<NodeKey> {
        self.members.key_of(id).or_else(|| {
            let node = self.members.add(id, self.now)?;
            node.no_address = true;
            Some(node.key)
        })
    }

    /// Removes the nodes that only an earlier roster has named, and whose address never came.
    fn remove_placeholders(&mut self, roster: &Roster) {
        let followed = self.members.me.primary();
        let is_unnamed = |node: &&Node| {
            node.no_address
                && node.bus_port == 0
                && Some(node.key) != followed
                && !roster.keepers.contains(&node.id)
                && roster.led_by(node.id).is_none()
        };
        let unnamed = self.members.others().filter(is_unnamed).map(|node| node.key);
        for key in unnamed.collect::<Vec<_>>() {
            self.remove_node(key);
        }
    }

    /// Makes the keepers the voters on failures.
    pub(super) fn appoint_keepers(&mut self, roster: &Roster) {
        for id in roster.keepers.iter().filter(|_| roster.is_active()) {
            if !self.is_forgotten(*id) {
                self.named_node(*id);
            }
        }
        let wanted = |node: &Node| roster.is_active().then(|| roster.keepers.contains(&node.id));
        let changed = self.members.all().filter(|node| node.keeper != wanted(node));
        for (key, keeper) in changed.map(|node| (node.key, wanted(node))).collect::<Vec<_>>() {
            if let Some(node) = self.members.get_mut(key) {
                node.keeper = keeper;
                self.output.nodes_changed = true;
            }
        }
    }

    fn assign_slots(&mut self, roster: &Roster) {
        let (me, mut primaries) = (self.members.me.key, Vec::new());
        for entry in &roster.entries {
            if entry.slots.is_empty() && self.is_forgotten(entry.primary) {
                continue;
            }
            let Some(key) = self.named_node(entry.primary) else { continue };
            primaries.push(key);
            let Some(node) = self.members.get_mut(key) else { continue };
            node.config_epoch = entry.term;
            if key != me {
                node.role = NodeRole::Primary;
            }
            let (gained, lost) =
                (entry.slots.difference(&node.slots), node.slots.difference(&entry.slots));
            lost.iter().for_each(|slot| self.members.assign(slot, None));
            gained.iter().for_each(|slot| self.members.assign(slot, Some(key)));
        }
        let deposed = self.members.all().filter(|node| !primaries.contains(&node.key));
        for key in deposed.map(|node| node.key).collect::<Vec<_>>() {
            self.members.release_slots(key);
        }
        self.members.unclaimed = SlotSet::new();
        self.members.migrating.clear();
        self.members.importing.clear();
    }

    fn take_appointed_role(&mut self) {
        let Some(key) = self.members.key_of(self.keepers.agent.primary()) else { return };
        if key != self.members.me.key {
            if self.members.me.primary() != Some(key) {
                let primary = self.title_of(self.keepers.agent.primary());
                let line = format!("The keepers have made {primary} the primary of this shard");
                self.log(LogLevel::Warning, line);
                self.follow(key);
            }
        } else if self.members.me.is_replica() {
            let term = self.members.me.config_epoch;
            let line = format!(
                "{ELECTION_WON}: the keepers have made this node the primary, in term {term}."
            );
            self.log(LogLevel::Warning, line);
            let is_own_term = self.keepers.agent.has_asked_for_term() || self.is_guarded();
            if !is_own_term && !flaws::has(Flaw::AppointedNodeSkipsComparison) {
                // An earlier process has won the term, and this one may have started from older files.
                self.check_copy(self.shard_offset(), self.own_version());
                self.rejoin(DownReason::Starting);
            }
            self.become_primary();
        }
    }

    /// A node that has lost its nodes.conf took the slots of its keys at the start. It becomes a replica of their owner.
    fn follow_owner_of(&mut self, slots: &SlotSet) {
        if let Some(owner) = slots.iter().next().and_then(|slot| self.members.owner(slot)) {
            self.follow(owner);
        }
    }
}
