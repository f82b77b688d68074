//! Rows: options that only KeyDB has, so that its configuration files load. CONFIG GET shows them only by their full names.

use super::{INT, Kind, LONG, Row};

const ONE_PRIMARY: &str = "for writes in several places, join the servers with `larder geo create`; see docs/features/regions.md";
const IN_MEMORY: &str = "the backlog is kept in memory only";
const PLACEMENT: &str = "'spread-connections' says how connections are dealt out to the workers";
const INTERNALS: &str = "it tunes a mechanism that only KeyDB has";

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "active-replica",
        Kind::Bool,
        "no",
        "A replica accepts writes and sends them to its primary.",
    )
    .hidden()
    .later(ONE_PRIMARY),
    Row::new("multi-master", Kind::Bool, "no", "A replica follows several primaries.")
        .hidden()
        .later(ONE_PRIMARY),
    Row::new(
        "multi-master-no-forward",
        Kind::Bool,
        "no",
        "Writes of one primary are not forwarded to the others.",
    )
    .hidden()
    .harmless(ONE_PRIMARY),
    Row::new(
        "replica-quorum",
        Kind::Integer(-1, INT),
        "-1",
        "Primaries that must be connected for a replica to serve.",
    )
    .hidden()
    .later(ONE_PRIMARY),
    Row::new("allow-write-during-load", Kind::Bool, "no", "Accepts writes while data is loading.")
        .hidden()
        .later("writes are refused until the data is loaded"),
    Row::new("enable-keydb-fastsync", Kind::Bool, "no", "KeyDB's own format for a full sync.")
        .hidden()
        .later("a full sync sends an RDB file"),
    Row::new(
        "repl-backlog-disk-reserve",
        Kind::Memory(0, LONG),
        "0",
        "Bytes of the replication backlog on disk.",
    )
    .hidden()
    .later(IN_MEMORY),
    Row::new("force-backlog-disk-reserve", Kind::Bool, "no", "Always keeps the backlog on disk.")
        .hidden()
        .later(IN_MEMORY),
    Row::new("storage-provider-options", Kind::Text, "", "Options of the flash storage.")
        .hidden()
        .harmless("the storage tier is not RocksDB, and needs no tuning"),
    Row::new(
        "storage-cache-mode",
        Kind::Choice(&["writethrough", "writeback"]),
        "writethrough",
        "When changes reach the flash storage.",
    )
    .hidden()
    .harmless("a value is written to the storage tier only when it becomes cold"),
    Row::new(
        "storage-flush-period",
        Kind::Integer(1, 10000),
        "500",
        "Milliseconds between two writes to the flash storage.",
    )
    .hidden()
    .harmless("a value is written to the storage tier only when it becomes cold"),
    Row::new(
        "flash-disable-key-cache",
        Kind::Bool,
        "no",
        "Keeps no list of the flash storage's keys in memory.",
    )
    .hidden()
    .harmless("all keys stay in memory"),
    Row::new(
        "delete-on-evict",
        Kind::Bool,
        "no",
        "Eviction also removes a key from the flash storage.",
    )
    .hidden()
    .harmless("eviction always removes a key from both tiers"),
    Row::new("db-s3-object", Kind::Text, "", "S3 object that receives the snapshot.")
        .hidden()
        .later("snapshots are written to local files only"),
    Row::new("server-thread-affinity", Kind::Text, "false", "Binds the threads to cores.")
        .hidden()
        .harmless("threads are not bound to cores"),
    Row::new(
        "active-client-balancing",
        Kind::Bool,
        "yes",
        "Balances new clients over the threads.",
    )
    .hidden()
    .harmless(PLACEMENT),
    Row::new(
        "min-clients-per-thread",
        Kind::Integer(0, 400),
        "20",
        "Clients of a thread before the next thread is used.",
    )
    .hidden()
    .harmless(PLACEMENT),
    Row::new(
        "replica-weighting-factor",
        Kind::Integer(1, INT),
        "2",
        "Number of clients that a replica counts as.",
    )
    .hidden()
    .harmless("each replica has a thread of its own"),
    Row::new(
        "maxclients-reserved",
        Kind::Integer(0, 100),
        "0",
        "Connections reserved for the local host.",
    )
    .hidden()
    .later("administrators have a reserve beyond 'maxclients' instead"),
    Row::new(
        "overload-protect-percent",
        Kind::Integer(0, 200),
        "0",
        "CPU load above which clients are disconnected.",
    )
    .hidden()
    .later("clients are not disconnected because of CPU load"),
    Row::new(
        "force-eviction-percent",
        Kind::Integer(0, 100),
        "0",
        "Share of the machine's memory at which eviction starts.",
    )
    .hidden()
    .later("only 'maxmemory' starts eviction; it takes a share, such as 75%"),
    Row::new("soft-shutdown", Kind::Bool, "no", "A shutdown waits until all clients have left.")
        .hidden()
        .later("a shutdown waits for replicas only"),
    Row::new("tls-rotation", Kind::Bool, "no", "Reloads certificates when their files change.")
        .hidden()
        .harmless("certificates are always reloaded when their files change"),
    Row::new(
        "max-rand-count",
        Kind::Integer(0, i64::MAX),
        "4611686018427387903",
        "Largest count of SRANDMEMBER and related commands.",
    )
    .hidden()
    .later("replies are bounded by 'client-output-buffer-limit'"),
    Row::new("enable-motd", Kind::Bool, "yes", "Fetches a message of the day.")
        .hidden()
        .harmless("there is no message of the day"),
    Row::new("use-fork", Kind::Bool, "yes", "Saves in a child process.")
        .hidden()
        .harmless("snapshots need no child process"),
    Row::new("time-thread-priority", Kind::Bool, "no", "Raises the priority of the clock thread.")
        .hidden()
        .harmless(INTERNALS),
    Row::new("prefetch-enabled", Kind::Bool, "yes", "Fetches keys ahead.")
        .hidden()
        .harmless(INTERNALS),
    Row::new("allow-rdb-resize-op", Kind::Bool, "yes", "Sizes tables by the hints in a snapshot.")
        .hidden()
        .harmless(INTERNALS),
    Row::new("enable-async-commands", Kind::Bool, "no", "Runs reads without the global lock.")
        .hidden()
        .harmless(INTERNALS),
    Row::new("enable-async-rehash", Kind::Bool, "yes", "Grows tables without the global lock.")
        .hidden()
        .harmless(INTERNALS),
    Row::new(
        "multithread-load-enabled",
        Kind::Bool,
        "no",
        "Loads a snapshot with several threads.",
    )
    .hidden()
    .harmless(INTERNALS),
    Row::new(
        "max-snapshot-slip",
        Kind::Integer(0, 5000),
        "400",
        "Milliseconds by which asynchronous reads may lag.",
    )
    .hidden()
    .harmless(INTERNALS),
    Row::new(
        "semi-ordered-set-bucket-size",
        Kind::Integer(0, 1024),
        "0",
        "Bucket size of the expiry table.",
    )
    .hidden()
    .harmless(INTERNALS),
    Row::new(
        "loading-process-events-interval-keys",
        Kind::Memory(0, LONG),
        "8192",
        "Keys loaded between two checks for clients.",
    )
    .hidden()
    .harmless(INTERNALS),
];
