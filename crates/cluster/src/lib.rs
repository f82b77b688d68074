//! How nodes find, follow and replace each other, as state machines over bytes and time. Nothing here holds data, reads a
//! clock, opens a socket or draws randomness of its own: the caller passes all of that in, so a test can replay any run.
//!
//! - [`replication`]: PSYNC of Redis 7 and Valkey 8, both sides.
//! - [`membership`]: the cluster bus. Its first page tells how to drive it.
//! - [`roster`]: keepers and no-loss mode.
//! - [`bus`]: its wire format.
//! - [`nodes_conf`]: what a node remembers over a restart.
//! - [`routing`]: what the data plane needs to know of the cluster.
//! - [`fence`]: whether a node may still answer a request.
//! - [`policy`]: what a server does about a doubtful role or a bad disk.
//! - [`timers`]: the timers of failover.
//! - [`layout`]: a description of a whole cluster, and the losses that it would not survive.

pub mod bus;
pub mod directory;
pub mod fence;
pub mod layout;
pub mod membership;
pub mod node_id;
pub mod nodes_conf;
pub mod policy;
pub mod replication;
pub mod roster;
pub mod routing;
#[cfg(test)]
mod sim;
pub mod slot_import;
pub mod timers;

pub use larder_base::SlotSet;
pub use node_id::NodeId;
pub use slot_import::SlotImport;
