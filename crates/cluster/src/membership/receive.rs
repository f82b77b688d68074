//! What a message from the bus changes.

use super::action::{Action, LogLevel};
use super::core::Core;
use super::event::LinkId;
use super::node::{Health, Node, NodeKey, NodeRole};
use crate::bus::{
    Address, Body, Decoded, Extensions, Gossip, Header, Kind, Message, flags, status,
};
use crate::node_id::NodeId;
use crate::roster::flaws::{self, Flaw};

/// Most nodes that greeted this one and have not answered yet. Anybody who reaches the bus port can greet.
const UNCONFIRMED_MAX: usize = 1000;

impl Core {
    pub(super) fn receive(&mut self, link: LinkId, decoded: Decoded) {
        if self.take_proof(link, &decoded) || self.take_introduction(link, &decoded) {
            return;
        }
        if let Decoded::Light(body) | Decoded::Full(Message { body, .. }) = &decoded
            && self.loses(link, body)
        {
            return;
        }
        match decoded {
            Decoded::OtherVersion | Decoded::Introduction(_) => {}
            // The reader lets a light frame pass only where the node at the other end is a member.
            Decoded::Light(body) => {
                if let Some(key) = self.links.get(link).and_then(|link| link.node) {
                    self.heard_from(key);
                    self.receive_body(key, None, body);
                }
            }
            Decoded::Full(message) if self.needs_proof(link, &message) => {
                self.inquire(link, message)
            }
            Decoded::Full(Message { header, body }) => self.receive_full(link, &header, body),
        }
    }

    pub(super) fn receive_full(&mut self, link: LinkId, header: &Header, body: Body) {
        if header.sender == self.members.me.id {
            // This node was told to meet itself, or its address belongs to another one now.
            self.own_message_received(link);
            return;
        }
        let sender = self.members.key_of(header.sender).filter(|key| {
            let node = self.members.get(*key);
            node.is_some_and(|node| !node.handshake)
        });
        if let Some(key) = sender {
            self.identify_link(link, key);
            self.heard_from(key);
            self.header_received(key, header);
            if let Body::Roster(bytes) = &body {
                self.roster_message_received(key, header, bytes);
            }
            self.update_roster_of(link, header);
        } else {
            if let Some(link) = self.links.get_mut(link) {
                link.stranger = Some(header.sender);
            }
            // It may be a replaced primary that has returned.
            // Its roster may be from before a rescue. The receiver checks whether the new one is of its own cluster.
            let has_roster = header.roster.is_active && !flaws::has(Flaw::ReplacedNodeIsNotTold);
            if (has_roster || self.has_shared_roster(header)) && !self.is_removed(header.sender) {
                self.update_roster_of(link, header);
            }
        }
        match (body, sender) {
            (Body::VoteRequest | Body::Vote | Body::Update { .. }, _)
                if !self.heeds_claims(header) => {}
            (Body::Heartbeat { kind, gossip, extensions }, _) => {
                self.stats.count_received(kind);
                self.heartbeat_received(link, sender, header, kind, &gossip, extensions);
            }
            (Body::Settings(bytes), Some(_)) => {
                self.push(Action::SettingsReceived { from: header.sender, bytes });
            }
            (body, Some(key)) => self.receive_body(key, Some(header), body),
            (_, None) => {}
        }
    }

    /// The handshake with an own address leads nowhere.
    fn own_message_received(&mut self, link: LinkId) {
        let key = self.links.get(link).and_then(|link| link.node);
        let handshake = key.and_then(|key| self.members.get(key)).filter(|node| node.handshake);
        match (handshake.map(|node| node.key), link) {
            (Some(key), _) => self.remove_node(key),
            // Answer, so that the other end of this connection to itself learns whom it reached.
            (None, LinkId::Inbound(_)) => self.send_pong(link),
            (None, LinkId::Outbound(_)) => {
                if let Some(key) = key {
                    self.address_lost(key);
                }
            }
        }
    }

    /// Anything from a node proves that it lives.
    fn heard_from(&mut self, key: NodeKey) {
        self.members.hear(key, self.now);
    }

