//! The table of features. A round has at most one feature of each group, and always a topology.

/// What features, clients and events have in common.
#[derive(Clone, Copy)]
pub struct Row {
    /// Its name in reports and for `--with`.
    pub name: &'static str,
    /// A round with this row has one feature of each of these lists.
    pub needs: &'static [&'static [&'static str]],
}

/// A way to deploy or configure the servers.
pub struct Feature {
    pub row: Row,
    /// The features of a group exclude each other.
    pub group: &'static str,
    /// Lines for the configuration file of every node.
    pub options: &'static str,
}

/// The group of which every round has a feature.
pub const TOPOLOGY: &str = "topology";

/// A primary with a replica, outside cluster mode. The stage promotes the replica as Sentinel would.
pub const LONE: &str = "lone";
/// A cluster of one shard with two replicas.
pub const ONE_SHARD: &str = "one-shard";
/// A cluster of three shards with one replica each.
pub const THREE_SHARDS: &str = "three-shards";
/// The primaries vote on failovers. Any other cluster has keepers.
pub const VOTES: &str = "votes";
pub const NO_LOSS: &str = "no-loss";
/// A second region, with the prefixes `s:` (shared) and `p:` (invalidate). Keys with `l:` stay local.
pub const REGIONS: &str = "regions";
/// Database 0, in which all clients work, is unsharded.
pub const UNSHARDED: &str = "unsharded-database";
pub const AOF_EVERYSEC: &str = "aof-everysec";
pub const AOF_ON_REPLICAS: &str = "aof-rely-on-replicas";
pub const AOF_ALWAYS: &str = "aof-always";
pub const TLS: &str = "tls";
pub const USERS: &str = "users";
pub const ALLKEYS_LRU: &str = "allkeys-lru";
pub const VOLATILE_LRU: &str = "volatile-lru";
/// The adaptive policy, which may evict only the filler.
pub const KEPT_KEYS: &str = "kept-keys";
pub const NOEVICTION: &str = "noeviction";
/// A storage tier that takes every value at once, so that all clients work on cold keys.
pub const ALL_COLD: &str = "all-values-on-disk";
/// A storage tier as in production. It is so small that it fills up too.
pub const OVERFLOW: &str = "overflow-to-disk";
pub const FOLLOW_PRIMARY: &str = "follow-primary";
/// The files of `larder init`, with their users, TLS and options.
pub const INIT_FILES: &str = "init-files";
/// With those files, the forwarding, reader and Sentinel ports have no TLS, as after `init --plain-clients`.
pub const PLAIN_CLIENTS: &str = "plain-clients";
/// larder.conf and users.acl of packaging/recommended.
pub const RECOMMENDED_FILES: &str = "recommended-files";
/// One password for everybody, which Redis and Valkey understand too.
pub const ONE_PASSWORD: &str = "one-password";

pub const STORAGE: &[&str] = &[ALL_COLD, OVERFLOW];
pub const CLUSTER: &[&str] = &[ONE_SHARD, THREE_SHARDS];
pub const AOF: &[&str] = &[AOF_EVERYSEC, AOF_ON_REPLICAS, AOF_ALWAYS];
/// The features with which a client keeps the memory full.
pub const FULL: &[&str] = &[ALLKEYS_LRU, VOLATILE_LRU, KEPT_KEYS, NOEVICTION];
/// `maxmemory` with those features.
pub const MAXMEMORY: &str = "14mb";

/// The features that the swarm draws.
pub const FEATURES: &[Feature] = &[
    feature(LONE, TOPOLOGY, ""),
    feature(ONE_SHARD, TOPOLOGY, ""),
    feature(THREE_SHARDS, TOPOLOGY, ""),
    feature(VOTES, "failover", ""),
    feature(NO_LOSS, "failover", ""),
    feature(REGIONS, "regions", "region-tombstone-margin 2"),
    feature(UNSHARDED, "databases", ""),
    feature("zstd", "compression", "value-compression zstd"),
    feature("lz4", "compression", "value-compression lz4"),
    feature("snapshots", "persistence", "save 2 1"),
    feature(AOF_EVERYSEC, "persistence", "appendonly yes\nauto-aof-rewrite-min-size 1mb"),
    feature(
        AOF_ON_REPLICAS,
        "persistence",
        "appendonly yes\nauto-aof-rewrite-min-size 1mb\naof-rely-on-replicas yes",
    ),
    feature(AOF_ALWAYS, "persistence", "appendonly yes\nappendfsync always"),
    feature(TLS, "tls", "tls-replication yes\ntls-cluster yes\ntls-regions yes"),
    feature(USERS, "users", "masteruser nodes\nregion-user link\nuser default off"),
    feature("confined", "confinement", "acl-filter-listings yes\ncluster-secret of-the-swarm"),
    Feature {
        row: Row { name: FOLLOW_PRIMARY, needs: &[CLUSTER] },
        ..feature(FOLLOW_PRIMARY, "following", "forward-follow-primary yes")
    },
    feature("user-limits", "limits", "user-limits default max-rate=5000 app max-rate=5000"),
    feature(ALLKEYS_LRU, "memory", "maxmemory-policy allkeys-lru"),
    feature(VOLATILE_LRU, "memory", "maxmemory-policy volatile-lru"),
    feature(
        KEPT_KEYS,
        "memory",
        "maxmemory-policy allkeys-adaptive\nkey-groups data db=0 keep others db=3 keep \
         filler prefix=l:{b}ballast prefix=l:{c}ballast prefix=l:{a}ballast prefix=l:{f}ballast prefix=l:{g}ballast prefix=l:{d}ballast",
    ),
    feature(NOEVICTION, "memory", "maxmemory-policy noeviction"),
    feature(
        ALL_COLD,
        "storage",
        "storage-provider flash tier\nmaxstorage 16mb\nstorage-spill-all yes",
    ),
    Feature {
        row: Row { name: OVERFLOW, needs: &[FULL] },
        ..feature(OVERFLOW, "storage", "storage-provider flash tier\nmaxstorage 8mb")
    },
    // Without one of these, a node has one worker.
    feature("two-workers", "workers", "workers 2\nspread-connections yes\nshuffle-connections yes"),
    feature("16-workers", "workers", "workers 16\nspread-connections yes\nshuffle-connections yes"),
    feature("64-workers", "workers", "workers 64\nspread-connections yes\nshuffle-connections yes"),
    feature("all-long", "scheduler", "offload-long-requests all"),
];

/// The features that only fixed rounds have. Each settles what several groups above choose one by one.
const PRESETS: &[Feature] = &[
    feature(INIT_FILES, "users", ""),
    feature(RECOMMENDED_FILES, "users", ""),
    feature(ONE_PASSWORD, "users", ""),
    feature(PLAIN_CLIENTS, "tls", ""),
];

const fn feature(name: &'static str, group: &'static str, options: &'static str) -> Feature {
    Feature { row: Row { name, needs: &[] }, group, options }
}

/// The features of one round.
#[derive(Clone)]
pub struct Features(pub Vec<&'static Feature>);

impl Features {
    /// The features with these names.
    pub fn named(names: &[&str]) -> Features {
        Features(FEATURES.iter().chain(PRESETS).filter(|it| names.contains(&it.row.name)).collect())
    }

    /// Whether the round has this feature.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|feature| feature.row.name == name)
    }

    /// Whether the round has one of these features.
    pub fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.has(name))
    }
}
