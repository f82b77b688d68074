//! [`Config`]: one snapshot of all options, the supported ones as plain fields; CONFIG GET as a pure
//! function. It must never know files, nor who asks.

mod conflicts;
mod setting;

use larder_base::glob;

pub use self::setting::SetError;
use super::key_groups::KeyGroups;
use super::options::{self, Kind, OptionId, Row, Support};
use super::split::split_words;
use super::user_limits::{self, LimitsByUser, UserLimits};
use super::values::{
    AppendFsync, DisklessLoad, EndpointType, EvictionPolicy, FieldTtlFormat, FromValue,
    KeyspaceEvents, LogFormat, LogLevel, LogTime, MemcachedProtocol, MemoryLimit, ModuleDialect,
    Offload, OomScoreAdj, OutputLimits, Permission, ProtectedMode, PubsubDefault, Reason, Secret,
    SecretRequirement, StoredSettings, Supervision, TlsAuthClients, TlsUser, Value,
    ValueCompression, parse,
};

macro_rules! config {
    ($($(#[$doc:meta])* $field:ident: $type:ty = $name:literal,)*) => {
        /// All options. Read the fields; change them only with [`Config::set`], which keeps fields and texts one.
        #[derive(Debug, Clone, PartialEq)]
        #[non_exhaustive]
        pub struct Config {
            $($(#[$doc])* pub $field: $type,)*
            /// `rename-command` lines, in order: the command and its new name; an empty one takes it away.
            pub renamed_commands: Vec<(String, String)>,
            values: Vec<Value>,
        }

        impl Config {
            fn from_values(
                values: Vec<Value>,
                renamed_commands: Vec<(String, String)>,
            ) -> Option<Config> {
                // With a `?` for each field, each would get its own code to drop all earlier ones.
                let ($(Some($field),)*) = ($(field(&values, $name),)*) else { return None };
                Some(Config {
                    $($field,)*
                    renamed_commands,
                    values,
                })
            }
        }

        #[cfg(test)]
        const FIELDS: &[&str] = &[$($name,)*];
    };
}

config! {
    /// Addresses to listen on; a leading `-` allows one to be missing.
    bind: Vec<String> = "bind",
    /// TCP port; 0 = none.
    port: u16 = "port",
    /// TCP port for TLS; 0 = none.
    tls_port: u16 = "tls-port",
    /// File of the server's certificate.
    tls_cert_file: String = "tls-cert-file",
    /// File of its key.
    tls_key_file: String = "tls-key-file",
    /// File of the authorities of clients' certificates.
    tls_ca_cert_file: Option<String> = "tls-ca-cert-file",
    /// Folder of such files.
    tls_ca_cert_dir: Option<String> = "tls-ca-cert-dir",
    /// Whether clients show certificates.
    tls_auth_clients: TlsAuthClients = "tls-auth-clients",
    /// What in a client's certificate names its user.
    tls_auth_clients_user: TlsUser = "tls-auth-clients-user",
    /// Between the nodes of a cluster.
    tls_cluster: bool = "tls-cluster",
    /// A cluster node runs only with `tls_cluster`.
    cluster_bus_port_protected_mode: bool = "cluster-bus-port-protected-mode",
    /// Towards the primary.
    tls_replication: bool = "tls-replication",
    /// Outgoing links check the name in the certificate.
    tls_verify_hostname: bool = "tls-verify-hostname",
    /// Pass phrase of the key.
    tls_key_file_pass: Secret = "tls-key-file-pass",
    /// Certificate for other servers.
    tls_client_cert_file: Option<String> = "tls-client-cert-file",
    /// Its key.
    tls_client_key_file: Option<String> = "tls-client-key-file",
    /// Its pass phrase.
    tls_client_key_file_pass: Secret = "tls-client-key-file-pass",
    /// Versions of the protocol; empty = all.
    tls_protocols: String = "tls-protocols",
    /// Ciphers of TLS 1.2; empty = all.
    tls_ciphers: String = "tls-ciphers",
    /// Those of TLS 1.3.
    tls_ciphersuites: String = "tls-ciphersuites",
    /// The server chooses among them.
    tls_prefer_server_ciphers: bool = "tls-prefer-server-ciphers",
    /// Sessions are kept.
    tls_session_caching: bool = "tls-session-caching",
    /// Most sessions that are kept; 0 = no limit of the user's.
    tls_session_cache_size: usize = "tls-session-cache-size",
    /// Seconds for which one is kept.
    tls_session_cache_timeout: u64 = "tls-session-cache-timeout",
    /// Seconds between two looks at the files of TLS.
    tls_auto_reload_interval: u64 = "tls-auto-reload-interval",
    /// TCP port for memcached's protocols; 0 = none.
    memcached_port: u16 = "memcached-port",
    /// The same with TLS.
    memcached_tls_port: u16 = "memcached-tls-port",
    /// The port that auto discovery shows; 0 = the one that is listened on.
    memcached_announce_port: u16 = "memcached-announce-port",
    /// The same for TLS.
    memcached_announce_tls_port: u16 = "memcached-announce-tls-port",
    /// Path of the Unix socket for them.
    memcached_unixsocket: Option<String> = "memcached-unixsocket",
    /// Bytes of the largest item.
    memcached_item_size_max: usize = "memcached-item-size-max",
    /// Which of them clients may speak.
    memcached_protocol: MemcachedProtocol = "memcached-protocol",
    /// Their clients may end the server.
    memcached_enable_shutdown: bool = "memcached-enable-shutdown",
    /// Whether a volatile policy may evict memcached items that have no expiry.
    memcached_evict_items: bool = "memcached-evict-items",
    /// Refuses foreign hosts while there is no password.
    protected_mode: ProtectedMode = "protected-mode",
    /// Connections waiting to be accepted.
    tcp_backlog: i32 = "tcp-backlog",
    /// Seconds; 0 = never.
    tcp_keepalive: u32 = "tcp-keepalive",
    /// Seconds of idleness; 0 = no limit.
    timeout: u64 = "timeout",
    /// Path of the Unix socket.
    unixsocket: Option<String> = "unixsocket",
    /// Its permissions; 0 = as the umask leaves them.
    unixsocketperm: u32 = "unixsocketperm",
    /// Group that owns it; empty = as the system decides.
    unixsocketgroup: String = "unixsocketgroup",
    /// TCP port for metrics, probes and the status page; 0 = none.
    http_port: u16 = "http-port",
    /// Patterns of further names that the HTTP port accepts in the Host header, separated by spaces.
    http_allowed_hosts: String = "http-allowed-hosts",
    /// Most clients at one time.
    maxclients: u32 = "maxclients",
    /// Bytes; 0 = no limit.
    maxmemory: u64 = "maxmemory",
    /// Which keys go first.
    maxmemory_policy: EvictionPolicy = "maxmemory-policy",
    /// Groups of keys, which may be exempt from eviction.
    key_groups: KeyGroups = "key-groups",
    /// Whether `volatile-adaptive` keeps the known sessions and jobs.
    keep_sessions_and_jobs: bool = "keep-sessions-and-jobs",
    /// Keys looked at for each eviction.
    maxmemory_samples: u32 = "maxmemory-samples",
    /// Whether removals of keys and the causes of misses are recorded.
    key_history: bool = "key-history",
    /// 0 to 100.
    maxmemory_eviction_tenacity: u32 = "maxmemory-eviction-tenacity",
    /// How strings are compressed in memory.
    value_compression: ValueCompression = "value-compression",
    /// Where cold values are kept.
    storage_provider: crate::storage::StorageProvider = "storage-provider",
    /// The most that their files may take; 0 = what the file system has.
    maxstorage: u64 = "maxstorage",
    /// Every value goes to disk at once, for tests.
    storage_spill_all: bool = "storage-spill-all",
    /// Whether data is moved to give memory back.
    activedefrag: bool = "activedefrag",
    /// Waste below which nothing is moved.
    active_defrag_ignore_bytes: usize = "active-defrag-ignore-bytes",
    /// Percent of waste at which moving starts.
    active_defrag_threshold_lower: usize = "active-defrag-threshold-lower",
    /// Percent of waste at which it gets the most time.
    active_defrag_threshold_upper: usize = "active-defrag-threshold-upper",
    /// Least percent of a core for it.
    active_defrag_cycle_min: usize = "active-defrag-cycle-min",
    /// Most percent of a core for it.
    active_defrag_cycle_max: usize = "active-defrag-cycle-max",
    /// Microseconds of moving between two pauses.
    active_defrag_cycle_us: u64 = "active-defrag-cycle-us",
    /// Most memory of all clients together.
    maxmemory_clients: MemoryLimit = "maxmemory-clients",
    /// Most memory of the process above `maxmemory`.
    memory_headroom: MemoryLimit = "memory-headroom",
    /// Most memory that snapshots may add.
    snapshot_memory_limit: MemoryLimit = "snapshot-memory-limit",
    /// Larger counts more slowly.
    lfu_log_factor: u32 = "lfu-log-factor",
    /// Minutes; 0 = never.
    lfu_decay_time: u32 = "lfu-decay-time",
    /// Replicas free evicted values off the hot path.
    lazyfree_lazy_eviction: bool = "lazyfree-lazy-eviction",
    /// Expired ones.
    lazyfree_lazy_expire: bool = "lazyfree-lazy-expire",
    /// Those that commands delete on their way.
    lazyfree_lazy_server_del: bool = "lazyfree-lazy-server-del",
    /// Fields.
    hash_max_listpack_entries: usize = "hash-max-listpack-entries",
    /// Bytes.
    hash_max_listpack_value: usize = "hash-max-listpack-value",
    /// Entries, or -1 to -5 for a size.
    list_max_listpack_size: i32 = "list-max-listpack-size",
    /// Bytes of a block of a stream's entries; 0 = no bound.
    stream_node_max_bytes: usize = "stream-node-max-bytes",
    /// Entries of such a block; 0 = no bound.
    stream_node_max_entries: usize = "stream-node-max-entries",
    /// Seconds for which a stream remembers a message of an idempotent producer.
    stream_idmp_duration: u64 = "stream-idmp-duration",
    /// Messages that it remembers of each producer.
    stream_idmp_maxsize: u64 = "stream-idmp-maxsize",
    /// Integers.
    set_max_intset_entries: usize = "set-max-intset-entries",
    /// Members.
    set_max_listpack_entries: usize = "set-max-listpack-entries",
    /// Bytes.
    set_max_listpack_value: usize = "set-max-listpack-value",
    /// Members.
    zset_max_listpack_entries: usize = "zset-max-listpack-entries",
    /// Bytes.
    zset_max_listpack_value: usize = "zset-max-listpack-value",
    /// Bytes.
    hll_sparse_max_bytes: usize = "hll-sparse-max-bytes",
    /// The default error rate of Bloom filters.
    bf_error_rate: f64 = "bf-error-rate",
    /// Their default capacity.
    bf_initial_size: u64 = "bf-initial-size",
    /// Their default expansion.
    bf_expansion_factor: u32 = "bf-expansion-factor",
    /// Bytes of one filter.
    bf_memory_limit: u64 = "bf.bloom-memory-usage-limit",
    /// Bytes of unread input of a client.
    client_query_buffer_limit: usize = "client-query-buffer-limit",
    /// Bytes of an argument and of a string.
    proto_max_bulk_len: usize = "proto-max-bulk-len",
    /// Bounds on waiting output.
    client_output_buffer_limit: OutputLimits = "client-output-buffer-limit",
    /// Password of the default user; empty = none.
    requirepass: Secret = "requirepass",
    /// File of users.
    aclfile: Option<String> = "aclfile",
    /// Channels that a new user may use.
    acl_pubsub_default: PubsubDefault = "acl-pubsub-default",
    /// Entries.
    acllog_max_len: usize = "acllog-max-len",
    /// Listings leave out what the user may not read.
    acl_filter_listings: bool = "acl-filter-listings",
    /// The limits of the users that have some.
    user_limits: LimitsByUser = "user-limits",
    /// 1 to 16.
    databases: u16 = "databases",
    /// Whether protected options may be set over the wire.
    enable_protected_configs: Permission = "enable-protected-configs",
    /// Whether DEBUG may be used.
    enable_debug_command: Permission = "enable-debug-command",
    /// Events that are published.
    notify_keyspace_events: KeyspaceEvents = "notify-keyspace-events",
    /// Keys; 0 = no limit.
    tracking_table_max_keys: usize = "tracking-table-max-keys",
    /// Microseconds; -1 = never.
    slowlog_log_slower_than: i64 = "slowlog-log-slower-than",
    /// Entries.
    slowlog_max_len: usize = "slowlog-max-len",
    /// Bytes; -1 = never.
    commandlog_request_larger_than: i64 = "commandlog-request-larger-than",
    /// Entries.
    commandlog_large_request_max_len: usize = "commandlog-large-request-max-len",
    /// Bytes; -1 = never.
    commandlog_reply_larger_than: i64 = "commandlog-reply-larger-than",
    /// Entries.
    commandlog_large_reply_max_len: usize = "commandlog-large-reply-max-len",
    /// Milliseconds; 0 = off.
    latency_monitor_threshold: u64 = "latency-monitor-threshold",
    /// Whether durations are counted.
    latency_tracking: bool = "latency-tracking",
    /// Milliseconds that a script may run before others are told of it.
    busy_reply_threshold: i64 = "busy-reply-threshold",
    /// Milliseconds that it may run at all.
    script_time_limit: u64 = "script-time-limit",
    /// Whether a cluster with keepers ends a script that keeps other clients waiting.
    cluster_end_busy_scripts: bool = "cluster-end-busy-scripts",
    /// Whose replies the search and JSON commands give.
    module_dialect: ModuleDialect = "module-dialect",
    /// The dialect of a query that names none.
    search_default_dialect: usize = "search-default-dialect",
    /// Milliseconds that a search may take by default; 0 = no limit.
    search_timeout: u64 = "search-timeout",
    /// Bytes that it may take beyond what its data needs; 0 = no limit of its own.
    script_memory_limit: usize = "script-memory-limit",
    /// 0 to 100 each.
    latency_tracking_info_percentiles: Vec<f64> = "latency-tracking-info-percentiles",
    /// Shown by HELLO and INFO.
    availability_zone: String = "availability-zone",
    /// Whether replies leave out the fields that only Valkey has.
    extended_redis_compatibility: bool = "extended-redis-compatibility",
    /// The version of Redis in HELLO.
    hello_redis_version: &'static str = "hello-redis-version",
    /// The one in INFO.
    info_redis_version: &'static str = "info-redis-version",
    /// Threads; 0 = one for each core.
    workers: usize = "workers",
    /// Which requests run apart from the event loops.
    offload_long_requests: Offload = "offload-long-requests",
    /// Whether connections are spread over the workers before one is fully busy.
    spread_connections: bool = "spread-connections",
    /// Connections keep moving between workers, for tests.
    shuffle_connections: bool = "shuffle-connections",
    /// Whether the data lies in huge pages.
    huge_pages: bool = "huge-pages",
    /// Workers use io_uring where the system allows it.
    io_uring: bool = "io-uring",
    /// Rounds each second, as typed; use [`Config::rounds_per_second`].
    hz: u32 = "hz",
    /// Part of a cluster.
    cluster_enabled: bool = "cluster-enabled",
    /// Databases in cluster mode.
    cluster_databases: u16 = "cluster-databases",
    /// File with what this node knows of the cluster.
    cluster_config_file: String = "cluster-config-file",
    /// Milliseconds after which a silent node is suspected.
    cluster_node_timeout: u64 = "cluster-node-timeout",
    /// Port of the cluster bus; 0 = port + 10000.
    cluster_port: u16 = "cluster-port",
    /// Refuses all keys while a slot has no owner.
    cluster_require_full_coverage: bool = "cluster-require-full-coverage",
    /// This replica is never promoted by itself.
    cluster_replica_no_failover: bool = "cluster-replica-no-failover",
    /// How stale a replica may be to be promoted.
    cluster_replica_validity_factor: u32 = "cluster-replica-validity-factor",
    /// Replicas move to primaries that have none.
    cluster_allow_replica_migration: bool = "cluster-allow-replica-migration",
    /// Replicas that a primary keeps.
    cluster_migration_barrier: u32 = "cluster-migration-barrier",
    /// TCP port that forwards instead of redirecting; 0 = none.
    forward_port: u16 = "forward-port",
    /// The same with TLS.
    forward_tls_port: u16 = "forward-tls-port",
    /// Forwarding port that refuses writes, and reads from the nearest copy, which may be stale; 0 = none.
    reader_port: u16 = "reader-port",
    /// Reader port with TLS; 0 = none.
    reader_tls_port: u16 = "reader-tls-port",
    /// TCP port on which a cluster node answers like a Sentinel; 0 = none.
    sentinel_port: u16 = "sentinel-port",
    /// Sentinel port with TLS; 0 = none.
    sentinel_tls_port: u16 = "sentinel-tls-port",
    /// What Sentinel clients are told instead of forward-port; 0 = that port.
    forward_announce_port: u16 = "forward-announce-port",
    /// What Sentinel clients are told instead of forward-tls-port; 0 = that port.
    forward_announce_tls_port: u16 = "forward-announce-tls-port",
    /// What Sentinel clients are told instead of reader-port; 0 = that port.
    reader_announce_port: u16 = "reader-announce-port",
    /// What Sentinel clients are told instead of reader-tls-port; 0 = that port.
    reader_announce_tls_port: u16 = "reader-announce-tls-port",
    /// What Sentinel clients are told instead of sentinel-port; 0 = that port.
    sentinel_announce_port: u16 = "sentinel-announce-port",
    /// What Sentinel clients are told instead of sentinel-tls-port; 0 = that port.
    sentinel_announce_tls_port: u16 = "sentinel-announce-tls-port",
    /// The names of the cluster on the Sentinel port, separated by spaces.
    sentinel_names: String = "sentinel-names",
    /// Look-ups on the Sentinel port need no login.
    sentinel_anonymous: bool = "sentinel-anonymous",
    /// Milliseconds for which a followed entry stays fresh without its follower.
    cache_follow_bound: u64 = "cache-follow-bound",
    /// Milliseconds that a forwarded request waits for an owner; 0 = twice the node timeout.
    forward_timeout: u64 = "forward-timeout",
    /// A node that loses its slots drains its forwarding port.
    forward_follow_primary: bool = "forward-follow-primary",
    /// Milliseconds between the load balancer's health checks.
    forward_check_interval: i64 = "forward-check-interval",
    /// A forwarded MULTI without WATCH may be split by slot.
    forward_split_transactions: bool = "forward-split-transactions",
    /// A forwarded RENAME may cross slots.
    forward_rename_across_slots: bool = "forward-rename-across-slots",
    /// The cluster cures risks of losing a zone or machine by itself.
    cluster_balance: bool = "cluster-balance",
    /// Milliseconds of calm before each step of that.
    cluster_balance_delay: u64 = "cluster-balance-delay",
    /// This node holds no data.
    cluster_witness: bool = "cluster-witness",
    /// Where other nodes are found; [`Seed::parse`](crate::seeds::Seed::parse) reads each word.
    cluster_seeds: Vec<String> = "cluster-seeds",
    /// What a node and its seeds prove to each other.
    cluster_secret: Secret = "cluster-secret",
    /// Unknown nodes must prove it.
    cluster_require_secret: SecretRequirement = "cluster-require-secret",
    /// In no-loss mode, writes are refused while the shard has fewer in-sync members.
    no_loss_copies: usize = "no-loss-copies",
    /// Reads are served while the cluster is down.
    cluster_allow_reads_when_down: bool = "cluster-allow-reads-when-down",
    /// Shard channels are served while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool = "cluster-allow-pubsubshard-when-down",
    /// Bytes of messages that may wait on a link of the bus; 0 = the default.
    cluster_link_sendbuf_limit: usize = "cluster-link-sendbuf-limit",
    /// Address that this node gives itself.
    cluster_announce_ip: String = "cluster-announce-ip",
    /// IPv4 address that clients are shown.
    cluster_announce_client_ipv4: String = "cluster-announce-client-ipv4",
    /// IPv6 address that clients are shown.
    cluster_announce_client_ipv6: String = "cluster-announce-client-ipv6",
    /// Host name that this node gives itself.
    cluster_announce_hostname: String = "cluster-announce-hostname",
    /// Its name in logs.
    cluster_announce_human_nodename: String = "cluster-announce-human-nodename",
    /// Its client port; 0 = the one that it listens on.
    cluster_announce_port: u16 = "cluster-announce-port",
    /// The same with TLS.
    cluster_announce_tls_port: u16 = "cluster-announce-tls-port",
    /// Port shown to clients; 0 = the one that other nodes use.
    cluster_announce_client_port: u16 = "cluster-announce-client-port",
    /// The same with TLS.
    cluster_announce_client_tls_port: u16 = "cluster-announce-client-tls-port",
    /// Its bus port; 0 = the one that it listens on.
    cluster_announce_bus_port: u16 = "cluster-announce-bus-port",
    /// What redirections show.
    cluster_preferred_endpoint_type: EndpointType = "cluster-preferred-endpoint-type",
    /// Seconds that a forgotten node stays forgotten.
    cluster_blacklist_ttl: u64 = "cluster-blacklist-ttl",
    /// Milliseconds after which a node is pinged anew; 0 = as the node timeout says.
    cluster_ping_interval: u64 = "cluster-ping-interval",
    /// Milliseconds that lagging replicas wait for their primary to load.
    cluster_restart_wait: u64 = "cluster-restart-wait",
    /// Milliseconds of a failover by hand.
    cluster_manual_failover_timeout: u64 = "cluster-manual-failover-timeout",
    /// Bytes that may be left to send when writes are held back to move a slot; -1 = any, 0 = what comes meanwhile.
    slot_migration_max_failover_repl_bytes: i64 = "slot-migration-max-failover-repl-bytes",
    /// What the commands of each slot take is counted.
    cluster_slot_stats_enabled: bool = "cluster-slot-stats-enabled",
    /// Moves of slots that are remembered once they have ended.
    cluster_slot_migration_log_max_len: usize = "cluster-slot-migration-log-max-len",
    /// What a starting node does with the settings in its data folder.
    stored_settings: StoredSettings = "stored-settings",
    /// The last change of machines that `apply` has seen in a profile.
    profile_revision: String = "profile-revision",
    /// Their file; `None` = the usual one.
    settings_file: Option<String> = "settings-file",
    /// Least important lines that are logged.
    loglevel: LogLevel = "loglevel",
    /// The form of a log line.
    log_format: LogFormat = "log-format",
    /// The form of its time.
    log_time: LogTime = "log-timestamp-format",
    /// `None` = standard output.
    logfile: Option<String> = "logfile",
    /// Whether the kernel is told how willingly to kill this process.
    oom_score_adj: OomScoreAdj = "oom-score-adj",
    /// Its score as a primary, as a replica, and of a saving child.
    oom_score_adj_values: [i64; 3] = "oom-score-adj-values",
    /// The supervisor that is told when the server is ready.
    supervised: Supervision = "supervised",
    /// Save after so many seconds and changes.
    save: Vec<(u64, u64)> = "save",
    /// Directory of the data files.
    dir: String = "dir",
    /// Name of the snapshot.
    dbfilename: String = "dbfilename",
    /// Long texts are compressed in it.
    rdbcompression: bool = "rdbcompression",
    /// The kind of server that is to read hash fields with a TTL.
    rdb_field_ttl_format: FieldTtlFormat = "rdb-field-ttl-format",
    /// Microseconds that saving a key takes longer, for tests.
    rdb_key_save_delay: i64 = "rdb-key-save-delay",
    /// The same of loading one.
    key_load_delay: i64 = "key-load-delay",
    /// It ends with a checksum.
    rdbchecksum: bool = "rdbchecksum",
    /// It is flushed to the disk while it is written.
    rdb_save_incremental_fsync: bool = "rdb-save-incremental-fsync",
    /// The same for the base of an AOF.
    aof_rewrite_incremental_fsync: bool = "aof-rewrite-incremental-fsync",
    /// Refuses writes after a failed save.
    stop_writes_on_bgsave_error: bool = "stop-writes-on-bgsave-error",
    /// A log of changes is written.
    appendonly: bool = "appendonly",
    /// When it is forced to disk.
    appendfsync: AppendFsync = "appendfsync",
    /// How the names of its files begin.
    appendfilename: String = "appendfilename",
    /// Their directory.
    appenddirname: String = "appenddirname",
    /// It is not forced to disk while it is rewritten.
    no_appendfsync_on_rewrite: bool = "no-appendfsync-on-rewrite",
    /// Growth in percent that starts a rewrite; 0 = none does.
    auto_aof_rewrite_percentage: u64 = "auto-aof-rewrite-percentage",
    /// Least bytes for that.
    auto_aof_rewrite_min_size: u64 = "auto-aof-rewrite-min-size",
    /// One with a torn end is loaded.
    aof_load_truncated: bool = "aof-load-truncated",
    /// Its base is an RDB file.
    aof_use_rdb_preamble: bool = "aof-use-rdb-preamble",
    /// Times are noted in it.
    aof_timestamp_enabled: bool = "aof-timestamp-enabled",
    /// Checksums are noted in it.
    aof_checksum_enabled: bool = "aof-checksum-enabled",
    /// A replica that is in sync stands in for the fsync of `everysec`.
    aof_rely_on_replicas: bool = "aof-rely-on-replicas",
    /// Files that were replaced stay.
    aof_disable_auto_gc: bool = "aof-disable-auto-gc",
    /// File with the process number.
    pidfile: Option<String> = "pidfile",
    /// Runs in the background.
    daemonize: bool = "daemonize",
    /// The primary to copy.
    replicaof: Option<(String, u16)> = "replicaof",
    /// Address from which a replica connects.
    bind_source_addr: Option<String> = "bind-source-addr",
    /// Password for the primary; empty = none.
    primaryauth: Secret = "masterauth",
    /// User for the primary.
    primaryuser: Option<String> = "masteruser",
    /// File with the settings of this region.
    region_config_file: String = "region-config-file",
    /// User for links to other regions.
    region_user: Option<String> = "region-user",
    /// Password for links to other regions; empty = that for the primary.
    region_auth: Secret = "region-auth",
    /// Links to other regions use TLS.
    tls_regions: bool = "tls-regions",
    /// The CAs of other regions.
    tls_region_ca: String = "tls-region-ca",
    /// Seconds for which a tombstone outlasts its delivery.
    region_tombstone_margin: u32 = "region-tombstone-margin",
    /// A replica answers while it has no link to its primary.
    replica_serve_stale_data: bool = "replica-serve-stale-data",
    /// A replica refuses writes.
    replica_read_only: bool = "replica-read-only",
    /// What a replica gives up for a full copy is freed in the background.
    replica_lazy_flush: bool = "replica-lazy-flush",
    /// A replica does not evict.
    replica_ignore_maxmemory: bool = "replica-ignore-maxmemory",
    /// Whether sentinels may show this replica.
    replica_announced: bool = "replica-announced",
    /// Address that it gives itself.
    replica_announce_ip: Option<String> = "replica-announce-ip",
    /// Port that it gives itself; 0 = the one that it listens on.
    replica_announce_port: u16 = "replica-announce-port",
    /// 0 = it is never promoted.
    replica_priority: u32 = "replica-priority",
    /// Writes follow the best replica while none keeps up.
    repl_pace_writes: bool = "repl-pace-writes",
    /// Writes wait for a replica whose lag has used up its memory.
    repl_throttle_writes: bool = "repl-throttle-writes",
    /// Packets to replicas are gathered.
    repl_disable_tcp_nodelay: bool = "repl-disable-tcp-nodelay",
    /// Full copies go straight to the socket.
    repl_diskless_sync: bool = "repl-diskless-sync",
    /// Seconds that the first replica waits for others to share its copy.
    repl_diskless_sync_delay: u32 = "repl-diskless-sync-delay",
    /// As many are not waited with any longer; 0 = no such number.
    repl_diskless_sync_max_replicas: u32 = "repl-diskless-sync-max-replicas",
    /// When a full copy is loaded straight from the socket.
    repl_diskless_load: DisklessLoad = "repl-diskless-load",
    /// Seconds of silence after which a link is dead.
    repl_timeout: u32 = "repl-timeout",
    /// Seconds between two signs of life to replicas.
    repl_ping_replica_period: u32 = "repl-ping-replica-period",
    /// Bytes kept for replicas that return.
    repl_backlog_size: usize = "repl-backlog-size",
    /// Changes remembered by key for replicas of this kind; 0 = none.
    repl_changed_keys: usize = "repl-changed-keys",
    /// Seconds that they are kept without any replica; 0 = for ever.
    repl_backlog_ttl: u64 = "repl-backlog-ttl",
    /// Replicas without which writes are refused; 0 = none is needed.
    min_replicas_to_write: usize = "min-replicas-to-write",
    /// Seconds after which a silent replica does not count; 0 = none is needed.
    min_replicas_max_lag: u32 = "min-replicas-max-lag",
    /// Seconds that the end waits for replicas.
    shutdown_timeout: u32 = "shutdown-timeout",
    /// What SIGINT asks for, as words of SHUTDOWN.
    shutdown_on_sigint: Vec<&'static str> = "shutdown-on-sigint",
    /// The same of SIGTERM.
    shutdown_on_sigterm: Vec<&'static str> = "shutdown-on-sigterm",
}

#[inline(never)]
fn field<T: FromValue>(values: &[Value], name: &str) -> Option<T> {
    let (id, _, _) = options::find(name)?;
    T::from_value(values.get(id.0)?)
}

fn default_of(row: &Row) -> Value {
    let words: Vec<&str> = match row.takes_words() {
        true => row.default.split(' ').collect(),
        false => vec![row.default],
    };
    // A default that does not parse is a mistake in the table; a test reads them all.
    parse(row.kind, &Value::Bool(false), &words).unwrap_or(Value::Text(row.default.to_owned()))
}

impl Default for Config {
    #[expect(clippy::expect_used, reason = "the table is constant; a test builds it")]
    fn default() -> Config {
        let values = options::all().map(|(_, row)| default_of(row)).collect();
        Config::from_values(values, Vec::new()).expect("every field has the type of its option")
    }
}

impl Config {
    /// The same configuration with another primary, as REPLICAOF sets it.
    #[must_use]
    pub fn with_primary(&self, primary: Option<(String, u16)>) -> Config {
        self.with("replicaof", Value::ReplicaOf(primary))
    }

    /// The same configuration with the folder of the data by this path, if it can be written into a file.
    #[must_use]
    pub fn with_dir(&self, dir: &str) -> Config {
        let found = options::find("dir");
        let value = found.and_then(|(id, row, _)| self.read(id, row, dir.as_bytes()).ok());
        value.map_or_else(|| self.clone(), |value| self.with("dir", value))
    }

    /// The same configuration with other limits for one user.
    #[must_use]
    pub fn with_user_limits(&self, name: &[u8], limits: UserLimits) -> Config {
        let mut all = self.user_limits.clone();
        all.set(name, limits);
        self.with(user_limits::OPTION, Value::UserLimits(all))
    }

    /// The same configuration with the value that `other` has for one option.
    #[must_use]
    pub fn with_value_of(&self, other: &Config, name: &str) -> Config {
        let value = options::find(name).and_then(|(id, ..)| other.values.get(id.0));
        value.map_or_else(|| self.clone(), |value| self.with(name, value.clone()))
    }

    fn with(&self, name: &str, value: Value) -> Config {
        let mut values = self.values.clone();
        if let Some((id, _, _)) = options::find(name)
            && let Some(slot) = values.get_mut(id.0)
        {
            *slot = value;
        }
        Config::from_values(values, self.renamed_commands.clone()).unwrap_or_else(|| self.clone())
    }

    /// CONFIG GET: every option with a name that matches a pattern, once; an alias is an entry of its own.
    pub fn get(&self, patterns: &[&[u8]]) -> Vec<(String, String)> {
        // A name without pattern letters is shown as it was typed.
        if let [name] = patterns
            && let Ok(name) = str::from_utf8(name)
            && let Some(value) = options::find(name).and_then(|(id, ..)| self.values.get(id.0))
        {
            return vec![(name.to_owned(), value.show())];
        }
        let shown = |name: &str, hidden: bool| {
            patterns.iter().find_map(|pattern| {
                if hidden || glob::is_literal(pattern) {
                    let same = pattern.eq_ignore_ascii_case(name.as_bytes());
                    same.then(|| String::from_utf8_lossy(pattern).into_owned())
                } else {
                    glob::matches_nocase(pattern, name.as_bytes()).then(|| name.to_owned())
                }
            })
        };
        let mut found = Vec::new();
        for ((_, row), value) in options::all().zip(&self.values) {
            for name in [Some(row.name), row.alias].into_iter().flatten() {
                if let Some(name) = shown(name, row.hidden) {
                    found.push((name, value.show()));
                }
            }
        }
        found.sort_unstable();
        found
    }

    /// Lines for the log: options that differ from their default though nothing here obeys them.
    pub fn notices(&self) -> Vec<String> {
        options::all().filter_map(|(id, _)| self.notice(id)).collect()
    }

    /// The line for one option, if there is something to say; for use after CONFIG SET.
    pub fn notice(&self, id: OptionId) -> Option<String> {
        let row = options::row(id)?;
        let Support::Harmless(reason) = row.support else { return None };
        let differs = *self.values.get(id.0)? != default_of(row);
        differs.then(|| format!("The option '{}' has no effect: {reason}", row.name))
    }

    /// How many databases this server has: a node of a cluster has a number of its own.
    pub fn databases_in_use(&self) -> usize {
        usize::from(if self.cluster_enabled { self.cluster_databases } else { self.databases })
    }

    /// Whether the cluster bus keeps out unknown nodes that cannot prove `cluster-secret`.
    pub fn requires_secret(&self) -> bool {
        match self.cluster_require_secret {
            SecretRequirement::Auto => !self.cluster_secret.is_empty(),
            SecretRequirement::Yes => true,
            SecretRequirement::No => false,
        }
    }

    /// `hz`, held between 1 and 500.
    pub fn rounds_per_second(&self) -> u32 {
        self.hz.clamp(1, 500)
    }

    /// Takes one line of a file or of the command line; whether its value asks for too much is seen when all are
    /// taken ([`Config::refusal`]), as a later line may take it back. `first` = the first line for this option.
    pub(super) fn take_line(
        &mut self,
        name: &str,
        words: &[&str],
        first: bool,
    ) -> Result<(), Reason> {
        const BAD: &str = "Bad directive or wrong number of arguments";
        let (id, row, _) = options::find(name).ok_or(BAD)?;
        // Kinds with several words judge for themselves: `save` alone means none.
        if words.is_empty() && !row.takes_words() {
            return Err("wrong number of arguments".into());
        }
        // One word that holds several is split as lines are: `--save '""'` comes from lists of arguments, where no
        // shell took the quotes away.
        let inner = match words {
            [one] if row.takes_words() && !one.is_empty() => split_words(one.as_bytes())
                .ok_or("Unbalanced quotes in configuration line")?
                .into_iter()
                .map(String::from_utf8)
                .collect::<Result<Vec<String>, _>>()
                .map_err(|_| BAD)?,
            _ => words.iter().map(ToString::to_string).collect(),
        };
        let parted: Vec<&str> = inner.iter().map(String::as_str).collect();
        let base = match row.kind {
            Kind::Save if first => None,
            _ => self.values.get(id.0).cloned(),
        };
        let value = parse_for(row, base, &parted)?;
        if let Some(slot) = self.values.get_mut(id.0) {
            *slot = value;
        }
        Ok(())
    }

    /// Why an option, given by one of its names, cannot have the value that its last line gave it.
    pub(super) fn refusal(&self, name: &str) -> Option<Reason> {
        let (id, row, _) = options::find(name)?;
        accept(row, self.values.get(id.0)?.clone()).err()
    }

    /// Makes the fields follow the values after lines were taken.
    pub(super) fn settle(self) -> Config {
        Config::from_values(self.values, self.renamed_commands).unwrap_or_default()
    }

    /// For CONFIG REWRITE: an option's lines without the name, and whether it has its default. A text that is
    /// empty by default and now needs no line.
    pub fn file_lines(&self, id: OptionId, row: &Row) -> (Vec<String>, bool) {
        let Some(value) = self.values.get(id.0) else { return (Vec::new(), true) };
        if self.cluster_enabled && row.kind == Kind::ReplicaOf {
            // The file of the nodes says whom a node of a cluster follows.
            return (Vec::new(), true);
        }
        let is_default = *value == default_of(row);
        let absent = matches!(
            row.kind,
            Kind::Text | Kind::Announced(_) | Kind::Secret | Kind::Seeds | Kind::ReplicaOf
        );
        if absent && row.default.is_empty() && is_default {
            return (Vec::new(), true);
        }
        (value.lines(), is_default)
    }
}

/// Reads an option's value, in Larder's words or another server's. `base` is the value that it adds to.
fn parse_for(row: &Row, base: Option<Value>, words: &[&str]) -> Result<Value, Reason> {
    let typed = words.join(" ");
    let synonym = row.synonyms.iter().find(|(other, _)| other.eq_ignore_ascii_case(&typed));
    let words = synonym.map_or(words, |(_, own)| std::slice::from_ref(own));
    parse(row.kind, &base.unwrap_or(Value::Bool(false)), words)
}

/// Refuses values that ask for what is not there.
fn accept(row: &Row, value: Value) -> Result<Value, Reason> {
    if let Support::Later(reason) = row.support
        && value != default_of(row)
        && !row.inert.contains(&value.show().as_str())
    {
        let only = if row.default.is_empty() { "an empty value" } else { row.default };
        return Err(format!("{reason}; only {only} is accepted").into());
    }
    Ok(value)
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
