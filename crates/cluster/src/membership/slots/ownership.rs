//! Which node owns which slots, and by which epoch. The claim with the greater epoch wins; an epoch comes from an election, or from a
//! user's word.

use larder_base::Slot;
use larder_base::time::Millis;

use crate::SlotSet;
use crate::bus::{Body, ExtensionSet, Header, Kind};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::{Node, NodeKey, NodeRole};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};

/// A slot that its owner has released stays free for at least this long, so that the node that got it can claim it.
const ABANDONED_MS: i64 = 300;
/// Time between an answer and the next ping to a node whose claims are awaited.
const ASK_AGAIN_MS: i64 = 100;

/// What a primary says that it owns.
struct Claim<'a> {
    epoch: u64,
    slots: &'a SlotSet,
    /// The primary that it has followed until now.
    followed: Option<NodeKey>,
}

impl Core {
    /// Compares the slots in a heartbeat with what is known, and tells the sender if it is behind. `followed` is the primary
    /// that the sender has followed until now.
    pub(in crate::membership) fn learn_claims(
        &mut self,
        sender: NodeKey,
        header: &Header,
        kind: Kind,
        followed: Option<NodeKey>,
    ) {
        let Some(node) = self.members.get(sender).filter(|_| self.heeds_claims(header)) else {
            return;
        };
        let claimant = node.primary().unwrap_or(sender);
        let known = self.members.get(claimant).map(|node| &node.slots);
        let is_primary = node.is_primary();
        let reclaims = is_primary && self.members.unclaimed.intersects(&header.slots);
        if known != Some(&header.slots) || reclaims {
            if is_primary {
                let slots = match kind == Kind::Ping && followed.is_none() {
                    true => &self.without_late_request(sender, header),
                    false => &header.slots,
                };
                let claim = Claim { epoch: header.config_epoch, slots, followed };
                self.claims_received(sender, &claim);
            }
            self.correct(sender, header);
        }
        if is_primary {
            self.resolve_collision(header);
        }
    }

    /// Whether every node that could own a slot which `source` released at `since` has answered after that, so that its claim
    /// would be known here. Pings the nodes that have not.
    pub(super) fn has_heard_all_claims(&mut self, since: Millis, source: Option<NodeKey>) -> bool {
        let may_own = |node: &&Node| {
            Some(node.key) != source && !node.handshake && (!node.is_failed() || node.owns_slots())
        };
        let unheard =
            || self.members.others().filter(may_own).filter(|node| node.answered < Some(since));
        let is_due = |node: &&Node| {
            node.ping_sent.is_none()
                && node.pong_received.is_none_or(|at| self.since(at) >= ASK_AGAIN_MS)
        };
        let has_heard_all = unheard().next().is_none();
        for key in unheard().filter(is_due).map(|node| node.key).collect::<Vec<_>>() {
            self.send_ping(key, Kind::Ping);
        }
        has_heard_all && self.since(since) >= ABANDONED_MS
    }

    /// Tells a node that claims slots by an older epoch than their owner who that is. It may be a primary that was replaced
    /// while it was away.
    pub(in crate::membership) fn correct(&mut self, sender: NodeKey, header: &Header) {
        if let Some(update) = self.correction(sender, header) {
            self.send_to(sender, update);
        }
    }

    /// The same on the link of a ping, ahead of the answer: that answer lets a primary serve again.
    pub(in crate::membership) fn correct_before_answer(
        &mut self,
        link: LinkId,
        sender: NodeKey,
        header: &Header,
    ) {
        let is_known = self.members.get(sender).is_some_and(|node| node.slots == header.slots);
        if header.replica_of.is_none()
            && self.heeds_claims(header)
            && !is_known
            && let Some(update) = self.correction(sender, header)
        {
            self.send_on(link, update, ExtensionSet::default());
        }
    }

    fn correction(&self, sender: NodeKey, header: &Header) -> Option<Body> {
        let newer = header.slots.iter().find_map(|slot| {
            let owner = self.members.owner(slot).filter(|owner| *owner != sender)?;
            let node = self.members.get(owner)?;
            let newer = node.config_epoch > header.config_epoch;
            (newer && !self.members.unclaimed.contains(slot)).then_some(node)
        });
        let owner = newer?;
        let mut slots = owner.slots.clone();
        for slot in self.members.unclaimed.iter() {
            slots.remove(slot);
        }
        Some(Body::Update { owner: owner.id, config_epoch: owner.config_epoch, slots })
    }

