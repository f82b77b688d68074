//! What the workers that make room on the target share with each other and with the supervisor. It must never do I/O.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;

use larder_admin::{Address, Info};
use parking_lot::Mutex;

use crate::side::Shard;

#[derive(Default)]
pub struct Clearance {
    /// The workers that are neither finished with the old keys nor waiting for others.
    pub active: AtomicUsize,
    /// By address and run ID, each node's count of evictions before the import's first write.
    evicted_before: Mutex<HashMap<(Address, String), u64>>,
}

impl Clearance {
    /// Notes the INFO of a node that is about to be written to.
    pub fn note_write(&self, address: Address, info: &Info) {
        let mut evicted = self.evicted_before.lock();
        let count = info.number("evicted_keys").unwrap_or(0);
        let before = evicted.entry((address, info.text("run_id").to_owned())).or_insert(count);
        // CONFIG RESETSTAT lowers the count.
        *before = count.min(*before);
    }

    /// The evictions that may have hit a copied key. A full node also evicts when the import merely connects.
    pub fn evictions_since_first_write(&self, shard: &Shard) -> u64 {
        let node = (shard.address.clone(), shard.info.text("run_id").to_owned());
        let before = self.evicted_before.lock().get(&node).copied();
        let now = shard.info.number("evicted_keys");
        before.zip(now).map_or(0, |(before, now)| now.saturating_sub(before))
    }
}
