//! The metrics of the sections Server, Clients, Stats, CPU and Cluster: one row each.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::hash::KeyHasher;

use crate::client::dialect::VALKEY_VERSION;
use crate::observe::metric::Metric;
use crate::observe::metric::Unit::{
    Bytes, Days, Flag, KibPerSecond, Microseconds, Milliseconds, Number, PerSecond, Percentage,
    Seconds,
};
use crate::observe::metric::Value::{self, Absent, Count, Decimal, Signed, Text, Word};
use crate::observe::paused::Paused;
use crate::observe::snapshot::Snapshot;
use crate::observe::turns;
use crate::pubsub::Space;
use crate::system::clock::Instant;

const fn of(count: usize) -> Value {
    Count(count as u64)
}

/// The program and the process.
pub const SERVER: &[Metric] = &[
    Metric::text("redis_version", "The Redis version whose behaviour clients may expect.", |s| {
        Word(s.options.info_redis_version)
    }),
    Metric::text("server_name", "The name of the product.", |_| Word("larder")),
    Metric::text(
        "valkey_version",
        "The Valkey version whose behaviour clients may expect. `module-dialect` decides which clients see it.",
        |s| if s.shows_valkey_version { Word(VALKEY_VERSION) } else { Absent },
    ),
    Metric::text("larder_version", "The version of Larder.", |_| Word(env!("CARGO_PKG_VERSION"))),
    Metric::text("redis_git_sha1", "Commit of the source; builds do not look it up.", |_| {
        Word("00000000")
    }),
    Metric::text(
        "redis_git_dirty",
        "Whether the source was changed; builds do not look it up.",
        |_| Word("0"),
    ),
    Metric::text("redis_build_id", "A number of this version.", |_| Text(build_id())),
    Metric::text("redis_mode", "standalone or cluster.", |s| Word(mode(s))),
    Metric::text("server_mode", "standalone or cluster, under the name that Valkey uses.", |s| {
        Word(mode(s))
    }),
    Metric::text("os", "The operating system.", |_| Word(&SYSTEM)),
    Metric::gauge("arch_bits", Number, "Bits of an address.", |_| of(usize::BITS as usize)),
    Metric::text("monotonic_clock", "Which clock measures durations.", |_| {
        Word("POSIX clock_gettime")
    }),
    Metric::text("multiplexing_api", "How the server waits for its connections.", |_| {
        Word("epoll")
    }),
    Metric::text(
        "io_uring",
        "Whether workers use io_uring: on, off, or refused by the system.",
        |s| Word(crate::system::io_uring::state(s.server.node.config().io_uring)),
    ),
    Metric::gauge("process_id", Number, "The ID of the process.", |_| {
        of(std::process::id() as usize)
    }),
    Metric::text("process_supervised", "The supervisor of the process.", |s| {
        Word(crate::system::supervisor::Supervisor::find(s.options.supervised).name())
    }),
    Metric::text("run_id", "A random ID, which changes at each start.", |s| {
        Text(s.server.run_id.clone())
    }),
    Metric::gauge("tcp_port", Number, "The TCP port for clients.", |s| of(s.options.port.into())),
    Metric::gauge(
        "http_port",
        Number,
        "The port for metrics and the status page; 0 if it is off.",
        |s| of(s.options.http_port.into()),
    ),
    Metric::gauge("server_time_usec", Microseconds, "The server's clock.", |_| Count(clock_usec())),
    Metric::gauge("uptime_in_seconds", Seconds, "Time since the start.", |s| Signed(s.uptime_s())),
    Metric::gauge("uptime_in_days", Days, "Whole days since the start.", |s| {
        Signed(s.uptime_s() / 86_400)
    }),
    Metric::gauge(
        "shutdown_in_milliseconds",
        Milliseconds,
        "The longest time that a requested shutdown still waits for replicas.",
        |s| s.server.shutdown.left_ms(s.now).map_or(Absent, Signed),
    ),
    Metric::gauge("hz", PerSecond, "Rounds of housekeeping per second.", |s| {
        Count(s.options.rounds_per_second().into())
    }),
    Metric::gauge(
        "configured_hz",
        PerSecond,
        "The configured rounds of housekeeping per second.",
        |s| Count(s.options.hz.into()),
    ),
    Metric::gauge("lru_clock", Seconds, "Seconds, in the 24 bits that Redis keeps.", |s| {
        Signed((s.now.0 / 1000) & 0xff_ffff)
    }),
    Metric::text("executable", "Path of the program.", |_| Word(&EXECUTABLE)),
    Metric::text("config_file", "Path of the configuration, if it was read from a file.", |s| {
        Text(s.server.sources.path.as_ref().map_or_else(String::new, |p| p.display().to_string()))
    }),
    Metric::text("availability_zone", "The configured availability zone.", |s| {
        Text(s.options.availability_zone.clone())
    }),
    Metric::text("machine", "The machine that LARDER_MACHINE names.", |_| {
        Word(crate::cluster::settings::machine())
    }),
    Metric::gauge(
        "io_threads_active",
        Number,
        "Threads that only read and write; workers do everything.",
        |_| Count(0),
    ),
    Metric::gauge("workers", Number, "Threads that serve connections.", |s| {
        of(s.server.node.workers.len())
    }),
    Metric::gauge(
        "workers_serving",
        Number,
        "Workers that serve connections now; 1 while one core is enough.",
        |s| of(s.server.spread.width()),
    ),
];

