//! Further ports that `larder up` opens on each node. A node runs without such a port if the port is taken.

use std::net::SocketAddr;

use larder_server::config::{Config, options};

/// One kind of port.
pub struct ExtraPort {
    /// The server option that opens it.
    pub option: &'static str,
    /// Reads that option.
    pub value: fn(&Config) -> u16,
    /// Its default on the first node of a cluster that starts at port 7000. Another `--port` shifts it by the same distance.
    pub default: u16,
    /// The line that tells the user about it, given the first address at which it is open.
    pub announce: fn(SocketAddr) -> String,
}

impl ExtraPort {
    /// Whether it is opened without being asked for. Of a pair of options, a cluster with only TLS ports gets the one for TLS.
    pub fn is_on_by_default(&self, is_tls_only: bool) -> bool {
        if self.option.ends_with("-tls-port") {
            return is_tls_only;
        }
        !is_tls_only || options::find(&self.option.replace("-port", "-tls-port")).is_none()
    }
}

/// All of them, in the order in which they are printed.
pub const EXTRA_PORTS: &[ExtraPort] = &[
    ExtraPort {
        option: "forward-port",
        value: |config| config.forward_port,
        default: 6379,
        announce: |address| format!("For clients without cluster support: redis://{address}"),
    },
    ExtraPort {
        option: "memcached-port",
        value: |config| config.memcached_port,
        default: 11211,
        announce: |address| format!("For memcached clients: {address}"),
    },
    ExtraPort {
        option: "forward-tls-port",
        value: |config| config.forward_tls_port,
        default: 6379,
        announce: |address| format!("For clients without cluster support: rediss://{address}"),
    },
    ExtraPort {
        option: "reader-port",
        value: |config| config.reader_port,
        default: 5379,
        announce: |address| format!("For reads that may be stale: redis://{address}"),
    },
    ExtraPort {
        option: "reader-tls-port",
        value: |config| config.reader_tls_port,
        default: 5379,
        announce: |address| format!("For reads that may be stale: rediss://{address}"),
    },
    ExtraPort {
        option: "sentinel-port",
        value: |config| config.sentinel_port,
        default: 26379,
        announce: |address| format!("For Sentinel clients: {address}"),
    },
    ExtraPort {
        option: "sentinel-tls-port",
        value: |config| config.sentinel_tls_port,
        default: 26379,
        announce: |address| format!("For Sentinel clients, with TLS: {address}"),
    },
    ExtraPort {
        option: "http-port",
        value: |config| config.http_port,
        // The development servers of Django, FastAPI and Laravel want port 8000.
        default: 8379,
        announce: |address| format!("Status page: http://{address}/"),
    },
];
