//! Locks for tables that all workers use for each request. A single lock would move one cache line between all cores.
//! These know nothing of what they guard.

use std::sync::{OnceLock, PoisonError};

use crossbeam_utils::CachePadded;
use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use parking_lot::{Mutex, MutexGuard};

/// The number of shards of a [`Sharded`].
pub const SHARDS: u64 = 64;

/// A table in parts with a lock each. A thread holds one of them at a time. An unused table takes no memory.
#[derive(Default)]
pub struct Sharded<T>(OnceLock<Box<[CachePadded<Mutex<T>>]>>);

impl<T: Default> Sharded<T> {
    /// Locks the shard for this hash or slot number.
    #[inline]
    pub fn lock(&self, hash: u64) -> MutexGuard<'_, T> {
        let shards = self.0.get_or_init(|| (0..SHARDS).map(|_| CachePadded::default()).collect());
        let shard = usize::try_from(hash % SHARDS).ok().and_then(|at| shards.get(at));
        shard.unwrap_or_else(|| unreachable!("the index is a remainder")).lock()
    }

    /// Locks the shards one after the other, in the order of their numbers.
    pub fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.get().into_iter().flatten().map(|shard| shard.lock())
    }
}

/// A read-write lock whose readers are spread over several cache lines. Writing is slower for that.
#[derive(Default)]
pub struct ReadMostly<T>(ShardedLock<T>);

impl<T> ReadMostly<T> {
    /// Locks it for reading.
    #[inline]
    pub fn read(&self) -> ShardedLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks it for writing.
    pub fn write(&self) -> ShardedLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
