//! Counters and logs that the layers above write to while they work. `observe` reads and names them.

pub mod big_keys;
pub mod commandlog;
pub mod histogram;
pub mod hot_keys;
pub mod latency;
pub mod monitor;
pub mod recent_rates;
pub mod reports;
pub mod slot_stats;
pub mod snapshot_memory;
pub mod stats;

/// The statistics of keys that KEYSTATS reports.
#[derive(Default)]
pub struct KeyStats {
    /// The keys and slots with the most requests.
    pub hot: hot_keys::HotKeys,
    /// The largest keys.
    pub big: big_keys::BigKeys,
}
