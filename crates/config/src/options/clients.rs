//! Rows: databases, notifications, slow log, latency. They must never know sessions.

use super::super::values::{ModuleDialect, Permission};
use super::{Announced, INT, Kind, LONG, NO_MODULES, NO_SCRIPTS, Row};

/// The versions of Redis that a server may announce. Nodes that forward SCAN rely on at least 7.4 in HELLO.
const VERSIONS: &[&str] = &["7.4.0", "8.0.0", "8.2.0", "8.4.0"];
const SHORT_VERSIONS: &[(&str, &str)] =
    &[("7.4", "7.4.0"), ("8.0", "8.0.0"), ("8.2", "8.2.0"), ("8.4", "8.4.0")];

pub(super) static ROWS: &[Row] = &[
    Row::new("databases", Kind::Integer(1, 256), "16", "Number of databases.").immutable(),
    Row::new(
        "enable-protected-configs",
        Kind::Choice(Permission::NAMES),
        "no",
        "Whether CONFIG SET may change where files are written.",
    )
    .immutable(),
    Row::new(
        "enable-debug-command",
        Kind::Choice(Permission::NAMES),
        "no",
        "Whether DEBUG may be used.",
    )
    .immutable(),
    Row::new(
        "enable-module-command",
        Kind::Choice(Permission::NAMES),
        "no",
        "Whether MODULE may be used.",
    )
    .immutable()
    .later(NO_MODULES),
    Row::new(
        "notify-keyspace-events",
        Kind::KeyspaceEvents,
        "",
        "Keyspace events that are published.",
    ),
    Row::new(
        "tracking-table-max-keys",
        Kind::Integer(0, i64::MAX),
        "1000000",
        "Keys remembered for client-side caching; 0 = no limit.",
    ),
    Row::new(
        "slowlog-log-slower-than",
        Kind::Integer(-1, i64::MAX),
        "10000",
        "Microseconds above which a command enters the slow log; -1 = never, 0 = always.",
    )
    .alias("commandlog-execution-slower-than"),
    Row::new("slowlog-max-len", Kind::Integer(0, i64::MAX), "128", "Entries kept in the slow log.")
        .alias("commandlog-slow-execution-max-len"),
    Row::new(
        "commandlog-request-larger-than",
        Kind::Integer(-1, i64::MAX),
        "1048576",
        "Bytes above which a request is logged; -1 = never.",
    ),
    Row::new(
        "commandlog-large-request-max-len",
        Kind::Integer(0, i64::MAX),
        "128",
        "Large requests kept by COMMANDLOG.",
    ),
    Row::new(
        "commandlog-reply-larger-than",
        Kind::Integer(-1, i64::MAX),
        "1048576",
        "Bytes above which a reply is logged; -1 = never.",
    ),
    Row::new(
        "commandlog-large-reply-max-len",
        Kind::Integer(0, i64::MAX),
        "128",
        "Large replies kept by COMMANDLOG.",
    ),
    Row::new(
        "latency-monitor-threshold",
        Kind::Integer(0, i64::MAX),
        "0",
        "Milliseconds above which LATENCY keeps an event; 0 = off.",
    ),
    Row::new(
        "latency-tracking",
        Kind::Bool,
        "yes",
        "Keeps a histogram of durations for each command.",
    ),
    Row::new(
        "latency-tracking-info-percentiles",
        Kind::Percentiles,
        "50 99 99.9",
        "Percentiles shown by INFO latencystats.",
    ),
    Row::new(
        "busy-reply-threshold",
        Kind::Integer(0, i64::MAX),
        "5000",
        "Milliseconds after which requests that wait for a running script get BUSY; 0 = never.",
    )
    .alias("lua-time-limit"),
    Row::new(
        "module-dialect",
        Kind::Choice(ModuleDialect::NAMES),
        "auto",
        "Whether search and JSON reply like the modules of Redis or of Valkey. `valkey` also adds `valkey_version` to INFO. With `auto`, the client library GLIDE gets Valkey's replies.",
    ),
    Row::new(
        "search-default-dialect",
        Kind::Integer(1, 4),
        "1",
        "The query grammar of FT.SEARCH and FT.AGGREGATE, unless a query has the option DIALECT. With 1, vector queries and clients that get Valkey's replies still use dialect 2.",
    ),
    Row::new(
        "search-timeout",
        Kind::Integer(0, i64::MAX),
        "5000",
        "Milliseconds after which FT.SEARCH or FT.AGGREGATE fails, unless it has the option TIMEOUT. 0 = no limit.",
    ),
    Row::new(
        "script-time-limit",
        Kind::Integer(0, i64::MAX),
        "60000",
        "Milliseconds after which a script is stopped. A script that has written gets ten times as long; 0 = no limit.",
    ),
    Row::new(
        "script-memory-limit",
        Kind::Memory(0, LONG),
        "64mb",
        "Memory that a script may allocate, plus 64 times the size of its arguments and of the replies that it receives. A script that has written gets ten times this limit. No script gets more than half of the free memory; 0 = only that bound.",
    ),
    Row::new("lua-enable-deprecated-api", Kind::Bool, "no", "Old functions in scripts.")
        .alias("lua-enable-insecure-api")
        .immutable()
        .hidden()
        .harmless(NO_SCRIPTS),
    Row::new(
        "hello-redis-version",
        Kind::Choice(VERSIONS),
        "8.4.0",
        "The version of Redis in HELLO, by which some clients choose their commands. It does not change which commands work.",
    )
    .synonyms(SHORT_VERSIONS),
    // From 8.4 on, RedisVL's MCP server sends FT.HYBRID, which Larder lacks, in place of a query that works.
    Row::new(
        "info-redis-version",
        Kind::Choice(VERSIONS),
        crate::REDIS_VERSION,
        "The version of Redis in INFO. Raise it for an application that demands a later one.",
    )
    .synonyms(SHORT_VERSIONS),
    Row::new(
        "extended-redis-compatibility",
        Kind::Bool,
        "no",
        "Hides the fields that only Valkey has in CLIENT INFO, CLIENT LIST, ACL LOG, CLUSTER SHARDS and CLUSTER SLOTS. Older versions of go-redis need this.",
    ),
    Row::new(
        "availability-zone",
        Kind::Announced(Announced::Name),
        "",
        "This node's zone. A cluster spreads its primaries and replicas over zones.",
    ),
    Row::new("hide-user-data-from-log", Kind::Bool, "yes", "Keeps keys and values out of the log.")
        .harmless("Larder logs no values, and names a key only in errors such as that of a damaged RDB file"),
    Row::new(
        "sanitize-dump-payload",
        Kind::Choice(&["no", "yes", "clients"]),
        "no",
        "How deeply RESTORE checks what it is given.",
    )
    .harmless("RESTORE payloads are always fully checked"),
    Row::new(
        "client-default-resp",
        Kind::Integer(2, 3),
        "2",
        "Protocol version of a new connection.",
    )
    .immutable()
    .hidden()
    .later("only HELLO changes the protocol version"),
    Row::new("import-mode", Kind::Bool, "no", "Holds back expiry while data are imported.")
        .later("holding back expiry is not implemented"),
    Row::new("debug-context", Kind::Text, "", "Text for crash reports.")
        .hidden()
        .harmless("there is no crash report"),
    Row::new("req-res-logfile", Kind::Text, "", "File in which requests and replies are recorded.")
        .immutable()
        .hidden()
        .later("recording is not implemented"),
    Row::new("close-on-replica-write", Kind::Bool, "yes", "Closes a replica that sends writes.")
        .hidden()
        .harmless("a replica that sends anything but REPLCONF is always disconnected"),
    Row::new(
        "prefetch-batch-max-size",
        Kind::Integer(0, 128),
        "16",
        "Commands whose keys are fetched ahead together.",
    )
    .harmless("pipelined keys are fetched ahead without a setting"),
    Row::new(
        "events-per-io-thread",
        Kind::Integer(0, INT),
        "2",
        "Events for which one more thread is woken.",
    )
    .harmless("'workers' says how many threads run"),
    Row::new(
        "min-string-size-avoid-copy-reply",
        Kind::Integer(0, INT),
        "16384",
        "Bytes from which a reply is not copied.",
    )
    .hidden()
    .harmless("the server chooses by itself"),
    Row::new(
        "min-string-size-avoid-copy-reply-threaded",
        Kind::Integer(0, INT),
        "65536",
        "Bytes from which a reply is not copied, with I/O threads.",
    )
    .hidden()
    .harmless("the server chooses by itself"),
    Row::new(
        "min-io-threads-avoid-copy-reply",
        Kind::Integer(0, INT),
        "7",
        "Threads from which a reply is not copied.",
    )
    .hidden()
    .harmless("the server chooses by itself"),
    Row::new(
        "loading-process-events-interval-bytes",
        Kind::Memory(1024, LONG >> 32),
        "2mb",
        "Bytes loaded between two checks for clients.",
    )
    .hidden()
    .harmless("clients are served by other threads than the one that loads"),
];
