//! Whom an option concerns when a cache moves to other servers, by a restore or an import. It must never do I/O.

use std::collections::BTreeMap;

use larder_config::{RawConfig, options};

/// Whom an option concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// Applications notice it.
    Applications,
    /// It decides how much memory the same keys take.
    Encoding,
    /// It must fit the machines, their addresses or their certificates.
    Machines,
    /// Any other, such as those of persistence, replication and logs.
    Operation,
}

const POLICY: &str = "maxmemory-policy";

const OF_APPLICATIONS: &[&str] = &[
    "acl-filter-listings",
    "acl-pubsub-default",
    "bf-error-rate",
    "bf-expansion-factor",
    "bf-initial-size",
    "bf.bloom-memory-usage-limit",
    "busy-reply-threshold",
    "client-output-buffer-limit",
    "client-query-buffer-limit",
    "cluster-allow-pubsubshard-when-down",
    "cluster-allow-reads-when-down",
    "cluster-require-full-coverage",
    "extended-redis-compatibility",
    "forward-rename-across-slots",
    "forward-split-transactions",
    "forward-timeout",
    "hello-redis-version",
    "info-redis-version",
    "keep-sessions-and-jobs",
    "key-groups",
    "lfu-decay-time",
    "lfu-log-factor",
    POLICY,
    "maxmemory-samples",
    "memcached-evict-items",
    "memcached-item-size-max",
    "module-dialect",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "replica-serve-stale-data",
    "script-memory-limit",
    "script-time-limit",
    "search-default-dialect",
    "search-timeout",
    "sentinel-anonymous",
    "sentinel-names",
    "stream-idmp-duration",
    "stream-idmp-maxsize",
    "timeout",
    "tracking-table-max-keys",
];

const OF_ENCODING: &[&str] = &[
    "hash-max-listpack-entries",
    "hash-max-listpack-value",
    "hll-sparse-max-bytes",
    "list-max-listpack-size",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "stream-node-max-bytes",
    "stream-node-max-entries",
    "value-compression",
    "zset-max-listpack-entries",
    "zset-max-listpack-value",
];

/// Besides those of TLS. A starting server lowers `maxclients` to what its machine allows.
const OF_MACHINES: &[&str] = &[
    "cluster-preferred-endpoint-type",
    "cluster-require-secret",
    "forward-check-interval",
    "forward-follow-primary",
    "masteruser",
    "maxclients",
    "maxmemory",
    "maxmemory-clients",
    "maxstorage",
    "memory-headroom",
    "oom-score-adj",
    "oom-score-adj-values",
    "protected-mode",
    "region-user",
    "repl-backlog-size",
    "repl-changed-keys",
    "snapshot-memory-limit",
];

impl Concern {
    /// The concern of an option, by its main name.
    #[must_use]
    pub fn of(name: &str) -> Concern {
        if OF_APPLICATIONS.contains(&name) {
            Concern::Applications
        } else if OF_ENCODING.contains(&name) {
            Concern::Encoding
        } else if OF_MACHINES.contains(&name) || name.starts_with("tls-") {
            Concern::Machines
        } else {
            Concern::Operation
        }
    }
}

/// Whether two values of an option differ in meaning. Servers spell the same value differently, for example in the order of flags.
#[must_use]
pub fn differ(name: &str, a: &str, b: &str) -> bool {
    let parse = |value: &str| {
        RawConfig::from_arguments(&[format!("--{name}"), value.to_owned()])
            .and_then(|raw| raw.parse())
            .ok()
    };
    a != b && parse(a).is_none_or(|a| Some(a) != parse(b))
}

/// Whether an operator has evidently chosen a server's value of an option, because it is not the default. Beside a `maxmemory`, the
/// default policy is a choice too.
#[must_use]
pub fn is_chosen(server: &BTreeMap<String, String>, name: &str) -> bool {
    let Some((value, (_, row, _))) = server.get(name).zip(options::find(name)) else {
        return false;
    };
    differ(name, value, row.default)
        || (name == POLICY && server.get("maxmemory").is_some_and(|limit| limit != "0"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::settings::is_saved;

    #[test]
    fn each_listed_option_is_in_backups_under_that_name() {
        for name in [OF_APPLICATIONS, OF_ENCODING, OF_MACHINES].concat() {
            assert_eq!(options::find(name).map(|(_, row, _)| row.name), Some(name));
            assert!(is_saved(name), "{name}");
        }
    }

    #[test]
    fn a_default_is_no_choice_in_any_spelling() {
        let is_choice = |pairs: &[(&str, &str)]| {
            let server = pairs.iter().map(|(name, value)| ((*name).into(), (*value).into()));
            is_chosen(&server.collect(), pairs[0].0)
        };
        let limits = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";
        assert!(!is_choice(&[("proto-max-bulk-len", "536870912")]));
        assert!(!is_choice(&[("client-output-buffer-limit", limits)]));
        assert!(!is_choice(&[(POLICY, "noeviction"), ("maxmemory", "0")]));
        assert!(is_choice(&[(POLICY, "noeviction"), ("maxmemory", "1000")]));
        assert!(is_choice(&[("key-groups", "web prefix=sess: keep")]));
    }
}
