//! The way to nodes.conf and back.
//!
//! A node that starts alone claims the slots of its keys, but takes no epoch that would beat their owner.

use larder_base::Slot;
use larder_base::release::Release;
use larder_base::time::Millis;

use crate::bus::{Address, Extensions, flags};
use crate::membership::action::LogLevel;
use crate::membership::core::Core;
use crate::membership::node::{Health, Node, NodeKey, NodeRole};
use crate::membership::query::Asker;
use crate::node_id::NodeId;
use crate::nodes_conf::{ExtraFields, NodeLine, NodesConf};

impl Core {
    /// What is to be remembered.
    pub(in crate::membership) fn nodes_conf(&self) -> NodesConf {
        let nodes = self.members.by_id().filter(|node| !node.handshake);
        let nodes = nodes.map(|node| self.node_line(node, None)).collect();
        NodesConf { nodes, ..self.variables() }
    }

    /// The present text of nodes.conf, for a runtime that is shutting down.
    #[must_use]
    pub fn render_nodes_conf(&self) -> String {
        self.nodes_conf().render()
    }

    /// What is to be remembered besides the nodes.
    pub(in crate::membership) fn variables(&self) -> NodesConf {
        let mut conf = NodesConf {
            current_epoch: self.current_epoch,
            last_vote_epoch: self.election.last_vote_epoch(),
            unsharded: self.unsharded,
            synced_history: self.restart.following.history.filter(|_| self.members.me.is_replica()),
            in_sync: self.restart.shard_restart.in_sync.keys().copied().collect(),
            grant_ms: self.has_keepers().then(|| self.detection.longest_grant_ms()),
            written_by: Some(Release::CURRENT),
            ..NodesConf::default()
        };
        self.slots.save(&mut conf);
        self.joining.save(&mut conf);
        self.keepers.save(&mut conf);
        conf
    }

    /// One node's line. A client is shown what is for it, nodes.conf what nodes use among themselves.
    pub(in crate::membership) fn node_line(&self, node: &Node, asker: Option<Asker>) -> NodeLine {
        let is_me = node.key == self.members.me.key;
        let primary = node.primary().and_then(|key| self.members.get(key));
        let open = |slots: &std::collections::BTreeMap<Slot, NodeKey>| {
            let nodes = slots.iter().filter(|_| is_me);
            nodes.filter_map(|(slot, key)| Some((slot.get(), self.members.get(*key)?.id))).collect()
        };
        let connected = node.outbound.and_then(|id| self.links.get(id));
        let shown = |asker: Asker| node.client_ports(&self.settings).choose(asker.tls);
        let unix = |at: Option<Millis>| at.map_or(0, Millis::get);
        NodeLine {
            id: node.id,
            host: asker.map_or(node.host.as_str(), |asker| node.client_host(asker.ipv6)).to_owned(),
            port: asker.map_or(node.port, shown),
            bus_port: node.bus_port,
            hostname: node.about.hostname.clone(),
            extra: self.extra_fields(node, primary),
            flags: node.flags() | if is_me { flags::MYSELF } else { 0 },
            primary: primary.map(|node| node.id),
            ping_sent: unix(node.ping_sent),
            pong_received: unix(node.pong_received),
            config_epoch: primary.unwrap_or(node).config_epoch,
            connected: is_me || connected.is_some_and(|link| link.established),
            slots: node.slots.clone(),
            migrating: open(&self.members.migrating),
            importing: open(&self.members.importing),
        }
    }

    fn extra_fields(&self, node: &Node, primary: Option<&Node>) -> ExtraFields {
        let about = &node.about;
        let (tcp_port, tls_port) =
            if self.settings.tls_cluster { (node.other_port, 0) } else { (0, node.other_port) };
        ExtraFields {
            // Valkey refuses a file in which a replica is in another shard than its primary.
            shard_id: primary.map_or(about.shard_id, |primary| primary.about.shard_id),
            nodename: about.nodename.clone(),
            tcp_port,
            tls_port,
            client_ipv4: about.client_ipv4.clone(),
            client_ipv6: about.client_ipv6.clone(),
            client_port: about.client_port,
            client_tls_port: about.client_tls_port,
            zone: about.zone.clone(),
        }
    }

    /// Takes over what an earlier process remembered.
    pub(in crate::membership) fn restore(&mut self, conf: NodesConf) {
        for name in &conf.skipped {
            let line = format!("Skipping unknown cluster config variable '{name}'");
            self.log(LogLevel::Warning, line);
        }
        let me = self.members.me.key;
        for line in &conf.nodes {
            if line.flags & flags::MYSELF != 0 {
                self.members.rename(me, line.id);
            } else {
                self.members.add(line.id, self.now);
            }
        }
        for line in &conf.nodes {
            self.restore_node(line);
        }
        self.current_epoch = conf.current_epoch.max(self.members.epoch_max());
        self.restart.following.history = conf.synced_history;
        self.restart.shard_restart.in_sync =
            conf.in_sync.iter().map(|id| (*id, self.now)).collect();
        self.unsharded = conf.unsharded;
        self.election.restore(&conf);
        self.slots.restore(&conf, self.now);
        self.joining.restore(&conf);
        self.keepers.restore(&conf);
        if self.members.others().next().is_none() {
            // No peer would correct an outdated address. Without one, clients keep using the address that they connected to.
            self.members.me.host = Address::default();
        }
        if self.members.me.is_primary() && self.members.me.about.shard_id.is_none() {
            self.members.me.about.shard_id = Some(NodeId::random(&mut self.rng));
        }
        let line = format!("Node configuration loaded, I'm {}", self.members.me.id);
        self.log(LogLevel::Notice, line);
    }

