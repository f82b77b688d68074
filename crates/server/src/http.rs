//! The server as the HTTP port (the crate `larder-http`) sees it. This layer only reads.

pub mod history;
mod readiness;
mod reading;
mod samples;
mod sharing;
mod viewer;

use std::net::TcpListener;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::glob;
use larder_cluster::NodeId;
use larder_cluster::layout::Address;
use larder_cluster::replication::Stage;
use larder_commands::Flags;
use larder_commands::rules::Replay;
use larder_diagnostics::timeline::{Silence, Timeline, Topology};
use larder_http::{Duty, Host, Login, Policy, Viewer};
use larder_net::TlsConfig;

use crate::config::ProtectedMode;
use crate::node::listening;
use crate::observe::replication_status::ReplicationStatus;
use crate::server::Server;
use crate::system::log::{notice, warning};

/// Opens `http-port` if it is set. Probes are answered from then on, also while the data is loading.
///
/// # Errors
/// The port cannot be opened.
pub fn start(server: &Arc<Server>) -> Result<(), String> {
    if server.node.config().http_port == 0 {
        return Ok(());
    }
    larder_http::start(Arc::new(HttpHost(Arc::clone(server))))
}

struct HttpHost(Arc<Server>);

impl Host for HttpHost {
    fn bind(&self) -> Vec<String> {
        self.0.node.config().bind.clone()
    }

    fn listen(&self) -> Result<Vec<TcpListener>, String> {
        let config = self.0.node.config();
        let mut sockets = Vec::new();
        for (place, listener) in listening::bind_port(&config, config.http_port)? {
            let socket = listener.as_fd().try_clone_to_owned();
            sockets.push(
                socket.map_err(|error| format!("Could not listen on {place}: {error}"))?.into(),
            );
            notice(&format!("Listening on {place} (HTTP)"));
        }
        Ok(sockets)
    }

    fn policy(&self) -> Policy {
        let config = self.0.node.config();
        let certificates = self.0.node.certificates.current().filter(|_| config.tls_port != 0);
        Policy {
            tls: certificates.and_then(|certificates| certificates.clients().ok()),
            allows_plain: config.port != 0 || config.tls_port == 0,
            needs_password: self.0.protected.load(Ordering::Acquire),
            protected_mode: config.protected_mode != ProtectedMode::No,
            admits_private: config.protected_mode == ProtectedMode::Private,
        }
    }

    fn is_named(&self, name: &str) -> bool {
        let config = self.0.node.config();
        let machine = rustix::system::uname();
        let announced = [
            config.cluster_announce_ip.as_str(),
            &config.cluster_announce_client_ipv4,
            &config.cluster_announce_client_ipv6,
            &config.cluster_announce_hostname,
            config.replica_announce_ip.as_deref().unwrap_or_default(),
            machine.nodename().to_str().unwrap_or_default(),
        ];
        let bound = config.bind.iter().map(|host| host.trim_start_matches('-'));
        let patterns = config.http_allowed_hosts.to_ascii_lowercase();
        bound.chain(announced).any(|own| own.eq_ignore_ascii_case(name))
            || patterns.split_whitespace().any(|own| glob::matches(own.as_bytes(), name.as_bytes()))
    }

    fn log_in(&self, login: &Login<'_>) -> Option<Box<dyn Viewer>> {
        Some(Box::new(viewer::log_in(&self.0, login)?))
    }

    fn checks_logins(&self) -> bool {
        self.0.held_settings().check_login().is_ok()
    }

    fn update_timeline(&self, update: &mut dyn FnMut(&mut Timeline)) {
        update(&mut self.0.timeline.lock());
    }

    fn readiness(&self, duty: Duty<'_>) -> Result<(), &'static str> {
        readiness::of(&self.0, duty)
    }

    fn liveness(&self) -> Result<(), &'static str> {
        match crate::server::liveness::needs_restart(&self.0) {
            true => Err("A worker has been stuck for a minute, and a restart loses no data."),
            false => Ok(()),
        }
    }

    fn id(&self) -> Option<NodeId> {
        let member = self.0.cluster.table().myself().map(|node| node.id);
        member.or_else(|| NodeId::parse(self.0.run_id.as_bytes()))
    }

    fn topology(&self) -> Topology {
        if self.0.cluster.is_on() {
            return Topology::Cluster(self.0.cluster.table());
        }
        let status = ReplicationStatus::of(&self.0);
        let online = status.replicas.iter().filter(|replica| replica.stage == Stage::Online);
        Topology::Standalone {
            replicas: online.map(|replica| Address::new(&replica.host, replica.port)).collect(),
            primary: status
                .link
                .map(|link| (Address::new(&link.primary.host, link.primary.port), link.is_up())),
        }
    }

    fn silence(&self) -> Silence {
        let (nodes, voters) = (self.0.cluster.silent_nodes(), self.0.cluster.voters());
        Silence { nodes, has_majority: voters.reachable >= voters.quorum }
    }

    fn client_port(&self) -> u16 {
        let config = self.0.node.config();
        if config.port == 0 { config.tls_port } else { config.port }
    }

    fn peer_port(&self) -> Option<(u16, Option<TlsConfig>)> {
        let config = self.0.node.config();
        let uses_tls =
            if config.cluster_enabled { config.tls_cluster } else { config.tls_replication };
        let (port, tls) = match uses_tls {
            true => (config.tls_port, Some(self.0.node.certificates.current()?)),
            false => (config.port, None),
        };
        (port != 0).then_some((port, tls))
    }

    fn is_replicated(&self, command: &str) -> bool {
        let row = self.0.node.engine.registry.find_row(command.as_bytes());
        row.is_some_and(|(_, row)| row.flags.has(Flags::WRITE))
            || self.0.node.engine.registry.find_recorded(command.as_bytes()).is_some_and(|entry| {
                use Replay::{Begin, Commit, Heartbeat, Publish, PublishToShard, Select};
                matches!(
                    entry.command.rules.replay,
                    Begin | Commit | Heartbeat | Publish | PublishToShard | Select
                )
            })
    }

    fn databases(&self) -> usize {
        self.0.node.engine.keyspace.databases()
    }

    fn thread_start(&self) -> fn() {
        self.0.node.memory.observe
    }

    fn bound_memory(&self, bytes: usize) {
        self.0.node.ledger.observers.port_bound.store(bytes, Ordering::Relaxed);
    }

    fn warn(&self, text: &str) {
        warning(text);
    }
}
