//! The data that requests work on, and the requests that cannot be derived from a command's usage. `template` explains the notation.

/// Data of one kind. If it fills `$A`, it is built a second time for `$B`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Fixture {
    /// The group of COMMAND DOCS that tries it first, or another name.
    pub name: &'static str,
    pub before: &'static str,
    /// Sent for each element.
    pub each: &'static str,
    pub after: &'static str,
}

impl Fixture {
    pub fn is_one_key(&self) -> bool {
        self.before.contains("$A") || self.each.contains("$A")
    }

    /// Whether it has a large form.
    pub fn grows(&self) -> bool {
        !self.each.is_empty()
            || ["$VALUE", "$BYTES", "$TEXT"].iter().any(|it| self.before.contains(it))
    }
}

const fn once(name: &'static str, before: &'static str) -> Fixture {
    Fixture { name, before, each: "", after: "" }
}

const fn each(name: &'static str, each: &'static str) -> Fixture {
    Fixture { name, before: "", each, after: "" }
}

/// In the order in which they are tried.
pub const FIXTURES: &[Fixture] = &[
    each("hash", "HSET $A $M $S"),
    once("string", "SET $A $VALUE"),
    once("number", "SET $A 10"),
    each("list", "RPUSH $A $M"),
    each("set", "SADD $A $M"),
    each("sorted-set", "ZADD $A $S $M"),
    each("geo", "GEOADD $A $LON $LAT $M"),
    each("hyperloglog", "PFADD $A $M"),
    each("bf", "BF.ADD $A $M"),
    Fixture {
        after: "XGROUP CREATE $A group 0 ; XREADGROUP GROUP group consumer COUNT $HALF STREAMS $A >",
        ..each("stream", "XADD $A $I field $M")
    },
    Fixture {
        before: r#"JSON.SET $A $ {"n":1,"s":"x","b":true,"o":{"f":1},"a":[]}"#,
        ..each("json", r#"JSON.ARRAPPEND $A $.a {"id":$S}"#)
    },
    once("none", ""),
    each("numbers", "RPUSH $A $S"),
    each("integer-set", "SADD $A $S"),
    once("zeros", "SETRANGE $A $BYTES x"),
    once("text", "SET $A $TEXT"),
    once("50mb", "SETRANGE $A 49999999 x"),
    each("keys", "SET $M $S"),
    Fixture {
        before: "FT._CREATEIFNX index PREFIX 1 member: SCHEMA n NUMERIC tag TAG",
        ..each("search", "HSET $M n $S tag $LON")
    },
];

/// Values of placeholders.
pub const SCRIPT: &str = "return redis.call('GET', KEYS[1])";
pub const LIBRARY: &str = "#!lua name=library\nredis.register_function{function_name = 'read', flags = {'no-writes'}, \
                           callback = function(keys) return redis.call('GET', keys[1]) end}";

/// Reasons why commands are not run, each with the commands' names.
#[rustfmt::skip]
pub const NOT_RUN: &[(&str, &str)] = &[
    ("ends the server or the connection", "shutdown quit"),
    ("needs the link of another node", "client|subscribers"),
    ("turns the connection into a stream", "monitor psync sync region|link cluster|syncslots client|forwarding client|proxy"),
    ("starts a background job; see `measure saving`", "bgsave bgrewriteaof"),
    ("does different work on each server", "debug lolwut pfselftest memory|malloc-stats memory|purge"),
    ("changes the node's role, slots or settings",
     "failover replicaof slaveof sentinel|failover region|configure client|import-guard settings|change settings|restore \
      cluster|addslots cluster|addslotsrange cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslots \
      cluster|forget cluster|keepers cluster|meet cluster|migrateslots cluster|no-loss cluster|replicate cluster|reset \
      cluster|set-config-epoch cluster|setslot"),
];

const TYPES: &str = "string hash list set sorted-set stream";

/// The name of a case, its fixtures, and its request. A name without a variant replaces the command's derived requests.
#[rustfmt::skip]
pub const LINES: &[(&str, &str, &str)] = &[
    ("acl|deluser", "none", "ACL SETUSER other ; ACL DELUSER other"),
    ("acl|setuser", "none", "ACL SETUSER other reset on ~other:* +get"),
    ("auth", "none", "AUTH default any"),
    ("bitfield", "string", "BITFIELD $A INCRBY u8 $S 1 GET u16 0"),
    ("bitfield_ro", "string", "BITFIELD_RO $A GET u8 $S"),
    ("bitpos", "zeros", "BITPOS $A 1"),
    ("client|caching", "none", "CLIENT TRACKING ON OPTIN ; CLIENT CACHING YES"),
    ("client|kill", "none", "CLIENT KILL ID 999999999"),
    ("client|list", "none", "CLIENT LIST"),
    ("client|pause", "none", "CLIENT PAUSE 0 WRITE ; CLIENT UNPAUSE"),
    ("config|set", "none", "CONFIG SET slowlog-max-len 128"),
    ("copy", TYPES, "COPY $A $D REPLACE"),
    ("del", TYPES, "DEL $A"),
    ("discard", "none", "MULTI ; DISCARD"),
    ("dump", TYPES, "DUMP $A"),
    ("eval", "string", "EVAL $SCRIPT 1 $A"),
    ("eval calls", "hash", r#"EVAL "for i = 1, $MANY do redis.call('HGET', KEYS[1], i) end" 1 $A"#),
    ("eval loop", "text", r#"EVAL "local sum = 0 for i = 1, 20 * $N do sum = sum + i % 7 end return sum" 1 $A"#),
    ("eval gsub", "text", r#"EVAL "return #ARGV[1]:rep(9):gsub('%s+', '_'):gsub('(%a)(%a*)', '%2%1')" 1 $A $TEXT"#),
    ("eval gmatch", "text", r#"EVAL "local n = 0 for word in ARGV[1]:rep(9):gmatch('%a+') do n = n + 1 end return n" 1 $A $TEXT"#),
    ("eval match", "text", r#"EVAL "for i = 1, $MANY do ARGV[1]:match('^(%w+):(%d+):(.-)$') ARGV[1]:find('%d+') end" 1 $A user:1234:profile"#),
    ("eval_ro", "string", "EVAL_RO $SCRIPT 1 $A"),
    ("evalsha", "string", "EVALSHA $SHA 1 $A"),
    ("evalsha_ro", "string", "EVALSHA_RO $SHA 1 $A"),
    ("exec", "text", "MULTI ; [ $MANY INCR $D ; ] EXEC"),
    ("fcall", "string", "FCALL read 1 $A"),
    ("fcall_ro", "string", "FCALL_RO read 1 $A"),
    ("ft.aggregate", "search", "FT.AGGREGATE index * GROUPBY 1 @tag REDUCE SUM 1 @n TIMEOUT 0"),
    ("ft.alter", "none", "FT.CREATE other SCHEMA n NUMERIC ; FT.ALTER other SCHEMA ADD t TAG ; FT.DROPINDEX other"),
    ("ft.create", "none", "FT.CREATE other SCHEMA n NUMERIC ; FT.DROPINDEX other"),
    ("ft.search", "search", "FT.SEARCH index '@n:[0 $HALF]' SORTBY n TIMEOUT 0"),
    ("ft.tagvals", "search", "FT.TAGVALS index tag"),
    ("function|delete", "none", "FUNCTION DELETE library ; FUNCTION LOAD $LIBRARY"),
    ("function|load", "none", "FUNCTION LOAD REPLACE $LIBRARY"),
    ("function|restore", "none", "FUNCTION RESTORE $FUNCTIONS REPLACE"),
    ("geosearch", "geo", "GEOSEARCH $A FROMLONLAT 13.5 52.5 BYRADIUS 30 KM ASC WITHDIST"),
    ("geosearchstore", "geo", "GEOSEARCHSTORE $D $A FROMLONLAT 13.5 52.5 BYBOX 50 50 KM"),
    ("info all", "none", "INFO ALL"),
    ("info one section", "none", "INFO replication"),
    ("lcs", "text", "LCS $A $B"),
    ("mget many", "keys", "MGET [ $MANY $M ]"),
    ("migrate", "hash", "MIGRATE 127.0.0.1 $SINK $A 0 60000 COPY REPLACE"),
    ("mset many", "keys", "MSET [ $MANY $X $S ]"),
    ("multi", "none", "MULTI ; EXEC"),
    ("pfcount one key", "hyperloglog", "PFCOUNT $A"),
    ("replconf", "none", "REPLCONF capa eof"),
    ("restore", TYPES, "RESTORE $D 0 $DUMP REPLACE"),
    ("restore-asking", "hash", "RESTORE-ASKING $D 0 $DUMP REPLACE"),
    ("script|debug", "none", "SCRIPT DEBUG NO"),
    ("sinter integers", "integer-set", "SINTER $A $B"),
    ("sort", "numbers", "SORT $A"),
    ("sort_ro", "set", "SORT_RO $A ALPHA LIMIT 0 10"),
    ("swapdb", "none", "SWAPDB 2 3"),
    ("wait", "none", "WAIT 0 1"),
    ("waitaof", "none", "WAITAOF 0 0 1"),
    ("xadd", "stream", "XADD $A * field $M"),
    ("xcfgset", "stream", "XCFGSET $A IDMP-MAXSIZE 100"),
    ("xread", "stream", "XREAD STREAMS $A $HALF"),
    ("xreadgroup", "stream", "XREADGROUP GROUP group consumer COUNT $HALF STREAMS $A >"),
    ("xtrim", "stream", "XTRIM $A MAXLEN $HALF"),
    ("zrange", "sorted-set", "ZRANGE $A 0 $HALF"),
    ("zrange scores", "sorted-set", "ZRANGE $A 0 $HALF WITHSCORES"),
    ("zrangestore", "sorted-set", "ZRANGESTORE $D $A 0 $HALF"),
];

/// The heavy requests among the scenes: the name, the fixture, whether it changes `$A`, and the request.
#[rustfmt::skip]
pub const SCENES: &[(&str, &str, bool, &str)] = &[
    ("keys", "keys", false, "KEYS *:*999"),
    ("hgetall", "hash", false, "HGETALL $A"),
    ("zunionstore", "sorted-set", false, "ZUNIONSTORE $D 2 $A $B"),
    ("zremrangebyscore", "sorted-set", true, "ZREMRANGEBYSCORE $A 0 $HALF"),
    ("get", "50mb", false, "GET $A"),
    ("multi", "none", false, "MULTI ; [ 50000 RPUSH $D $M ; ] EXEC"),
    ("script", "none", false, "EVAL 'local sum = 0 for i = 1, 2e7 do sum = sum + i % 7 end' 1 $A"),
];