    /// Another node knows an owner with a newer epoch.
    pub(in crate::membership) fn update_received(
        &mut self,
        owner: NodeId,
        epoch: u64,
        slots: &SlotSet,
    ) {
        let Some(key) = self.members.key_of(owner) else { return };
        if key == self.members.me.key {
            return;
        }
        let Some(node) = self.members.get_mut(key) else { return };
        if node.config_epoch >= epoch {
            return;
        }
        node.role = NodeRole::Primary;
        node.config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        self.save_now();
        self.nodes_changed();
        self.claims_received(key, &Claim { epoch, slots, followed: None });
    }

    /// Gives `claimant` the slots that it may have, and draws the consequences for this node.
    fn claims_received(&mut self, claimant: NodeKey, claim: &Claim<'_>) {
        let me = self.members.me.key;
        let Some(my_primary) = self.members.my_primary().map(|node| node.key) else {
            self.take_claims(claimant, claim, None);
            return;
        };
        let lost = self.take_claims(claimant, claim, Some(my_primary));
        let left = self.members.get(my_primary).map_or(0, |node| node.slots.len());
        // A successor may have further slots, which a power cut has taken from this node's nodes.conf.
        let is_successor =
            self.shares_shard(claimant) && !flaws::has(Flaw::FormerPrimaryStaysEmpty);
        let follows = self.settings.allow_replica_migration
            || claim.slots.len() == lost.len()
            || is_successor;
        // A late message from before the claimant's promotion can lead this replica back to the former primary, which may be dead.
        let was_misled = my_primary != me
            && claim.followed == Some(my_primary)
            && self.shares_shard(claimant)
            && self.members.get(claimant).is_some_and(Node::owns_slots)
            && !flaws::has(Flaw::MisledReplicaStays);
        if left == 0 && (!lost.is_empty() && follows || was_misled) {
            let id = self.members.get(claimant).map(|node| node.id.to_string());
            let line = format!(
                "Configuration change detected. Reconfiguring myself as a replica of {}",
                id.unwrap_or_default()
            );
            self.log(LogLevel::Warning, line);
            self.follow(claimant);
        } else if my_primary == me && !lost.is_empty() {
            if left == 0 {
                self.log_empty(claimant);
            }
            if let Some(slot) = lost.iter().find(|slot| self.data.slots_with_keys.contains(*slot)) {
                let (slot, more) = (slot.get(), lost.len() - 1);
                let line = format!(
                    "Deleting keys in dirty slot {slot} and {more} more: another node owns them"
                );
                self.log(LogLevel::Notice, line);
            }
            self.slots_departed(&lost);
        } else if !lost.is_empty() {
            self.slots_departed(&lost);
        }
        self.leave_replica_chain();
    }

    /// Tools look for these words.
    pub(super) fn log_empty(&mut self, heir: NodeKey) {
        let id = self.members.get(heir).map(|node| node.id.to_string()).unwrap_or_default();
        let line = format!("My last slot was migrated to node {id}. I am now an empty primary.");
        self.log(LogLevel::Notice, line);
    }