    /// Epochs and offset of a member.
    fn header_received(&mut self, key: NodeKey, header: &Header) {
        if header.current_epoch > self.current_epoch {
            self.current_epoch = header.current_epoch;
            // A restarted node hears it again before it serves; a vote is saved for itself.
            self.save_soon();
        }
        let was_loading = self.members.get(key).is_some_and(Node::is_loading);
        self.members.take_status(key, header);
        self.summary_received(key, header);
        let Some(node) = self.members.get(key) else { return };
        let newer = header.replica_of.is_none() && header.config_epoch > node.config_epoch;
        let no_failover = header.flags & flags::NOFAILOVER != 0;
        let relies_on_pause = header.paused && header.replica_of.is_some();
        let releases_pause = node.relies_on_pause && !relies_on_pause;
        if (newer
            || node.relies_on_pause != relies_on_pause
            || node.peer_flags != header.flags
            || node.no_failover != no_failover)
            && let Some(node) = self.members.get_mut(key)
        {
            node.peer_flags = header.flags;
            node.no_failover = no_failover;
            node.relies_on_pause = relies_on_pause;
            if newer {
                node.config_epoch = header.config_epoch;
                self.save_soon();
            }
        }
        if was_loading != header.is_loading() {
            self.loading_changed(key);
        }
        if releases_pause {
            self.pause_released(key);
        }
        if header.paused && !relies_on_pause {
            self.primary_paused(key, header.offset);
        }
        if header.replica_of == Some(self.members.me.id) {
            self.own_replica_reported(key);
        }
    }

    fn own_replica_reported(&mut self, key: NodeKey) {
        let Some(replica) = self.members.get(key) else { return };
        if replica.reports(status::AHEAD) && self.yields_to(replica) {
            self.resign();
        } else if replica.is_candidate() && !self.is_cut_off() && !self.is_fenced_by_keepers() {
            self.doubt_own_role();
        }
    }

    /// Messages other than heartbeats, from members.
    fn receive_body(&mut self, key: NodeKey, header: Option<&Header>, body: Body) {
        if let Body::Heartbeat { .. } = body {
            return;
        }
        if let (&Body::MessageCount { base, last }, Some(node)) = (&body, self.members.get(key)) {
            return self.push(Action::CountMessages { from: node.id, base, last });
        }
        let Some(kind) = Kind::from_number(body.kind_number()) else { return };
        self.stats.count_received(kind);
        match (body, header) {
            (Body::Fail(failed), _) => self.fail_received(key, failed),
            (Body::Publish { channel, message, sharded, number }, _) => {
                let Some(node) = self.members.get(key) else { return };
                let (from, is_relayed) = (node.id, node.services.is_some());
                self.push(Action::Deliver { is_relayed, channel, message, sharded, from, number });
            }
            (Body::VoteRequest, Some(header)) => {
                // It may have become a replica after its last heartbeat: it says so here, too.
                self.learn_role(key, header);
                self.vote_requested(key, header);
            }
            (Body::Vote, Some(header)) => self.vote_received(key, header.current_epoch),
            (Body::Update { owner, config_epoch, slots }, _) => {
                self.update_received(owner, config_epoch, &slots);
            }
            (Body::ManualFailover, Some(header)) => {
                self.learn_role(key, header);
                match self.members.me.primary() == Some(key) {
                    true => self.handover_requested(),
                    false => self.pause_for_failover(key),
                }
            }
            (
                Body::ManualFailover
                | Body::VoteRequest
                | Body::Vote
                | Body::Roster(_)
                | Body::Settings(_)
                | Body::MessageCount { .. }
                | Body::Other(_)
                | Body::Heartbeat { .. },
                _,
            ) => {}
        }
    }

