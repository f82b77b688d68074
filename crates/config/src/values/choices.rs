//! The options whose value is one of a few words, each as an enum.

use super::{FromValue, Value};

macro_rules! choice {
    ($(#[$meta:meta])* $type:ident { $($(#[$doc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $type { $($(#[$doc])* $variant,)* }
        impl $type {
            /// The words for it, in the order of the error text.
            pub const NAMES: &'static [&'static str] = &[$($name,)*];
            /// The word for this one.
            pub fn name(self) -> &'static str {
                match self { $($type::$variant => $name,)* }
            }
        }
        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<$type> {
                match value { $(Value::Choice($name) => Some($type::$variant),)* _ => None }
            }
        }
    };
}

choice! {
    /// `acl-pubsub-default`.
    PubsubDefault {
        /// A new user may use every channel.
        AllChannels = "allchannels",
        /// A new user may use none.
        ResetChannels = "resetchannels",
    }
}
choice! {
    /// `module-dialect`: whose replies the search and JSON commands give.
    ModuleDialect {
        /// The client's library decides.
        Auto = "auto",
        /// Those of Redis's modules.
        Redis = "redis",
        /// Those of Valkey's modules.
        Valkey = "valkey",
    }
}
choice! {
    /// `protected-mode`: which clients are served while the default user needs no password.
    ProtectedMode {
        /// Only those on this machine.
        Yes = "yes",
        /// All.
        No = "no",
        /// Also those with a private address.
        Private = "private",
    }
}
choice! {
    /// `cluster-require-secret`: whether an unknown node must prove the secret on the cluster bus.
    SecretRequirement {
        /// If `cluster-secret` is set.
        Auto = "auto",
        /// Always. Without a secret, only CLUSTER MEET admits a node.
        Yes = "yes",
        /// Never.
        No = "no",
    }
}
choice! {
    /// `maxmemory-policy`.
    EvictionPolicy {
        /// Least recently used of the keys with a time to live.
        VolatileLru = "volatile-lru",
        /// Least often used of the keys with a time to live.
        VolatileLfu = "volatile-lfu",
        /// Any of the keys with a time to live.
        VolatileRandom = "volatile-random",
        /// The next one to expire.
        VolatileTtl = "volatile-ttl",
        /// Least recently used.
        AllKeysLru = "allkeys-lru",
        /// Least often used.
        AllKeysLfu = "allkeys-lfu",
        /// Any key.
        AllKeysRandom = "allkeys-random",
        /// None: writes that need memory are refused.
        NoEviction = "noeviction",
        /// The key with the fewest expected hits for its size.
        AllKeysAdaptive = "allkeys-adaptive",
        /// The same among the keys with a time to live.
        VolatileAdaptive = "volatile-adaptive",
    }
}
choice! {
    /// `offload-long-requests`.
    Offload {
        /// Yes, unless `workers` is 1.
        Auto = "auto",
        /// Long requests run apart from the event loops.
        Yes = "yes",
        /// Only searches do.
        No = "no",
        /// All commands on data do, for tests.
        All = "all",
    }
}
choice! {
    /// `repl-diskless-load`.
    DisklessLoad {
        /// Never: it is received into a file first.
        Disabled = "disabled",
        /// If there is nothing to lose.
        OnEmptyDb = "on-empty-db",
        /// The old data goes when the new data was found to be whole.
        SwapDb = "swapdb",
        /// The old data goes first.
        FlushBeforeLoad = "flush-before-load",
    }
}
choice! {
    /// `value-compression`.
    ValueCompression {
        /// Strings are stored as they are.
        No = "no",
        /// Smaller.
        Zstd = "zstd",
        /// Faster.
        Lz4 = "lz4",
    }
}
choice! {
    /// `rdb-field-ttl-format`.
    FieldTtlFormat {
        /// That of the server whose data files were loaded, or else that of Redis.
        Auto = "auto",
        /// Redis 7.4 and later read it.
        Redis = "redis",
        /// Valkey 9 and later read it.
        Valkey = "valkey",
    }
}
choice! {
    /// `cluster-preferred-endpoint-type`.
    EndpointType {
        /// The address.
        Ip = "ip",
        /// The announced host name.
        Hostname = "hostname",
        /// None: clients keep the address that they used.
        Unknown = "unknown-endpoint",
    }
}
choice! {
    /// `tls-auth-clients`.
    TlsAuthClients {
        /// Certificates are not asked for.
        No = "no",
        /// Only clients with a certificate are served.
        Yes = "yes",
        /// Clients may show one, which has to be good.
        Optional = "optional",
    }
}
choice! {
    /// `tls-auth-clients-user`.
    TlsUser {
        /// Certificates name nobody.
        Off = "off",
        /// The common name.
        CommonName = "cn",
        /// A URI among the alternative names.
        Uri = "uri",
    }
}
choice! {
    /// `stored-settings`.
    StoredSettings {
        /// They are applied, and the node waits a moment to compare them with the other nodes.
        Compare = "compare",
        /// They are applied, and the node refuses logins until it has compared them.
        Require = "require",
        /// They are applied, and the node serves at once.
        Trust = "trust",
        /// They are not applied.
        Ignore = "ignore",
    }
}
choice! {
    /// `log-format`.
    LogFormat {
        /// The lines of Redis.
        Legacy = "legacy",
        /// Fields as `name=value`.
        Logfmt = "logfmt",
        /// One JSON object per line.
        Json = "json",
    }
}
choice! {
    /// `log-timestamp-format`.
    LogTime {
        /// The local date and time as Redis writes them.
        Legacy = "legacy",
        /// The local date and time with the offset from UTC.
        Iso8601 = "iso8601",
        /// Unix time in milliseconds.
        Milliseconds = "milliseconds",
    }
}
choice! {
    /// `loglevel`.
    LogLevel {
        /// Everything.
        Debug = "debug",
        /// Much.
        Verbose = "verbose",
        /// What an operator wants to know.
        Notice = "notice",
        /// Only what matters.
        Warning = "warning",
        /// No line at all.
        Nothing = "nothing",
    }
}
choice! {
    /// `oom-score-adj`.
    OomScoreAdj {
        /// The kernel's score is left alone.
        No = "no",
        /// As `Relative`.
        Yes = "yes",
        /// The score is added to the one that the process had.
        Relative = "relative",
        /// The score is set.
        Absolute = "absolute",
    }
}
choice! {
    /// `supervised`.
    Supervision {
        /// No supervisor is told anything: there is no upstart any more.
        Upstart = "upstart",
        /// systemd is told, if its socket is in the environment.
        Systemd = "systemd",
        /// The same without a warning.
        Auto = "auto",
        /// No supervisor is told anything.
        No = "no",
    }
}
choice! {
    /// `memcached-protocol`.
    MemcachedProtocol {
        /// The first byte of a connection decides.
        Auto = "auto",
        /// The text and meta protocols.
        Ascii = "ascii",
        /// The binary protocol.
        Binary = "binary",
    }
}
choice! {
    /// `appendfsync`.
    AppendFsync {
        /// Every second.
        EverySec = "everysec",
        /// Before replies leave.
        Always = "always",
        /// When the system wants to.
        No = "no",
    }
}
choice! {
    /// The connections that may do something dangerous.
    Permission {
        /// None.
        No = "no",
        /// All clients.
        Yes = "yes",
        /// Connections from the own host.
        Local = "local",
    }
}
