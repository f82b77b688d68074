//! Which clients are closed when slowing them down is not enough. Each worker judges its own clients, by figures that all share.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use larder_base::sort::CompactSort;
use larder_base::time::Millis;

use super::{Account, Ledger, SMALL_BYTES};

/// A client that holds memory and makes no progress for this long is closed if others wait for memory.
pub const STALL_MS_MAX: i64 = 5_000;
/// The same while the clients exceed their room, or are [congested](Ledger::is_congested).
pub const STALL_MS_MAX_IN_EXCESS: i64 = 500;

/// The same while they exceed the whole budget by an eighth. Forwarded replies can arrive faster than any client is asked to wait.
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
    /// It has output to read. Input needs a grant, so it never causes an excess.
    pub has_backlog: bool,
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

    /// Whether a stalled client has just been closed for the sake of waiting ones. Those may belong to the same stalled
    /// application, so they get less time, and the newest request goes first.
    pub fn is_congested(&self, now: Millis) -> bool {
        now.since(Millis(self.cleared_at.load(Relaxed))).abs() < 2 * STALL_MS_MAX_IN_EXCESS
    }

    /// Whether a client's subscriptions and watched keys, which nothing can slow down, are a cause of a full budget.
    pub fn is_excessive_state(&self, bytes: usize) -> bool {
        bytes > self.part(64) && self.of(Account::Connections) > self.part(1)
    }

    /// The clients to close, the largest first.
    pub fn victims(&self, mut holders: Vec<Holder>, now: Millis) -> Vec<(u64, Verdict)> {
        let is_awaited = self.is_awaited(now);
        let stall_ms_max =
            if self.is_congested(now) { STALL_MS_MAX_IN_EXCESS } else { STALL_MS_MAX };
        holders.compact_sort_by_key(|it| Reverse(it.bytes.max(it.unread_messages)));
        // Messages have a reserve, and a listener that is far below the average is not the cause, whichever worker has that one.
        let messages = self.of(Account::Messages);
        let behind_min = match messages >= self.room() / 8 {
            true => SMALL_BYTES.max(messages / self.listeners.load(Relaxed).max(1) / 2),
            false => usize::MAX,
        };
        // Clients that are reading do not pay for replies that are still arriving from other nodes.
        let gathered = self.gathered.load(Relaxed);
        let (mut excess, mut wanted) =
            (self.excess().saturating_sub(gathered), if is_awaited { self.room() / 8 } else { 0 });
        let is_in_danger =
            self.used().saturating_sub(gathered).saturating_sub(self.part(1)) > self.part(8);
        let mut victims = Vec::new();
        for Holder { token, bytes, unread_messages, stalled_ms, has_backlog, overdraws } in holders
        {
            let patience = match (self.is_huge(bytes), is_in_danger) {
                (true, _) => STALL_MS_MAX,
                (false, false) => STALL_MS_MAX_IN_EXCESS,
                (false, true) => STALL_MS_MAX_IN_DANGER,
            };
            let exceeds = excess > 0 && has_backlog && !overdraws && stalled_ms >= patience;
            let obstructs = wanted > 0 && stalled_ms >= stall_ms_max;
            if excess > 0 && unread_messages >= behind_min {
                victims.push((token, Verdict::BehindMessages));
            } else if (bytes > SMALL_BYTES || overdraws) && (exceeds || obstructs) {
                victims.push((token, Verdict::Stalled));
                if obstructs {
                    self.cleared_at.store(now.get(), Relaxed);
                }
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
