//! What this node says in its messages: the header, and in heartbeats also some other nodes.

use larder_base::release::Release;
use larder_base::time::Millis;

use crate::bus::{Body, ExtensionSet, FailoverNotice, Gossip, Header, Kind, flags, status};
use crate::membership::core::Core;
use crate::membership::event::LinkId;
use crate::membership::node::{Health, Node, NodeKey};

/// What this node can read, as header flags.
const OWN_ABILITIES: u16 = flags::EXTENSIONS | flags::LIGHT_PUBLISH | flags::LIGHT_MODULE;
/// At least so many other nodes are described in a heartbeat.
const GOSSIP_MIN: usize = 3;
/// And one in so many of all nodes,
const GOSSIP_SHARE: usize = 10;
/// but not more than so many: news of a node passes through hundreds of others at the same time, and failures are told in any case.
const GOSSIP_MAX: usize = 12;

impl Core {
    /// The header of every message. A replica speaks for the slots of its primary.
    pub(in crate::membership) fn header(&self) -> Header {
        let me = &self.members.me;
        let speaker = self.members.my_primary().unwrap_or(me);
        let primary_failed = me.is_replica() && speaker.is_failed();
        Header {
            current_epoch: self.current_epoch,
            config_epoch: speaker.config_epoch,
            offset: self.shard_offset(),
            sender: me.id,
            slots: speaker.slots.clone(),
            replica_of: me.primary().and_then(|key| self.members.get(key)).map(|node| node.id),
            ip: self.settings.announce_ip.clone(),
            port: me.port,
            other_port: me.other_port,
            bus_port: me.bus_port,
            flags: me.flags()
                | flags::MYSELF
                | OWN_ABILITIES
                | if primary_failed { flags::PRIMARY_FAILED } else { 0 },
            cluster_down: !self.is_serving(),
            // Other kinds of node ignore this flag of a replica.
            paused: self.is_paused_for_failover()
                || me.is_replica() && self.election.manual().relies_on_pause(),
            force_vote: self.election.is_forced(),
            reads_extensions: true,
            reads_short: true,
            release: Some(Release::CURRENT),
            status: self.status(),
            roster: self.keepers.agent().stamp(),
            settings: me.settings_summary.unwrap_or_default(),
        }
    }

    fn status(&self) -> u8 {
        let is_replica = self.members.me.is_replica();
        let bits = [
            (status::REPLICATING, is_replica && self.data.primary_link_up),
            (status::ELIGIBLE, is_replica && self.abstention().is_none()),
            (status::AHEAD, is_replica && self.is_ahead_of_primary()),
            (
                status::RECOVERING,
                self.is_recovering()
                    || self.is_loading()
                    || (self.keepers.orders().is_gated && self.keepers.orders().term == 0),
            ),
            (status::WRITTEN, self.data.written),
            (status::RESIGNING, self.is_resigning()),
            (status::ENDING, self.election.is_ending()),
        ];
        bits.iter().filter(|(_, is_set)| *is_set).fold(status::PRESENT, |all, (bit, _)| all | bit)
    }

    /// PING or MEET on the node's outbound link.
    pub(in crate::membership) fn send_ping(&mut self, key: NodeKey, kind: Kind) {
        let body = self.heartbeat(kind, Some(key));
        if !self.send_to(key, body) {
            return;
        }
        self.members.await_answer(key, self.now);
        let link = self.members.get(key).and_then(|node| node.outbound);
        if let Some(link) = link.and_then(|id| self.links.get_mut(id)) {
            link.pings += 1;
        }
    }

    /// The answer to a PING or MEET, on the link on which it came.
    pub(in crate::membership) fn send_pong(&mut self, id: LinkId) {
        let key = self.links.get(id).and_then(|link| link.node);
        let known = key.and_then(|key| self.members.get(key));
        let mut set = known.map_or(ExtensionSet::Hostname, Node::extension_set);
        let mut body = self.heartbeat(Kind::Pong, key);
        let stranger = self.links.get(id).and_then(|link| link.stranger).filter(|_| key.is_none());
        if let Some(stranger) = stranger.filter(|id| self.tells_of_removal(*id))
            && let Body::Heartbeat { extensions, .. } = &mut body
        {
            extensions.removed = vec![stranger];
            set = ExtensionSet::Larder;
        }
        self.send_on(id, body, set);
    }

