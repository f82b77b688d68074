//! What other nodes say about third ones, and how nodes come and go.
//!
//! An address from nodes.conf proves nothing. Another node's answer there fails a member only if that member has answered at
//! this address before, and a gossiped address is adopted only if the sender has reached the member.

use larder_base::time::Millis;

use crate::bus::{Address, Gossip, flags};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::{Health, NodeKey, NodeRole};
use crate::node_id::NodeId;

/// A gossiped time may be so far ahead of this clock, in milliseconds.
const CLOCK_TOLERANCE_MS: i64 = 500;
/// Gossiped times are whole seconds of another clock. They spare pings only where these are rarer than this.
const GOSSIPED_PONG_MS_MIN: i64 = 2000;

impl Core {
    /// The gossip of a member.
    pub(in crate::membership) fn gossip_received(&mut self, sender: NodeKey, gossip: &[Gossip]) {
        let votes = self.members.get(sender).is_some_and(|node| node.is_voter());
        let precise = self.ping_interval() >= GOSSIPED_PONG_MS_MIN && !self.pings_everybody();
        let (mut unknown, mut place) = (Vec::new(), 0);
        for entry in gossip {
            let Some(key) = self.members.next_key_of(entry.id, &mut place) else {
                unknown.push(entry);
                continue;
            };
            if key == self.members.me.key || key == sender {
                continue;
            }
            let failing = entry.flags & (flags::FAIL | flags::PFAIL) != 0;
            if votes {
                self.failure_reported(sender, key, failing);
            }
            if entry.flags & flags::FAIL != 0 {
                self.failure_gossiped(sender, key);
            }
            if !failing && votes && entry.pong_received_secs != 0 {
                self.doubt_failure(key);
            }
            if !failing {
                self.reported_alive(key, entry, precise);
            }
        }
        self.learn_unknown_nodes(&unknown);
    }

    /// Another node has seen this one alive: that spares a ping where the times of others are `precise` enough, and tells a new
    /// address of a node that is lost here.
    fn reported_alive(&mut self, key: NodeKey, entry: &Gossip, precise: bool) {
        let seen = Millis(i64::from(entry.pong_received_secs) * 1000);
        let latest = self.now.saturating_add(CLOCK_TOLERANCE_MS);
        let Some(node) = self.members.get(key) else { return };
        let lost = node.health != Health::Ok || node.no_address;
        let is_reached = lost && self.is_reached(node);
        // A node that is lost here is pinged all the same: only its own answer shows that it can be reached again.
        if precise
            && !lost
            && node.ping_sent.is_none()
            && node.reporters == 0
            && seen <= latest
            && node.pong_received.is_none_or(|before| seen > before)
        {
            self.members.take_report_of_life(key, seen);
        }
        // A sender that has just restarted gossips the addresses of its nodes.conf, which may be another node's by now.
        let is_confirmed = entry.pong_received_secs != 0 && entry.flags & flags::NOADDR == 0;
        if lost && !is_reached && is_confirmed && !entry.ip.is_empty() {
            let (port, other, bus) = (entry.port, entry.other_port, entry.bus_port);
            self.set_address(key, entry.ip, port, other, bus);
        }
        self.follow_gossiped_address(key, entry);
    }

    /// Adds the nodes that only the sender knew. Its word counts, so no handshake is needed.
    fn learn_unknown_nodes(&mut self, gossip: &[&Gossip]) {
        let (now, greets) = (self.now, self.is_returning());
        for entry in gossip {
            let usable = entry.flags & (flags::NOADDR | flags::HANDSHAKE) == 0
                && !entry.ip.is_empty()
                && entry.bus_port != 0;
            if !usable || self.is_forgotten(entry.id) || self.bans_again(entry) {
                continue;
            }
            let Some(node) = self.members.add(entry.id, now) else { continue };
            node.host = entry.ip;
            // A node of another cluster may have taken a failed member's address, and would accept a MEET.
            node.meet = greets && entry.flags & (flags::FAIL | flags::PFAIL) == 0;
            (node.port, node.other_port, node.bus_port) =
                (entry.port, entry.other_port, entry.bus_port);
            // Only the role is taken over: whether it answers is seen here.
            node.role = if entry.flags & flags::REPLICA != 0 {
                NodeRole::Replica(None)
            } else if entry.flags & flags::PRIMARY != 0 {
                NodeRole::Primary
            } else {
                NodeRole::Unknown
            };
            self.node_joined();
        }
    }

    /// Whether a handshake with this address is under way.
    pub(in crate::membership) fn is_greeting(&self, host: Address, bus_port: u16) -> bool {
        let mut nodes = self.members.others();
        nodes.any(|node| node.handshake && node.host == host && node.bus_port == bus_port)
    }

    /// Adds a node whose id is not known yet. It gets a random one until it answers.
    pub(in crate::membership) fn add_handshake(
        &mut self,
        host: Address,
        port: u16,
        bus_port: u16,
        meet: bool,
    ) {
        let id = NodeId::random(&mut self.rng);
        let now = self.now;
        let Some(node) = self.members.add(id, now) else { return };
        (node.host, node.port, node.bus_port) = (host, port, bus_port);
        node.handshake = true;
        node.meet = meet;
    }

    /// Handshakes that lead nowhere end after this time.
    pub(in crate::membership) fn handshake_ms(&self) -> i64 {
        self.timeout().max(1000)
    }