    /// Rebinds slots, and returns those that `watched` has lost.
    fn take_claims(
        &mut self,
        claimant: NodeKey,
        claim: &Claim<'_>,
        watched: Option<NodeKey>,
    ) -> SlotSet {
        self.redirect_open_slots(claimant, claim);
        let follows = self.members.me.primary() == Some(claimant);
        // A replica that takes over in this node's shard goes on with its moves.
        let in_shard =
            self.shares_shard(claimant) || (watched.is_some() && claim.followed == watched);
        let members = &self.members;
        let concerns_this_shard =
            in_shard || follows || !members.migrating.is_empty() || !members.importing.is_empty();
        let mut lost = SlotSet::new();
        let mut changed = false;
        for slot in claim.slots.iter() {
            let owner = self.members.owner(slot);
            if owner == Some(claimant) {
                self.members.unclaimed.remove(slot);
                continue;
            }
            // A slot on its way here is closed by the user (SETSLOT), whatever its source says meanwhile. A replica learns of it
            // by its primary's claim. A third node's claim counts: the move was given up, and the slot has gone there instead.
            let source = self.members.importing.get(&slot);
            if !follows && source.is_some_and(|source| in_shard || *source == claimant) {
                continue;
            }
            let older = owner.and_then(|key| self.members.get(key));
            // A primary may have taken the epoch of the election that its replica has won meanwhile (BUMPEPOCH). The one who was
            // elected prevails.
            let succeeds = owner.is_some() && owner == claim.followed;
            let free = older.is_none_or(|node| {
                node.config_epoch < claim.epoch || (succeeds && node.config_epoch == claim.epoch)
            });
            if free || self.members.unclaimed.contains(slot) {
                if owner.is_some() && owner == watched {
                    lost.insert(slot);
                }
                self.members.assign(slot, Some(claimant));
                if follows {
                    self.members.importing.remove(&slot);
                }
                if !in_shard {
                    self.members.migrating.remove(&slot);
                }
                changed = true;
            }
        }
        // What the claimant no longer claims stays bound to it until somebody else does.
        let dropped: Vec<Slot> = self.members.get(claimant).map_or_else(Vec::new, |node| {
            node.slots.iter().filter(|slot| !claim.slots.contains(*slot)).collect()
        });
        for slot in dropped {
            self.members.unclaimed.insert(slot);
        }
        if changed {
            // A majority that restarts without knowing of a failover lets the former primary serve again. A large cluster has too
            // many failovers at once to write the file for each.
            let is_failover = claim.followed.is_some()
                && self.is_small()
                && !flaws::has(Flaw::VotersForgetFailover);
            // A replica that restarts without knowing the slots of its shard takes its own keys for foreign ones.
            if concerns_this_shard || !lost.is_empty() || is_failover {
                self.save_unsynced();
                self.topology_changed();
            } else {
                self.owners_changed();
            }
        }
        lost
    }

    /// Slots that move from or to a primary go on with the replica that has replaced it.
    fn redirect_open_slots(&mut self, successor: NodeKey, claim: &Claim<'_>) {
        let Some(old) = claim.followed.and_then(|key| self.members.get(key)) else { return };
        if old.config_epoch > claim.epoch
            || !old.slots.iter().any(|slot| claim.slots.contains(slot))
        {
            return;
        }
        let old = old.key;
        for node in self.members.migrating.values_mut().filter(|node| **node == old) {
            *node = successor;
        }
        let importing = self.members.importing.iter_mut().filter(|(_, node)| **node == old);
        let moved: Vec<Slot> = importing
            .map(|(slot, node)| {
                *node = successor;
                *slot
            })
            .collect();
        for slot in moved.into_iter().filter(|slot| claim.slots.contains(*slot)) {
            self.members.assign(slot, Some(successor));
        }
    }

    /// A replica whose primary became a replica follows that one's primary.
    pub(in crate::membership) fn leave_replica_chain(&mut self) {
        let me = self.members.me.key;
        let Some(primary) = self.members.me.primary().and_then(|key| self.members.get(key)) else {
            return;
        };
        // Two replicas of each other (after TAKEOVER) are for a user to repair.
        let Some(next) = primary.primary().filter(|next| *next != me) else { return };
        let id = self.members.get(next).map(|node| node.id.to_string()).unwrap_or_default();
        let line =
            format!("I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {id}");
        self.log(LogLevel::Warning, line);
        self.follow(next);
    }

    /// Makes this node a replica.
    pub(in crate::membership) fn follow(&mut self, primary: NodeKey) {
        let me = self.members.me.key;
        if primary == me || self.members.me.primary() == Some(primary) {
            return;
        }
        self.members.release_slots(me);
        let in_shard = self.shares_shard(primary);
        if !in_shard {
            self.members.migrating.clear();
            self.members.importing.clear();
            self.slots.imports.clear();
        }
        if self.members.me.is_primary() && in_shard && self.has_keepers() {
            // Should its successor die before the first sync, this copy may be the only one.
            self.restart.set_last_in_sync(self.detection.served_at());
        }
        self.output.named_for = None;
        self.members.me.role = NodeRole::Replica(Some(primary));
        self.members.me.about.shard_id =
            self.members.get(primary).and_then(|node| node.about.shard_id);
        self.members.me.had_replicas = false;
        self.members.me.config_epoch = 0;
        if let Some(node) = self.members.get_mut(primary) {
            node.had_replicas = true;
        }
        self.end_manual_failover();
        self.election.abandon();
        let promoted_at = self.members.get(primary).and_then(|node| node.replica_offset);
        self.begin_following(if in_shard { promoted_at } else { Some(0) });
        self.save_now();
        self.topology_changed();
    }

