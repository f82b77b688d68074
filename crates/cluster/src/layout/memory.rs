//! How much data a node has room for, and whether a replica can hold its primary's data. A replica never evicts, so it grows as
//! far as its primary does. It must never know where the figures come from.

/// Machines of one type report slightly different sizes, so sizes count as equal within this part.
const SIZE_TOLERANCE: u64 = 20;
/// A replica's buffers and tables differ from its primary's, so it may exceed its limit by this part, or by these bytes.
const OVERSHOOT_PART: u64 = 10;
const OVERSHOOT_BYTES: u64 = 4 << 20;

/// The size of a node and its use, in bytes. All is unknown or zero for a node that has not been inspected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Its `maxmemory`, if it has one.
    pub limit: Option<u64>,
    /// The memory of its machine or container.
    pub machine: Option<u64>,
    /// The size of its storage tier.
    pub disk: u64,
    /// The memory that counts against its limit.
    pub used: u64,
    /// The values in its storage tier.
    pub cold: u64,
}

impl Memory {
    /// The most that the node should hold in memory and in its storage tier together.
    #[must_use]
    pub fn room(&self) -> Option<u64> {
        let memory = self.limit.into_iter().chain(self.machine).min()?;
        Some(memory.saturating_add(self.disk))
    }

    /// What the node holds in memory and in its storage tier together.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.used.saturating_add(self.cold)
    }

    /// Whether the node's room is known to be clearly less than `bytes`.
    #[must_use]
    pub fn is_below(&self, bytes: u64) -> bool {
        self.room().is_some_and(|room| room < bytes - bytes / SIZE_TOLERANCE)
    }

    /// Whether the node has clearly less room than the other.
    #[must_use]
    pub fn is_smaller_than(&self, other: &Memory) -> bool {
        other.room().is_some_and(|room| self.is_below(room))
    }

    /// Whether the node, as a replica, outgrows its room before this primary reaches its limit.
    #[must_use]
    pub fn is_too_small_for(&self, primary: &Memory) -> bool {
        primary.limit.is_some() && self.is_smaller_than(primary)
    }

    /// Whether the node uses clearly more memory than its limit allows.
    #[must_use]
    pub fn is_outgrown(&self) -> bool {
        let allowed =
            |limit: u64| limit.saturating_add(OVERSHOOT_BYTES.max(limit / OVERSHOOT_PART));
        self.limit.is_some_and(|limit| self.used > allowed(limit))
    }
}
