//! The server as the HTTP port (the crate `larder-http`) sees it. This layer only reads.

mod readiness;
mod samples;
mod viewer;

use std::net::TcpListener;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::glob;
use larder_http::{Host, Login, Policy, Viewer};

use crate::node::listening;
use crate::server::Server;
use crate::system::log::{notice, warning};

/// Opens `http-port` if it is set. Probes are answered from then on, also while the data is loading.
///
/// # Errors
/// The port cannot be opened.
pub fn start(server: &Arc<Server>) -> Result<(), String> {
    if server.config().http_port == 0 {
        return Ok(());
    }
    larder_http::start(Arc::new(HttpHost(Arc::clone(server))))
}

struct HttpHost(Arc<Server>);

impl Host for HttpHost {
    fn bind(&self) -> Vec<String> {
        self.0.config().bind.clone()
    }

    fn listen(&self) -> Result<Vec<TcpListener>, String> {
        let config = self.0.config();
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
        let config = self.0.config();
        let certificates = self.0.certificates.current().filter(|_| config.tls_port != 0);
        Policy {
            tls: certificates.and_then(|certificates| certificates.clients().ok()),
            allows_plain: config.port != 0 || config.tls_port == 0,
            needs_password: self.0.protected.load(Ordering::Acquire),
            protected_mode: config.protected_mode,
        }
    }

    fn is_named(&self, name: &str) -> bool {
        let config = self.0.config();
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

    fn readiness(&self) -> Result<(), &'static str> {
        readiness::of(&self.0)
    }

    fn warn(&self, text: &str) {
        warning(text);
    }
}
