//! Rows: the ports on which a cluster acts as one server. They must never know nodes.

use super::{INT, Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "forward-port",
        Kind::Integer(0, 65535),
        "0",
        "TCP port on which this node forwards requests to the owners of their keys instead of redirecting; 0 = none.",
    ),
    Row::new(
        "forward-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "Forwarding port with TLS; 0 = none.",
    ),
    Row::new(
        "forward-timeout",
        Kind::Integer(0, INT),
        "0",
        "Milliseconds that a forwarded request waits for a working owner; 0 = twice cluster-node-timeout, and at least 5 seconds.",
    ),
    Row::new(
        "forward-follow-primary",
        Kind::Bool,
        "no",
        "A primary that loses its slots closes the clients of its forwarding port, so that they connect to its successor. Set it only if clients find the primary, through a load balancer or the Sentinel port.",
    ),
    Row::new(
        "forward-check-interval",
        Kind::Integer(500, 60_000),
        "500",
        "Milliseconds between the load balancer's health checks, from which forward-follow-primary derives its timing.",
    ),
    Row::new(
        "forward-close-on-unknown",
        Kind::Bool,
        "no",
        "Always closes a client whose forwarded write has an unknown outcome, instead of answering UNCERTAIN.",
    )
    .harmless("the client gets UNCERTAIN, or is closed where that is the safe answer"),
    Row::new(
        "forward-split-transactions",
        Kind::Bool,
        "no",
        "On the forwarding port, runs a MULTI without WATCH as one transaction per slot. It is then not atomic as a whole.",
    ),
    Row::new(
        "forward-rename-across-slots",
        Kind::Bool,
        "no",
        "On the forwarding port, runs RENAME and RENAMENX across slots as a copy and a delete. They are then not atomic.",
    ),
    Row::new(
        "reader-port",
        Kind::Integer(0, 65535),
        "0",
        "Forwarding port that refuses writes, and reads from the nearest copy, which may be stale; 0 = none.",
    ),
    Row::new("reader-tls-port", Kind::Integer(0, 65535), "0", "Reader port with TLS; 0 = none."),
    Row::new(
        "sentinel-port",
        Kind::Integer(0, 65535),
        "0",
        "TCP port on which a cluster node answers like a Sentinel; 0 = none.",
    ),
    Row::new(
        "sentinel-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "Sentinel port with TLS; 0 = none.",
    ),
    Row::new(
        "forward-announce-port",
        Kind::Integer(0, 65535),
        "0",
        "What Sentinel clients are told instead of forward-port; 0 = that port.",
    ),
    Row::new(
        "forward-announce-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "What Sentinel clients are told instead of forward-tls-port; 0 = that port.",
    ),
    Row::new(
        "reader-announce-port",
        Kind::Integer(0, 65535),
        "0",
        "What Sentinel clients are told instead of reader-port; 0 = that port.",
    ),
    Row::new(
        "reader-announce-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "What Sentinel clients are told instead of reader-tls-port; 0 = that port.",
    ),
    Row::new(
        "sentinel-announce-port",
        Kind::Integer(0, 65535),
        "0",
        "What Sentinel clients are told instead of sentinel-port; 0 = that port.",
    ),
    Row::new(
        "sentinel-announce-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "What Sentinel clients are told instead of sentinel-tls-port; 0 = that port.",
    ),
    Row::new(
        "sentinel-names",
        Kind::Text,
        "mymaster",
        "Names under which the Sentinel port lists the cluster, separated by spaces, in one string.",
    ),
    Row::new(
        "sentinel-anonymous",
        Kind::Bool,
        "no",
        "Allows look-ups and subscriptions on the Sentinel port without a login.",
    ),
];
