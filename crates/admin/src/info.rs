//! The fields of a reply to INFO or CLUSTER INFO. It must never know connections.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use larder_base::DatabaseSet;
use larder_base::release::Release;
use larder_cluster::layout::{Address, Databases, Kind, Memory, Node, Work};
use larder_cluster::replication::SyncState;

/// The field that a node has only while a key group with `evict` widens its volatile policy.
pub(crate) const EXPENDABLE_KEYS: &str = "evictable_keys_without_ttl";

/// The keys that a `maxmemory-policy` may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evicts {
    Nothing,
    KeysWithTtl,
    AnyKey,
}

impl Evicts {
    pub fn of(policy: &str) -> Evicts {
        match policy.to_ascii_lowercase().split('-').next() {
            Some("allkeys") => Evicts::AnyKey,
            Some("volatile") => Evicts::KeysWithTtl,
            _ => Evicts::Nothing,
        }
    }
}

/// How a node stands to the settings that its cluster holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingsState {
    /// It applies them, or there are none.
    Current,
    /// It has started or joined, and waits for the others' copies.
    Comparing,
    /// It could not compare them, and serves meanwhile.
    Unconfirmed,
    /// It is a replica with settings that its primary lacks, or that primary.
    Diverged,
    /// It lacks the secret that the exchange needs.
    NoSecret,
    /// It was started to store them without applying them.
    Ignored,
}

/// How the line of a module begins.
const MODULE: &str = "module:name=";

/// The fields of INFO, by name.
#[derive(Debug, Default, Clone)]
pub struct Info(HashMap<String, String>);

impl Info {
    /// Whether the node announces a module.
    #[must_use]
    pub fn has_module(&self, name: &str) -> bool {
        self.0.contains_key(&format!("{MODULE}{name}"))
    }

    /// Reads a reply. Lines that are not fields are skipped.
    #[must_use]
    pub fn parse(text: &str) -> Info {
        // All modules' lines have the same name, so the module's own name is made part of it.
        let fields = text.lines().filter_map(|line| match line.starts_with(MODULE) {
            true => line.split_once(','),
            false => line.split_once(':'),
        });
        Info(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// A field as text; empty if it is missing.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// A field as a number, if it is one.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    /// The fields whose names have this prefix, each by the rest of its name, with one numeric part. An example is the
    /// `calls` of `cmdstat_`.
    pub fn figures<'a>(
        &'a self,
        prefix: &'a str,
        figure: &'a str,
    ) -> impl Iterator<Item = (&'a str, u64)> {
        self.0.iter().filter_map(move |(name, line)| {
            Some((name.strip_prefix(prefix)?, part(line, figure)?.parse().ok()?))
        })
    }

    /// The bytes in each account of working memory that is not empty. Other servers have none.
    #[must_use]
    pub fn working_memory(&self) -> BTreeMap<&str, u64> {
        let accounts = self.0.iter().filter_map(|(name, bytes)| {
            Some((name.strip_prefix("mem_working_")?, bytes.parse().ok().filter(|it| *it > 0)?))
        });
        accounts.collect()
    }

    /// The number of keys in all databases.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.in_all_databases("keys")
    }

    /// The databases that have keys, in order, each with its number of keys.
    #[must_use]
    pub fn databases(&self) -> Vec<(u32, u64)> {
        let databases = self.0.iter().filter_map(|(name, line)| {
            Some((name.strip_prefix("db")?.parse().ok()?, part(line, "keys")?.parse().ok()?))
        });
        let mut databases: Vec<_> = databases.collect();
        databases.sort_unstable();
        databases
    }

    pub(crate) fn keys_with_ttl(&self) -> u64 {
        self.in_all_databases("expires")
    }

    fn in_all_databases(&self, figure: &str) -> u64 {
        let databases = self.0.iter().filter(|(name, _)| {
            name.strip_prefix("db").is_some_and(|rest| rest.parse::<u32>().is_ok())
        });
        databases.filter_map(|(_, line)| part(line, figure)?.parse::<u64>().ok()).sum()
    }

    /// Whether this is the reply of a cluster node on its forwarding port. Only cluster nodes count forwarded requests.
    #[must_use]
    pub fn is_forwarding_port(&self) -> bool {
        self.text("cluster_enabled") == "0" && self.number("forwarded_requests").is_some()
    }

    /// Whether the server is a region.
    #[must_use]
    pub fn is_region(&self) -> bool {
        self.text("regions_enabled") == "1"
    }

    /// The databases that must stay sharded, because the server is a region.
    #[must_use]
    pub fn region_databases(&self) -> DatabaseSet {
        DatabaseSet::parse(self.text("region_databases")).unwrap_or_default()
    }

