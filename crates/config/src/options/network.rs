//! Rows: listening sockets, connections, TLS. They must never know how sockets are opened.

use super::{Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "Addresses to listen on; a leading '-' means: go on without it if it is not there. The default is the own host only, where Redis listens everywhere.",
    ),
    Row::new("port", Kind::Integer(0, 65535), "6379", "TCP port; 0 = none."),
    Row::new(
        "protected-mode",
        Kind::Bool,
        "yes",
        "Refuses clients from other hosts while no password is set.",
    ),
    Row::new(
        "tcp-backlog",
        Kind::Integer(0, super::INT),
        "511",
        "Connections the kernel may keep waiting to be accepted.",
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
        "Permissions of the Unix socket; 0 = what the umask leaves.",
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
    Row::new("maxclients", Kind::Integer(1, 4_294_967_295), "10000", "Most clients at one time."),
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
    Row::new("repl-mptcp", Kind::Bool, "no", "The same for replicas.").immutable().later(TCP_ONLY),
    Row::new("rdma-port", Kind::Integer(0, 65535), "0", "Port for RDMA; 0 = none.").later(TCP_ONLY),
    Row::new("rdma-bind", Kind::Text, "", "Addresses for RDMA.").later(TCP_ONLY),
    Row::new("rdma-rx-size", Kind::Integer(1 << 16, 1 << 24), "1048576", "Its receive buffer.")
        .immutable()
        .later(TCP_ONLY),
    Row::new("rdma-completion-vector", Kind::Integer(-1, 1024), "-1", "Its completion vector.")
        .immutable()
        .later(TCP_ONLY),
    Row::new(
        "max-new-connections-per-cycle",
        Kind::Integer(1, 1000),
        "10",
        "Connections accepted at one go.",
    )
    .harmless("workers accept with a bound of their own"),
    Row::new(
        "max-new-tls-connections-per-cycle",
        Kind::Integer(1, 1000),
        "1",
        "TLS connections accepted at one go.",
    )
    .harmless("workers accept with a bound of their own"),
    Row::new("tls-port", Kind::Integer(0, 65535), "0", "TCP port for TLS; 0 = none."),
    Row::new(
        "tls-cluster",
        Kind::Bool,
        "no",
        "TLS between the nodes of a cluster: on the bus and for MIGRATE. All of them need it alike, and tls-port.",
    )
    .immutable(),
    Row::new(
        "tls-replication",
        Kind::Bool,
        "no",
        "TLS towards the primary, whose tls-port replicaof names then. Servers accept each other by the authority of their certificates, whatever names these bear.",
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
        "Whether clients must show a certificate, signed by one of the trusted authorities.",
    ),
    Row::new(
        "tls-auth-clients-user",
        Kind::Choice(&["off", "cn", "uri"]),
        "off",
        "What in a client's certificate names its user: the common name (cn) or a URI among the alternative names. That user needs no password; where there is none of that name, the client begins as any other.",
    ),
    Row::new("tls-prefer-server-ciphers", Kind::Bool, "no", "The server chooses the cipher."),
    Row::new("tls-session-caching", Kind::Bool, "yes", "Keeps TLS sessions for reuse."),
    Row::new(
        "tls-session-cache-size",
        Kind::Integer(0, super::INT),
        "20480",
        "Number of TLS sessions kept; 0 = as many as a million.",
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
        "File of the server's certificate in PEM, followed by those between it and its authority. All files of TLS are read again, for new connections, when they change or are set anew.",
    ),
    Row::new(
        "tls-auto-reload-interval",
        Kind::Integer(0, super::INT),
        "0",
        "Seconds between two looks whether the files of TLS have changed; 0 = one.",
    ),
    Row::new(
        "tls-key-file",
        Kind::Text,
        "",
        "File of its private key in PEM.",
    ),
    Row::new(
        "tls-key-file-pass",
        Kind::Secret,
        "",
        "Pass phrase of the private key, if that is encrypted with AES or 3DES.",
    ),
    Row::new(
        "tls-client-cert-file",
        Kind::Text,
        "",
        "Certificate shown to other servers; empty = that of tls-cert-file.",
    ),
    Row::new("tls-client-key-file", Kind::Text, "", "Private key used towards other servers."),
    Row::new("tls-client-key-file-pass", Kind::Secret, "", "Pass phrase of that key."),
    Row::new("tls-dh-params-file", Kind::Text, "", "Diffie-Hellman parameters.")
        .harmless("keys are agreed on by elliptic curves only"),
    Row::new(
        "tls-ca-cert-file",
        Kind::Text,
        "",
        "File of the authorities trusted to sign the certificates of clients and other servers.",
    ),
    Row::new("tls-ca-cert-dir", Kind::Text, "", "Directory with files of such authorities."),
    Row::new(
        "tls-protocols",
        Kind::Text,
        "",
        "Protocol versions allowed, TLSv1.2 and TLSv1.3, in one text; empty = both. TLSv1 and TLSv1.1 may be named beside them, but are never offered.",
    ),
    Row::new(
        "tls-ciphers",
        Kind::Text,
        "",
        "Ciphers of TLS 1.2 in OpenSSL's words, in order; empty = all that are offered, which are the ECDHE ones with AES-GCM or ChaCha20.",
    ),
    Row::new("tls-ciphersuites", Kind::Text, "", "The same for TLS 1.3."),
];

const TCP_ONLY: &str = "connections are plain TCP, TLS or Unix sockets";
