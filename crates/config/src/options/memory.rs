//! Rows: memory limits, eviction, expiry, freeing, sizes of the compact encodings. They must never know the
//! keyspace that obeys them.

use super::super::values::EvictionPolicy;
use super::{INT, Kind, LONG, MEBI, Row};

const LAZY: &str =
    "large values are freed in the background anyway, unless thousands already wait for that";

pub(super) static ROWS: &[Row] = &[
    Row::new(
        "cache-follow-bound",
        Kind::Integer(100, 3_600_000),
        "10000",
        "Milliseconds for which an entry with a pg/ tag stays fresh after its load, or after `larder follow` last confirmed it. No such entry is served for longer after the commit that outdates it.",
    ),
    Row::new("cache-tags", Kind::Bool, "yes", "Indexes the tags of cache entries for CACHE.INVALIDATE TAGS.")
        .harmless("tags are always on"),
    Row::new(
        "maxmemory",
        Kind::MemoryOrShare,
        "0",
        "Memory limit at which maxmemory-policy applies; 0 = no limit. A percentage refers to the container's limit, or else the machine's memory, and is converted to bytes when it is set.",
    ),
    Row::new(
        "maxmemory-policy",
        Kind::Choice(EvictionPolicy::NAMES),
        "noeviction",
        "Which keys are evicted at maxmemory. The allkeys policies choose among all keys, the volatile ones among the keys with a TTL, and noeviction refuses writes instead. The first to go are the keys with the fewest hits for their size (adaptive), the least recently used (lru), the least often used (lfu), those that expire next (ttl), or any (random).",
    )
    .synonyms(&[("allkeys-s3fifo", "allkeys-adaptive"), ("volatile-s3fifo", "volatile-adaptive")]),
    Row::new(
        "key-groups",
        Kind::KeyGroups,
        "",
        "Groups of keys, one on each line. Those with `keep` are never evicted, or with `keep=N%` only above that share of maxmemory. The strings of those that end in `evict` need no TTL to be evicted. CONFIG SET replaces all lines.",
    ),
    Row::new(
        "keep-sessions-and-jobs",
        Kind::Bool,
        "yes",
        "Under volatile-adaptive, keeps the keys of well-known session stores and job queues. Sessions and results may take half of maxmemory.",
    ),
    Row::new(
        "key-history",
        Kind::Bool,
        "yes",
        "Records why keys were removed and why reads miss, in 0.2 % of maxmemory and at least 1 MiB.",
    ),
    Row::new(
        "maxmemory-samples",
        Kind::Integer(1, INT),
        "5",
        "Keys sampled for each eviction, 64 at most.",
    ),
    Row::new(
        "maxmemory-eviction-tenacity",
        Kind::Integer(0, 100),
        "10",
        "How long eviction may hold up commands: 0 = shortest, 100 = as long as needed.",
    ),
    Row::new(
        "maxmemory-clients",
        Kind::MemoryOrPercent,
        "0",
        "Memory of all clients together above which clients are disconnected, in bytes or as a percentage of maxmemory; 0 = no limit.",
    ),
    Row::new(
        "memory-headroom",
        Kind::MemoryOrPercent,
        "43%",
        "Memory that the process may use above maxmemory, in bytes or as a percentage of it. It bounds client buffers, snapshots and lagging replicas together. The default suits maxmemory 70%; 0 = no limit, and client buffers evict keys.",
    ),
    Row::new(
        "snapshot-memory-limit",
        Kind::MemoryOrPercent,
        "15%",
        "Maximum extra memory for saves, AOF rewrites, full syncs and slot moves. Near it, writes wait. A percentage means that share of maxmemory plus 30 MB, and no limit without maxmemory. The minimum is 16mb; 0 = no limit.",
    ),
    Row::new("lfu-log-factor", Kind::Integer(0, INT), "10", "The higher this is, the more accesses it takes to raise a key's LFU counter."),
    Row::new(
        "lfu-decay-time",
        Kind::Integer(0, INT),
        "1",
        "Idle minutes after which a key's LFU counter drops by one; 0 = never.",
    ),
    Row::new(
        "active-expire-effort",
        Kind::Integer(1, 10),
        "1",
        "Effort spent on finding expired keys.",
    )
    .harmless(
        "all expired keys are found without sampling",
    ),
    Row::new(
        "lazyfree-lazy-eviction",
        Kind::Bool,
        "yes",
        "Propagates evictions as UNLINK instead of DEL. It does not change how Larder itself frees values.",
    ),
    Row::new("lazyfree-lazy-expire", Kind::Bool, "yes", "Propagates expirations as UNLINK instead of DEL."),
    Row::new(
        "lazyfree-lazy-server-del",
        Kind::Bool,
        "yes",
        "Propagates implicit deletions, such as by SPOP or RESTORE, as UNLINK instead of DEL.",
    ),
    Row::new("lazyfree-lazy-user-del", Kind::Bool, "yes", "DEL frees as UNLINK does.")
        .harmless(LAZY),
    Row::new(
        "lazyfree-lazy-user-flush",
        Kind::Bool,
        "yes",
        "FLUSHALL and FLUSHDB free in the background unless told otherwise.",
    )
    .harmless(LAZY),
    Row::new(
        "hash-max-listpack-entries",
        Kind::Integer(0, i64::MAX),
        "512",
        "Maximum number of fields in a listpack-encoded hash.",
    )
    .alias("hash-max-ziplist-entries"),
    Row::new(
        "hash-max-listpack-value",
        Kind::Memory(0, LONG),
        "64",
        "Maximum length of a field or value in a listpack-encoded hash.",
    )
    .alias("hash-max-ziplist-value"),
    Row::new(
        "list-max-listpack-size",
        Kind::Integer(-2_147_483_648, INT),
        "-2",
        "Size of a list's node: entries, or -1 to -5 for 4 kB to 64 kB.",
    )
    .alias("list-max-ziplist-size"),
    Row::new(
        "list-compress-depth",
        Kind::Integer(0, INT),
        "0",
        "Nodes at both ends of a list that stay uncompressed; 0 = no compression.",
    )
    .harmless("lists are not compressed"),
    Row::new(
        "set-max-intset-entries",
        Kind::Integer(0, i64::MAX),
        "512",
        "Maximum number of members in an intset-encoded set.",
    ),
    Row::new(
        "set-max-listpack-entries",
        Kind::Integer(0, i64::MAX),
        "128",
        "Maximum number of members in a listpack-encoded set.",
    ),
    Row::new(
        "set-max-listpack-value",
        Kind::Integer(0, i64::MAX),
        "64",
        "Maximum length of a member in a listpack-encoded set.",
    ),
    Row::new(
        "zset-max-listpack-entries",
        Kind::Integer(0, i64::MAX),
        "128",
        "Maximum number of members in a listpack-encoded sorted set.",
    )
    .alias("zset-max-ziplist-entries"),
    Row::new(
        "zset-max-listpack-value",
        Kind::Memory(0, LONG),
        "64",
        "Maximum length of a member in a listpack-encoded sorted set.",
    )
    .alias("zset-max-ziplist-value"),
    Row::new(
        "hll-sparse-max-bytes",
        Kind::Memory(0, LONG),
        "3000",
        "Bytes above which a HyperLogLog becomes dense.",
    ),
    Row::new(
        "stream-node-max-bytes",
        Kind::Memory(0, LONG),
        "4096",
        "Maximum size of one node of a stream; 0 = no limit.",
    ),
    Row::new(
        "stream-node-max-entries",
        Kind::Integer(0, i64::MAX),
        "100",
        "Maximum entries in one node of a stream; 0 = no limit.",
    ),
    Row::new("activerehashing", Kind::Bool, "yes", "Spends idle time on growing tables.")
        .harmless("tables grow step by step with each write"),
    Row::new(
        "value-compression",
        Kind::Choice(&["no", "zstd", "lz4"]),
        "no",
        "Compresses strings of up to 60 KiB in memory.",
    ),
    Row::new(
        "value-compression-min-size",
        Kind::Memory(64, 60 << 10),
        "128",
        "Shorter strings are not compressed.",
    )
    .harmless("strings are compressed from 128 bytes on"),
    Row::new("storage-provider", Kind::StorageProvider, "none", "Moves cold values to files in this folder when memory is nearly full. The files do not outlive a restart.").immutable(),
Row::new("maxstorage", Kind::Memory(0, i64::MAX.unsigned_abs()), "0", "Maximum size of the storage tier's files; 0 = the available disk space, less room for snapshots and the AOF."),
Row::new("storage-spill-all", Kind::Bool, "no", "Moves every value to the storage tier at once, for tests.").hidden().internal(),
Row::new(
        "activedefrag",
        Kind::Bool,
        "yes",
        "Defragments memory in the background, and returns it to the system.",
    ),
    Row::new(
        "active-defrag-ignore-bytes",
        Kind::Memory(1, LONG),
        "16mb",
        "Defragmentation starts only above this many wasted bytes.",
    ),
    Row::new(
        "active-defrag-threshold-lower",
        Kind::Integer(0, 1000),
        "10",
        "Defragmentation starts only above this percentage of waste.",
    ),
    Row::new(
        "active-defrag-threshold-upper",
        Kind::Integer(0, 1000),
        "100",
        "Percentage of waste at which defragmentation uses active-defrag-cycle-max.",
    ),
    Row::new(
        "active-defrag-cycle-min",
        Kind::Integer(1, 99),
        "1",
        "Minimum percentage of a core for defragmentation.",
    ),
    Row::new(
        "active-defrag-cycle-max",
        Kind::Integer(1, 99),
        "25",
        "Maximum percentage of a core for defragmentation.",
    ),
    Row::new(
        "active-defrag-cycle-us",
        Kind::Integer(0, 100_000),
        "500",
        "Microseconds of defragmentation between two pauses.",
    ),
    Row::new(
        "active-defrag-max-scan-fields",
        Kind::Integer(1, i64::MAX),
        "1000",
        "Elements above which a value is defragmented in steps.",
    )
    .harmless("large values are always defragmented in steps"),
    Row::new(
        "jemalloc-bg-thread",
        Kind::Bool,
        "yes",
        "The allocator gives memory back from a thread of its own.",
    )
    .harmless("the allocator is set up when the program is built"),
    Row::new(
        "client-query-buffer-limit",
        Kind::Memory(MEBI, LONG),
        "1gb",
        "Maximum unprocessed input of one client.",
    ),
    Row::new(
        "proto-max-bulk-len",
        Kind::Memory(MEBI, LONG),
        "512mb",
        "Maximum size of an argument or a string. Values above 2 GB count as 2 GB.",
    ),
    Row::new(
        "client-output-buffer-limit",
        Kind::OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "A client of this class is disconnected when its pending output reaches the first size, or stays above the second for so many seconds; 0 = no limit. With maxmemory and the default values for replicas, free disk space limits their lag instead.",
    ),
];
