//! Rows: primaries and replicas. They must never know links.

use super::{INT, Kind, LONG, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new("replicaof", Kind::ReplicaOf, "", "Makes this server a replica of that primary.").alias("slaveof").immutable(),
    Row::new("masterauth", Kind::Secret, "", "Password for logging in to the primary and other nodes.").alias("primaryauth"),
    Row::new("masteruser", Kind::Text, "", "User for logging in to the primary and other nodes.").alias("primaryuser"),
    Row::new(
        "replica-serve-stale-data",
        Kind::Bool,
        "yes",
        "A replica serves reads while its link to the primary is down.",
    )
    .alias("slave-serve-stale-data"),
    Row::new("replica-read-only", Kind::Bool, "yes", "A replica refuses writes.")
        .alias("slave-read-only"),
    Row::new(
        "replica-lazy-flush",
        Kind::Bool,
        "yes",
        "In a full sync, a replica frees its old data in the background.",
    )
    .alias("slave-lazy-flush"),
    Row::new("replica-ignore-maxmemory", Kind::Bool, "yes", "A replica does not evict.")
        .alias("slave-ignore-maxmemory"),
    Row::new(
        "replica-ignore-disk-write-errors",
        Kind::Bool,
        "no",
        "A replica goes on when it cannot write.",
    )
    .harmless("a replica goes on in any case; INFO says how the last write ended"),
    Row::new("replica-announced", Kind::Bool, "yes", "Sentinels may show this replica."),
    Row::new("replica-announce-ip", Kind::Text, "", "Address that a replica reports to its primary.")
        .alias("slave-announce-ip"),
    Row::new("replica-announce-port", Kind::Integer(0, 65535), "0", "Port that a replica reports to its primary.")
        .alias("slave-announce-port"),
    Row::new(
        "replica-priority",
        Kind::Integer(0, INT),
        "100",
        "Sentinel promotes the replica with the lowest value; 0 = never this one.",
    )
    .alias("slave-priority"),
    Row::new("repl-disable-tcp-nodelay", Kind::Bool, "no", "Fewer, larger packets to replicas."),
    Row::new("repl-diskless-sync", Kind::Bool, "yes", "Streams a full sync to the replica without writing a file."),
    Row::new(
        "repl-diskless-sync-delay",
        Kind::Integer(0, INT),
        "0",
        "Seconds that a full sync waits for more replicas to share it.",
    ),
    Row::new(
        "repl-diskless-sync-max-replicas",
        Kind::Integer(0, INT),
        "0",
        "Starts a delayed full sync once so many replicas wait; 0 = always wait.",
    ),
    Row::new(
        "repl-diskless-load",
        Kind::Choice(&["disabled", "on-empty-db", "swapdb", "flush-before-load"]),
        "disabled",
        "Whether a replica loads a full sync directly from the socket. swapdb keeps the old data meanwhile.",
    )
    .synonyms(&[("flushdb", "flush-before-load")]),
    Row::new(
        "repl-compression",
        Kind::Choice(&["no", "yes", "lz4", "zstd"]),
        "no",
        "Compresses the replication stream.",
    )
    .synonyms(&[("0", "no")])
    .later("Larder does not compress replication"),
    Row::new(
        "dual-channel-replication-enabled",
        Kind::Bool,
        "no",
        "Uses a second connection for the snapshot of a full sync.",
    )
    .harmless("the primary keeps the stream until the full sync is over"),
    Row::new("repl-timeout", Kind::Integer(1, INT), "60", "Seconds of silence after which a replication link is closed."),
    Row::new(
        "repl-ping-replica-period",
        Kind::Integer(1, INT),
        "10",
        "Seconds between pings to replicas.",
    )
    .alias("repl-ping-slave-period"),
    Row::new(
        "repl-backlog-size",
        Kind::Memory(1, LONG),
        "1mb",
        "Size of the replication backlog, which allows partial resyncs. With the default value, it grows with the data to up to 1 % of maxmemory, outside of maxmemory.",
    ),
    Row::new(
        "repl-changed-keys",
        Kind::Integer(0, 1 << 30),
        "4194304",
        "Number of key changes remembered (8 bytes each), so that a Larder replica beyond the backlog needs only the changed keys; 0 = none. With the default value, the number follows maxmemory.",
    )
    .internal(),
    Row::new(
        "repl-pace-writes",
        Kind::Bool,
        "yes",
        "Slows writes down to the rate of the best replica while none keeps up, so that a failover after a bulk load loses little.",
    ),
    Row::new(
        "repl-throttle-writes",
        Kind::Bool,
        "no",
        "Slows writes down for a lagging replica, instead of buffering its stream on disk.",
    ),
    Row::new(
        "repl-backlog-ttl",
        Kind::Integer(0, i64::MAX),
        "3600",
        "Seconds without replicas after which the backlog is freed.",
    ),
    Row::new(
        "min-replicas-to-write",
        Kind::Integer(0, INT),
        "0",
        "Refuses writes while fewer replicas are connected and current.",
    )
    .alias("min-slaves-to-write"),
    Row::new(
        "min-replicas-max-lag",
        Kind::Integer(0, INT),
        "10",
        "Seconds that a replica may lag and still count for min-replicas-to-write.",
    )
    .alias("min-slaves-max-lag"),
];
