//! Delivers the cluster's messages for all nodes, and records them for the subscribers that proxies move here.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_forward::messages::History;

use super::Node;

/// A move takes milliseconds, so this covers several hundred thousand small messages a second.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// With `maxmemory`, the history takes at most this share of the budget for working memory.
const BUDGET_DIVISOR: usize = 8;

impl Node {
    /// Changes the history, and notes its memory. A message is delivered within `change`, so that the history and the workers'
    /// mailboxes always agree.
    pub fn change_messages<R>(&self, change: impl FnOnce(&mut History) -> R) -> R {
        let mut history = self.messages.lock();
        if self.has_met_proxy.load(Ordering::Relaxed) {
            history.bytes_max = KEPT_BYTES_MAX.min(self.ledger.part(BUDGET_DIVISOR));
        }
        let result = change(&mut history);
        self.messages_bytes.store(history.memory(), Ordering::Relaxed);
        result
    }

    /// Drops the messages that no moving subscriber can need any more.
    pub fn expire_messages(&self, now: Millis) {
        self.change_messages(|history| history.expire(now));
    }
}