    /// Tells all nodes about a change at once.
    pub(in crate::membership) fn broadcast_pong(&mut self) {
        let body = self.heartbeat(Kind::Pong, None);
        let to = self.members.other_keys();
        self.broadcast(&to, &body);
    }

    pub(in crate::membership) fn wake_replicas(&mut self) {
        let body = self.heartbeat(Kind::Pong, None);
        let replicas = self.members.replicas_of(self.members.me.key);
        let to: Vec<NodeKey> = replicas.map(|node| node.key).collect();
        self.broadcast(&to, &body);
    }

    /// A heartbeat for `to`, or for everybody.
    pub(in crate::membership) fn heartbeat(&mut self, kind: Kind, to: Option<NodeKey>) -> Body {
        let is_new = kind == Kind::Meet && self.is_returning();
        let gossip = if is_new { Vec::new() } else { self.choose_gossip(to) };
        let mut extensions = self.members.me.about.clone();
        extensions.shard_id = self.members.my_primary().and_then(|node| node.about.shard_id);
        let now = self.now;
        let left = |until: &Millis| u64::try_from(until.since(now) / 1000).unwrap_or(0);
        let forgotten = self.joining.forgotten().iter().map(|(id, until)| (*id, left(until)));
        extensions.forgotten = forgotten.filter(|(_, secs)| *secs > 0).collect();
        extensions.services = self.members.me.services;
        let receiver = to.and_then(|key| self.members.get(key));
        let withholds_lease = receiver.is_some_and(|node| self.keepers.agent().deposes(node.id));
        let unanswered_ms = receiver.map_or(0, |node| self.unanswered_ms(node));
        extensions.failover =
            Some(FailoverNotice { withholds_lease, unanswered_ms, ..self.failover_notice() });
        self.announce_upkeep(&mut extensions);
        Body::Heartbeat { kind, gossip, extensions }
    }

    /// A few random nodes, and all that do not answer: reports about those must reach a majority within two node timeouts.
    fn choose_gossip(&mut self, to: Option<NodeKey>) -> Vec<Gossip> {
        let worth_telling = |node: &Node| {
            Some(node.key) != to
                && !node.handshake
                && !node.no_address
                && !node.host.is_empty()
                && (node.outbound.is_some() || !node.slots.is_empty())
        };
        let others = self.members.others();
        let wanted = (self.members.len() / GOSSIP_SHARE).clamp(GOSSIP_MIN, GOSSIP_MAX);
        // From a random node on, so that each is told of as often as any other.
        let skip = self.rng.below_usize(others.len().max(1));
        let fresh = others.clone().skip(skip).chain(others.take(skip));
        let told = fresh.filter(|node| node.health != Health::Suspected && worth_telling(node));
        // A minority misses most of the cluster and cannot agree on anybody's failure, and what it misses when it comes back is its own
        // fault.
        let lost = self.members.lost().take(if self.is_cut_off() { wanted } else { usize::MAX });
        let mut gossip = Vec::with_capacity(wanted + lost.size_hint().1.unwrap_or(0));
        // A primary that is back must learn that it counts as failed: an election may be under way.
        let failed_receiver = to.and_then(|key| self.members.get(key));
        let failed_receiver = failed_receiver.filter(|node| node.is_failed() && node.owns_slots());
        gossip.extend(told.take(wanted).chain(lost).chain(failed_receiver).map(gossip_about));
        gossip
    }
}

fn gossip_about(node: &Node) -> Gossip {
    let secs = |at: Option<Millis>| at.and_then(|at| u32::try_from(at.as_secs()).ok()).unwrap_or(0);
    Gossip {
        id: node.id,
        ping_sent_secs: secs(node.ping_sent),
        pong_received_secs: secs(node.pong_received),
        ip: node.host,
        port: node.port,
        bus_port: node.bus_port,
        flags: node.flags(),
        other_port: node.other_port,
    }
}
