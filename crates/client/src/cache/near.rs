//! Values kept in this process. A hit takes no lock that others hold for long, no system call and no await.

use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache as Map;

use crate::client::Inner;
use crate::replicas::clock;

use super::Fetched;
use super::tracking::Guard;

/// What an entry takes besides key and value.
const OVERHEAD: usize = 160;
/// The map sizes its tables by an estimate of its entries, which `usize::MAX` bytes must not blow up.
const ITEMS_ESTIMATE_MAX: usize = 1 << 24;

/// The near cache of one [`Cache`](super::Cache), bounded by bytes.
pub(super) struct Near<V> {
    map: Map<Box<[u8]>, Arc<Kept<V>>, Weigher>,
}

/// A value with what vouches for it.
pub(super) struct Kept<V> {
    pub(super) found: Fetched<V>,
    /// One for the value and one for each tag.
    pub(super) guards: Vec<Guard>,
    /// From then on the server is asked, by `clock`: the value gets old, or is due for an early refresh.
    pub(super) until: u64,
    /// Bytes of the value as it came from the server.
    pub(super) bytes: usize,
}

#[derive(Clone)]
struct Weigher;

impl<V> Weighter<Box<[u8]>, Arc<Kept<V>>> for Weigher {
    fn weight(&self, key: &Box<[u8]>, kept: &Arc<Kept<V>>) -> u64 {
        u64::try_from(key.len() + kept.bytes + OVERHEAD).unwrap_or(u64::MAX)
    }
}

impl<V> Near<V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        let bytes = u64::try_from(bytes_max).unwrap_or(u64::MAX);
        Self { map: Map::with_weighter((bytes_max / 512).min(ITEMS_ESTIMATE_MAX), bytes, Weigher) }
    }

    /// The value of a key, if it surely was current `max_stale` milliseconds ago.
    #[inline]
    pub(super) fn get(&self, client: &Inner, key: &[u8], max_stale: u64) -> Option<Arc<Kept<V>>> {
        let kept = self.map.get(key)?;
        let now = clock();
        let holds = |guard: &Guard| guard.holds(client, now, max_stale);
        (now < kept.until && kept.guards.iter().all(holds)).then_some(kept)
    }

    pub(super) fn insert(&self, key: &[u8], kept: Kept<V>) {
        self.map.insert(key.into(), Arc::new(kept));
    }

    pub(super) fn remove(&self, key: &[u8]) {
        self.map.remove(key);
    }
}
