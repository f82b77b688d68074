//! What a node remembers over a restart, and how it proves that its data is current.

pub(super) mod loading;
pub(super) mod nodes_conf;
pub(super) mod primary_restart;
pub(super) mod shard_restart;
pub(super) mod sync_check;
