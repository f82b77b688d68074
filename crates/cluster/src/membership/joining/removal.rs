//! Keeps removed nodes out of a cluster that finds its nodes by itself, and lets an operator add them again at once.
//!
//! - A node that was reset ignores its seeds until it is added to a cluster.
//! - With a `cluster-secret`, members remember the nodes that CLUSTER FORGET named. Such a node may have been down at that time.
//!   It greets the members when it returns, and their answers tell it that it is removed. They also remember its name or address,
//!   so it does not join through its seeds after it has lost its files.
//! - A node that the cluster has replaced by itself is a member again as soon as it greets.
//! - CLUSTER FORGET bans an ID for a minute, and members spread that ban. With a `cluster-secret`, a node that is added again
//!   under its old ID greets every member, and that lifts the ban.

use larder_base::time::Millis;
use sha2::{Digest, Sha256};

use crate::bus::{Address, Extensions, Gossip, Header, flags};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Node, NodeKey};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};

/// Most removed nodes that are remembered.
const REMOVED_MAX: usize = 1000;
/// The default of `cluster-blacklist-ttl`, which other members may have.
const BAN_MS_MIN: i64 = 60_000;

impl Core {
    pub(in crate::membership) fn ban_ms(&self) -> i64 {
        i64::try_from(self.settings.forget_ms).unwrap_or(i64::MAX)
    }

    /// When every ban that has begun by now is over.
    fn end_of_bans(&self) -> Millis {
        self.now.saturating_add(self.ban_ms().max(BAN_MS_MIN))
    }

    pub(in crate::membership) fn is_removed(&self, id: NodeId) -> bool {
        self.settings.upkeep.secret.is_some() && self.joining.removals.removed.contains(&id)
    }

    /// An operator has removed this node, here or on another member.
    pub(in crate::membership) fn note_removed(&mut self, id: NodeId) {
        let is_member = self.members.key_of(id).is_some();
        if self.settings.upkeep.secret.is_none() || is_member || self.is_removed(id) {
            return;
        }
        let removed = &mut self.joining.removals.removed;
        removed.push_back(id);
        removed.drain(..removed.len().saturating_sub(REMOVED_MAX));
        let removals = &mut self.joining.removals;
        removals.places.extend(removals.forgotten_places.remove(&id));
        removals.places.drain(..removals.places.len().saturating_sub(REMOVED_MAX));
        self.save_unsynced();
    }

    pub(in crate::membership) fn note_forgotten_place(&mut self, key: NodeKey) {
        if let Some(node) = self.members.get(key).filter(|_| self.has_keepers()) {
            self.joining.removals.forgotten_places.insert(node.id, place_of(node));
        }
    }

    /// Whether a stranger's MEET is ignored. A forgotten node that still knows others greets by itself, and so does an empty one
    /// with seeds. Any other node that knows none was reset, and a user has sent it.
    pub(in crate::membership) fn refuses_greeting(
        &mut self,
        header: &Header,
        host: Address,
        knows_others: bool,
        about: &Extensions,
    ) -> bool {
        let id = header.sender;
        if knows_others {
            let is_replaced =
                self.settings.upkeep.secret.is_some() && self.has_shared_roster(header);
            return self.is_removed(id) || self.is_forgotten(id) && !is_replaced;
        }
        let is_refused = about.upkeep.is_some()
            && self.joining.removals.places.contains(&place(about, host, header.bus_port))
            && !self.is_greeting(host, header.bus_port);
        if is_refused {
            self.note_removed(id);
        }
        is_refused
    }

    /// Whether the sender of a message has a roster of this cluster, and so has been a member.
    pub(in crate::membership) fn has_shared_roster(&self, header: &Header) -> bool {
        let founding = self.keepers.agent().last_roster().map(|roster| roster.founding);
        founding == Some(header.roster.founding) && !flaws::has(Flaw::ReplacedNodeIsNotTold)
    }

    /// Whether an answer is to tell this stranger that it is removed.
    pub(in crate::membership) fn tells_of_removal(&self, stranger: NodeId) -> bool {
        self.is_removed(stranger) && !flaws::has(Flaw::ReplacedNodeIsNotTold)
    }

    /// Whether a member has said that an operator has removed this node.
    pub(in crate::membership) fn is_removed_here(&self) -> bool {
        self.joining.removals.reported_by.is_some_and(|key| self.members.get(key).is_some())
    }

