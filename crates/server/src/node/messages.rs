//! Delivers the cluster's messages for all nodes, and records them for the subscribers that proxies move here.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_forward::messages::History;

use super::Node;
use crate::system::clock::uptime_ms;

/// A move takes milliseconds, so this covers several hundred thousand small messages a second.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// With `maxmemory`, the history takes at most this share of the budget for working memory.
const BUDGET_DIVISOR: usize = 8;
/// Proxies find a restarted node within this time.
const PROXIES_ARRIVE_MS: i64 = 3000;

impl Node {
    /// Keeps messages for a while although no proxy has come yet. One may move subscribers here as soon as it has connected, and
    /// those lack the messages of the moment before.
    pub fn expect_proxies(&self) {
        self.expects_proxies_until.store(uptime_ms().get() + PROXIES_ARRIVE_MS, Ordering::Relaxed);
    }

    /// Changes the history, and notes its memory. A message is delivered within `change`, so that the history and the workers'
    /// mailboxes always agree.
    pub fn change_messages<R>(&self, change: impl FnOnce(&mut History) -> R) -> R {
        let mut history = self.messages.lock();
        let keeps = self.has_met_proxy.load(Ordering::Relaxed)
            || self.expects_proxies_until.load(Ordering::Relaxed) != 0;
        history.bytes_max =
            if keeps { KEPT_BYTES_MAX.min(self.ledger.part(BUDGET_DIVISOR)) } else { 0 };
        let result = change(&mut history);
        self.messages_bytes.store(history.memory(), Ordering::Relaxed);
        result
    }

    /// Drops the messages that no moving subscriber can need any more.
    pub fn expire_messages(&self, now: Millis) {
        if (1..uptime_ms().get()).contains(&self.expects_proxies_until.load(Ordering::Relaxed)) {
            self.expects_proxies_until.store(0, Ordering::Relaxed);
        }
        self.change_messages(|history| history.expire(now));
    }
}
