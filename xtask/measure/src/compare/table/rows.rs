//! The rows of the broad table. `template` explains how their requests are written.

use crate::compare::load::SCRIPT;

/// The limit of a full cache.
pub const MAXMEMORY_MB: u64 = 100;

/// One kind of work.
pub struct Row {
    pub name: &'static str,
    pub setting: Setting,
    pub traffic: Traffic,
    pub keys: u64,
    /// Sent once for each key, before the measurement.
    pub fill: &'static str,
    /// Sent for random keys. `DIGEST` stands for that of the script.
    pub request: &'static str,
    pub script: Option<&'static str>,
    /// Requests in a pipeline.
    pub depth: usize,
    pub connections: usize,
}

/// How the servers run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// With the default options.
    Plain,
    /// With all keyspace events on.
    Events,
    /// With the default options, and clients that use TLS.
    Tls,
    /// At `maxmemory`, with this policy.
    Full(&'static str),
    /// At `maxmemory`, in cluster mode, with a replica and a limited user.
    Deployed,
}

impl Setting {
    /// Whether the servers evict.
    pub fn is_full(self) -> bool {
        matches!(self, Setting::Full(_) | Setting::Deployed)
    }
}

/// What the generator does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// It repeats the request.
    Repeat,
    /// The same, while ten subscribers listen.
    Publish,
    /// It follows the cursors of SCAN.
    Scan,
    /// It reads keys in a Zipf distribution, and fills those that are missing.
    CacheAside,
    /// Nothing: the servers load a file with the data.
    Load,
}

const fn row(name: &'static str, keys: u64, fill: &'static str, request: &'static str) -> Row {
    let (setting, traffic) = (Setting::Plain, Traffic::Repeat);
    Row { name, setting, traffic, keys, fill, request, script: None, depth: 16, connections: 50 }
}

const fn unpipelined(row: Row) -> Row {
    Row { depth: 1, ..row }
}

/// With fewer connections, the generator's own encryption would leave the servers idle.
const fn over_tls(row: Row) -> Row {
    Row { setting: Setting::Tls, connections: 200, ..row }
}

const fn full(name: &'static str, policy: &'static str) -> Row {
    Row { setting: Setting::Full(policy), ..row(name, 400_000, SET_300, SET_300) }
}

/// One request at a time in a full cache. Reads must name keys of the lower half, which every server keeps.
const fn in_full(name: &'static str, keys: u64, fill: &'static str, request: &'static str) -> Row {
    Row { setting: Setting::Full("allkeys-lru"), ..unpipelined(row(name, keys, fill, request)) }
}

const fn script(name: &'static str, source: &'static str) -> Row {
    Row { script: Some(source), ..row(name, 100_000, "", "EVALSHA DIGEST 1 key:{k}") }
}

const fn intersection(name: &'static str, fill: &'static str) -> Row {
    row(name, 1000, fill, "SINTER key:{k} key:{r}")
}

const fn load(name: &'static str, fill: &'static str) -> Row {
    Row { traffic: Traffic::Load, ..row(name, 400_000, fill, "") }
}

const GET: &str = "GET key:{k}";
const SET_100: &str = "SET key:{k} =100";
const SET_300: &str = "SET key:{k} =300 EX 3600";
const SET_1K: &str = "SET key:{k} =1000";
const SET_10K: &str = "SET key:{k} =10000";
const SET_20K: &str = "SET key:{k} =20000";
const SET_50K: &str = "SET key:{k} =50000";
const SET_120K: &str = "SET key:{k} =120000";
const SET_100K: &str = "SET key:{k} =100000";
const SET_1M: &str = "SET key:{k} =1000000";
const SUM: &str = "local t = {} for i = 1, 1000 do t[i] = i end local s = 0 for i = 1, #t do s = s + t[i] end return s";

const WORDS: &str = "local text, n = string.rep('name=value; id=4711, path /a/b.html ', 20), 0 \
    for word in text:gmatch('%a+') do n = n + 1 end \
    for key, value in text:gmatch('(%w+)=(%w+)') do n = n + 1 end \
    return n + #text:gsub('%s+', '_')";
const FIELDS: &str = "local n = 0 for i = 1, 50 do \
    local kind, id = KEYS[1]:match('^(.-):(%d+)$') \
    n = n + #id + KEYS[1]:find('%d') + #KEYS[1]:match('^%s*(.-)%s*$') end return n";