    fn heartbeat_received(
        &mut self,
        link: LinkId,
        mut sender: Option<NodeKey>,
        header: &Header,
        kind: Kind,
        gossip: &[Gossip],
        mut extensions: Extensions,
    ) {
        if let Some(key) = sender {
            self.note_grant(link, key, kind != Kind::Pong, extensions.failover);
        }
        if kind != Kind::Pong {
            self.learn_own_address(link, kind);
            if kind == Kind::Meet {
                self.meet_received(link, sender, header, !gossip.is_empty(), &extensions);
            }
            if let Some(key) = sender {
                self.correct_before_answer(link, key, header);
            }
            if !self.withholds_answer(header) {
                self.send_pong(link);
            }
        }
        if let LinkId::Outbound(_) = link {
            sender = self.outbound_peer(link, sender, header);
        } else if let Some(key) = sender
            && kind == Kind::Ping
        {
            self.update_address(link, key, header);
        }
        let Some(key) = sender else { return };
        let is_answer = kind == Kind::Pong && matches!(link, LinkId::Outbound(_));
        self.note_unanswered(link, key, extensions.failover.map_or(0, |it| it.unanswered_ms));
        self.learn_failover_notice(key, is_answer, &mut extensions);
        if is_answer {
            self.removal_reported(key, &extensions);
            self.ping_answered(link, key, gossip);
        } else if kind == Kind::Ping
            && self
                .members
                .get(key)
                .is_some_and(|node| node.is_failed() && node.ping_sent.is_none())
        {
            // Only its answer clears the failure, and it may be waiting for that.
            self.send_ping(key, Kind::Ping);
        }
        // A node that has just completed its handshake was no member when its header was read.
        self.summary_received(key, header);
        self.learn_about(key, extensions);
        let followed = self.members.get(key).and_then(Node::primary);
        if !self.awaits_heir(key, header) {
            self.learn_role(key, header);
            self.learn_claims(key, header, kind, followed);
            if kind == Kind::Pong {
                self.delete_departed(key, header);
            }
        }
        self.leave_replica_chain();
        self.gossip_received(key, gossip);
        if let LinkId::Outbound(_) = link {
            self.primary_answered(link, key, header);
        }
    }

    /// Peers tell this node its address by connecting to it. MEET uses an address that a user has chosen, so it always counts. A
    /// member's PING replaces a known address only when no working member uses that address any more.
    fn learn_own_address(&mut self, link: LinkId, kind: Kind) {
        let Some(link) = self.links.get(link) else { return };
        let Some((_, local)) = link.addresses else { return };
        let (known, host) = (self.members.me.host, Address::from(local));
        if known == host || !self.settings.announce_ip.is_empty() {
            return;
        }
        let uses_known = |node: &Node| {
            let addresses = node.inbound.and_then(|id| self.links.get(id)?.addresses);
            node.is_ok() && addresses.is_some_and(|(_, local)| Address::from(local) == known)
        };
        if kind == Kind::Meet
            || known.is_empty()
            || (link.node.is_some() && !self.members.others().any(uses_known))
        {
            self.log(LogLevel::Warning, format!("IP address for this node updated to {local}"));
            self.members.me.host = host;
            self.topology_changed();
        }
    }

    fn meet_received(
        &mut self,
        link: LinkId,
        sender: Option<NodeKey>,
        header: &Header,
        knows_others: bool,
        about: &Extensions,
    ) {
        if let Some(key) = sender {
            // It does not know this node, or has lost the link from it: connect anew.
            let outbound = self.members.get(key).and_then(|node| node.outbound);
            if let Some(id) = outbound.filter(|id| self.is_older_than_handshake(*id)) {
                self.close_link(id);
            }
            return;
        }
        let host = self.peer_host(link, header);
        if self.refuses_greeting(header, host, knows_others, about) {
            return;
        }
        self.lift_ban(header.sender);
        let greeted = self.members.others().filter(|node| node.handshake && !node.meet).count();
        if !host.is_empty() && greeted < UNCONFIRMED_MAX && !self.is_greeting(host, header.bus_port)
        {
            self.add_handshake(host, header.port, header.bus_port, false);
        }
        self.greeter_summary_received(host, header);
    }

    /// The address of the sender: what it announces, or where it connects from.
    pub(super) fn peer_host(&self, link: LinkId, header: &Header) -> Address {
        if !header.ip.is_empty() {
            return Address::new(&header.ip).unwrap_or_default();
        }
        let addresses = self.links.get(link).and_then(|link| link.addresses);
        addresses.map(|(peer, _)| peer.into()).unwrap_or_default()
    }

