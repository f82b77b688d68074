//! How many clients the limit on open files allows.

use larder_base::limits::RESERVED_CONNECTIONS;

/// So many trunks from other nodes do not count against `maxclients`. Their number grows with the workers of those nodes.
pub const TRUNKS_MAX: usize = 4096;

/// Asks the system for descriptors for that many clients. Returns how many can be served.
pub fn clients_possible(wanted: u32, workers: usize) -> u32 {
    /// For listeners and files.
    const SHARED: u64 = 32;
    /// An event loop, its waker, its io_uring queue, and the spare one.
    const EACH: u64 = 4;
    /// Asked for, but not required: with these, a probe on the HTTP port is answered although `maxclients` is reached,
    /// a large storage tier has its segments open, and there is room for trunks in both directions.
    const SPARE: u64 = 256 + 1200 + 2 * TRUNKS_MAX as u64;
    let own = SHARED + EACH * workers as u64 + RESERVED_CONNECTIONS as u64;
    let granted =
        larder_net::raise_descriptor_limit(u64::from(wanted) + own + SPARE).unwrap_or(1024);
    u32::try_from(granted.saturating_sub(own).max(1)).unwrap_or(u32::MAX).min(wanted)
}
