//! Rows: cluster mode. They must never know nodes.

use super::super::values::EndpointType;
use super::{Announced, INT, Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new("cluster-enabled", Kind::Bool, "no", "Cluster mode.").immutable(),
    Row::new(
        "cluster-databases",
        Kind::Integer(1, 16),
        "1",
        "Databases of a node in cluster mode; `databases` counts elsewhere.",
    )
    .immutable(),
    Row::new("cluster-config-file", Kind::Text, "nodes.conf", "File of the nodes.").immutable(),
    Row::new(
        "cluster-config-save-behavior",
        Kind::Choice(&["sync", "best-effort"]),
        "sync",
        "Whether a node goes on when that file cannot be written.",
    )
    .later("a node that forgot its vote could elect two primaries, so it waits for the disk"),
    Row::new(
        "cluster-message-gossip-perc",
        Kind::Integer(1, 100),
        "10",
        "Percentage of the nodes that a heartbeat tells of.",
    )
    .hidden()
    .harmless("heartbeats tell of a tenth of the nodes, 12 at most"),
    Row::new(
        "cluster-node-timeout",
        Kind::Integer(0, i64::MAX),
        "15000",
        "Milliseconds after which a node is suspected.",
    ),
    Row::new(
        "cluster-ping-interval",
        Kind::Integer(0, i64::MAX),
        "0",
        "Milliseconds after which a node is pinged anew; 0 = a quarter of cluster-node-timeout, in large clusters half of it.",
    )
    .hidden(),
    Row::new(
        "cluster-port",
        Kind::Integer(0, 65535),
        "0",
        "Port of the cluster bus; 0 = port + 10000.",
    )
    .immutable(),
    Row::new(
        "cluster-require-full-coverage",
        Kind::Bool,
        "yes",
        "Refuses all keys while a slot has no owner.",
    ),
    Row::new(
        "cluster-replica-no-failover",
        Kind::Bool,
        "no",
        "This replica is never promoted by itself.",
    )
    .alias("cluster-slave-no-failover"),
    Row::new(
        "cluster-replica-validity-factor",
        Kind::Integer(0, INT),
        "10",
        "How stale a replica may be to be promoted.",
    )
    .alias("cluster-slave-validity-factor"),
    Row::new(
        "cluster-allow-replica-migration",
        Kind::Bool,
        "yes",
        "Replicas move to primaries that have none.",
    ),
    Row::new("cluster-migration-barrier", Kind::Integer(0, INT), "1", "Replicas a primary keeps."),
    Row::new(
        "cluster-balance",
        Kind::Bool,
        "yes",
        "Fails over or moves a spare replica when the cluster would not survive the loss of a zone or machine.",
    ),
    Row::new(
        "cluster-balance-delay",
        Kind::Integer(0, INT),
        "30000",
        "Milliseconds without a change in the cluster before each step of balancing.",
    ),
    Row::new(
        "no-loss-copies",
        Kind::Integer(1, INT),
        "1",
        "In no-loss mode, writes are refused while fewer nodes of the shard are in sync, the primary included.",
    ),
    Row::new(
        "cluster-seeds",
        Kind::Seeds,
        "",
        "Hosts at which this node looks for its cluster; a name may stand for many. Needs cluster-secret.",
    ),
    Row::new(
        "cluster-secret",
        Kind::Secret,
        "",
        "Secret that nodes prove to each other, as seeds and before they exchange settings. It is never sent.",
    ),
    Row::new("cluster-allow-reads-when-down", Kind::Bool, "no", "Reads while the cluster is down."),
    Row::new(
        "cluster-allow-pubsubshard-when-down",
        Kind::Bool,
        "yes",
        "Shard channels while the cluster is down.",
    ),
    Row::new(
        "cluster-link-sendbuf-limit",
        Kind::Memory(0, u64::MAX),
        "0",
        "Most bytes waiting on a link.",
    ),
    Row::new(
        "cluster-announce-ip",
        Kind::Announced(Announced::Address),
        "",
        "Address this node gives itself.",
    ),
    Row::new(
        "cluster-announce-client-ipv4",
        Kind::Announced(Announced::Ipv4),
        "",
        "IPv4 address shown to clients.",
    ),
    Row::new(
        "cluster-announce-client-ipv6",
        Kind::Announced(Announced::Ipv6),
        "",
        "IPv6 address shown to clients.",
    ),
    Row::new(
        "cluster-announce-client-port",
        Kind::Integer(0, 65535),
        "0",
        "Port shown to clients; 0 = the one that other nodes use.",
    ),
    Row::new(
        "cluster-announce-client-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "The same for TLS.",
    ),
    Row::new(
        "cluster-announce-hostname",
        Kind::Announced(Announced::Host),
        "",
        "Host name this node gives itself.",
    ),
    Row::new(
        "cluster-announce-human-nodename",
        Kind::Announced(Announced::Name),
        "",
        "Name of this node in logs.",
    ),
    Row::new("cluster-announce-port", Kind::Integer(0, 65535), "0", "Port this node gives itself."),
    Row::new(
        "cluster-announce-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "TLS port this node gives itself.",
    ),
    Row::new(
        "cluster-announce-bus-port",
        Kind::Integer(0, 65535),
        "0",
        "Bus port this node gives itself.",
    ),
    Row::new(
        "cluster-preferred-endpoint-type",
        Kind::Choice(EndpointType::NAMES),
        "ip",
        "What redirections show.",
    ),
    Row::new(
        "cluster-blacklist-ttl",
        Kind::Integer(0, i64::MAX),
        "60",
        "Seconds a forgotten node stays forgotten.",
    ),
    Row::new(
        "cluster-slot-stats-enabled",
        Kind::Bool,
        "no",
        "Counts what the commands of each slot take, for CLUSTER SLOT-STATS.",
    )
    .synonyms(&[("cpu", "yes"), ("net", "yes"), ("cpu net", "yes"), ("net cpu", "yes")]),
    Row::new(
        "cluster-manual-failover-timeout",
        Kind::Integer(1, INT),
        "5000",
        "Milliseconds of a failover by hand.",
    ),
    Row::new(
        "slot-migration-max-failover-repl-bytes",
        Kind::Integer(-1, i64::MAX),
        "0",
        "Bytes that may be left to send when writes are held back to move a slot; -1: any.",
    )
    .hidden(),
    Row::new(
        "cluster-slot-migration-log-max-len",
        Kind::Integer(0, INT),
        "1000",
        "Moves of slots that are remembered once they have ended.",
    ),
];
