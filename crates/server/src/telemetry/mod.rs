//! Counters and logs that the layers above write to while they work. `observe` reads and names them.

pub mod commandlog;
pub mod histogram;
pub mod latency;
pub mod monitor;
pub mod recent_rates;
pub mod reports;
pub mod slot_stats;
pub mod snapshot_memory;
pub mod stats;
