//! Rows: snapshots and the append-only file. They must never know files.

use super::{INT, Kind, LONG, Row};

const DBFILENAME: Kind = Kind::Name("dbfilename can't be a path, just a filename");
const APPENDFILENAME: Kind = Kind::Name("appendfilename can't be a path, just a filename");
const APPENDDIRNAME: Kind = Kind::Name("appenddirname can't be a path, just a dirname");

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "save",
        Kind::Save,
        "3600 1 300 100 60 10000",
        "Saves an RDB snapshot after so many seconds with at least so many changes, and at shutdown; empty = never.",
    ),
    Row::new("appendonly", Kind::Bool, "no", "Logs every write to the append-only file (AOF)."),
    Row::new(
        "appendfsync",
        Kind::Choice(&["everysec", "always", "no"]),
        "everysec",
        "How often the AOF is fsynced.",
    ),
    Row::new("appendfilename", APPENDFILENAME, "appendonly.aof", "Name of the append-only file.")
        .immutable(),
    Row::new(
        "appenddirname",
        APPENDDIRNAME,
        "appendonlydir",
        "Directory of the append-only files.",
    )
    .immutable(),
    Row::new("dbfilename", DBFILENAME, "dump.rdb", "Name of the RDB file.").protected(),
    Row::new(
        "rdbchecksum",
        Kind::Bool,
        "yes",
        "Writes a checksum into RDB files, and verifies it at a load.",
    )
    .immutable(),
    Row::new("rdbcompression", Kind::Bool, "yes", "Compresses strings in RDB files.")
        .synonyms(&[("lzf", "yes")]),
    Row::new(
        "rdb-field-ttl-format",
        Kind::Choice(&["auto", "redis", "valkey"]),
        "auto",
        "Format of hash field TTLs in RDB files and DUMP payloads: that of Redis 7.4 and later, or of Valkey 9. With auto, files and backups keep the format that the server found at its start, and all else uses that of Redis.",
    ),
    Row::new(
        "rdb-version-check",
        Kind::Choice(&["strict", "relaxed"]),
        "strict",
        "Whether snapshots of newer versions are read.",
    )
    .harmless("newer versions are refused by their number, as with strict"),
    Row::new("rdb-del-sync-files", Kind::Bool, "no", "Deletes snapshots made for replicas.")
        .harmless("a full sync leaves no file behind"),
    Row::new(
        "rdb-save-incremental-fsync",
        Kind::Bool,
        "yes",
        "Flushes an RDB file to the disk in steps while it is written.",
    ),
    Row::new(
        "rdb-key-save-delay",
        Kind::Integer(-2_147_483_648, INT),
        "0",
        "Microseconds of delay per saved key, for tests; -N = 1/N microseconds.",
    )
    .hidden(),
    Row::new(
        "key-load-delay",
        Kind::Integer(-2_147_483_648, INT),
        "0",
        "Microseconds of delay per loaded key, for tests; -N = 1/N microseconds.",
    )
    .hidden(),
    Row::new(
        "stop-writes-on-bgsave-error",
        Kind::Bool,
        "yes",
        "Refuses writes after a failed snapshot, if there are save points.",
    ),
    Row::new(
        "no-appendfsync-on-rewrite",
        Kind::Bool,
        "no",
        "Skips the AOF's fsync during a rewrite.",
    ),
    Row::new(
        "auto-aof-rewrite-percentage",
        Kind::Integer(0, INT),
        "100",
        "Growth of the AOF, in percent since the last rewrite, that starts another; 0 = never.",
    ),
    Row::new(
        "auto-aof-rewrite-min-size",
        Kind::Memory(0, LONG),
        "64mb",
        "Minimum size of the AOF for an automatic rewrite.",
    ),
    Row::new(
        "aof-rewrite-incremental-fsync",
        Kind::Bool,
        "yes",
        "Flushes an AOF rewrite to the disk in steps while it is written.",
    ),
    Row::new(
        "aof-load-truncated",
        Kind::Bool,
        "yes",
        "Loads an AOF with an incomplete tail, instead of refusing to start.",
    ),
    Row::new(
        "aof-use-rdb-preamble",
        Kind::Bool,
        "yes",
        "Writes the AOF's base file in RDB format.",
    ),
    Row::new("aof-timestamp-enabled", Kind::Bool, "no", "Adds timestamps to the AOF."),
    Row::new(
        "aof-checksum-enabled",
        Kind::Bool,
        "yes",
        "Adds checksums and the replication offset to the AOF, as annotations that Redis 7 skips.",
    )
    .immutable()
    .internal(),
    Row::new(
        "aof-rely-on-replicas",
        Kind::Bool,
        "no",
        "With appendfsync everysec, replies do not wait for a slow fsync or a stalled disk while a replica is in sync.",
    ),
    Row::new("aof-disable-auto-gc", Kind::Bool, "no", "Keeps the old AOF files after a rewrite."),
];