    /// Compares the node that answers on an outbound link with the one that was expected, and completes handshakes. Returns
    /// the sender if it is a member now.
    fn outbound_peer(
        &mut self,
        link: LinkId,
        sender: Option<NodeKey>,
        header: &Header,
    ) -> Option<NodeKey> {
        let expected = self.links.get(link)?.node?;
        let node = self.members.get(expected)?;
        if node.handshake {
            if let Some(known) = sender {
                let (host, port, bus_port) = (node.host, header.port, header.bus_port);
                self.remove_node(expected);
                self.set_address(known, host, port, header.other_port, bus_port);
                return None;
            }
            return self.complete_handshake(expected, header);
        }
        if node.id != header.sender {
            self.address_lost(expected);
            return None;
        }
        Some(expected)
    }

    fn complete_handshake(&mut self, key: NodeKey, header: &Header) -> Option<NodeKey> {
        if self.is_forgotten(header.sender) && !self.members.get(key)?.meet {
            self.remove_node(key);
            return None;
        }
        if !self.members.rename(key, header.sender) {
            return None;
        }
        let node = self.members.get_mut(key)?;
        node.handshake = false;
        node.meet = false;
        node.role =
            if header.replica_of.is_some() { NodeRole::Replica(None) } else { NodeRole::Primary };
        node.other_port = header.other_port;
        self.lift_ban(header.sender);
        self.enter_cluster();
        self.heard_from(key);
        self.header_received(key, header);
        self.node_joined();
        Some(key)
    }

    /// Another node answers at a member's address. If the member has also fallen silent on its own link, it is gone, like a
    /// server that came back without nodes.conf. Its replicas must not copy the empty newcomer.
    fn address_lost(&mut self, key: NodeKey) {
        let Some(node) = self.members.get_mut(key) else { return };
        node.no_address = true;
        node.former_host = std::mem::take(&mut node.host);
        let (id, link, last) = (node.id, node.outbound, node.data_received);
        // A member that has never answered at this address may be running at another one.
        let is_gone = std::mem::take(&mut node.has_answered_here)
            && (node.inbound.is_none()
                || last.is_none_or(|last| self.since(last) > self.timeout() / 2));
        if let Some(link) = link {
            self.close_link(link);
        }
        if is_gone && self.members.get(key).is_some_and(|node| !node.is_failed()) {
            self.log(LogLevel::Notice, format!("Another node answers at the address of {id}."));
            self.set_failed(key);
            self.broadcast_fail(id);
        }
        self.topology_changed();
    }

    /// A known node pings from another address.
    fn update_address(&mut self, link: LinkId, key: NodeKey, header: &Header) {
        let host = self.peer_host(link, header);
        if !host.is_empty() {
            self.set_address(key, host, header.port, header.other_port, header.bus_port);
        }
    }

    pub(super) fn set_address(
        &mut self,
        key: NodeKey,
        host: Address,
        port: u16,
        other_port: u16,
        bus_port: u16,
    ) {
        let Some(node) = self.members.get(key) else { return };
        let same = (&node.host, node.port, node.bus_port) == (&host, port, bus_port);
        let (moved, other_changed) = (!same || node.no_address, node.other_port != other_port);
        // Each ping tells an address, and nearly all the same one as before.
        let Some(node) = (moved || other_changed).then(|| self.members.get_mut(key)).flatten()
        else {
            return;
        };
        if other_changed {
            node.other_port = other_port;
            self.output.table_changed = true;
        }
        if !moved {
            return;
        }
        let id = node.id;
        (node.host, node.port, node.bus_port) = (host, port, bus_port);
        (node.no_address, node.has_answered_here) = (false, false);
        let line = format!("Address updated for node {id}, now {}:{port}", host.as_str());
        let outbound = node.outbound;
        if let Some(link) = outbound {
            self.close_link(link);
        }
        self.log(LogLevel::Warning, line);
        self.topology_changed();
    }

