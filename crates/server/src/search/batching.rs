//! The lock of one index. Writers queue their documents, and one of them enters a whole batch. Taking the lock for each write
//! would make the workers wait for each other and for queries, and move the index between their caches.
//!
//! Every access enters the queued documents first, so no reader can tell that they have waited.

use larder_search::{Index, Prepared};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A writer enters a batch of this weight if the index is free.
const BATCH_WEIGHT: usize = 8 << 10;
/// At this weight it waits for the index. Such a batch takes about half a millisecond.
const WEIGHT_MAX: usize = 32 << 10;

/// An index with the documents that have yet to enter it.
pub struct BatchedIndex {
    index: RwLock<Index>,
    /// It is locked after the index, and emptied only under the index's write lock.
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    documents: Vec<(Box<[u8]>, Prepared)>,
    weight: usize,
}

impl BatchedIndex {
    pub(super) fn new(index: Index) -> BatchedIndex {
        BatchedIndex { index: RwLock::new(index), queue: Mutex::default() }
    }

    /// Locks the index for reading. It has all documents that were put before.
    pub fn read(&self) -> RwLockReadGuard<'_, Index> {
        let is_current = self.queue.lock().documents.is_empty();
        if is_current { self.index.read() } else { RwLockWriteGuard::downgrade(self.write()) }
    }

    /// Locks the index for writing. It has all documents that were put before.
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Index> {
        let mut index = self.index.write();
        self.enter_queued(&mut index);
        index
    }

    /// Adds or replaces a key's document. The caller holds the key's slot.
    pub(super) fn put(&self, key: &[u8], prepared: Prepared) {
        let (added, key) = (key.len() + prepared.weight(), key.into());
        let mut queue = self.queue.lock();
        queue.documents.push((key, prepared));
        queue.weight += added;
        let weight = queue.weight;
        drop(queue);
        if weight >= WEIGHT_MAX {
            drop(self.write());
        } else if weight >= BATCH_WEIGHT
            && let Some(mut index) = self.index.try_write()
        {
            self.enter_queued(&mut index);
        }
    }

    /// False if a key has no document. It does not wait for readers. The caller holds the key's slot.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let is_queued = self.queue.lock().documents.iter().any(|(other, _)| **other == *key);
        is_queued || self.index.read().contains(key)
    }

    fn enter_queued(&self, index: &mut Index) {
        let queue = std::mem::take(&mut *self.queue.lock());
        for (key, prepared) in queue.documents {
            index.put(&key, prepared);
        }
    }
}