    /// Makes this replica the primary of its shard's slots. Its epoch must be new already.
    pub(in crate::membership) fn replace_primary(&mut self) {
        let Some(old) = self.members.me.primary() else { return };
        let me = self.members.me.key;
        let slots = self.members.get(old).map(|node| node.slots.clone()).unwrap_or_default();
        for slot in slots.iter() {
            self.members.assign(slot, Some(me));
            self.members.importing.remove(&slot);
        }
        self.become_primary();
    }

    /// Makes this replica a primary. It has the slots of its shard already.
    pub(in crate::membership) fn become_primary(&mut self) {
        // A shard keeps its identity when its primary changes.
        self.members.me.about.shard_id = Some(self.shard_id_under(self.followed_node()));
        self.members.me.role = NodeRole::Primary;
        self.inherit_imports();
        // Its other replicas follow, so this shard may get spare replicas of others.
        self.members.me.had_replicas = true;
        self.note_succession();
        self.end_manual_failover();
        self.election.abandon();
        self.save_now();
        self.topology_changed();
        self.update_state();
        self.broadcast_pong();
    }

    /// The ID of this node's shard while `primary` leads it. Redis 7.0 has no shard IDs: its node ID stands in, as in CLUSTER SHARDS.
    pub(in crate::membership) fn shard_id_under(&self, primary: Option<&Node>) -> NodeId {
        let primary = primary.unwrap_or(&self.members.me);
        primary.about.shard_id.unwrap_or(primary.id)
    }

    /// Takes a new epoch without asking anybody, unless this node has the greatest already.
    pub(in crate::membership) fn bump_epoch(&mut self) -> bool {
        let own = self.members.me.config_epoch;
        if own != 0 && own == self.members.epoch_max() {
            return false;
        }
        let epoch = self.take_next_epoch();
        self.log(LogLevel::Warning, format!("New configEpoch set to {epoch}"));
        true
    }

    pub(super) fn take_next_epoch(&mut self) -> u64 {
        self.current_epoch = self.current_epoch.saturating_add(1);
        self.members.me.config_epoch = self.current_epoch;
        self.save_now();
        self.current_epoch
    }

    /// Whether this is the one of two primaries with the same epoch to take a new one: as a rule that with the smaller id. But a
    /// new epoch would let presumed slots, with their old data, prevail over their real owner.
    fn settles_collision(&mut self, header: &Header) -> bool {
        let me = &self.members.me;
        let is_smaller = me.id < header.sender;
        if me.config_epoch > 0 || !me.slots.intersects(&self.data.slots_with_keys) {
            return is_smaller;
        }
        let is_contested = me.slots.intersects(&header.slots);
        let is_serving = self.is_serving();
        match &mut self.slots.presumed {
            // One primary of a cluster may never have needed an epoch. Now it does.
            None => is_smaller || is_contested,
            // A real owner would have taken one by then: both presume, and only one may serve.
            Some(presumed) if is_contested && is_serving => {
                let since = *presumed.contested.get_or_insert(self.now);
                is_smaller && self.since(since) > self.timeout().saturating_mul(2)
            }
            Some(_) => false,
        }
    }

    /// Of two primaries with one epoch, one takes a new one.
    fn resolve_collision(&mut self, header: &Header) {
        let me = &self.members.me;
        let collides = me.is_primary() && header.config_epoch == me.config_epoch;
        if !collides || !self.settles_collision(header) {
            return;
        }
        let id = header.sender;
        let epoch = self.take_next_epoch();
        let line =
            format!("WARNING: configEpoch collision with node {id}. configEpoch set to {epoch}");
        self.log(LogLevel::Verbose, line);
        // A node that takes slots over needs a greater one, and may do so at once.
        if self.members.me.is_voter() {
            self.broadcast_pong();
        }
    }
}