    fn restore_node(&mut self, line: &NodeLine) {
        let now = self.now;
        let Some(key) = self.members.key_of(line.id) else { return };
        // A primary of which nothing else is known still has a name.
        if let Some(primary) = line.primary {
            self.members.add(primary, now);
        }
        let primary = line.primary.and_then(|id| self.members.key_of(id));
        for (slot, other) in line.migrating.iter().chain(&line.importing) {
            self.members.add(*other, now);
            let (Some(slot), Some(other)) = (Slot::new(*slot), self.members.key_of(*other)) else {
                continue;
            };
            if line.importing.iter().any(|(number, _)| *number == slot.get()) {
                self.members.importing.insert(slot, other);
            } else {
                self.members.migrating.insert(slot, other);
            }
        }
        for slot in line.slots.iter() {
            self.members.assign(slot, Some(key));
        }
        let Some(node) = self.members.get_mut(key) else { return };
        node.host = Address::new(&line.host).unwrap_or_default();
        node.bus_port = line.bus_port;
        // Valkey names both ports behind the address, and the file may be from before `tls-cluster` was changed.
        (node.port, node.other_port) = match (line.extra.tcp_port, line.extra.tls_port) {
            (0, 0) => (line.port, 0),
            (plain, tls) => {
                let or_first =
                    |own, other| if own == 0 && other != line.port { line.port } else { own };
                let (plain, tls) = (or_first(plain, tls), or_first(tls, plain));
                if self.settings.tls_cluster { (tls, plain) } else { (plain, tls) }
            }
        };
        node.about = about(line);
        node.no_address = line.flags & flags::NOADDR != 0;
        node.no_failover = line.flags & flags::NOFAILOVER != 0;
        if line.flags & flags::FAIL != 0 {
            node.health = Health::Failed(now);
        }
        node.role = match primary {
            Some(primary) if line.flags & flags::REPLICA != 0 => NodeRole::Replica(Some(primary)),
            _ if line.flags & flags::PRIMARY != 0 || line.flags & flags::MYSELF != 0 => {
                NodeRole::Primary
            }
            _ => NodeRole::Unknown,
        };
        if node.is_primary() {
            node.config_epoch = line.config_epoch;
        }
        if let Some(node) = primary.and_then(|key| self.members.get_mut(key)) {
            node.had_replicas = true;
        }
    }

    /// Keys that were loaded for slots of nobody make this node their owner. Keys for another node's slots mark these as being
    /// imported, so that a user can see and move them.
    pub(in crate::membership) fn claim_slots_of_own_keys(&mut self) {
        if self.members.me.is_replica() || self.has_keepers() {
            return;
        }
        let me = self.members.me.key;
        for slot in self.data.slots_with_keys.clone().iter() {
            let number = slot.get();
            match self.members.owner(slot) {
                Some(owner) if owner == me => {}
                // They came with slots that were to follow.
                _ if self.is_arriving(slot) => {}
                // Their deletion was interrupted, and will go on.
                _ if self.slots.departed().contains(slot) => {}
                _ if self.members.importing.contains_key(&slot) => {}
                Some(owner) => {
                    let line = format!(
                        "I have keys for slot {number}, but the slot is assigned to another node. Setting it to importing state."
                    );
                    self.log(LogLevel::Warning, line);
                    self.members.importing.insert(slot, owner);
                    self.save_now();
                }
                None => {
                    let line = format!(
                        "I have keys for unassigned slot {number}. Taking responsibility for it."
                    );
                    self.log(LogLevel::Warning, line);
                    self.members.assign(slot, Some(me));
                    self.save_now();
                }
            }
        }
    }
}

fn about(line: &NodeLine) -> Extensions {
    let extra = line.extra.clone();
    Extensions {
        hostname: line.hostname.clone(),
        nodename: extra.nodename,
        client_ipv4: extra.client_ipv4,
        client_ipv6: extra.client_ipv6,
        client_port: extra.client_port,
        client_tls_port: extra.client_tls_port,
        zone: extra.zone,
        shard_id: extra.shard_id,
        ..Extensions::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{Settings, Start};

    #[test]
    fn each_port_of_a_line_keeps_its_meaning() {
        for (fields, tls_cluster, own, told) in [
            ("", false, (7000, 0), (7000, 0)),
            ("", true, (0, 7000), (0, 7000)),
            (",,tls-port=7100", false, (7000, 7100), (7000, 7100)),
            (",,tls-port=7100", true, (7000, 7100), (7000, 7100)),
            (",,tcp-port=6900", true, (6900, 7000), (6900, 7000)),
            (",,tcp-port=7000,tls-port=0", false, (7000, 0), (7000, 0)),
            (",,tcp-port=6900,tls-port=7000", true, (6900, 7000), (6900, 7000)),
            (",,client-tcp-port=80,client-tls-port=443", false, (7000, 0), (80, 443)),
        ] {
            let (me, peer) = ("a".repeat(40), "b".repeat(40));
            let nodes_conf = Some(format!(
                "{me} 10.0.0.1:1@2 myself,master - 0 0 1 connected\n\
                 {peer} 10.0.0.2:7000@2{fields} master - 0 0 2 connected 0\n"
            ));
            let settings = Settings { tls_cluster, ..Settings::default() };
            let core = Core::new(settings, Start { nodes_conf, ..Start::default() }, Millis(0));
            let node = &core.unwrap().routing().nodes[1];
            assert_eq!((node.ports.plain, node.ports.tls), own, "{fields}");
            assert_eq!((node.client_ports.plain, node.client_ports.tls), told, "{fields}");
        }
    }
}
