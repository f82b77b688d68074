//! The list of all metrics, in the sections of INFO. Every output format starts here.

use crate::observe::metric::{Description, Group, Rows};
use crate::observe::snapshot::Snapshot;
use crate::observe::{
    applications, caching, definitions, exposure, following, forwarding, lists, long_requests,
    memcached, memory, metrics, miss_causes, modules, no_loss, persistence, regions, replication,
    search, settings, shards, sizing, storage, turns, unevictable, upkeep, users, working_memory,
};

/// When INFO prints a section that was not asked for by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown {
    /// Without arguments, and for `default` and `all`.
    Usually,
    /// For `all`.
    WithAll,
    /// Never.
    Alone,
}

/// The metrics of one topic.
pub struct Section {
    /// The heading in INFO.
    pub name: &'static str,
    /// When INFO prints the section.
    pub shown: Shown,
    rows: &'static [&'static dyn Rows],
}

impl Section {
    /// The metrics that the section can contain.
    pub fn descriptions(&self) -> impl Iterator<Item = &'static Description> {
        self.rows.iter().flat_map(|rows| rows.descriptions())
    }

    /// Reads the section's metrics.
    pub fn read(&self, snapshot: &Snapshot<'_>) -> impl Iterator<Item = Group> {
        self.rows.iter().flat_map(move |rows| rows.read(snapshot))
    }
}

const fn section(name: &'static str, shown: Shown, rows: &'static [&'static dyn Rows]) -> Section {
    Section { name, shown, rows }
}

/// All sections, in the order of INFO.
pub const SECTIONS: &[Section] = &[
    section(
        "Server",
        Shown::Usually,
        &[&metrics::SERVER, &exposure::EXPOSURE, &upkeep::UPKEEP, &lists::LISTENERS],
    ),
    section(
        "Clients",
        Shown::Usually,
        &[
            &metrics::CLIENTS,
            &applications::COUNTS,
            &long_requests::COUNTS,
            &long_requests::RUNNING,
        ],
    ),
    section(
        "Memory",
        Shown::Usually,
        &[
            &memory::MEMORY,
            &unevictable::UNEVICTABLE,
            &sizing::COMPRESSION,
            &working_memory::WORKING_MEMORY,
        ],
    ),
    section("Storage", Shown::Usually, &[&storage::STORAGE]),
    section("Persistence", Shown::Usually, &[&persistence::PERSISTENCE]),
    section(
        "Stats",
        Shown::Usually,
        &[
            &metrics::STATS,
            &miss_causes::MISS_CAUSES,
            &caching::CACHING,
            &following::LAPSED,
            &forwarding::FORWARDING,
            &memcached::MEMCACHED,
        ],
    ),
    section(
        "Replication",
        Shown::Usually,
        &[&replication::ROLE, &replication::REPLICAS, &replication::HISTORY],
    ),
    section("CPU", Shown::Usually, &[&metrics::CPU]),
    section("Modules", Shown::Usually, &[&modules::MODULES, &modules::USE]),
    section("Commandstats", Shown::WithAll, &[&lists::COMMANDS]),
    section("Errorstats", Shown::Usually, &[&lists::ERRORS]),
    section("Latencystats", Shown::WithAll, &[&lists::LATENCIES]),
    section("Userstats", Shown::WithAll, &[&users::USERS, &shards::MULTI_SLOT]),
    section("Cluster", Shown::Usually, &[&metrics::CLUSTER, &no_loss::NO_LOSS, &shards::TRAFFIC]),
    section("Regions", Shown::Usually, &[&regions::REGION, &regions::PEERS]),
    section("Settings", Shown::Usually, &[&settings::SETTINGS]),
    section("Search", Shown::Usually, &[&search::SEARCH]),
    section("Keyspace", Shown::Usually, &[&lists::DATABASES]),
    section("TLS", Shown::WithAll, &[&lists::CERTIFICATES]),
    section(
        "Eviction",
        Shown::WithAll,
        &[&lists::EVICTIONS, &sizing::ESTIMATES, &shards::WARMING, &shards::RATES],
    ),
    section("Following", Shown::WithAll, &[&following::SOURCES]),
    section("Proxies", Shown::WithAll, &[&applications::PROXIES]),
    section("Definitions", Shown::WithAll, &[&definitions::DEFINITIONS]),
    section("Debug", Shown::Alone, &[&turns::DEBUG]),
];