/// Connections.
pub const CLIENTS: &[Metric] = &[
    Metric::gauge("connected_clients", Number, "Open client connections.", |s| {
        of(s.clients.connected)
    }),
    Metric::gauge(
        "application_clients",
        Number,
        "Open client connections without those of other nodes, of the status page and of larder cluster.",
        |s| of(s.clients.applications),
    ),
    Metric::gauge(
        "cluster_connections",
        Number,
        "Open connections of the cluster bus, inbound and outbound.",
        |s| of(s.server.cluster.link_count()),
    ),
    Metric::gauge("maxclients", Number, "The limit on client connections.", |s| {
        of(usize::try_from(s.options.maxclients).unwrap_or(usize::MAX))
    }),
    Metric::gauge(
        "client_recent_max_input_buffer",
        Bytes,
        "The largest input buffer of the last seconds.",
        |s| of(s.clients.largest[0]),
    ),
    Metric::gauge(
        "client_recent_max_output_buffer",
        Bytes,
        "The largest output buffer of the last seconds.",
        |s| of(s.clients.largest[1]),
    ),
    Metric::gauge(
        "blocked_clients",
        Number,
        "Connections that wait for keys or the end of a pause.",
        |s| of(s.clients.blocked),
    ),
    Metric::gauge("tracking_clients", Number, "Connections that cache keys.", |s| {
        of(s.server.node.engine.tracking.figures().trackers)
    }),
    Metric::gauge("pubsub_clients", Number, "Connections that subscribe.", |s| {
        of(s.clients.pubsub)
    }),
    Metric::gauge("watching_clients", Number, "Connections with watched keys.", |s| {
        of(s.clients.watching)
    }),
    Metric::gauge(
        "clients_in_timeout_table",
        Number,
        "Blocked connections that have a timeout.",
        |s| of(s.clients.with_timeout),
    ),
    Metric::gauge("total_watched_keys", Number, "Keys that are watched.", |s| {
        of(s.server.node.engine.watch.count())
    }),
    Metric::gauge("total_blocking_keys", Number, "Keys that connections wait for.", |s| {
        of(s.server.node.engine.blocked.keys())
    }),
    Metric::gauge(
        "total_blocking_keys_on_nokey",
        Number,
        "Awaited keys whose deletion ends a wait, as for XREADGROUP.",
        |s| of(s.server.node.engine.blocked.keys_of_consumers()),
    ),
    Metric::text(
        "write_refusal",
        "The error code with which the server refuses all writes, or none.",
        |s| {
            Text(
                crate::dispatch::health::write_refusal(s.server, s.now)
                    .unwrap_or_else(|| "none".into()),
            )
        },
    ),
    Metric::text(
        "replicas_too_slow",
        "The replicas that were repeatedly dropped for their lag, or none.",
        |s| Text(s.server.replication.replicas.drops.describe().unwrap_or_else(|| "none".into())),
    ),
    Metric::text(
        "long_work",
        "The running loads, syncs, saves and slot moves, each as KIND=DONE/TOTAL/MILLISECONDS, or none.",
        |s| Text(larder_cluster::layout::Work::encode(&s.server.long_work())),
    ),
    Metric::text("paused_reason", "Why commands are held back, if they are.", |s| {
        Word(Paused::now(s).reason)
    }),
    Metric::text("paused_actions", "The commands that are paused: all, write or none.", |s| {
        Word(Paused::now(s).actions)
    }),
    Metric::gauge(
        "paused_timeout_milliseconds",
        Milliseconds,
        "The remaining time of the pause; 0 if no end is set.",
        |s| Signed(Paused::now(s).left_ms),
    ),
];

