//! Which options the nodes of one cache have in common, and which belong to a node or its machine. It must never know a
//! running server.

use super::{Kind, Row, Support, find};

/// Options that would break a cluster if all nodes had the same value, besides those that announce an address.
const PER_NODE: [&str; 7] =
    ["port", "tls-port", "cluster-port", "bind", "dir", "unixsocket", "replicaof"];

/// Options that describe a node's machine, process or place in its shard.
const OF_MACHINE: &[&str] = &[
    "aclfile",
    "availability-zone",
    "bind-source-addr",
    "cluster-enabled",
    "cluster-replica-no-failover",
    "cluster-secret",
    "cluster-seeds",
    "cluster-witness",
    "daemonize",
    "enable-debug-command",
    "enable-protected-configs",
    "hash-seed",
    "http-allowed-hosts",
    "huge-pages",
    "io-uring",
    "io-threads",
    "logfile",
    "offload-long-requests",
    "pidfile",
    "proc-title-template",
    "replica-announced",
    "replica-priority",
    // The default user shows the password that is in force.
    "requirepass",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "shuffle-connections",
    "spread-connections",
    "storage-provider",
    "stored-settings",
    "supervised",
    "tls-ca-cert-dir",
    "workers",
];

/// Outside a cluster the roles are fixed, so it is usual that only replicas log in, or that only they save.
const OF_ROLE: [&str; 5] = ["masterauth", "masteruser", "save", "appendonly", "appendfsync"];

/// Whether each node needs its own value of this option.
pub fn is_per_node(name: &str) -> bool {
    find(name)
        .is_some_and(|(_, row, _)| PER_NODE.contains(&row.name) || row.name.contains("-announce-"))
}

/// Whether nodes that work together should have the same value of this option. Ports, paths and options without an
/// effect may differ.
pub fn is_shared(row: &Row, is_cluster: bool) -> bool {
    let is_place = matches!(row.kind, Kind::Name(_))
        || ["-port", "-file", "-file-pass"].iter().any(|end| row.name.ends_with(end))
        || row.name.contains("unixsocket");
    row.support == Support::Supported
        && !row.hidden
        && !is_place
        && !is_per_node(row.name)
        && !OF_MACHINE.contains(&row.name)
        && (is_cluster || !OF_ROLE.contains(&row.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_name_options_by_their_own_names() {
        for name in PER_NODE.iter().chain(OF_MACHINE).chain(&OF_ROLE) {
            assert_eq!(find(name).map(|(_, row, _)| row.name), Some(*name));
        }
    }

    #[test]
    fn limits_are_shared_and_places_are_not() {
        let shared = |name, is_cluster| is_shared(find(name).unwrap().1, is_cluster);
        for name in ["maxmemory", "maxmemory-policy", "timeout", "min-replicas-to-write"] {
            assert!(shared(name, true) && shared(name, false), "{name}");
        }
        for name in ["port", "http-port", "dbfilename", "tls-key-file", "slave-announce-ip"] {
            assert!(!shared(name, true), "{name}");
        }
        assert!(shared("masterauth", true) && !shared("masterauth", false));
    }
}
