//! How a replica takes the place of its primary.

pub(super) mod candidacy;
pub(super) mod disk_handover;
pub(super) mod fitness;
pub(super) mod lag;
pub(super) mod log_phrases;
pub(super) mod manual_failover;
pub(super) mod shutdown_handover;
pub(super) mod voting;