    /// Whether the server is a replica.
    #[must_use]
    pub fn is_replica(&self) -> bool {
        self.text("role") == "slave"
    }

    /// The addresses of the connected replicas.
    #[must_use]
    pub fn replicas(&self) -> Vec<Address> {
        let lines = (0..).map_while(|number| self.0.get(&format!("slave{number}")));
        lines
            .filter_map(|line| {
                Some(Address::new(part(line, "ip")?, part(line, "port")?.parse().ok()?))
            })
            // A tool that reads the replication stream listens on no port.
            .filter(Address::is_known)
            .collect()
    }

    /// A part of a field such as `name=eu,state=up`.
    #[must_use]
    pub fn part(&self, field: &str, name: &str) -> Option<&str> {
        part(self.text(field), name)
    }

    /// The address of a replica's primary.
    #[must_use]
    pub fn primary(&self) -> Option<Address> {
        Some(Address::new(self.text("master_host"), self.text("master_port").parse().ok()?))
    }

    /// The product and its version, such as `Valkey 9.1.0`.
    #[must_use]
    pub fn product(&self) -> String {
        let products = [
            ("Larder", "larder_version"),
            ("Valkey", "valkey_version"),
            ("Dragonfly", "dragonfly_version"),
            ("Upstash", "upstash_version"),
        ];
        let known = products.into_iter().find(|(_, field)| !self.text(field).is_empty());
        let (name, field) = known.unwrap_or(("Redis", "redis_version"));
        format!("{name} {}", self.text(field))
    }

    /// The availability zone, if one is set.
    #[must_use]
    pub fn zone(&self) -> Option<String> {
        Some(self.text("availability_zone")).filter(|zone| !zone.is_empty()).map(str::to_owned)
    }

