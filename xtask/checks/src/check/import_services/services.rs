//! The table of imitated sources. None of the real services is contacted, so a row is only as right as the published replies
//! that it was made from.

/// How the manual says to learn of a source's changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Changes {
    /// The tool finds the method.
    Followed,
    /// Keyspace events are switched on in the service's console.
    Events,
    /// The writes stop before the import.
    Unreported,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tls {
    Off,
    /// The system trusts the certificate, which lists a host name and no IP address.
    Public,
    /// The user downloads the CA, and connects by IP address.
    OwnCa,
    SelfSigned,
}

pub struct Service {
    pub name: &'static str,
    pub changes: Changes,
    pub tls: Tls,
    /// 0: it is no cluster.
    pub shards: usize,
    /// The host in CLUSTER NODES.
    pub host: &'static str,
    /// The beginnings of the requests that it refuses, separated by commas, and its error.
    pub refused: &'static str,
    pub refusal: &'static str,
    /// Further requests, each with an error of its own.
    pub errors: &'static [(&'static str, &'static str)],
    /// The only sections of INFO. Empty: all.
    pub sections: &'static [&'static str],
    /// Fields of INFO that replace or join Valkey's. One without a value is removed.
    pub fields: &'static [&'static str],
    /// Larder cannot read its DUMP payloads.
    pub has_own_dumps: bool,
    /// The address is that of a real Sentinel.
    pub is_sentinel: bool,
}

/// As long as the name of an ElastiCache node. It is 127.0.0.1 in octal, so it needs no DNS.
const LONG_HOST: &str = "000000000000000000000000000000000000000000000000000000000000177.0.0.1";

const PLAIN: Service = Service {
    name: "",
    changes: Changes::Followed,
    tls: Tls::Off,
    shards: 0,
    host: "127.0.0.1",
    refused: "",
    refusal: "ERR unknown command",
    errors: &[],
    sections: &[],
    fields: &[],
    has_own_dumps: false,
    is_sentinel: false,
};
const MANAGED: Service =
    Service { tls: Tls::Public, refused: "PSYNC,SYNC,REPLCONF,CONFIG,HPEXPIRETIME", ..PLAIN };

pub const SERVICES: [Service; 13] = [
    Service {
        name: "elasticache",
        shards: 2,
        host: LONG_HOST,
        fields: &["redis_version:7.1.0", "os:Amazon ElastiCache"],
        ..MANAGED
    },
    Service {
        name: "serverless",
        changes: Changes::Unreported,
        shards: 1,
        host: "localhost",
        refused: "PSYNC,SYNC,REPLCONF,CONFIG,HPEXPIRETIME,MEMORY,PSUBSCRIBE,FUNCTION,CLIENT TRACKING",
        sections: &["Server", "Replication", "Cluster"],
        fields: &["redis_version:7.1", "run_id:0", "master_replid:", "master_repl_offset:"],
        ..MANAGED
    },
    Service {
        name: "memorydb",
        shards: 1,
        host: LONG_HOST,
        fields: &["redis_version:6.2.6", "os:Amazon MemoryDB"],
        refused: "PSYNC,SYNC,CONFIG,MODULE,HPEXPIRETIME,PEXPIRETIME,FUNCTION,CLIENT NO-TOUCH",
        ..MANAGED
    },
    Service {
        name: "azure",
        shards: 2,
        refused: "PSYNC,SYNC,REPLCONF,CONFIG,HPEXPIRETIME,PEXPIRETIME,FUNCTION,ACL",
        fields: &["redis_version:6.0.14", "os:Windows", "master_replid:"],
        ..MANAGED
    },
    Service {
        name: "memorystore",
        tls: Tls::OwnCa,
        refused: "PSYNC,SYNC,REPLCONF,CONFIG,ACL,CLUSTER,COMMAND,OBJECT,CLIENT SETINFO,CLIENT NO-EVICT",
        refusal: "NOPERM this user has no permissions to run the command",
        errors: &[("HPEXPIRETIME", "ERR unknown command")],
        ..MANAGED
    },
    Service {
        name: "memorystore-valkey",
        tls: Tls::OwnCa,
        shards: 2,
        refused: "PSYNC,SYNC,REPLCONF,CONFIG,ACL,CLIENT SETINFO,CLIENT NO-EVICT,CLIENT NO-TOUCH",
        refusal: "NOPERM this user has no permissions to run the command",
        ..MANAGED
    },
    Service {
        name: "memorystore-5",
        fields: &["redis_version:5.0.14"],
        changes: Changes::Events,
        tls: Tls::OwnCa,
        refused: "PSYNC,SYNC,REPLCONF,CONFIG,HPEXPIRETIME,PEXPIRETIME,FUNCTION,HELLO,CLIENT,ACL,CLUSTER,COMMAND,OBJECT",
        ..MANAGED
    },
    Service {
        name: "upstash",
        changes: Changes::Unreported,
        refused: "PSYNC,SYNC,REPLCONF,ROLE,MEMORY,FUNCTION,CLIENT TRACKING",
        refusal: "ERR Command is not available",
        errors: &[("SELECT 1", "ERR Only 0th database is supported! Selected DB: 1")],
        sections: &["Server", "Clients", "Memory", "Persistence", "Stats", "Keyspace", "Cluster"],
        fields: &["upstash_version:1.13.3", "redis_version:6.2.6", "run_id:", "used_memory:0"],
        has_own_dumps: true,
        ..MANAGED
    },
    Service { name: "heroku", tls: Tls::SelfSigned, ..MANAGED },
    Service {
        name: "keydb",
        refused: "HPEXPIRETIME,PEXPIRETIME,FUNCTION",
        fields: &[
            "redis_version:6.3.4",
            "role:active-replica",
            "master_global_link_status:up",
            "master_link_status:up",
            "master_host:127.0.0.1",
            "master_port:PORT",
        ],
        ..PLAIN
    },
    Service {
        name: "dragonfly",
        changes: Changes::Unreported,
        refused: "PSYNC,SYNC,FUNCTION,HPEXPIRETIME",
        errors: &[("CLIENT TRACKING ON BCAST", "ERR syntax error")],
        fields: &["dragonfly_version:df-v1.33.1", "run_id:"],
        has_own_dumps: true,
        ..PLAIN
    },
    Service {
        name: "redis-5",
        refused: "HELLO,ACL,FUNCTION,PEXPIRETIME,HPEXPIRETIME,CLIENT TRACKING,CLIENT NO-TOUCH",
        errors: &[("AUTH DEFAULT", "ERR wrong number of arguments for 'auth' command")],
        fields: &["redis_version:5.0.14"],
        ..PLAIN
    },
    Service { name: "sentinel", is_sentinel: true, ..PLAIN },
];