    /// A ping on an outbound link was answered.
    fn ping_answered(&mut self, link: LinkId, key: NodeKey, gossip: &[Gossip]) {
        let Some(counts) = self.links.get_mut(link) else { return };
        counts.answers += 1;
        let fresh = counts.answers > counts.old_answers;
        let created = counts.created;
        self.send_message_count(link);
        self.send_waiting_request(key);
        let confirms = fresh && !self.objects(key, gossip);
        let asked = self.members.get(key).and_then(|node| node.ping_sent);
        self.members.take_answer(key, self.now, confirms);
        if confirms {
            self.renew_lease(key, asked.map_or(created, |asked| asked.max(created)));
        }
        let Some(node) = self.members.get(key) else { return };
        match node.health {
            Health::Ok => {}
            _ if self.is_silent(node) => {}
            Health::Suspected => {
                if let Some(node) = self.members.get_mut(key) {
                    node.health = Health::Ok;
                }
                self.save_soon();
            }
            Health::Failed(since) => self.reachable_again(key, since),
        }
    }

    fn learn_about(&mut self, key: NodeKey, mut about: Extensions) {
        for (id, secs) in std::mem::take(&mut about.forgotten) {
            self.forget_on_request(id, secs);
        }
        self.learn_services(key, &mut about);
        self.learn_upkeep(key, &mut about);
        if self.members.me.primary() == Some(key) && self.members.me.about.shard_id.is_none() {
            self.members.me.about.shard_id = about.shard_id;
        }
        let Some(node) = self.members.get(key) else { return };
        // Redis 7.0 knows no shards. A shard has one id, so whatever was made up for it here stays.
        about.shard_id = about.shard_id.or(node.about.shard_id);
        let joins = about.shard_id != node.about.shard_id && self.is_of_led_shard(about.shard_id);
        if node.about != about
            && let Some(node) = self.members.get_mut(key)
        {
            node.about = about;
            self.nodes_changed();
        }
        if joins {
            self.save_now();
        }
    }

    /// Whether this node has keepers, and is the primary of that shard. It then knows the members by their shard after a restart.
    fn is_of_led_shard(&self, shard: Option<NodeId>) -> bool {
        let me = &self.members.me;
        self.has_keepers() && me.is_primary() && shard.is_some() && shard == me.about.shard_id
    }

    /// Whether the sender is a primary, or whose replica.
    fn learn_role(&mut self, key: NodeKey, header: &Header) {
        let primary: Option<NodeId> = header.replica_of;
        let known = primary.and_then(|id| self.members.key_of(id));
        let Some(node) = self.members.get(key).filter(|node| !self.is_appointed(node)) else {
            return;
        };
        // A node's two links keep no common order, so a message from before its promotion can follow its claim.
        let is_overtaken = header.config_epoch < node.config_epoch
            && node.slots.intersects(&header.slots)
            && known
                .and_then(|key| self.members.get(key))
                .is_some_and(|it| it.primary() == Some(key));
        if is_overtaken {
            return;
        }
        let role = match (primary, node.role) {
            (None, _) => NodeRole::Primary,
            // Its primary is not known here yet: keep what is known.
            (Some(_), NodeRole::Replica(before)) => NodeRole::Replica(known.or(before)),
            (Some(_), NodeRole::Unknown | NodeRole::Primary) => NodeRole::Replica(known),
        };
        if role == node.role {
            return;
        }
        // After a failover on slow disks, a sync for each member would silence the new primary until it is replaced in turn.
        let is_saved = self.is_of_led_shard(node.about.shard_id);
        let Some(node) = self.members.get_mut(key) else { return };
        let (was_primary, had_slots) = (node.is_primary(), !node.slots.is_empty());
        node.role = role;
        // A former primary gives up its slots; whoever has them now will claim them.
        if was_primary {
            node.had_replicas = false;
            self.pass_slots_to_heir(key, header);
            self.members.release_slots(key);
            if had_slots {
                self.topology_changed();
            }
        }
        if let Some(primary) = known.and_then(|key| self.members.get_mut(key)) {
            primary.had_replicas = true;
        }
        if known == Some(self.members.me.key) && !is_saved {
            // After a restart this node must ask that replica for newer data, or replace it if it has lost its files.
            if self.has_keepers() { self.save_now() } else { self.save_unsynced() }
        }
        self.nodes_changed();
    }
}
