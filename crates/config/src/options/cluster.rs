//! Rows: cluster mode. They must never know nodes.

use super::super::values::{EndpointType, SecretRequirement};
use super::{Announced, INT, Kind, Row};

pub(super) static ROWS: &[Row] = &[
    Row::new("cluster-enabled", Kind::Bool, "no", "Cluster mode.").immutable(),
    Row::new(
        "cluster-databases",
        Kind::Integer(1, 16),
        "1",
        "Number of databases in cluster mode, in place of `databases`.",
    )
    .immutable(),
    Row::new("cluster-config-file", Kind::Text, "nodes.conf", "File in which the node stores the cluster's state.").immutable(),
    Row::new(
        "cluster-config-save-behavior",
        Kind::Choice(&["sync", "best-effort"]),
        "sync",
        "Whether a node goes on when cluster-config-file cannot be written.",
    )
    .later("a node that forgot its vote could elect two primaries, so it waits for the disk"),
    Row::new(
        "cluster-message-gossip-perc",
        Kind::Integer(1, 100),
        "10",
        "Percentage of the nodes that each heartbeat reports on.",
    )
    .hidden()
    .harmless("heartbeats report on a tenth of the nodes, 12 at most"),
    Row::new(
        "cluster-node-timeout",
        Kind::Integer(0, i64::MAX),
        "15000",
        "Milliseconds without an answer after which a node is suspected to have failed.",
    ),
    Row::new(
        "cluster-ping-interval",
        Kind::Integer(0, i64::MAX),
        "0",
        "Milliseconds between pings to a node; 0 = a quarter of cluster-node-timeout, or half in large clusters.",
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
        "This replica is never promoted automatically.",
    )
    .alias("cluster-slave-no-failover"),
    Row::new(
        "cluster-replica-validity-factor",
        Kind::Integer(0, INT),
        "10",
        "A replica that was disconnected for about so many node timeouts is not promoted automatically; 0 = no limit.",
    )
    .alias("cluster-slave-validity-factor"),
    Row::new(
        "cluster-allow-replica-migration",
        Kind::Bool,
        "yes",
        "Replicas move to primaries that have none.",
    ),
    Row::new("cluster-migration-barrier", Kind::Integer(0, INT), "1", "Replicas that a primary must keep when one moves to another shard."),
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
    )
    .internal(),
    Row::new(
        "cluster-witness",
        Kind::Bool,
        "no",
        "This node only votes on failovers. It takes no slots and becomes no replica.",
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
        "Shared secret with which nodes authenticate seeds and the exchange of settings. That proof does not reveal it, but SETTINGS SECRET returns it to an administrator.",
    ),
    Row::new(
        "cluster-require-secret",
        Kind::Choice(SecretRequirement::NAMES),
        "auto",
        "An unknown node gets no answer on the cluster bus until it has proved cluster-secret, or CLUSTER MEET on a node of the cluster has named it. auto means yes if cluster-secret is set.",
    ),
    Row::new("cluster-allow-reads-when-down", Kind::Bool, "no", "Serves reads while the cluster is down."),
    Row::new(
        "cluster-allow-pubsubshard-when-down",
        Kind::Bool,
        "yes",
        "Serves sharded pub/sub while the cluster is down.",
    ),
    Row::new(
        "cluster-link-sendbuf-limit",
        Kind::Memory(0, u64::MAX),
        "0",
        "Maximum send buffer of one link of the cluster bus.",
    ),
    Row::new(
        "cluster-announce-ip",
        Kind::Announced(Announced::Address),
        "",
        "Address announced to other nodes.",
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
        "TLS port shown to clients; 0 = the one that other nodes use.",
    ),
    Row::new(
        "cluster-announce-hostname",
        Kind::Announced(Announced::Host),
        "",
        "Host name announced to other nodes and clients.",
    ),
    Row::new(
        "cluster-announce-human-nodename",
        Kind::Announced(Announced::Name),
        "",
        "Name of this node in logs.",
    ),
    Row::new("cluster-announce-port", Kind::Integer(0, 65535), "0", "Client port announced to other nodes."),
    Row::new(
        "cluster-announce-tls-port",
        Kind::Integer(0, 65535),
        "0",
        "TLS port announced to other nodes.",
    ),
    Row::new(
        "cluster-announce-bus-port",
        Kind::Integer(0, 65535),
        "0",
        "Bus port announced to other nodes.",
    ),
    Row::new(
        "cluster-preferred-endpoint-type",
        Kind::Choice(EndpointType::NAMES),
        "ip",
        "How redirects and CLUSTER SLOTS name a node.",
    ),
    Row::new(
        "cluster-blacklist-ttl",
        Kind::Integer(0, i64::MAX),
        "60",
        "Seconds after CLUSTER FORGET in which gossip cannot add the node again.",
    ),
    Row::new(
        "cluster-slot-stats-enabled",
        Kind::Bool,
        "no",
        "Counts CPU time and traffic per slot, for CLUSTER SLOT-STATS.",
    )
    .synonyms(&[("cpu", "yes"), ("net", "yes"), ("cpu net", "yes"), ("net cpu", "yes")]),
    Row::new(
        "cluster-restart-wait",
        Kind::Integer(0, INT),
        "30000",
        "Milliseconds that a shard waits at most for a crashed primary to load its AOF, if no replica was in sync; 0 = no wait.",
    )
    .internal(),
    Row::new(
        "cluster-end-busy-scripts",
        Kind::Bool,
        "yes",
        "With keepers, ends a script that has had other clients refused with BUSY for a node timeout. If it has written, that takes a failover, which discards its writes.",
    ),
    Row::new(
        "cluster-manual-failover-timeout",
        Kind::Integer(1, INT),
        "5000",
        "Milliseconds after which a manual failover is aborted.",
    ),
    Row::new(
        "slot-migration-max-failover-repl-bytes",
        Kind::Integer(-1, i64::MAX),
        "0",
        "An atomic slot migration pauses writes once at most so many bytes remain to be sent; -1 = any amount.",
    )
    .hidden(),
    Row::new(
        "cluster-slot-migration-log-max-len",
        Kind::Integer(0, INT),
        "1000",
        "Finished migrations kept by CLUSTER GETSLOTMIGRATIONS.",
    ),
];
