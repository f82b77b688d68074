//! Rows: options that only Redis 8 has, so that its configuration files load. An option that only tunes a missing feature has no
//! effect; one that asks for the feature is refused.

use super::{INT, Kind, LONG, Row};

const NO_ARRAYS: &str = "there is no array type";
const NO_BACKUP: &str = "it tunes the command BACKUP; use 'larder backup' here";
const NO_TEMPLATES: &str = "small hashes share the names of their fields without a setting";
const NO_MIGRATION: &str = "it tunes CLUSTER MIGRATION; slots move by CLUSTER MIGRATESLOTS here";
const ONE_CONNECTION: &str = "the primary keeps the stream until the full sync is over";
const SLOWLOG_ENTRY: &str = "an entry of the slow log keeps 32 arguments of 128 bytes";

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "aof-load-corrupt-tail-max-size",
        Kind::Memory(0, LONG),
        "0",
        "Bytes of a corrupt end of the append-only file that loading may drop.",
    )
    .later("corrupt data is never dropped automatically; 'larder check' shows where it begins"),
    Row::new(
        "array-slice-size",
        Kind::Integer(256, 65536),
        "4096",
        "Elements in a slice of an array.",
    )
    .harmless(NO_ARRAYS),
    Row::new(
        "array-sparse-kmax",
        Kind::Integer(0, 256),
        "10",
        "Elements above which a slice becomes dense.",
    )
    .harmless(NO_ARRAYS),
    Row::new(
        "array-sparse-kmin",
        Kind::Integer(0, 256),
        "5",
        "Elements below which a slice becomes sparse.",
    )
    .harmless(NO_ARRAYS),
    Row::new("backupdirname", Kind::Text, "backupdir", "The folder for the files of BACKUP.")
        .immutable()
        .harmless(NO_BACKUP),
    Row::new(
        "backup-sealed-ttl",
        Kind::Integer(0, i64::MAX),
        "0",
        "Seconds after which a sealed backup is deleted; 0 = never.",
    )
    .harmless(NO_BACKUP),
    Row::new(
        "cluster-bus-port-protected-mode",
        Kind::Bool,
        "no",
        "A cluster node refuses to run without tls-cluster.",
    ),
    Row::new(
        "cluster-compatibility-sample-ratio",
        Kind::Integer(0, 100),
        "0",
        "Percentage of commands that are checked for use in a cluster.",
    )
    .later("commands are not sampled"),
    Row::new(
        "cluster-slot-migration-handoff-max-lag-bytes",
        Kind::Memory(0, LONG),
        "1mb",
        "Lag at which a slot is handed over.",
    )
    .harmless(NO_MIGRATION),
    Row::new(
        "cluster-slot-migration-write-pause-timeout",
        Kind::Integer(0, i64::MAX),
        "10000",
        "Milliseconds for which a handover may pause writes.",
    )
    .harmless(NO_MIGRATION),
    Row::new(
        "cluster-slot-migration-sync-buffer-drain-timeout",
        Kind::Integer(0, i64::MAX),
        "60000",
        "Milliseconds for the target to catch up.",
    )
    .hidden()
    .harmless(NO_MIGRATION),
    Row::new(
        "cluster-slot-migration-max-archived-tasks",
        Kind::Integer(1, INT),
        "32",
        "Finished migrations that are remembered.",
    )
    .hidden()
    .harmless(NO_MIGRATION),
    Row::new("hash-min-template-entries", Kind::Integer(0, i64::MAX), "0", "Fields from which a hash shares their names; 0 = never.").harmless(NO_TEMPLATES),
    Row::new("hash-max-template-entries", Kind::Integer(0, i64::MAX), "0", "Fields above which a hash does not share their names; 0 = no limit.").harmless(NO_TEMPLATES),
    Row::new("hash-rdb-load-min-template-entries", Kind::Integer(0, i64::MAX), "0", "The same lower bound while a snapshot is loaded.").harmless(NO_TEMPLATES),
    Row::new("hash-rdb-load-max-template-entries", Kind::Integer(0, i64::MAX), "0", "The same upper bound while a snapshot is loaded.").harmless(NO_TEMPLATES),
    Row::new("hash-rdb-load-template-disassembly-threshold", Kind::Integer(0, i64::MAX), "0", "Loaded hashes that must have the same fields to share their names.").harmless(NO_TEMPLATES),
    Row::new(
        "key-memory-histograms",
        Kind::Bool,
        "no",
        "Histograms of the memory of keys in INFO.",
    )
    .later("INFO has no histograms of key sizes"),
    Row::new(
        "lazyexpire-nested-arbitrary-keys",
        Kind::Bool,
        "yes",
        "SCAN and RANDOMKEY delete expired keys inside transactions, too.",
    )
    .hidden()
    .later("expiry works the same inside and outside transactions"),
    Row::new("lookahead", Kind::Integer(1, INT), "16", "Pipelined commands that are parsed ahead.")
        .harmless("pipelined keys are fetched ahead without a setting"),
    Row::new("off-cpu-tracking", Kind::Bool, "yes", "The slow log has the CPU time of commands.")
        .harmless("the slow log has only the elapsed time"),
    Row::new("preload-file", Kind::Text, "", "A file that is loaded instead of the usual ones.")
        .immutable()
        .later("a server loads only its own files; use 'larder restore', or name the file by 'dir' and 'dbfilename'"),
    Row::new(
        "repl-compression-max-latency",
        Kind::Integer(0, i64::MAX),
        "100",
        "Milliseconds for which compressed replication data may wait.",
    )
    .hidden()
    .harmless("the replication stream is not compressed"),
    Row::new(
        "repl-rdb-channel",
        Kind::Bool,
        "yes",
        "The snapshot of a full sync has its own connection.",
    )
    .hidden()
    .harmless(ONE_CONNECTION),
    Row::new(
        "replica-full-sync-buffer-limit",
        Kind::Memory(0, LONG),
        "0",
        "Bytes of the stream that a replica buffers during a full sync.",
    )
    .harmless(ONE_CONNECTION),
    Row::new(
        "slowlog-entry-max-argc",
        Kind::Integer(2, INT),
        "32",
        "Arguments kept in an entry of the slow log.",
    )
    .later(SLOWLOG_ENTRY),
    Row::new(
        "slowlog-entry-max-string-len",
        Kind::Integer(1, i64::MAX),
        "128",
        "Bytes kept of each argument.",
    )
    .later(SLOWLOG_ENTRY),
    Row::new(
        "stream-idmp-duration",
        Kind::Integer(1, 86400),
        "100",
        "Seconds for which a stream remembers the idempotent IDs of XADD IDMP.",
    ),
    Row::new(
        "stream-idmp-maxsize",
        Kind::Integer(1, 10000),
        "100",
        "Idempotent IDs that a stream remembers for each producer.",
    ),
    Row::new(
        "tls-expected-peer-name",
        Kind::Text,
        "",
        "Names of which another server's certificate must have one.",
    )
    .later("the names in the certificates of other servers cannot be listed; use a CA that signs only your servers"),
    Row::new("tls-groups", Kind::Text, "", "Groups for the key exchange of TLS; empty = all.")
        .hidden()
        .later("the groups for the key exchange cannot be chosen"),
    Row::new(
        "vset-force-single-threaded-execution",
        Kind::Bool,
        "no",
        "Vector sets use no background threads.",
    )
    .harmless("there are no vector sets"),
];
