//! Replication over PSYNC: the replica's side of a link, the primary's side of one, and the history of
//! histories that decides between a partial and a full resynchronisation.
//!
//! The stream itself (commands in RESP) is opaque here: a byte has a number, its offset, and nothing else.
//! Protocol: the PSYNC2 handshake as Redis 7 and Valkey 8 speak it.

mod ancestry;
mod era;
mod history;
mod in_sync;
mod link;
mod position;
mod replica_state;
mod snapshot_feed;
mod source;

pub use ancestry::Ancestry;
pub use era::{Era, Version};
pub use history::ReplicationHistory;
pub use in_sync::{LAG_MS_MAX, RecentOffsets, SyncState};
pub use larder_base::replication::{Offset, ReplicationId};
pub use link::{ACK_GAP_MS, Link, LinkConfig, LinkError, Output, Phase};
pub use position::Position;
pub use replica_state::{Answer, Capabilities, Decision, ReplicaState, Stage, SyncRequest};
pub use snapshot_feed::{Fed, SnapshotFeed};
pub use source::{Fork, Forks, PrimaryDescription, Source};