fn replicated(count: &AtomicU64) -> Value {
    Count(count.load(Ordering::Relaxed))
}

/// Counts since the start or CONFIG RESETSTAT.
pub const STATS: &[Metric] = &[
    Metric::counter("total_connections_received", Number, "Connections accepted.", |s| {
        Count(s.stats.connections)
    }),
    Metric::counter("total_commands_processed", Number, "Commands run.", |s| {
        Count(s.stats.commands)
    }),
    Metric::gauge("instantaneous_ops_per_sec", PerSecond, "The recent rate of commands.", |s| {
        Count(s.rates.commands)
    }),
    Metric::counter("total_net_input_bytes", Bytes, "Bytes read.", |s| {
        Count(s.stats.bytes_in + s.replication_received)
    }),
    Metric::counter("total_net_output_bytes", Bytes, "Bytes written.", |s| {
        Count(s.stats.bytes_out + s.replication_sent)
    }),
    Metric::counter("total_net_repl_input_bytes", Bytes, "Bytes read for replication.", |s| {
        Count(s.replication_received)
    }),
    Metric::counter("total_net_repl_output_bytes", Bytes, "Bytes written for replication.", |s| {
        Count(s.replication_sent)
    }),
    Metric::gauge(
        "instantaneous_input_kbps",
        KibPerSecond,
        "The recent rate of network input.",
        |s| Decimal(s.rates.received as f64 / 1024.0, 2),
    ),
    Metric::gauge(
        "instantaneous_output_kbps",
        KibPerSecond,
        "The recent rate of network output.",
        |s| Decimal(s.rates.sent as f64 / 1024.0, 2),
    ),
    Metric::gauge(
        "instantaneous_input_repl_kbps",
        KibPerSecond,
        "The recent rate of input for replication.",
        |s| Decimal(s.replicated.received as f64 / 1024.0, 2),
    ),
    Metric::gauge(
        "instantaneous_output_repl_kbps",
        KibPerSecond,
        "The recent rate of output for replication.",
        |s| Decimal(s.replicated.sent as f64 / 1024.0, 2),
    ),
    Metric::counter(
        "rejected_connections",
        Number,
        "Connections refused because there were too many.",
        |s| Count(s.rejected()),
    ),
    Metric::counter("sync_full", Number, "Full syncs of replicas.", |s| {
        replicated(&s.server.replication.counts.full)
    }),
    Metric::counter("sync_partial_ok", Number, "Accepted partial resyncs.", |s| {
        replicated(&s.server.replication.counts.partial)
    }),
    Metric::counter(
        "sync_changes_ok",
        Number,
        "Replicas that were sent the changed keys alone.",
        |s| replicated(&s.server.replication.counts.changes),
    ),
    Metric::counter("sync_partial_err", Number, "Refused partial resyncs.", |s| {
        replicated(&s.server.replication.counts.refused)
    }),
    Metric::counter("expired_fields", Number, "Fields of hashes that expired.", |s| {
        Count(s.stats.expired_members)
    }),
    Metric::counter(
        "expired_subkeys",
        Number,
        "Fields of hashes that expired, under the name that Redis uses.",
        |s| Count(s.stats.expired_members),
    ),
    Metric::counter("expired_keys", Number, "Keys that expired.", |s| Count(s.stats.expired)),
    Metric::gauge(
        "expired_stale_perc",
        Percentage,
        "The share of expired keys that are not yet deleted; always 0.",
        |_| Decimal(0.0, 2),
    ),
    Metric::counter(
        "expired_time_cap_reached_count",
        Number,
        "Rounds of active expiry that ran out of time; always 0.",
        |_| Count(0),
    ),
    Metric::counter(
        "expire_cycle_cpu_milliseconds",
        Milliseconds,
        "The time spent on active expiry.",
        |s| Count(s.stats.sweep_usec / 1000),
    ),
    Metric::counter("evicted_keys", Number, "Keys evicted.", |s| Count(s.stats.evicted)),
    Metric::counter(
        "evicted_clients",
        Number,
        "Connections that were closed because all clients together held too much memory.",
        |s| Count(s.stats.evicted_clients),
    ),
    Metric::counter(
        "evicted_scripts",
        Number,
        "Scripts that were evicted from the script cache.",
        |s| Count(s.server.node.scripts.known.statistics().evicted),
    ),
    Metric::counter(
        "total_eviction_exceeded_time",
        Milliseconds,
        "The total time above the memory limit.",
        |s| {
            let [all, _] = s.server.node.evictions.exceeded_ms(Instant::now());
            Count(all)
        },
    ),
    Metric::gauge(
        "current_eviction_exceeded_time",
        Milliseconds,
        "Time since memory last rose above the limit; 0 below it.",
        |s| {
            let [_, current] = s.server.node.evictions.exceeded_ms(Instant::now());
            Count(current)
        },
    ),
    Metric::counter("keyspace_hits", Number, "Reads that found their key.", |s| {
        Count(s.stats.hits)
    }),
    Metric::counter("keyspace_misses", Number, "Reads that did not find their key.", |s| {
        Count(s.stats.misses)
    }),
    Metric::gauge("pubsub_channels", Number, "Channels with subscribers.", |s| {
        of(s.server.node.engine.pubsub.read().name_count(Space::Channel))
    }),
    Metric::gauge("pubsub_patterns", Number, "Patterns with subscribers.", |s| {
        of(s.server.node.engine.pubsub.read().name_count(Space::Pattern))
    }),
    Metric::gauge("pubsubshard_channels", Number, "Shard channels with subscribers.", |s| {
        of(s.server.node.engine.pubsub.read().name_count(Space::Shard))
    }),
    Metric::gauge(
        "latest_fork_usec",
        Microseconds,
        "How long the last fork took; the server does not fork.",
        |_| Count(0),
    ),
    Metric::counter("total_forks", Number, "Forks.", |_| Count(0)),
    Metric::gauge("migrate_cached_sockets", Number, "Connections kept for MIGRATE.", |s| {
        of(s.server.cluster.migrations.count())
    }),
    Metric::gauge(
        "slave_expires_tracked_keys",
        Number,
        "TTLs that clients have set on a writable replica.",
        |s| of(s.server.node.engine.own_deadlines.count()),
    ),
    Metric::counter("active_defrag_hits", Number, "Allocations moved by defragmentation.", |s| {
        Count(s.server.node.defragmentation.allocations[0].load(Ordering::Relaxed))
    }),
    Metric::counter(
        "active_defrag_misses",
        Number,
        "Allocations that defragmentation left in place.",
        |s| Count(s.server.node.defragmentation.allocations[1].load(Ordering::Relaxed)),
    ),
    Metric::counter("active_defrag_key_hits", Number, "Keys moved by defragmentation.", |s| {
        Count(s.server.node.defragmentation.keys[0].load(Ordering::Relaxed))
    }),
    Metric::counter(
        "active_defrag_key_misses",
        Number,
        "Keys that defragmentation left in place.",
        |s| Count(s.server.node.defragmentation.keys[1].load(Ordering::Relaxed)),
    ),
    Metric::counter(
        "total_active_defrag_time",
        Milliseconds,
        "Duration of the finished passes of defragmentation.",
        |s| Count(s.server.node.defragmentation.total_ms.load(Ordering::Relaxed)),
    ),
    Metric::gauge(
        "current_active_defrag_time",
        Milliseconds,
        "Duration of the running pass of defragmentation.",
        |s| {
            let since = *s.server.node.defragmentation.since.lock();
            Count(
                since.map_or(0, |since| {
                    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
                }),
            )
        },
    ),
    Metric::gauge("tracking_total_keys", Number, "Keys that connections cache.", |s| {
        of(s.server.node.engine.tracking.figures().keys)
    }),
    Metric::gauge("tracking_total_items", Number, "Pairs of key and connection.", |s| {
        of(s.server.node.engine.tracking.figures().items)
    }),
    Metric::gauge("tracking_total_prefixes", Number, "Prefixes that connections broadcast.", |s| {
        of(s.server.node.engine.tracking.figures().prefixes)
    }),
    Metric::counter(
        "unexpected_error_replies",
        Number,
        "Requests of the primary that failed here.",
        |s| replicated(&s.server.replication.counts.failed),
    ),
    Metric::counter("total_error_replies", Number, "Error replies that were sent.", |s| {
        Count(s.stats.errors)
    }),
    Metric::counter("dump_payload_sanitizations", Number, "Dumps that were checked.", |_| Count(0)),
    Metric::counter("total_reads_processed", Number, "Times that a connection was read.", |s| {
        Count(s.stats.reads)
    }),
    Metric::counter(
        "total_writes_processed",
        Number,
        "Times that a connection was written.",
        |s| Count(s.stats.writes),
    ),
    Metric::counter(
        "io_threaded_reads_processed",
        Number,
        "Reads by I/O threads; always 0.",
        |_| Count(0),
    ),
    Metric::counter(
        "io_threaded_writes_processed",
        Number,
        "Writes by I/O threads; always 0.",
        |_| Count(0),
    ),
    Metric::counter(
        "client_query_buffer_limit_disconnections",
        Number,
        "Connections closed for the size of a request.",
        |s| Count(s.stats.overfed),
    ),
    Metric::counter(
        "client_output_buffer_limit_disconnections",
        Number,
        "Connections closed for exceeding their output buffer limit.",
        |s| Count(s.stats.dropped),
    ),
    Metric::counter(
        "reply_buffer_shrinks",
        Number,
        "Reply buffers made smaller; they are given back whole.",
        |_| Count(0),
    ),
    Metric::counter("reply_buffer_expands", Number, "Reply buffers made larger.", |_| Count(0)),
    turns::CYCLES,
    turns::DURATION,
    turns::COMMANDS_DURATION,
    turns::CYCLES_PER_SECOND,
    turns::DURATION_OF_ONE,
    Metric::counter("acl_access_denied_auth", Number, "Wrong passwords.", |s| {
        let over_http = s.server.users.log.refused_http_logins.load(Ordering::Relaxed);
        Count(s.stats.refused_passwords + over_http)
    }),
    Metric::counter("acl_access_denied_cmd", Number, "Commands that a user may not run.", |s| {
        Count(s.server.users.log.count("command"))
    }),
    Metric::counter("acl_access_denied_key", Number, "Keys that a user may not touch.", |s| {
        Count(s.server.users.log.count("key"))
    }),
    Metric::counter(
        "acl_access_denied_channel",
        Number,
        "Channels that a user may not touch.",
        |s| Count(s.server.users.log.count("channel")),
    ),
    Metric::counter(
        "acl_access_denied_tls_cert",
        Number,
        "Certificates that named no user.",
        |s| Count(s.server.users.log.count("tls-cert")),
    ),
    Metric::counter("acl_access_denied_db", Number, "Databases that a user may not touch.", |s| {
        Count(s.server.users.log.count("database"))
    }),
];