    /// Whether a link has lasted long enough to be replaced by a new one.
    pub(in crate::membership) fn is_older_than_handshake(&self, id: LinkId) -> bool {
        let link = self.links.get(id);
        link.is_some_and(|link| self.since(link.created) > self.handshake_ms())
    }

    /// Removes a node and its links.
    pub(in crate::membership) fn remove_node(&mut self, key: NodeKey) {
        for id in self.links.find(|link| link.node == Some(key)) {
            self.close_link(id);
        }
        self.members.remove(key);
        self.topology_changed();
    }

    pub(in crate::membership) fn is_forgotten(&self, id: NodeId) -> bool {
        self.joining.forgotten().get(&id).is_some_and(|until| *until > self.now)
    }

    /// Removes a node, and keeps others' gossip from bringing it back for a while.
    pub(in crate::membership) fn forget(&mut self, key: NodeKey, ms: i64) {
        let Some(id) = self.members.get(key).map(|node| node.id) else { return };
        if self.joining.ban(id, self.now, ms) {
            self.note_forgotten_place(key);
        }
        self.remove_node(key);
        // The others stop telling of it, so a power cut must not bring it back.
        if self.has_keepers() {
            self.save_now();
        }
    }

    /// Another node was told to forget this one.
    pub(in crate::membership) fn forget_on_request(&mut self, id: NodeId, secs: u64) {
        let Some(key) = self.members.key_of(id) else { return };
        let me = &self.members.me;
        if key == me.key || me.primary() == Some(key) || self.is_readmitted(id) {
            return;
        }
        let ms = i64::try_from(secs.saturating_mul(1000)).unwrap_or(i64::MAX);
        self.log(LogLevel::Notice, format!("Forgetting node {id}, as another node was told to."));
        // Not longer than a user of this node could ask for, so that one message cannot ban a node for ever.
        let longest = i64::try_from(self.settings.forget_ms).unwrap_or(i64::MAX).max(60_000);
        self.forget(key, ms.min(longest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{Settings, Start};

    /// Among a thousand nodes the others tell of each so often that it would never be pinged again, and the cluster stay down here.
    #[test]
    fn who_has_seen_a_node_fail_hears_it_again_before_others_word_counts() {
        const PEER: &str = "67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1";
        let nodes_conf = format!(
            "07c37dfeb235213a872192d90877d0cd55635b91 10.0.0.1:1@2 myself,master - 0 0 1 connected 0-9\n\
             {PEER} 10.0.0.2:1@2 master,fail - 0 0 2 connected 10-19\n\
             vars currentEpoch 2 lastVoteEpoch 0\n"
        );
        let start = Start { nodes_conf: Some(nodes_conf), ..Start::default() };
        let mut core = Core::new(Settings::default(), start, Millis(90_000)).unwrap();
        let id = NodeId::parse(PEER.as_bytes()).unwrap();
        let key = core.members.key_of(id).unwrap();
        let alive = Gossip {
            id,
            ping_sent_secs: 0,
            pong_received_secs: 89,
            ip: Address::new("10.0.0.2").unwrap(),
            port: 1,
            bus_port: 2,
            flags: flags::PRIMARY,
            other_port: 0,
        };
        for (health, heard) in
            [(Health::Failed(Millis(0)), None), (Health::Ok, Some(Millis(89_000)))]
        {
            core.members.get_mut(key).unwrap().health = health;
            core.reported_alive(key, &alive, true);
            assert_eq!(core.members.get(key).unwrap().pong_received, heard);
        }
    }

    #[test]
    fn a_gossiped_failure_counts_only_for_a_node_that_is_silent_here() {
        const SENDER: &str = "e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca";
        const PRIMARY: &str = "67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1";
        let nodes_conf = format!(
            "07c37dfeb235213a872192d90877d0cd55635b91 10.0.0.1:1@2 myself,slave {PRIMARY} 0 0 2 connected\n\
             {PRIMARY} 10.0.0.2:1@2 master - 0 0 2 connected 10-19\n\
             {SENDER} 10.0.0.3:1@2 master - 0 0 3 connected 20-29\n\
             vars currentEpoch 3 lastVoteEpoch 0\n"
        );
        let now = Millis(90_000);
        for (health, heard, flag, fails) in [
            (Health::Suspected, Millis(0), flags::FAIL, true),
            (Health::Suspected, Millis(0), flags::PFAIL, false),
            (Health::Suspected, now, flags::FAIL, false),
            (Health::Ok, now, flags::FAIL, false),
        ] {
            let start = Start { nodes_conf: Some(nodes_conf.clone()), ..Start::default() };
            let mut core = Core::new(Settings::default(), start, now).unwrap();
            let key_of = |id| core.members.find(id).unwrap().key;
            let (sender, primary) = (key_of(SENDER), key_of(PRIMARY));
            let node = core.members.get_mut(primary).unwrap();
            (node.health, node.ping_sent, node.data_received) =
                (health, Some(Millis(0)), Some(heard));
            let entry = Gossip {
                id: node.id,
                ping_sent_secs: 0,
                pong_received_secs: 0,
                ip: node.host,
                port: 1,
                bus_port: 2,
                flags: flags::PRIMARY | flag,
                other_port: 0,
            };
            core.gossip_received(sender, &[entry]);
            let failed = core.members.get(primary).unwrap().is_failed();
            assert_eq!(failed, fails, "{health:?}, heard at {heard:?}, gossiped flag {flag}");
        }
    }
}
