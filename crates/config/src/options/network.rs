//! Rows: listening sockets, connections, TLS. They must never know how sockets are opened.

use super::super::values::ProtectedMode;
use super::{Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "Addresses to listen on. An address with a leading '-' is skipped if it is unavailable.",
    ),
    Row::new("port", Kind::Integer(0, 65535), "6379", "TCP port; 0 = none."),
    Row::new(
        "protected-mode",
        Kind::Choice(ProtectedMode::NAMES),
        "yes",
        "Refuses clients from other hosts while the user default needs no password. With private, it refuses only public addresses.",
    ),
    Row::new(
        "tcp-backlog",
        Kind::Integer(0, super::INT),
        "511",
        "Length of the kernel's queue of connections that wait to be accepted.",
    )
    .immutable(),
    Row::new(
        "tcp-keepalive",
        Kind::Integer(0, super::INT),
        "300",
        "Seconds of silence before the kernel probes a connection; 0 = never.",
    ),
    Row::new(
        "timeout",
        Kind::Integer(0, super::INT),
        "0",
        "Seconds after which an idle client is closed; 0 = never.",
    ),
    Row::new("unixsocket", Kind::Text, "", "Path of a Unix socket to listen on; empty = none.")
        .immutable(),
    Row::new(
        "unixsocketperm",
        Kind::Octal(0, 0o777),
        "0",
        "Permissions of the Unix socket; 0 = the umask decides.",
    )
    .immutable(),
    Row::new(
        "unixsocketgroup",
        Kind::Text,
        "",
        "Group that owns the Unix socket: its number, or its name in /etc/group.",
    )
    .immutable(),
    Row::new(
        "http-port",
        Kind::Integer(0, 65535),
        "0",
        "TCP port for Prometheus metrics, health probes and the status page; 0 = none.",
    )
    .immutable(),
    Row::new(
        "http-allowed-hosts",
        Kind::Text,
        "",
        "Further names of this node that http-port accepts in the Host header without a password: patterns, separated by spaces, in one string.",
    ),
    Row::new("maxclients", Kind::Integer(1, 4_294_967_295), "10000", "Maximum number of connected clients."),
    Row::new(
        "bind-source-addr",
        Kind::Text,
        "",
        "Address from which connections to other servers are made; empty = the system chooses.",
    ),
    Row::new(
        "socket-mark-id",
        Kind::Integer(0, 4_294_967_295),
        "0",
        "Mark put on the sockets, for routing rules of the kernel.",
    )
    .immutable()
    .later("marking sockets is not implemented"),
    Row::new("mptcp", Kind::Bool, "no", "Multipath TCP for clients.").immutable().later(TCP_ONLY),
    Row::new("repl-mptcp", Kind::Bool, "no", "Multipath TCP for replication.").immutable().later(TCP_ONLY),
    Row::new("rdma-port", Kind::Integer(0, 65535), "0", "Port for RDMA; 0 = none.").later(TCP_ONLY),
    Row::new("rdma-bind", Kind::Text, "", "Addresses for RDMA.").later(TCP_ONLY),
    Row::new("rdma-rx-size", Kind::Integer(1 << 16, 1 << 24), "1048576", "Size of the RDMA receive buffer.")
        .immutable()
        .later(TCP_ONLY),
    Row::new("rdma-completion-vector", Kind::Integer(-1, 1024), "-1", "Completion vector for RDMA.")
        .immutable()
        .later(TCP_ONLY),
    Row::new(
        "max-new-connections-per-cycle",
        Kind::Integer(1, 1000),
        "10",
        "Connections accepted per event loop iteration.",
    )
    .harmless("workers use a built-in limit"),
    Row::new(
        "max-new-tls-connections-per-cycle",
        Kind::Integer(1, 1000),
        "1",
        "TLS connections accepted per event loop iteration.",
    )
    .harmless("workers use a built-in limit"),
    Row::new("tls-port", Kind::Integer(0, 65535), "0", "TCP port for TLS; 0 = none."),
    Row::new(
        "tls-cluster",
        Kind::Bool,
        "no",
        "Uses TLS on the cluster bus and for MIGRATE. All nodes need the same value, and a tls-port.",
    )
    .immutable(),
    Row::new(
        "tls-replication",
        Kind::Bool,
        "no",
        "Uses TLS for replication; replicaof must name the primary's tls-port. Certificates are checked against the CA, and host names only with tls-verify-hostname.",
    ),
    Row::new(
        "tls-verify-hostname",
        Kind::Bool,
        "no",
        "Outgoing TLS links to other nodes also demand that the certificate lists the host name or IP address that was dialled.",
    ),
    Row::new(
        "tls-auth-clients",
        Kind::Choice(&["no", "yes", "optional"]),
        "yes",
        "Whether clients must present a certificate from a trusted CA.",
    ),
    Row::new(
        "tls-auth-clients-user",
        Kind::Choice(&["off", "cn", "uri"]),
        "off",
        "Logs a client in as the user that its certificate names, by common name (cn) or alternative name (uri). Without such a user, the client must log in as usual.",
    ),
    Row::new("tls-prefer-server-ciphers", Kind::Bool, "no", "The server chooses the cipher."),
    Row::new("tls-session-caching", Kind::Bool, "yes", "Keeps TLS sessions for reuse."),
    Row::new(
        "tls-session-cache-size",
        Kind::Integer(0, super::INT),
        "20480",
        "Maximum number of cached TLS sessions; 0 = one million.",
    ),
    Row::new(
        "tls-session-cache-timeout",
        Kind::Integer(0, super::INT),
        "300",
        "Seconds a TLS session is kept.",
    ),
    Row::new(
        "tls-cert-file",
        Kind::Text,
        "",
        "PEM file with the server's certificate, followed by any intermediate certificates. All TLS files are reloaded when they change.",
    ),
    Row::new(
        "tls-auto-reload-interval",
        Kind::Integer(0, super::INT),
        "0",
        "Seconds between checks for changed TLS files; 0 = every second.",
    ),
    Row::new(
        "tls-key-file",
        Kind::Text,
        "",
        "PEM file with the server's private key.",
    ),
    Row::new(
        "tls-key-file-pass",
        Kind::Secret,
        "",
        "Passphrase of tls-key-file, if that is encrypted with AES or 3DES.",
    ),
    Row::new(
        "tls-client-cert-file",
        Kind::Text,
        "",
        "Client certificate for connections to other servers; empty = tls-cert-file.",
    ),
    Row::new("tls-client-key-file", Kind::Text, "", "Private key of tls-client-cert-file."),
    Row::new("tls-client-key-file-pass", Kind::Secret, "", "Passphrase of tls-client-key-file."),
    Row::new("tls-dh-params-file", Kind::Text, "", "Diffie-Hellman parameters.")
        .harmless("key exchange uses elliptic curves only"),
    Row::new(
        "tls-ca-cert-file",
        Kind::Text,
        "",
        "File of CA certificates, for verifying clients and other servers.",
    ),
    Row::new("tls-ca-cert-dir", Kind::Text, "", "Directory of CA certificates."),
    Row::new(
        "tls-protocols",
        Kind::Text,
        "",
        "Allowed versions, TLSv1.2 and TLSv1.3, in one string; empty = both. Older versions may be listed too, but are never offered.",
    ),
    Row::new(
        "tls-ciphers",
        Kind::Text,
        "",
        "Ciphers for TLS 1.2, in OpenSSL's syntax; empty = all ECDHE ciphers with AES-GCM or ChaCha20.",
    ),
    Row::new("tls-ciphersuites", Kind::Text, "", "Cipher suites for TLS 1.3; empty = all."),
];

const TCP_ONLY: &str = "connections are plain TCP, TLS or Unix sockets";