/// Processor time.
pub const CPU: &[Metric] = &[
    Metric::counter("used_cpu_sys", Seconds, "CPU time in the kernel.", |s| {
        Decimal(s.cpu().all.0, 6)
    }),
    Metric::counter("used_cpu_user", Seconds, "CPU time in user space.", |s| {
        Decimal(s.cpu().all.1, 6)
    }),
    Metric::counter(
        "used_cpu_sys_children",
        Seconds,
        "CPU time in the kernel, of child processes that have ended.",
        |s| Decimal(s.cpu().children.0, 6),
    ),
    Metric::counter(
        "used_cpu_user_children",
        Seconds,
        "CPU time in user space, of child processes that have ended.",
        |s| Decimal(s.cpu().children.1, 6),
    ),
    Metric::counter(
        "used_cpu_sys_main_thread",
        Seconds,
        "CPU time in the kernel, of the busiest worker.",
        |s| Decimal(s.cpu().busiest.0, 6),
    ),
    Metric::counter(
        "used_cpu_user_main_thread",
        Seconds,
        "CPU time in user space, of the busiest worker.",
        |s| Decimal(s.cpu().busiest.1, 6),
    ),
];

/// The cluster.
pub const CLUSTER: &[Metric] =
    &[Metric::gauge("cluster_enabled", Flag, "Whether this is part of a cluster.", |s| {
        Count(u64::from(s.server.cluster.is_on()))
    })];

fn mode(snapshot: &Snapshot<'_>) -> &'static str {
    if snapshot.server.cluster.is_on() { "cluster" } else { "standalone" }
}

fn build_id() -> String {
    // The same for everybody who runs this version.
    let hasher = KeyHasher::new(0, 0);
    format!("{:016x}", hasher.hash(concat!("larder ", env!("CARGO_PKG_VERSION")).as_bytes()))
}

static SYSTEM: LazyLock<String> = LazyLock::new(|| {
    let name = rustix::system::uname();
    let (system, release) = (name.sysname().to_string_lossy(), name.release().to_string_lossy());
    format!("{system} {release} {}", std::env::consts::ARCH)
});

static EXECUTABLE: LazyLock<String> = LazyLock::new(|| {
    std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default()
});

fn clock_usec() -> u64 {
    let since = crate::system::clock::time_of_day().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}
