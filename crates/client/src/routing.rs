//! What the driver knows of Redis's commands: where their first key stands, which only read, and which must
//! not share a connection.

use crate::command::Command;

/// How a command may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// It changes nothing, so replicas can answer it and it can be repeated.
    pub(crate) read_only: bool,
    /// What it does to a connection that others share.
    pub(crate) manners: Manners,
}

/// What a command does to its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manners {
    /// Nothing.
    Shared,
    /// It may wait for long, and would hold up everybody behind it.
    Blocks,
    /// It waits for earlier writes of its connection to be replicated or synced, so it must use their connection.
    FollowsWrites,
    /// Nothing; in a cluster it goes to each slot by itself, and the replies are joined.
    Splits(Join),
    /// It changes how the connection works; the text names the way to do that.
    Refused(&'static str),
}

/// How the replies to the parts of a command become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Join {
    /// An element for each key, in the order of the keys.
    Elements,
    /// A sum.
    Sum,
    /// OK, if all parts were; the arguments are pairs of key and value.
    Pairs,
}

impl Route {
    pub(crate) const READ: Self = Self { read_only: true, manners: Manners::Shared };
    pub(crate) const WRITE: Self = Self { read_only: false, manners: Manners::Shared };
}

/// Commands that change nothing, sorted. All others are taken for writes.
const READ_ONLY: &[&str] = &[
    "BITCOUNT",
    "BITFIELD_RO",
    "BITPOS",
    "COMMAND",
    "DBSIZE",
    "DUMP",
    "ECHO",
    "EVALSHA_RO",
    "EVAL_RO",
    "EXISTS",
    "EXPIRETIME",
    "FCALL_RO",
    "GEODIST",
    "GEOHASH",
    "GEOPOS",
    "GEORADIUSBYMEMBER_RO",
    "GEORADIUS_RO",
    "GEOSEARCH",
    "GET",
    "GETBIT",
    "GETRANGE",
    "HEXISTS",
    "HEXPIRETIME",
    "HGET",
    "HGETALL",
    "HKEYS",
    "HLEN",
    "HMGET",
    "HPEXPIRETIME",
    "HPTTL",
    "HRANDFIELD",
    "HSCAN",
    "HSTRLEN",
    "HTTL",
    "HVALS",
    "INFO",
    "KEYS",
    "LCS",
    "LINDEX",
    "LLEN",
    "LOLWUT",
    "LPOS",
    "LRANGE",
    "MEMORY",
    "MGET",
    "OBJECT",
    "PEXPIRETIME",
    "PFCOUNT",
    "PING",
    "PTTL",
    "RANDOMKEY",
    "SCAN",
    "SCARD",
    "SDIFF",
    "SINTER",
    "SINTERCARD",
    "SISMEMBER",
    "SMEMBERS",
    "SMISMEMBER",
    "SORT_RO",
    "SRANDMEMBER",
    "SSCAN",
    "STRLEN",
    "SUBSTR",
    "SUNION",
    "TIME",
    "TTL",
    "TYPE",
    "XINFO",
    "XLEN",
    "XPENDING",
    "XRANGE",
    "XREAD",
    "XREVRANGE",
    "ZCARD",
    "ZCOUNT",
    "ZDIFF",
    "ZINTER",
    "ZINTERCARD",
    "ZLEXCOUNT",
    "ZMSCORE",
    "ZRANDMEMBER",
    "ZRANGE",
    "ZRANGEBYLEX",
    "ZRANGEBYSCORE",
    "ZRANK",
    "ZREVRANGE",
    "ZREVRANGEBYLEX",
    "ZREVRANGEBYSCORE",
    "ZREVRANK",
    "ZSCAN",
    "ZSCORE",
    "ZUNION",
];

/// Commands without any key.
const KEYLESS: &[&str] = &[
    "ACL",
    "AUTH",
    "BGREWRITEAOF",
    "BGSAVE",
    "CLIENT",
    "CLUSTER",
    "COMMAND",
    "CONFIG",
    "DBSIZE",
    "ECHO",
    "FAILOVER",
    "FLUSHALL",
    "FLUSHDB",
    "FUNCTION",
    "HELLO",
    "INFO",
    "KEYS",
    "LASTSAVE",
    "LATENCY",
    "LOLWUT",
    "MODULE",
    "PING",
    "PUBLISH",
    "PUBSUB",
    "RANDOMKEY",
    "REPLICAOF",
    "ROLE",
    "SAVE",
    "SCAN",
    "SCRIPT",
    "SHUTDOWN",
    "SLAVEOF",
    "SLOWLOG",
    "SWAPDB",
    "TIME",
    "WAIT",
    "WAITAOF",
];

/// The name in capitals; longer than any command's gives an empty one.
fn capitals(name: &str) -> ([u8; 24], usize) {
    let mut upper = [0; 24];
    let Some(place) = upper.get_mut(..name.len()) else { return (upper, 0) };
    place.copy_from_slice(name.as_bytes());
    place.make_ascii_uppercase();
    (upper, name.len())
}

