//! What happens by the clock. A tick looks only at nodes that have changed and at those whose time has come.

use larder_base::time::Millis;

use super::core::Core;
use super::node::{Health, Node, NodeKey};
use crate::bus::{Kind, flags};

/// Clusters up to this size are pinged twice as often, so that a silent node is noticed sooner.
const SMALL_CLUSTER: usize = 100;
/// Of so many random nodes the one that was silent for longest is pinged each second.
const RANDOM_PINGS_OF: usize = 5;
/// At least so many links are opened per tick.
const CONNECTS_MIN: usize = 32;
/// An inbound link whose sender stays unknown is closed after so many handshake times.
const UNKNOWN_LINK_HANDSHAKES: i64 = 10;

impl Core {
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        self.has_rested = self.since(self.last_tick) > 3 * super::TICK_MS.cast_signed();
        self.last_tick = self.now;
        self.tick_grants();
        let spans = (self.timeout(), self.ping_interval());
        if std::mem::replace(&mut self.turns_by, spans) != spans {
            self.members.all_in_turn();
        }
        let due: Vec<NodeKey> = self.members.in_turn(self.now).map(|node| node.key).collect();
        self.end_handshakes(&due);
        self.open_links(&due);
        self.replace_mute_links(&due);
        self.renew_unanswered_links();
        self.greet_again(&due);
        self.ping_nodes(&due);
        self.ping_after_lost_links(&due);
        let silent: Vec<NodeKey> = self
            .members_of(&due)
            .filter(|node| node.health == Health::Ok && !node.handshake && self.is_silent(node))
            .map(|node| node.key)
            .collect();
        self.suspect(&silent);
        for key in due {
            if let Some(next) = self.members.get(key).map(|node| self.next_turn(node)) {
                self.members.set_turn(key, next);
            }
        }
        self.tick_responsiveness();
        self.ask_objectors_again();
        self.tick_lease();
        self.tick_lag();
        self.tick_recovery();
        self.tick_manual_failover();
        self.pursue_handover();
        self.tick_disk();
        self.tick_revival();
        self.explain_abstention();
        self.pursue_election();
        self.take_abandoned_slots();
        self.consider_migration();
        self.tick_upkeep();
    }

    fn members_of<'a>(&'a self, keys: &'a [NodeKey]) -> impl Iterator<Item = &'a Node> {
        keys.iter().filter_map(|key| self.members.get(*key))
    }

    /// The earliest moment at which a tick may have to do something about a node that does not change until then.
    fn next_turn(&self, node: &Node) -> Millis {
        let timeout = self.timeout();
        let after = |at: Millis, ms: i64| at.saturating_add(ms);
        let handshake = node.handshake.then(|| after(node.created, self.handshake_ms()));
        let silence = node.is_ok().then(|| self.silent_from(node)).flatten();
        let greeting = node.one_way_since.map(|since| after(since, self.handshake_ms()));
        let pong = node.pong_received.unwrap_or(self.now);
        let link = match (node.outbound.and_then(|id| self.links.get(id)), node.ping_sent) {
            (None, _) => node.connect_from,
            (Some(_), None) => after(pong, self.ping_interval()),
            (Some(link), Some(asked)) => {
                after(asked, timeout / 2).max(after(link.created, timeout))
            }
        };
        [handshake, silence, greeting].into_iter().flatten().fold(link, Millis::min)
    }

    fn end_handshakes(&mut self, due: &[NodeKey]) {
        let late = |node: &&Node| node.handshake && self.since(node.created) > self.handshake_ms();
        for key in self.members_of(due).filter(late).map(|node| node.key).collect::<Vec<_>>() {
            self.remove_node(key);
        }
        let patience = self.handshake_ms().saturating_mul(UNKNOWN_LINK_HANDSHAKES);
        let unknown = self.links.unknown();
        let unknown = unknown.filter(|(_, link)| self.since(link.created) > patience);
        for id in unknown.map(|(id, _)| id).collect::<Vec<_>>() {
            self.close_link(id);
        }
    }

    /// Connects to nodes without a link, a part of them at a time: if half of a big cluster is gone, all of its nodes would
    /// otherwise be tried at every tick.
    fn open_links(&mut self, due: &[NodeKey]) {
        let missing: Vec<NodeKey> = self
            .members_of(due)
            .filter(|node| {
                node.outbound.is_none() && node.has_address() && self.now >= node.connect_from
            })
            .map(|node| node.key)
            .collect();
        let budget = CONNECTS_MIN.max(self.members.len() / 10);
        let skip = if missing.len() > budget { self.rng.below_usize(missing.len()) } else { 0 };
        for key in missing.iter().cycle().skip(skip).take(budget.min(missing.len())) {
            self.connect(*key);
        }
    }

    /// A link on which a ping stays unanswered may be broken though its node works. An own ping can be lost while the peer's
    /// keep coming, so after a whole node timeout no sign of life counts any more.
    fn replace_mute_links(&mut self, due: &[NodeKey]) {
        let timeout = self.timeout();
        let mute = self.members_of(due).filter_map(|node| {
            let id = node.outbound?;
            let (link, asked) = (self.links.get(id)?, self.since(node.ping_sent?));
            let heard = node.data_received.map_or(i64::MAX, |at| self.since(at));
            let old = self.since(link.created) > timeout;
            let broken = (asked > timeout / 2 && heard > timeout / 2) || asked > timeout;
            (old && broken).then_some(id)
        });
        for id in mute.collect::<Vec<_>>() {
            self.close_link(id);
        }
    }

    /// A member that never connects back may not know this node: greet it again.
    fn greet_again(&mut self, due: &[NodeKey]) {
        let (now, patience) = (self.now, self.handshake_ms());
        let mut unaware = Vec::new();
        for key in due {
            let Some(node) = self.members.get(*key) else { continue };
            let one_way = node.outbound.is_some() && node.inbound.is_none() && !node.handshake;
            // A member that has missed the removal would accept the greeting.
            let one_way = one_way && !self.is_removed_here();
            let since = if one_way { node.one_way_since.or(Some(now)) } else { None };
            // Valkey 8.1 to 9.0.0 does not expect a second greeting.
            let abilities = node.peer_flags & (flags::LIGHT_PUBLISH | flags::LIGHT_MODULE);
            let late = since.is_some_and(|since| now.since(since) > patience)
                && abilities != flags::LIGHT_PUBLISH;
            let since = if late { Some(now) } else { since };
            if late {
                unaware.push(*key);
            }
            if since != node.one_way_since
                && let Some(node) = self.members.get_linked_mut(*key)
            {
                node.one_way_since = since;
            }
        }
        for key in unaware {
            self.send_ping(key, Kind::Meet);
        }
    }

    pub(super) const fn is_small(&self) -> bool {
        self.members.len() <= SMALL_CLUSTER
    }

    /// A node that has not answered for so long is pinged.
    pub(super) fn ping_interval(&self) -> i64 {
        if let Ok(wanted @ 1..) = i64::try_from(self.settings.ping_interval_ms) {
            return wanted;
        }
        if self.is_small() { self.ping_timers().ping() } else { self.timeout() / 2 }
    }

    fn ping_nodes(&mut self, due: &[NodeKey]) {
        let interval = self.ping_interval();
        let due = self.members_of(due).filter(|node| {
            node.outbound.is_some()
                && node.ping_sent.is_none()
                && !node.handshake
                && node.pong_received.is_none_or(|at| self.since(at) >= interval)
        });
        for key in due.map(|node| node.key).collect::<Vec<_>>() {
            self.send_ping(key, Kind::Ping);
        }
        if self.is_due_every(10) && self.detection.sends_random_pings() {
            self.ping_random_node();
        }
    }

    /// Keeps gossip flowing where the node timeout is long.
    fn ping_random_node(&mut self) {
        let others = self.members.others();
        let draws = if others.len() == 0 { 0 } else { RANDOM_PINGS_OF };
        let drawn = |_| others.clone().nth(self.rng.below_usize(others.len()));
        let nodes = (0..draws).filter_map(drawn);
        let free = nodes
            .filter(|node| node.outbound.is_some() && node.ping_sent.is_none() && !node.handshake);
        let silent = free.min_by_key(|node| node.pong_received).map(|node| node.key);
        drop(others);
        if let Some(key) = silent {
            self.send_ping(key, Kind::Ping);
        }
    }
}
