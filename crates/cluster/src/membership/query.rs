//! Subcommands of CLUSTER that only ask, and the shape of their answers.

/// The client that asks: it is told ports and addresses of its own kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asker {
    /// It came with TLS.
    pub tls: bool,
    /// It came over IPv6.
    pub ipv6: bool,
}

/// A question. Node ids are as the user typed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// `NODES`.
    Nodes(Asker),
    /// `SLOTS`.
    Slots(Asker),
    /// `SHARDS`.
    Shards(Asker),
    /// `INFO`.
    Info,
    /// `LINKS`.
    Links,
    /// `REPLICAS node-id`, `SLAVES node-id`.
    Replicas {
        /// The primary.
        primary: String,
        /// The connection that asks.
        asker: Asker,
    },
    /// `COUNT-FAILURE-REPORTS node-id`.
    CountFailureReports(String),
    /// `MYID`.
    MyId,
    /// `MYSHARDID` of Redis 7.2 and Valkey.
    MyShardId,
    /// `ROSTER`.
    Roster,
}

/// An answer, to be written in the client's protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A null.
    Null,
    /// An integer.
    Int(i64),
    /// A bulk string.
    Text(String),
    /// Text for people: a verbatim string (`txt`) in RESP3, a bulk string in RESP2.
    Verbatim(String),
    /// An array.
    List(Vec<Value>),
    /// A map in RESP3, an array of names and values in RESP2.
    Map(Vec<(&'static str, Value)>),
}