/// All rows. The product is not tuned for the last four.
pub const ROWS: &[Row] = &[
    full("SET into a full cache, `allkeys-lru`", "allkeys-lru"),
    full("SET into a full cache, `allkeys-lfu`", "allkeys-lfu"),
    full("SET into a full cache, `volatile-lru`", "volatile-lru"),
    full("SET into a full cache, `allkeys-adaptive`", "allkeys-adaptive"),
    Row {
        setting: Setting::Deployed,
        traffic: Traffic::CacheAside,
        ..row("As deployed", 400_000, "SET app:{k} =300 EX 3600", "GET app:{k}")
    },
    unpipelined(row("GET of 100 B alone", 500_000, SET_100, GET)),
    unpipelined(row("SET of 100 B alone", 500_000, SET_100, SET_100)),
    row("GET of 100 B", 500_000, SET_100, GET),
    row("SET of 100 B", 500_000, SET_100, SET_100),
    row("GET of 1 KB", 100_000, SET_1K, GET),
    row("SET of 1 KB", 100_000, SET_1K, SET_1K),
    unpipelined(row("GET of 10 KB", 10_000, SET_10K, GET)),
    unpipelined(row("SET of 10 KB", 10_000, SET_10K, SET_10K)),
    unpipelined(row("GET of 100 KB", 1000, SET_100K, GET)),
    unpipelined(row("SET of 100 KB", 1000, SET_100K, SET_100K)),
    Row { connections: 8, ..unpipelined(row("GET of 1 MB", 100, SET_1M, GET)) },
    Row { connections: 8, ..unpipelined(row("SET of 1 MB", 100, SET_1M, SET_1M)) },
    row("MGET of 10", 500_000, SET_100, "MGET [ 10 key:{r} ]"),
    in_full("MGET of 50 in a full cache", 400_000, SET_300, "MGET [ 50 key:0000{200000} ]"),
    in_full("MGET of 500 in a full cache", 400_000, SET_300, "MGET [ 500 key:0000{200000} ]"),
    in_full(
        "MGET of 10 times 20 KB in a full cache",
        6000,
        SET_20K,
        "MGET [ 10 key:000000{2500} ]",
    ),
    in_full(
        "MGET of 10 times 120 KB in a full cache",
        1000,
        SET_120K,
        "MGET [ 10 key:0000000{400} ]",
    ),
    unpipelined(row("DEL of 100 absent keys", 500_000, SET_100, "DEL [ 100 non:{r} ]")),
    unpipelined(row(
        "MSET and DEL of 100 keys",
        500_000,
        SET_100,
        "MSET [ 100 new:{k}:{i} =100 ] ; DEL [ 100 new:{k}:{i} ]",
    )),
    in_full("GET of 20 KB in a full cache", 6000, SET_20K, "GET key:000000{2500}"),
    in_full("SET of 20 KB in a full cache", 6000, SET_20K, SET_20K),
    in_full("GET of 50 KB in a full cache", 2400, SET_50K, "GET key:0000000{1000}"),
    in_full("SET of 50 KB in a full cache", 2400, SET_50K, SET_50K),
    in_full("GET of 120 KB in a full cache", 1000, SET_120K, "GET key:0000000{400}"),
    in_full("SET of 120 KB in a full cache", 1000, SET_120K, SET_120K),
    Row { setting: Setting::Events, ..row("SET with keyspace events", 500_000, SET_100, SET_100) },
    row("HGETALL of 20 fields", 50_000, "HSET key:{k} [ 20 field{i} =20 ]", "HGETALL key:{k}"),
    row("SMEMBERS of 200", 2000, "SADD key:{k} [ 200 member:{i} ]", "SMEMBERS key:{k}"),
    row("LRANGE of 100", 5000, "RPUSH key:{k} [ 100 =20 ]", "LRANGE key:{k} 0 -1"),
    row(
        "ZRANGE of 100 with scores",
        5000,
        "ZADD key:{k} [ 100 1{100000} member:{i} ]",
        "ZRANGE key:{k} 0 -1 WITHSCORES",
    ),
    row("HSET in a hash of 500,000", 500_000, "HSET big f{k} =20", "HSET big f{k} =20"),
    row("ZADD in a sorted set of 200,000", 200_000, "ZADD big 1{r} m{k}", "ZADD big 1{r} m{k}"),
    row(
        "LPUSH and RPOP in a list of 200,000",
        200_000,
        "LPUSH big =50",
        "LPUSH big =50 ; RPOP big",
    ),
    Row { traffic: Traffic::Scan, ..unpipelined(row("SCAN with COUNT 100", 500_000, SET_100, "")) },
    Row {
        traffic: Traffic::Publish,
        ..row("PUBLISH of 100 B to 10 subscribers", 1, "", "PUBLISH news =100")
    },
    script("Script: a rate limiter of three calls", SCRIPT),
    unpipelined(script("Script: fill and sum a table of 1,000", SUM)),
    unpipelined(script("Script: patterns that split a text", WORDS)),
    unpipelined(script("Script: patterns that parse a key", FIELDS)),
    load("Loading hashes of 10 fields, per key", "HSET key:{k} [ 10 field{i} v{100000000} ]"),
    load("Loading sorted sets of 10, per key", "ZADD key:{k} [ 10 1{100000} member:{i} ]"),
    row(
        "MULTI, INCR, EXPIRE and EXEC",
        200_000,
        "",
        "MULTI ; INCR key:{k} ; EXPIRE key:{k} 600 ; EXEC",
    ),
    row("XADD with MAXLEN ~ 1000", 100, "", "XADD key:{k} MAXLEN ~ 1000 * user {100000} page =30"),
    row(
        "SISMEMBER in sets of 1,000",
        1000,
        "SADD key:{k} [ 1000 m{10000} ]",
        "SISMEMBER key:{k} m{10000}",
    ),
    row("SET NX PX and DEL of a lock", 100_000, "", "SET key:{k} =32 NX PX 30000 ; DEL key:{k}"),
    row(
        "HINCRBY in hashes of 50 fields",
        20_000,
        "HSET key:{k} [ 50 f{50} 1 ]",
        "HINCRBY key:{k} f{50} 1",
    ),
];

/// The rows that run only when `--rows` names them.
pub const FURTHER_ROWS: &[Row] = &[
    over_tls(unpipelined(row("TLS: GET of 1 KB alone", 100_000, SET_1K, GET))),
    over_tls(unpipelined(row("TLS: SET of 1 KB alone", 100_000, SET_1K, SET_1K))),
    over_tls(row("TLS: GET of 1 KB", 100_000, SET_1K, GET)),
    over_tls(row("TLS: SET of 1 KB", 100_000, SET_1K, SET_1K)),
    intersection("SINTER of 100 members", "SADD key:{k} [ 100 member:{1000} ]"),
    intersection("SINTER of 300 members", "SADD key:{k} [ 300 member:{1000} ]"),
    intersection("SINTER of 300 integers", "SADD key:{k} [ 300 1{1000} ]"),
    intersection("SINTER of 800 integers", "SADD key:{k} [ 800 1{10000} ]"),
];