    /// Whether the server has loaded its data and, as a replica, is in sync with its primary.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.text("loading") != "1"
            && (!self.is_replica() || self.text("master_link_status") == "up")
    }

    /// Whether the node has `cluster-witness yes`, and no data from before.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.text("cluster_is_witness") == "1" && !self.is_replica() && self.keys() == 0
    }

    /// Fills in what a node reports of its memory, its disks and its replication.
    pub fn describe(&self, node: &mut Node) {
        let unless_none = |name| {
            Some(self.text(name)).filter(|it| !matches!(*it, "" | "none")).map(str::to_owned)
        };
        node.zone = self.zone();
        node.memory = self.memory();
        node.is_full = self.is_full();
        node.unevictable = self.mostly_unevictable();
        node.write_refusal = self.write_refusal();
        node.storage_fault = self.storage_fault();
        node.slow_fsync_ms = self.number("aof_slow_fsync_ms").filter(|ms| *ms > 0);
        node.region_faults = crate::regions::faults_in(self);
        let report = |field| Some((field, unless_none(field).filter(|value| value != "0")?));
        node.reports = Kind::fields().filter_map(report).collect();
        node.lagging_replicas = unless_none("replicas_lagging_addresses");
        node.sync_state = SyncState::named(self.text("replica_sync_state"));
        node.is_witness = self.is_witness();
        node.has_never_synced = self.has_never_synced();
        node.work = self.work();
        node.databases = self.can_unshard().then(|| Databases {
            unsharded: self.unsharded(),
            closed: DatabaseSet::parse(self.text("closed_databases")).unwrap_or_default(),
            unsharded_bytes: self.number("unsharded_data").unwrap_or(0),
            unevictable_bytes: self.can_evict().then(|| self.kept().bytes),
        });
        node.traffic = self.traffic();
        node.is_resizing = self.text("cluster_resizing") == "1";
        node.is_larder = !self.text("larder_version").is_empty();
        node.has_old_program = self.has_old_program();
        node.is_too_old =
            Release::parse(self.text("larder_version")).is_some_and(Release::is_too_old);
        node.certificate_days = self.number("tls_expires_in_seconds").map(|it| it / 86_400);
    }

    /// A container keeps its file during an upgrade, so the version counts too.
    fn has_old_program(&self) -> bool {
        let own = version_numbers(self.text("larder_version"));
        self.text("executable_replaced") == "1"
            || !own.is_empty() && own < version_numbers(env!("CARGO_PKG_VERSION"))
    }

    fn can_unshard(&self) -> bool {
        self.text("cluster_enabled") == "1" && !self.text("larder_version").is_empty()
    }

    /// The databases whose keys are all routed by slot 0.
    #[must_use]
    pub fn unsharded(&self) -> DatabaseSet {
        DatabaseSet::parse(self.text("unsharded_databases")).unwrap_or_default()
    }

    /// Its running loads, syncs, saves and slot moves.
    #[must_use]
    pub fn work(&self) -> Vec<Work> {
        Work::decode(self.text("long_work"))
    }

    /// The time that the server gets to save or free all its data, during which it answers nothing and so shows no progress.
    pub(crate) fn time_for_all_data(&self) -> Duration {
        const SLOW_BYTES_PER_SECOND: u64 = 10 << 20;
        let bytes = ["used_memory", "storage_live_bytes"]
            .map(|name| self.number(name).unwrap_or(0) / SLOW_BYTES_PER_SECOND);
        Duration::from_secs(60 + bytes.iter().sum::<u64>())
    }

    /// Whether the server is a replica whose link to its primary has never been up.
    #[must_use]
    pub fn has_never_synced(&self) -> bool {
        self.text("replica_never_synced") == "1"
            || self.text("master_link_down_since_seconds") == "-1"
    }

    /// `None` for a product or version without cluster settings.
    pub(crate) fn settings_state(&self) -> Option<SettingsState> {
        match self.text("settings_state") {
            "" => None,
            "comparing" => Some(SettingsState::Comparing),
            "unconfirmed" => Some(SettingsState::Unconfirmed),
            "diverged" => Some(SettingsState::Diverged),
            "no-secret" => Some(SettingsState::NoSecret),
            "ignored" => Some(SettingsState::Ignored),
            _ => Some(SettingsState::Current),
        }
    }

    /// The error code with which the server refuses all writes. Other products only show whether their AOF fails.
    #[must_use]
    pub fn write_refusal(&self) -> Option<String> {
        match self.text("write_refusal") {
            "none" => None,
            "" => (self.text("aof_last_write_status") == "err").then(|| "MISCONF".to_owned()),
            code => Some(code.to_owned()),
        }
    }

    pub(crate) fn has_cluster_secret(&self) -> bool {
        !["", "none"].contains(&self.text("settings_secret"))
    }

    /// Replaces a field, to ask what the node would do with that value.
    pub fn assume(&mut self, name: &str, value: String) {
        self.0.insert(name.to_owned(), value);
    }

    /// `maxmemory`, if one is set.
    #[must_use]
    pub fn memory_limit(&self) -> Option<u64> {
        self.number("maxmemory").filter(|limit| *limit != 0)
    }

    /// The memory of the node's machine. Redis and Valkey do not report the lower limit of their container.
    pub(crate) fn machine_memory(&self) -> Option<u64> {
        let bytes = self.number("usable_system_memory").or(self.number("total_system_memory"));
        bytes.filter(|bytes| *bytes > 0)
    }

    /// The node's size, and how much it holds.
    #[must_use]
    pub fn memory(&self) -> Memory {
        Memory {
            limit: self.memory_limit(),
            machine: self.machine_memory(),
            disk: self.storage().map_or(0, |tier| tier.limit_bytes),
            used: self.counted_memory(),
            cold: self.cold_bytes(),
        }
    }

    /// The server's own count of its data in both tiers, which a sample of its keys should explain.
    #[must_use]
    pub fn dataset_bytes(&self) -> Option<u64> {
        // Larder's figure includes the tables of an empty server, which would look like missed keys in a small cache.
        let empty = self.number("used_memory_startup").unwrap_or(0);
        Some(self.number("used_memory_dataset")?.saturating_sub(empty) + self.cold_bytes())
    }

    /// The memory that counts against `maxmemory`.
    #[must_use]
    pub fn counted_memory(&self) -> u64 {
        let bytes = |name| self.number(name).unwrap_or(0);
        bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict"))
    }

    /// The size that the replication backlog grows to; 0 if the server keeps none.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        let is_kept = self.text("repl_backlog_active") == "1";
        self.number("repl_backlog_size").filter(|_| is_kept).unwrap_or(0)
    }

    pub(crate) fn evicts(&self) -> Evicts {
        Evicts::of(self.text("maxmemory_policy"))
    }

    /// Whether the server holds a key that its `maxmemory-policy` may evict.
    #[must_use]
    pub fn can_evict(&self) -> bool {
        match self.evicts() {
            Evicts::Nothing => false,
            Evicts::KeysWithTtl => {
                self.keys_with_ttl() > self.number("kept_keys_with_ttl").unwrap_or(0)
                    || self.number(EXPENDABLE_KEYS).is_some()
                        && Some(self.keys()) > self.number("unevictable_keys")
            }
            Evicts::AnyKey => self.keys() > self.number("kept_keys").unwrap_or(0),
        }
    }

    /// Whether the server is a primary within a hundredth of `maxmemory` that can neither evict nor move values to disk, and so
    /// refuses writes.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.is_replica()
            && !self.can_evict()
            && !self.can_spill()
            && self.memory_limit().is_some_and(|limit| self.counted_memory() >= limit - limit / 100)
    }
}

fn version_numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

/// The value of `name` in a line such as `ip=10.0.0.1,port=6379`.
fn part<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}
