//! Rows: options that came with Valkey 9.2, so that its configuration files load. An option that only tunes a missing feature has
//! no effect; one that asks for the feature is refused. CONFIG GET shows them only by their full names.

use super::{INT, Kind, Row};

const NO_FORK: &str = "snapshots never fork";
const KEYSTATS: &str = "KEYSTATS reports the hot keys";
const ONE_CERTIFICATE: &str = "the server has one certificate";

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "forkless-infrastructure-enabled",
        Kind::Bool,
        "no",
        "Allows snapshots without a fork.",
    )
    .hidden()
    .harmless(NO_FORK),
    Row::new("forkless-policy", Kind::Text, "require-fork", "Whether snapshots fork.")
        .hidden()
        .harmless(NO_FORK),
    // The release candidates had this in place of the policy.
    Row::new(
        "bgsave-default-method",
        Kind::Choice(&["fork", "forkless"]),
        "fork",
        "Whether BGSAVE forks.",
    )
    .hidden()
    .harmless(NO_FORK),
    Row::new(
        "hotkeys-top-k",
        Kind::Integer(0, 1000),
        "0",
        "Hot keys that HOTKEYS reports; 0 = none.",
    )
    .hidden()
    .later(KEYSTATS),
    Row::new(
        "hotkeys-sampling-percentage",
        Kind::Integer(1, 100),
        "1",
        "Share of the accesses that HOTKEYS samples.",
    )
    .hidden()
    .harmless(KEYSTATS),
    Row::new(
        "hotkeys-window-seconds",
        Kind::Integer(1, 300),
        "1",
        "Seconds that a report of HOTKEYS covers.",
    )
    .hidden()
    .harmless(KEYSTATS),
    Row::new(
        "repl-throttling-enabled",
        Kind::Bool,
        "no",
        "Slows writers while a replica falls behind.",
    )
    .hidden()
    .harmless("'repl-pace-writes' decides that, and is on by default"),
    Row::new(
        "priority-preemptive-poll-interval-us",
        Kind::Integer(0, INT),
        "0",
        "Microseconds between two polls of the connections with priority.",
    )
    .hidden()
    .harmless("the cluster bus has a thread of its own"),
    Row::new("priority-subnets", Kind::Text, "", "Networks whose connections have priority.")
        .hidden()
        .later("administrators have a reserve beyond 'maxclients' instead"),
    Row::new(
        "cluster-replica-priority",
        Kind::Integer(0, i64::MAX),
        "0",
        "Ranks the replicas for an automatic failover.",
    )
    .hidden()
    .later("replicas cannot be ranked; 'cluster-replica-no-failover' excludes one"),
    Row::new(
        "maxmemory-scripts",
        Kind::MemoryOrPercent,
        "0",
        "Memory for cached scripts; 0 = no limit.",
    )
    .hidden()
    .later("the memory of the script cache cannot be set"),
    Row::new("tls-alt-cert-file", Kind::Text, "", "A second certificate of the server.")
        .hidden()
        .later(ONE_CERTIFICATE),
    Row::new("tls-alt-key-file", Kind::Text, "", "The key of the second certificate.")
        .hidden()
        .later(ONE_CERTIFICATE),
    Row::new("tls-alt-key-file-pass", Kind::Secret, "", "The pass phrase of that key.")
        .hidden()
        .later(ONE_CERTIFICATE),
];
