//! Keeps a server from starting beside a member, a primary or a region that is outside the window of rolling upgrades. The check
//! only reads files, so the old program can start on them again.

use std::sync::mpsc::{Sender, channel};

use larder_base::release::{self, Release};
use larder_cluster::bus::flags;
use larder_cluster::layout::Address;
use larder_cluster::nodes_conf::{NodeLine, NodesConf};
use larder_cluster::routing::Ports;
use larder_net::TlsConfig;
use larder_regions::Settings;

use crate::config::Config;
use crate::regions;
use crate::system::{peer_release, threads};

/// Most members, and most addresses of other regions, that are asked.
const ASKED_MAX: usize = 32;

/// Asks all peers at once. Returns when all have answered, or after [`peer_release::PATIENCE`].
///
/// # Errors
/// The message about the first peer that is too old.
pub fn require_none(config: &Config, tls: Option<&TlsConfig>) -> Result<(), String> {
    let (found, findings) = channel();
    let asker = Asker { config, tls, found };
    asker.ask_members();
    asker.ask_primary();
    asker.ask_regions();
    drop(asker);
    match findings.recv_timeout(peer_release::PATIENCE) {
        Ok(peer) => Err(format!(
            "{}. This server has changed no file, so its former program can start again. {}",
            release::too_old(&peer),
            release::the_way()
        )),
        Err(_) => Ok(()),
    }
}

struct Asker<'a> {
    config: &'a Config,
    tls: Option<&'a TlsConfig>,
    /// Takes the names of the peers that are too old.
    found: Sender<String>,
}

impl Asker<'_> {
    /// Only the first start after an upgrade asks. Later, an exit would save no file, and one stray old node could keep all
    /// others from restarting.
    fn ask_members(&self) {
        if !self.config.cluster_enabled {
            return;
        }
        // The bus reports an unusable file.
        let text = std::fs::read_to_string(&self.config.cluster_config_file).unwrap_or_default();
        let conf = NodesConf::parse(&text).ok().flatten();
        let Some(mut conf) = conf.filter(|it| it.written_by != Some(Release::CURRENT)) else {
            return;
        };
        let unasked = flags::MYSELF | flags::NOADDR | flags::HANDSHAKE;
        conf.nodes.retain(|node| node.flags & unasked == 0);
        conf.nodes.sort_by_key(|node| (node.flags & flags::FAIL != 0, node.slots.is_empty()));
        for node in conf.nodes.iter().take(ASKED_MAX) {
            let address = Address::new(&node.host, replication_port(self.config, node));
            let id = node.id;
            self.ask(format!("The member {address}"), move |config, tls| {
                peer_release::is_too_old(config, tls, &address, Some(id))
            });
        }
    }

    fn ask_primary(&self) {
        if let Some((host, port)) = &self.config.replicaof {
            let address = Address::new(host, *port);
            self.ask(format!("The primary {address}"), move |config, tls| {
                peer_release::is_too_old(config, tls, &address, None)
            });
        }
    }

    fn ask_regions(&self) {
        // The runtime of regions reports an unusable file.
        let text = std::fs::read_to_string(&self.config.region_config_file).unwrap_or_default();
        let Ok(settings) = Settings::from_file(&text) else { return };
        // The rules in force prove that all servers of the group know them.
        let oldest = Release::parse(settings.rules.since());
        if settings.own().is_none() || !oldest.is_some_and(Release::is_too_old) {
            return;
        }
        let group = settings.group;
        let peers = settings.peers().flat_map(|it| it.addresses.iter().map(move |at| (it, at)));
        for (member, address) in peers.take(ASKED_MAX) {
            let name = format!("The region {} at {address}", member.name);
            let member = member.clone();
            let address = address.clone();
            self.ask(name, move |config, tls| {
                regions::is_too_old(config, tls, group, &member, &address)
            });
        }
    }

    /// A question that outlasts the wait ends in the background. One that gets no thread proves nothing.
    fn ask(
        &self,
        peer: String,
        is_too_old: impl FnOnce(&Config, Option<&TlsConfig>) -> bool + Send + 'static,
    ) {
        let config = self.config.clone();
        let tls = self.tls.cloned();
        let found = self.found.clone();
        let _ = threads::spawn("ask-release", move || {
            if is_too_old(&config, tls.as_ref()) {
                let _ = found.send(peer);
            }
        });
    }
}

fn replication_port(config: &Config, node: &NodeLine) -> u16 {
    let ports = match config.tls_cluster {
        true => Ports { plain: node.extra.tcp_port, tls: node.port },
        false => Ports { plain: node.port, tls: node.extra.tls_port },
    };
    ports.choose(config.tls_replication)
}
