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
        "forward-close-on-unknown",
        Kind::Bool,
        "no",
        "Always closes a client whose forwarded write has an unknown outcome, instead of answering UNCERTAIN.",
    ),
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
];
