//! The metrics from which `larder cluster status` learns what a node leaves unprotected.

use std::net::IpAddr;

use crate::config::Config;
use crate::node::listening::has_tls_port;
use crate::observe::metric::Metric;
use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::{Count, Text};

/// The rows.
pub const EXPOSURE: &[Metric] = &[
    Metric::gauge("tls_port", Number, "The TLS port for clients; 0 if it is off.", |s| {
        Count(s.options.tls_port.into())
    }),
    Metric::text(
        "unencrypted_ports",
        "The ports and links without TLS, on a node that has a TLS port.",
        |s| Text(unencrypted(&s.options)),
    ),
    Metric::gauge(
        "open_cluster_bus",
        Number,
        "1 if other hosts can join the cluster with neither a certificate nor the secret.",
        |s| Count(has_open_bus(&s.options).into()),
    ),
];

fn unencrypted(config: &Config) -> String {
    let all = [
        ("port", config.port != 0),
        ("forward-port", config.forward_port != 0),
        ("reader-port", config.reader_port != 0),
        ("sentinel-port", config.sentinel_port != 0),
        ("memcached-port", config.memcached_port != 0),
        ("http-port", config.http_port != 0 && (config.port != 0 || config.tls_port == 0)),
        ("cluster-bus", config.cluster_enabled && !config.tls_cluster),
        (
            "replication",
            (config.cluster_enabled || config.replicaof.is_some()) && !config.tls_replication,
        ),
    ];
    let plain = all.into_iter().filter(|(_, is_plain)| *is_plain && has_tls_port(config));
    plain.map(|(name, _)| name).collect::<Vec<_>>().join(",")
}

fn has_open_bus(config: &Config) -> bool {
    let is_local =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    config.cluster_enabled
        && !config.tls_cluster
        && !config.requires_secret()
        && !config.bind.iter().all(|host| is_local(host.trim_start_matches('-')))
}