    /// A member's answer says whether this node is removed. A node that was added again may still be on old lists.
    pub(in crate::membership) fn removal_reported(&mut self, by: NodeKey, about: &Extensions) {
        if about.removed.contains(&self.my_id()) && !self.is_returning() {
            self.joining.removals.reported_by = Some(by);
        } else {
            self.joining.removals.reported_by.take_if(|key| *key == by);
        }
    }

    /// An empty node that has come through its seeds, and learns that it is removed, resets itself. An operator can then add it again at
    /// once. A running command resets the nodes that it removes, and must find them unchanged.
    fn leave_if_empty(&mut self) {
        let me = &self.members.me;
        if self.is_removed_here()
            && self.joining.seeds.joined.is_some()
            && !self.data.operator_present
            && me.is_primary()
            && me.slots.is_empty()
            && self.data.slots_with_keys.is_empty()
            && self.reset(true).is_ok()
        {
            let line = "An operator has removed this machine from the cluster, so this node stays out. `larder cluster apply` or \
                        `add` declares it again.";
            self.log(LogLevel::Warning, line.to_owned());
        }
    }

    /// Whether gossip describes a removed node that has failed. Its sender has missed the removal, so the ban is spread again.
    pub(in crate::membership) fn bans_again(&mut self, entry: &Gossip) -> bool {
        let is_stale = entry.flags & (flags::FAIL | flags::PFAIL) != 0 && self.is_removed(entry.id);
        if is_stale {
            self.joining.forgotten.insert(entry.id, self.now.saturating_add(self.ban_ms()));
        }
        is_stale
    }

    /// An operator adds a node, which may have been removed before.
    pub(in crate::membership) fn lift_ban(&mut self, id: NodeId) {
        let was_banned = self.is_forgotten(id);
        self.joining.forgotten.remove(&id);
        if was_banned && self.settings.upkeep.secret.is_some() {
            let until = self.end_of_bans();
            self.joining.removals.readmitted.insert(id, until);
        }
    }

    pub(in crate::membership) fn is_readmitted(&self, id: NodeId) -> bool {
        self.joining.removals.readmitted.contains_key(&id)
    }

    /// CLUSTER RESET.
    pub(in crate::membership) fn leave_cluster(&mut self) {
        self.joining.removals = Default::default();
        self.joining.removals.has_left = true;
        self.topology_changed();
    }

    /// This node has completed a handshake, so it is part of a cluster.
    pub(in crate::membership) fn enter_cluster(&mut self) {
        if std::mem::take(&mut self.joining.removals.has_left) {
            self.joining.removals.returning_until = Some(self.end_of_bans());
            self.topology_changed();
        }
    }

    /// Whether this node greets each member that it learns of as a new node does: with a MEET without gossip.
    pub(in crate::membership) fn is_returning(&self) -> bool {
        self.settings.upkeep.secret.is_some()
            && self.joining.removals.returning_until.is_some_and(|until| self.now < until)
    }

    pub(super) fn review_removals(&mut self) {
        self.leave_if_empty();
        let (removals, members, now) = (&mut self.joining.removals, &self.members, self.now);
        removals.readmitted.retain(|_, until| *until > now);
        removals.forgotten_places.retain(|id, _| self.joining.forgotten.contains_key(id));
        let before = removals.removed.len() + removals.places.len();
        removals.removed.retain(|id| members.key_of(*id).is_none());
        if !removals.places.is_empty() {
            let present =
                members.all().filter(|node| node.is_ok() && !node.handshake && !node.no_address);
            let present: Vec<u64> = present.map(place_of).collect();
            removals.places.retain(|place| !present.contains(place));
        }
        if removals.removed.len() + removals.places.len() != before {
            self.save_soon();
        }
    }
}

fn place_of(node: &Node) -> u64 {
    place(&node.about, if node.no_address { node.former_host } else { node.host }, node.bus_port)
}

/// A digest of what identifies a node across the loss of its files. Addresses change in containers, so a name comes first.
fn place(about: &Extensions, host: Address, bus_port: u16) -> u64 {
    let name = [&about.nodename, &about.hostname].into_iter().find(|name| !name.is_empty());
    let digest = Sha256::digest(format!("{} {bus_port}", name.map_or(host.as_str(), |it| it)));
    digest.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte))
}
