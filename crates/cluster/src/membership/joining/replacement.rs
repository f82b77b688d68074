//! A node that has lost its files returns under a new ID and joins through its seeds. It becomes a replica where one is missing,
//! and its old identity is forgotten.
//!
//! The new node cannot choose its shard, because nobody gossips about the name or the shard of a failed node. Instead every
//! primary pairs the new nodes with the vacant places in the same way, and invites the one that falls to its own shard.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use larder_base::sort::CompactSort;

use super::state::Replacement;
use crate::bus::{Kind, status};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Health, Node, NodeKey};

/// A node that is recognised by neither name nor address replaces only one that failed before it joined, or within so many
/// node timeouts after. A spare that has waited for weeks must not replace the next node that restarts.
const FAILURE_TIMEOUTS: i64 = 3;

/// The evidence that a new node is a lost one, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    None,
    Zone,
    Address,
    Name,
}

impl Core {
    pub(super) fn review_replacement(&mut self) {
        if self.members.me.owns_slots() {
            self.pursue_replacement();
        } else {
            self.joining.replacement = None;
            self.accept_invitation();
        }
        self.forget_namesakes();
        self.forget_displaced();
    }

    fn accept_invitation(&mut self) {
        if !self.seeks_shard() || self.is_busy() {
            return;
        }
        let me = Some(self.members.me.id);
        let invites = |node: &&Node| node.upkeep.is_some_and(|notice| notice.invites == me);
        let mut primaries = self.members.by_id().filter(|node| node.owns_slots() && node.is_ok());
        let Some((key, title)) = primaries.find(invites).map(|node| (node.key, node.title()))
        else {
            return;
        };
        drop(primaries);
        let line = format!("The shard of {title} is missing a replica. This node becomes one.");
        self.log(LogLevel::Notice, line);
        self.follow(key);
        self.broadcast_pong();
    }

    fn pursue_replacement(&mut self) {
        let me = Some(self.members.me.key);
        let before = self.joining.replacement;
        let newcomer = before.and_then(|one| self.members.get(one.newcomer));
        if let Some(newcomer) = newcomer.filter(|node| node.primary() == me && node.is_ok()) {
            // The failed node may only be down, and then has data that the new one lacks so far.
            let lost = before.and_then(|one| self.members.get(one.lost?));
            if newcomer.reports(status::REPLICATING) {
                let titles = lost.map(|lost| (lost.key, lost.title(), newcomer.title()));
                self.joining.replacement = None;
                if let Some((key, old, new)) = titles {
                    self.forget_replaced(key, &old, &new);
                }
            }
            return;
        }
        let may_invite = !self.is_busy() && !self.is_cut_off();
        let next = may_invite.then(|| self.choose_replacement()).flatten();
        self.joining.replacement = next;
        for changed in [before, next].into_iter().flatten().filter(|_| before != next) {
            self.send_ping(changed.newcomer, Kind::Ping);
        }
    }

    /// Forgets a failed node whose name now belongs to exactly one member of a shard, or to a witness. Any member does this, because the primary
    /// that invited the new node may have restarted since.
    fn forget_namesakes(&mut self) {
        if !self.has_seeds() || !self.members.others().any(is_vacated) {
            return;
        }
        let mut bearers: BTreeMap<_, Vec<&Node>> = BTreeMap::new();
        for node in self.members.all().filter(|node| !is_vacated(node)) {
            bearers.entry(name_of(node)).or_default().push(node);
        }
        let replaced = self.members.others().filter(|node| is_vacated(node)).find_map(|old| {
            let [new] = bearers.get(&Some(name_of(old)?))?.as_slice() else { return None };
            // A witness has no shard to wait for, which only a primary knows for sure.
            let has_no_shard = self.members.me.owns_slots() && self.shard_primary(old).is_none();
            let is_witness = new.is_ok() && new.upkeep.is_some_and(|it| !it.seeks_shard);
            let is_member = !new.slots.is_empty()
                || new.reports(status::REPLICATING)
                || has_no_shard && is_witness;
            let is_other = new.key != self.members.me.key;
            (is_member && is_other).then(|| (old.key, old.title(), new.title()))
        });
        if let Some((key, old, new)) = replaced {
            self.forget_replaced(key, &old, &new);
        }
    }

    /// Forgets a failed node at whose address a member of its shard is in sync. That member may be an earlier identity of the same
    /// machine, which no primary has invited. A node without data has no shard to wait for, which only a primary knows for sure.
    fn forget_displaced(&mut self) {
        let is_unnamed =
            |node: &&Node| is_vacated(node) && node.no_address && name_of(node).is_none();
        let mut displaced = self.members.others().filter(is_unnamed).filter(|_| self.has_seeds());
        let replaced = displaced.find_map(|old| {
            let is_member = |new: &Node| {
                (new.owns_slots() || self.fitness(new).is_connected)
                    && (new.about.shard_id == old.about.shard_id || !old.former_host.is_empty())
            };
            let has_no_shard = self.members.me.owns_slots() && self.shard_primary(old).is_none();
            let mut there =
                self.members.all().filter(|new| new.is_ok() && has_address_of(new, old));
            let new = there.find(|new| has_no_shard || is_member(new))?;
            Some((old.key, old.title(), new.title()))
        });
        drop(displaced);
        if let Some((key, old, new)) = replaced {
            self.forget_replaced(key, &old, &new);
        }
    }

    fn forget_replaced(&mut self, key: NodeKey, old: &str, new: &str) {
        if self.members.get(key).is_some_and(is_vacated) {
            let line = format!("Forgetting the failed node {old}: {new} has replaced it.");
            self.log(LogLevel::Notice, line);
            self.forget(key, self.ban_ms());
            self.save_unsynced();
            self.broadcast_pong();
        }
    }

