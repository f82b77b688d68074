//! Counters and logs that the layers above write to while they work. `observe` reads and names them.

pub mod big_keys;
pub mod busy_clients;
pub mod change_log;
pub mod commandlog;
pub mod cross_slot;
pub mod histogram;
pub mod hot_keys;
pub mod key_events;
pub mod latency;
pub mod logins;
pub mod mean_ttls;
pub mod monitor;
pub mod peaks;
pub mod recent_rates;
pub mod reports;
pub mod slot_stats;
pub mod snapshot_memory;
pub mod stats;
pub mod subjects;
pub mod top_keys;
pub mod troubles;

/// The statistics of keys that KEYSTATS and CLUSTER SLOT-STATS report.
#[derive(Default)]
pub struct KeyStats {
    /// The keys and slots with the most requests.
    pub hot: hot_keys::HotKeys,
    /// The largest keys.
    pub big: big_keys::BigKeys,
    /// Hits, misses and evictions with the names of their keys.
    pub events: key_events::KeyEvents,
    /// What the commands of each hash slot take.
    pub slots: slot_stats::SlotStats,
    /// Requests with keys of several slots.
    pub cross_slot: cross_slot::CrossSlot,
}

impl KeyStats {
    /// Fades the counts, and ends sampling that nobody wants. To be called once a second.
    pub fn tick(&self, now: crate::system::clock::Instant) {
        self.events.tick(now);
        self.hot.serve_events(self.events.is_on());
        self.hot.tick(now);
    }
}
