//! The keys that admitted requests are about to use, by their hashes. The value of a pinned key is not moved, neither to disk
//! nor on it. What a request has found in memory, or has read, is therefore still valid when it runs.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;

const SHARDS: usize = 64;
/// Room that a shard keeps while it is empty.
const KEPT: usize = 32;

#[repr(align(64))]
#[derive(Default)]
struct Shard(Mutex<HashMap<u64, usize, FxBuildHasher>>);

/// How often each key is pinned. The hashes must be keyed, since clients choose the keys.
pub struct Pins([Shard; SHARDS]);

impl Default for Pins {
    fn default() -> Pins {
        Pins(std::array::from_fn(|_| Shard::default()))
    }
}

impl Pins {
    /// Whether a key is pinned. The answer counts only under the lock of the key's slot.
    pub fn has(&self, hash: u64) -> bool {
        self.shard(hash).lock().contains_key(&hash)
    }

    /// Adds a pin. Returns whether the key had one already.
    pub(crate) fn add(&self, hash: u64) -> bool {
        let mut shard = self.shard(hash).lock();
        let count = shard.entry(hash).or_default();
        *count += 1;
        *count > 1
    }

    pub(crate) fn remove(&self, hash: u64) {
        let mut shard = self.shard(hash).lock();
        let Entry::Occupied(mut count) = shard.entry(hash) else {
            unreachable!("a pin is removed once")
        };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
        if shard.is_empty() {
            shard.shrink_to(KEPT);
        }
    }

    fn shard(&self, hash: u64) -> &Mutex<HashMap<u64, usize, FxBuildHasher>> {
        let shard = self.0.get(usize::from(hash.to_le_bytes()[4]) % SHARDS);
        &shard.unwrap_or_else(|| unreachable!("the index is a remainder")).0
    }
}