    /// The new node that falls to this primary's shard.
    fn choose_replacement(&self) -> Option<Replacement> {
        let is_new = |node: &&Node| {
            node.upkeep.is_some_and(|notice| notice.seeks_shard && !notice.busy)
                && node.is_primary()
                && node.is_ok()
        };
        // This runs twice a second, and nearly always finds nothing.
        self.members.others().find(is_new)?;
        let mut newcomers: Vec<&Node> = self.members.by_id().filter(is_new).collect();
        let mut taken = BTreeSet::new();
        for (likeness, new, old) in self.likely_pairs(&newcomers) {
            if taken.contains(&new.key) || !taken.insert(old.key) {
                continue;
            }
            taken.insert(new.key);
            // The new node waits for the failover of its old identity. If it has that one's name, it need not wait for more, so
            // it counts as a replica, and as not ready, before an orchestrator restarts the next node.
            let is_free = is_vacated(old) || (likeness == Likeness::Name && old.slots.is_empty());
            if is_free && self.was_in_own_shard(old) {
                return Some(Replacement { newcomer: new.key, lost: Some(old.key) });
            }
        }
        newcomers.retain(|node| !taken.contains(&node.key));
        let turn = self.short_shards().iter().position(|key| *key == self.members.me.key)?;
        Some(Replacement { newcomer: newcomers.get(turn)?.key, lost: None })
    }

    /// All pairs of a new node and a node that it may replace, the most likely first.
    fn likely_pairs<'a>(&'a self, newcomers: &[&'a Node]) -> Vec<(Likeness, &'a Node, &'a Node)> {
        let is_gone =
            |node: &&Node| !node.handshake && (!node.is_ok() || !self.is_in_contact(node));
        let mut pairs = Vec::new();
        for old in self.members.others().filter(is_gone) {
            let others = newcomers.iter().filter(|new| new.key != old.key);
            pairs.extend(others.filter_map(|new| Some((self.likeness(new, old)?, *new, old))));
        }
        pairs.compact_sort_by_key(|(likeness, new, old)| {
            (Reverse(*likeness), new.port != old.port, new.id, old.id)
        });
        pairs
    }

    /// Returns `None` if `new` must not replace `old`.
    fn likeness(&self, new: &Node, old: &Node) -> Option<Likeness> {
        if let (Some(one), Some(other)) = (name_of(new), name_of(old)) {
            return (one == other).then_some(Likeness::Name);
        }
        if has_address_of(new, old) {
            return Some(Likeness::Address);
        }
        let latest = new.created.saturating_add(self.timeout().saturating_mul(FAILURE_TIMEOUTS));
        let is_in_time = matches!(old.health, Health::Failed(at) if at <= latest);
        let same_zone = !new.about.zone.is_empty() && new.about.zone == old.about.zone;
        let likeness = if same_zone { Likeness::Zone } else { Likeness::None };
        (is_in_time && self.shard_primary(old).is_some()).then_some(likeness)
    }

    /// The primary with slots of the shard that a node belongs or belonged to.
    pub(in crate::membership) fn shard_primary(&self, node: &Node) -> Option<&Node> {
        let voters = || self.members.all().filter(|other| other.owns_slots());
        let shard = node.about.shard_id;
        let followed = voters().find(|voter| node.primary() == Some(voter.key));
        followed.or_else(|| voters().find(|voter| shard.is_some() && voter.about.shard_id == shard))
    }

    fn was_in_own_shard(&self, node: &Node) -> bool {
        self.shard_primary(node).is_some_and(|primary| primary.key == self.members.me.key)
    }

    /// The primaries that have fewer members in their shard than the median, ascending by ID. A failed member counts, because
    /// it may return.
    fn short_shards(&self) -> Vec<NodeKey> {
        let voters = || self.members.by_id().filter(|node| node.owns_slots());
        let mut sizes: BTreeMap<NodeKey, usize> = voters().map(|node| (node.key, 0)).collect();
        for node in self.members.all().filter(|node| !node.owns_slots()) {
            let former = || node.is_failed().then(|| self.shard_primary(node)).flatten();
            let primary = node.primary().filter(|key| sizes.contains_key(key));
            let primary = primary.or_else(|| former().map(|primary| primary.key));
            if let Some(size) = primary.and_then(|key| sizes.get_mut(&key)) {
                *size += 1;
            }
        }
        let mut sorted: Vec<&usize> = sizes.values().collect();
        sorted.compact_sort();
        let median = sorted.get(sorted.len() / 2).copied();
        voters().map(|node| node.key).filter(|key| sizes.get(key) < median).collect()
    }
}

/// Whether a node has failed, and no slot depends on its return. One that has lost its address to another node may stay a mere
/// suspect, because nobody gossips about it.
fn is_vacated(node: &Node) -> bool {
    (node.is_failed() || node.no_address && !node.is_ok()) && node.slots.is_empty()
}

/// nodes.conf does not keep an address that a node has lost, so after a restart its port and its zone must do.
fn has_address_of(new: &Node, old: &Node) -> bool {
    let host = if old.no_address { old.former_host } else { old.host };
    let is_same_zone = !old.about.zone.is_empty() && new.about.zone == old.about.zone;
    new.has_address()
        && new.bus_port == old.bus_port
        && (new.host == host || old.no_address && host.is_empty() && is_same_zone)
}

/// What identifies a node across the loss of its files: its node name, or else its host name and port.
fn name_of(node: &Node) -> Option<(&str, u16)> {
    let names = [(&*node.about.nodename, 0), (&*node.about.hostname, node.port)];
    names.into_iter().find(|(name, _)| !name.is_empty())
}
