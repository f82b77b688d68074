//! Which clients are closed when slowing them down is not enough. Each worker judges its own clients, by figures that all share.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use larder_base::sort::CompactSort;

use super::{Account, Ledger, SMALL_BYTES};

/// A client that holds memory and makes no progress for this long is closed if others wait for memory.
pub const STALL_MS_MAX: i64 = 5_000;
/// The same while the clients exceed their room.
pub const STALL_MS_MAX_IN_EXCESS: i64 = 500;

/// The same while they exceed it by a quarter. Forwarded replies can arrive faster than any client is asked to wait.
const STALL_MS_MAX_IN_DANGER: i64 = 20;

/// A client that could be closed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Holder {
    /// Its token.
    pub token: u64,
    /// Its share of the traffic.
    pub bytes: usize,
    /// The length of its unsent messages, apart from the largest.
    pub unread_messages: usize,
    /// For how long it has neither sent nor read; 0 while it waits for the server.
    pub stalled_ms: i64,
    /// It may exceed the budget.
    pub overdraws: bool,
}

/// Why a client is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Other clients cause its output, so it cannot be slowed down.
    BehindMessages,
    /// It holds memory and makes no progress.
    Stalled,
}

impl Ledger {
    /// Whether one request or reply of this size should overdraw instead of crowding the others out.
    pub fn is_huge(&self, bytes: usize) -> bool {
        bytes > self.room() / 4
    }

    /// The clients to close, the largest first. `is_awaited`: some client waits for memory.
    pub fn victims(&self, mut holders: Vec<Holder>, is_awaited: bool) -> Vec<(u64, Verdict)> {
        holders.compact_sort_by_key(|it| Reverse(it.bytes.max(it.unread_messages)));
        // Messages have a reserve, and a listener that is far below the average is not the cause, whichever worker has that one.
        let messages = self.of(Account::Messages);
        let behind_min = match messages >= self.room() / 8 {
            true => SMALL_BYTES.max(messages / self.listeners.load(Relaxed).max(1) / 2),
            false => usize::MAX,
        };
        let (mut excess, mut wanted) =
            (self.excess(), if is_awaited { self.room() / 8 } else { 0 });
        let mut victims = Vec::new();
        for Holder { token, bytes, unread_messages, stalled_ms, overdraws } in holders {
            let patience = match (self.is_huge(bytes), self.is_huge(excess)) {
                (true, _) => STALL_MS_MAX,
                (false, false) => STALL_MS_MAX_IN_EXCESS,
                (false, true) => STALL_MS_MAX_IN_DANGER,
            };
            let exceeds = excess > 0 && !overdraws && stalled_ms >= patience;
            let obstructs = wanted > 0 && stalled_ms >= STALL_MS_MAX;
            if excess > 0 && unread_messages >= behind_min {
                victims.push((token, Verdict::BehindMessages));
            } else if (bytes > SMALL_BYTES || overdraws) && (exceeds || obstructs) {
                victims.push((token, Verdict::Stalled));
            } else if overdraws || !self.is_huge(bytes) {
                continue;
            } else {
                // Smaller clients do not pay for a huge reply that is still given time.
                excess = excess.saturating_sub(bytes);
                continue;
            }
            (excess, wanted) = (excess.saturating_sub(bytes), wanted.saturating_sub(bytes));
        }
        victims
    }
}
