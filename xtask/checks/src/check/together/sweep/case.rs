//! A case: a request with placeholders, the data that its keys hold beforehand, and how strictly its reply is compared.

/// The words of a command.
pub type Words = Vec<Vec<u8>>;

/// A port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Usual,
    Forwarding,
    Memcached,
    Reader,
    Sentinel,
}

impl Port {
    pub const ALL: [Port; 5] =
        [Port::Usual, Port::Forwarding, Port::Memcached, Port::Reader, Port::Sentinel];

    pub fn name(self) -> &'static str {
        match self {
            Port::Usual => "usual",
            Port::Forwarding => "forwarding",
            Port::Memcached => "memcached",
            Port::Reader => "reader",
            Port::Sentinel => "sentinel",
        }
    }
}

/// The users. The second one may use all keys of the sweep, but takes the paths that check rights.
pub const USERS: [&str; 2] = ["default", "limited"];
/// The password of both users.
pub const PASSWORD: &str = "example";

/// What a client sends. `$K0`, `$K1` and so on stand for keys; `play` lists the other placeholders.
#[derive(Clone)]
pub enum Request {
    /// Commands on one connection.
    Resp(Vec<Words>),
    /// A request of memcached's text or meta protocol.
    Text(String),
    /// A request of memcached's binary protocol.
    Binary { opcode: u8, extras: Vec<u8>, key: &'static str, value: &'static str },
}

/// How a reply is compared with that of a lone server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// It is the same.
    Exact,
    /// It has the same elements in any order.
    Unordered,
    /// It describes the node or is random, so only its error code is compared, if it has one.
    Success,
    /// Any reply is right, but some role must accept the command.
    InCluster,
    /// Any reply is right, because the command needs a state that the sweep does not control.
    Answered,
    /// Any reply is right. The command can end the node's role, and its reply can be the start of a stream.
    Disrupts,
}

/// The commands that fill the key `$K0`. The word `1` is a field, a member, an entry ID, a group and a consumer in all of
/// them, so it is a meaningful value for nearly every argument.
pub type Fixture = &'static [&'static str];

pub const STRING: Fixture = &["SET $K0 1"];
pub const MISSING: Fixture = &[];

/// The fixtures, each with the group of COMMAND DOCS that tries it first.
pub const FIXTURES: &[(&str, Fixture)] = &[
    ("string", STRING),
    ("bf", &["BF.ADD $K0 2"]),
    ("hash", &["HSET $K0 1 1 2 2"]),
    ("list", &["RPUSH $K0 1 2 3"]),
    ("set", &["SADD $K0 1 2"]),
    ("sorted-set", &["ZADD $K0 1 1 2 2"]),
    ("geo", &["GEOADD $K0 1 1 1 1.001 1.001 2"]),
    // The count is cached in the value. A replica would otherwise cache it in its own copy only.
    ("hyperloglog", &["PFADD $K0 2 3", "PFCOUNT $K0"]),
    (
        "stream",
        &[
            "XADD $K0 1 1 1",
            "XADD $K0 2 1 1",
            "XGROUP CREATE $K0 1 0",
            "XREADGROUP GROUP 1 1 COUNT 1 STREAMS $K0 >",
        ],
    ),
    ("json", &[r#"JSON.SET $K0 $ {"a":1,"b":"1","c":true,"d":[1,2],"e":{"f":1}}"#]),
    ("", &["SET $K0 $ENTRY"]),
    ("", MISSING),
];

/// The cases that may run at the same time as a case, each on a connection of its own. Batches are played in this order,
/// because some commands without keys are slow when there are many keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Batch {
    /// None: it changes the scripts, the functions or the role that other cases rely on.
    Alone,
    /// Those without keys. It may delete all keys.
    Keyless,
    /// Those that affect only their keys and their connections.
    Stateful,
    /// Those that affect only their keys, so that their connections can be used again.
    Plain,
}

/// One request of the sweep.
#[derive(Clone)]
pub struct Case {
    /// The name of its command, such as `client|kill` or `mc.get`.
    pub command: String,
    pub request: Request,
    /// The number of its keys.
    pub keys: usize,
    /// What each of its keys holds.
    pub fixture: Fixture,
    pub check: Check,
    /// Whether it may write.
    pub writes: bool,
    pub batch: Batch,
}

impl Case {
    /// Whether the case is in the protocol of a port.
    pub fn fits(&self, port: Port) -> bool {
        matches!(self.request, Request::Resp(_)) != (port == Port::Memcached)
    }

    /// The request, for a report.
    pub fn shown(&self) -> String {
        let request = match &self.request {
            Request::Resp(commands) => {
                let lines: Vec<Vec<u8>> = commands.iter().map(|words| words.join(&b' ')).collect();
                lines.join(&b" ; "[..]).escape_ascii().to_string()
            }
            Request::Text(text) => text.escape_debug().to_string(),
            Request::Binary { opcode, key, .. } => format!("opcode {opcode:#04x} {key}"),
        };
        match self.fixture.first() {
            Some(first) => format!("`{request}` after `{first}`"),
            None => format!("`{request}`"),
        }
    }
}

/// The number of different keys that a text names.
pub fn count_keys(text: &str) -> usize {
    (0..10).take_while(|number| text.contains(&format!("$K{number}"))).count()
}
