//! Measurements: speed, memory, pauses and hit ratios, beside other servers in the same run.

pub mod bloom;
pub mod compare;
pub mod failover;
pub mod forward_cost;
pub mod hit_ratio;
pub mod json;
pub mod memcached;
pub mod memory;
pub mod neighbours;
pub mod overcommit;
pub mod regions;
pub mod resync;
pub mod saving;
pub mod stall;
pub mod storage;
pub mod user_limits;
pub mod vectors;
