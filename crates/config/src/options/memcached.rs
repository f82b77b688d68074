//! Rows: the ports that speak memcached's protocols. They must never know the protocols.

use super::{Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "memcached-port",
        Kind::Integer(0, 65535),
        "0",
        "TCP port for memcached's text, meta and binary protocols; 0 = none.",
    ),
    Row::new("memcached-tls-port", Kind::Integer(0, 65535), "0", "TLS port for memcached's protocols; 0 = none."),
    Row::new(
        "memcached-announce-port",
        Kind::Integer(0, 65535),
        "0",
        "Port that auto discovery shows to clients; 0 = memcached-port.",
    ),
    Row::new(
        "memcached-announce-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "TLS port that auto discovery shows to clients; 0 = memcached-tls-port.",
    ),
    Row::new(
        "memcached-unixsocket",
        Kind::Text,
        "",
        "Path of a Unix socket for memcached's protocols; empty = none. unixsocketperm and unixsocketgroup apply.",
    )
    .immutable(),
    Row::new(
        "memcached-item-size-max",
        Kind::Memory(1 << 10, 1 << 30),
        "1mb",
        "Maximum size of a memcached item, including its key and 59 bytes of overhead. A change applies to new connections.",
    ),
    Row::new(
        "memcached-evict-items",
        Kind::Bool,
        "no",
        "Lets a volatile policy evict the items of memcached clients even if they have no expiry. Kept keys stay.",
    ),
    Row::new(
        "memcached-protocol",
        Kind::Choice(&["auto", "ascii", "binary"]),
        "auto",
        "The protocol of memcached clients; with auto, the first byte of a connection decides.",
    )
    .immutable(),
    Row::new("memcached-enable-shutdown", Kind::Bool, "no", "Allows memcached's shutdown command.")
        .immutable(),
];
