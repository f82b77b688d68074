//! The configuration: from text to a typed, immutable [`Config`], and back for CONFIG GET and CONFIG REWRITE.
//! The server holds `Arc<Config>` snapshots. Nothing here may know sockets, sessions or the keyspace.

pub mod file;
pub mod folder;
pub mod key_groups;
mod lacking;
mod load_error;
pub mod machine;
pub mod meant;
pub mod options;
pub mod reference;
pub mod rewrite;
pub mod seeds;
pub mod split;
pub mod storage;
pub mod text;
mod typed;
pub mod user_limits;
pub mod values;

/// The version of Redis whose commands and replies this server has: clients and tools choose by it. Options can announce a later
/// one in HELLO and INFO. RDB files always name this one, because Larder recognises its own files by it.
pub const REDIS_VERSION: &str = "7.4.0";

pub use file::RawConfig;
pub use load_error::LoadError;
pub use options::{Change, Kind, OptionId, Row, Support};
pub use typed::{Config, SetError};
pub use values::{
    AppendFsync, DisklessLoad, EndpointType, EvictionPolicy, FieldTtlFormat, KeyspaceEvents,
    LogFormat, LogLevel, LogTime, MemcachedProtocol, MemoryLimit, ModuleDialect, Offload,
    OomScoreAdj, OutputLimit, OutputLimits, Permission, ProtectedMode, PubsubDefault, Secret,
    SecretRequirement, StoredSettings, Supervision, TlsAuthClients, TlsUser, ValueCompression,
};
