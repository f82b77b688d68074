//! A node's storage tier as INFO shows it, and estimates of what fits into one. It must never know connections.

use larder_base::modules;
use larder_cluster::layout::StorageFault;
use serde::Serialize;

use crate::info::Info;

/// The tier is full when live values take this percentage of its limit. The rest is room for compaction.
const LIVE_PERCENT: u128 = 80;
/// On disk a value also has its key and a header. Until a node has cold values, its own part is taken to be this percentage.
const VALUE_PERCENT: u128 = 90;
/// With a tier, the policy evicts once the keys alone take this percentage of `maxmemory`.
pub const KEYS_PERCENT: u64 = 85;
/// The memory of a cold key besides its name.
pub const COLD_KEY_BYTES: u64 = 48;
/// Smaller values save too little memory, and larger ones never move.
const MOVABLE_BYTES: std::ops::RangeInclusive<u64> = 40..=16 << 20;
/// Only packed collections move. With the default thresholds, larger ones are rarely packed.
const PACKED_BYTES_MAX: u64 = 8 << 10;

/// The figures of a storage tier. It serialises as part of `larder cluster status --json`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Storage<'i> {
    /// `ok`, `full`, `failing` or `exhausted`.
    pub state: &'i str,
    /// `maxstorage`, or what the file system allows.
    pub limit_bytes: u64,
    /// The size of its files.
    pub file_bytes: u64,
    /// The part of the files that holds current values.
    pub live_bytes: u64,
    /// The keys whose values are on disk.
    pub cold_keys: u64,
    /// The memory that those values would take.
    pub cold_value_bytes: u64,
    /// The keys that were deleted because their values were damaged.
    pub damaged_values: u64,
}

impl Storage<'_> {
    /// The most values that it can hold, by the memory that they would take.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        if self.state == "failing" {
            return self.cold_value_bytes;
        }
        let live_max = u128::from(self.limit_bytes) * LIVE_PERCENT / 100;
        let measured = live_max.saturating_mul(self.cold_value_bytes.into());
        let bytes = measured.checked_div(self.live_bytes.into()).filter(|bytes| *bytes > 0);
        u64::try_from(bytes.unwrap_or(live_max * VALUE_PERCENT / 100)).unwrap_or(u64::MAX)
    }
}

impl Info {
    /// The server's storage tier, if it has one.
    #[must_use]
    pub fn storage(&self) -> Option<Storage<'_>> {
        let number = |name| self.number(name).unwrap_or(0);
        Some(Storage {
            // KeyDB names its provider too, but has none of these fields.
            limit_bytes: self.number("storage_limit_bytes")?,
            state: self.text("storage_state"),
            file_bytes: number("storage_file_bytes"),
            live_bytes: number("storage_live_bytes"),
            cold_keys: number("storage_cold_keys"),
            cold_value_bytes: number("storage_cold_value_bytes"),
            damaged_values: number("storage_damaged_values"),
        })
    }

    /// The memory that the values on disk would take; 0 without a tier.
    #[must_use]
    pub fn cold_bytes(&self) -> u64 {
        self.number("storage_cold_value_bytes").unwrap_or(0)
    }

    /// Whether the server makes room in memory by moving values to disk.
    #[must_use]
    pub fn can_spill(&self) -> bool {
        self.storage().is_some_and(|storage| storage.state == "ok")
    }

    /// What an operator must do something about. A full tier is normal in a cache that evicts, and on its replicas.
    #[must_use]
    pub fn storage_fault(&self) -> Option<StorageFault> {
        let storage = self.storage()?;
        let has_no_way_out = match self.is_replica() {
            true => self.memory_limit().is_some_and(|limit| self.counted_memory() / 5 > limit / 4),
            false => !self.can_evict(),
        };
        match storage.state {
            "failing" => Some(StorageFault::Failing),
            _ if storage.damaged_values > 0 => Some(StorageFault::Damaged(storage.damaged_values)),
            "full" if has_no_way_out => Some(StorageFault::Full),
            _ => None,
        }
    }
}

/// The bytes of a value that can leave the memory. `kind` is its type, as TYPE names it.
pub(crate) fn movable_bytes(kind: &str, value_bytes: u64) -> u64 {
    let is_movable = match kind {
        "string" => true,
        "hash" | "list" | "set" | "zset" => value_bytes <= PACKED_BYTES_MAX,
        // The tier stores every module type in its saved form.
        other => modules::value_type(other).is_some(),
    };
    if is_movable && MOVABLE_BYTES.contains(&value_bytes) { value_bytes } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(fields: &str) -> Info {
        let usual = "storage_limit_bytes:1000 maxmemory:100 used_memory:100 db0:keys=1";
        Info::parse(&format!("{usual} {fields}").replace(' ', "\n"))
    }

    #[test]
    fn the_capacity_follows_the_values_that_are_on_disk() {
        let capacity = |fields| info(fields).storage().unwrap().capacity();
        assert_eq!(capacity("storage_state:ok"), 720);
        assert_eq!(capacity("storage_live_bytes:100 storage_cold_value_bytes:50"), 400);
        assert_eq!(capacity("storage_state:failing storage_cold_value_bytes:50"), 50);
        assert!(Info::parse("storage_provider:flash\nflash_memory:5").storage().is_none());
    }

    #[test]
    fn a_full_tier_is_a_fault_only_where_nothing_is_evicted() {
        for (fields, fault, is_full) in [
            ("storage_state:ok", None, false),
            ("storage_state:exhausted", None, true),
            ("storage_state:full", Some(StorageFault::Full), true),
            ("storage_state:full maxmemory_policy:allkeys-lru", None, false),
            ("storage_state:full role:slave", None, false),
            ("storage_state:full role:slave used_memory:130", Some(StorageFault::Full), false),
            (
                "storage_state:failing maxmemory_policy:allkeys-lru",
                Some(StorageFault::Failing),
                false,
            ),
            ("storage_state:ok storage_damaged_values:2", Some(StorageFault::Damaged(2)), false),
        ] {
            let info = info(fields);
            assert_eq!((info.storage_fault(), info.is_full()), (fault, is_full), "{fields}");
        }
    }
}