pub(crate) fn route(command: &Command) -> Route {
    let (upper, len) = capitals(command.name());
    let name = upper.get(..len).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default();
    let blocks = |command: &Command| {
        command.arguments().skip(1).take(8).any(|arg| arg.eq_ignore_ascii_case(b"BLOCK"))
    };
    let manners = match name {
        "BLPOP" | "BRPOP" | "BRPOPLPUSH" | "BLMOVE" | "BLMPOP" | "BZPOPMIN" | "BZPOPMAX"
        | "BZMPOP" => Manners::Blocks,
        "WAIT" | "WAITAOF" => Manners::FollowsWrites,
        "XREAD" | "XREADGROUP" if blocks(command) => Manners::Blocks,
        "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" | "UNSUBSCRIBE" | "PUNSUBSCRIBE"
        | "SUNSUBSCRIBE" => {
            Manners::Refused("use Client::subscribe: a subscription has a connection of its own")
        }
        "MULTI" | "EXEC" | "DISCARD" | "WATCH" | "UNWATCH" => Manners::Refused(
            "use Client::transaction or Client::watch: other callers share this connection",
        ),
        "AUTH" | "HELLO" | "SELECT" | "RESET" | "QUIT" | "READONLY" | "READWRITE" | "ASKING" => {
            Manners::Refused("set it in Config: the driver repeats it on each new connection")
        }
        "MONITOR" | "SYNC" | "PSYNC" | "REPLCONF" => Manners::Refused(
            "the driver does not offer commands that turn a connection into a stream",
        ),
        "CLIENT" => client_manners(command),
        "MGET" => Manners::Splits(Join::Elements),
        "DEL" | "EXISTS" | "UNLINK" | "TOUCH" => Manners::Splits(Join::Sum),
        "MSET" => Manners::Splits(Join::Pairs),
        _ => Manners::Shared,
    };
    Route { read_only: READ_ONLY.binary_search(&name).is_ok(), manners }
}

fn client_manners(command: &Command) -> Manners {
    let changes = ["REPLY", "TRACKING", "CACHING", "NO-TOUCH"];
    let second = command.arguments().nth(1).unwrap_or_default();
    if changes.iter().any(|word| second.eq_ignore_ascii_case(word.as_bytes())) {
        return Manners::Refused(
            "it would change replies of others; the near cache does its own tracking",
        );
    }
    Manners::Shared
}

/// The first key of a command that did not name it, as Redis's own commands have it.
pub(crate) fn first_key(command: &Command) -> Option<&[u8]> {
    let (upper, len) = capitals(command.name());
    let name = upper.get(..len).and_then(|name| std::str::from_utf8(name).ok())?;
    if KEYLESS.contains(&name) {
        return None;
    }
    let at = match name {
        "BITOP" | "OBJECT" | "XINFO" | "XGROUP" | "MEMORY" | "DEBUG" | "ZDIFF" | "ZINTER"
        | "ZUNION" | "ZINTERCARD" | "SINTERCARD" | "LMPOP" | "ZMPOP" => 2,
        "EVAL" | "EVALSHA" | "EVAL_RO" | "EVALSHA_RO" | "FCALL" | "FCALL_RO" | "BLMPOP"
        | "BZMPOP" | "MIGRATE" => {
            let none = command.arguments().nth(2) == Some(b"0") && name != "MIGRATE";
            if none {
                return None;
            }
            3
        }
        "XREAD" | "XREADGROUP" => {
            let streams = |arg: &[u8]| arg.eq_ignore_ascii_case(b"STREAMS");
            command.arguments().position(streams)? + 1
        }
        _ => 1,
    };
    command.arguments().nth(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::cmd;

    #[test]
    fn first_keys_are_found() {
        assert!(READ_ONLY.is_sorted());
        let key = |command: Command| {
            first_key(&command).map(|key| String::from_utf8_lossy(key).into_owned())
        };
        assert_eq!(key(cmd("get").arg("k")).as_deref(), Some("k"));
        assert_eq!(key(cmd("EVAL").arg("return 1").arg(1_u64).arg("k")).as_deref(), Some("k"));
        assert_eq!(key(cmd("EVAL").arg("return 1").arg(0_u64).arg("x")), None);
        let read = cmd("XREAD").arg("COUNT").arg(1_u64).arg("STREAMS").arg("s").arg("0");
        assert_eq!(key(read).as_deref(), Some("s"));
        assert_eq!(key(cmd("PING")), None);
    }

    #[test]
    fn commands_that_disturb_others_are_known() {
        assert_eq!(route(&cmd("blpop").arg("a").arg(0_u64)).manners, Manners::Blocks);
        assert!(matches!(route(&cmd("multi")).manners, Manners::Refused(_)));
        assert!(matches!(
            route(&cmd("CLIENT").arg("reply").arg("off")).manners,
            Manners::Refused(_)
        ));
        assert_eq!(route(&cmd("CLIENT").arg("ID")), Route::WRITE);
        assert_eq!(route(&cmd("Get").arg("a")), Route::READ);
    }
}
