//! Which nodes are alive, and whether this one may serve.

pub(super) mod availability;
pub(super) mod crash;
pub(super) mod debug_faults;
pub(super) mod during_save;
pub(super) mod failure;
pub(super) mod gossip;
pub(super) mod grants;
pub(super) mod heartbeat;
pub(super) mod lease;
pub(super) mod links;
pub(super) mod send_queue;
