//! How nodes find, enter and leave a cluster, and which shard a replica serves.

pub(super) mod admission;
pub(super) mod announcements;
pub(super) mod balance;
pub(super) mod balance_plan;
pub(super) mod removal;
pub(super) mod replacement;
pub(super) mod replica_migration;
pub(super) mod seeds;
pub(super) mod state;
