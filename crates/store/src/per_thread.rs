//! State of which each thread has its own copy, so that writing it moves no cache line between cores.
//!
//! Beyond [`SHARDS`] threads, several share a copy, and any thread may read all copies. So each copy still needs a lock or
//! atomics, which are cheap while only one core uses them.
#![expect(clippy::indexing_slicing, reason = "the numbers of shards are below SHARDS")]

use std::cell::Cell;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// The number of copies.
pub const SHARDS: usize = 64;

/// How many living threads use each shard.
static USERS: Mutex<[usize; SHARDS]> = Mutex::new([0; SHARDS]);
/// No thread has ever had a shard from this number on.
static USED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static OWN: Cell<usize> = const { Cell::new(usize::MAX) };
    /// Apart from `OWN`, because a destructor makes every access dearer.
    static LEASE: Lease = const { Lease };
}

/// Frees a thread's shard when the thread ends. The contents stay for the next thread.
struct Lease;

impl Drop for Lease {
    fn drop(&mut self) {
        USERS.lock()[OWN.get()] -= 1;
    }
}

/// The calling thread's shard, which is below [`SHARDS`].
#[inline]
pub fn own_shard() -> usize {
    match OWN.get() {
        shard @ ..SHARDS => shard,
        _ => take_shard(),
    }
}

#[cold]
fn take_shard() -> usize {
    let mut users = USERS.lock();
    let shard = (0..SHARDS).min_by_key(|shard| users[*shard]).unwrap_or(0);
    users[shard] += 1;
    USED.fetch_max(shard + 1, Ordering::AcqRel);
    OWN.set(shard);
    LEASE.with(|_| shard)
}

/// A value that shares no cache line with another. Some processors fetch lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

impl<T> Deref for Padded<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

/// One `T` for each thread.
pub struct PerThread<T>(Box<[Padded<T>; SHARDS]>);

impl<T: Default> Default for PerThread<T> {
    fn default() -> PerThread<T> {
        PerThread(Box::new(std::array::from_fn(|_| Padded::default())))
    }
}

impl<T> PerThread<T> {
    /// The calling thread's copy.
    #[inline]
    pub fn own(&self) -> &T {
        &self.0[own_shard()]
    }

    /// The copies that a thread may have used.
    pub fn used(&self) -> impl Iterator<Item = &T> {
        self.all().take(USED.load(Ordering::Acquire))
    }

    /// All copies, including those of future threads.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(Deref::deref)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn more_threads_than_shards_share_them_evenly() {
        let (counts, barrier) = (PerThread::<AtomicUsize>::default(), Barrier::new(2 * SHARDS));
        std::thread::scope(|scope| {
            for _ in 0..2 * SHARDS {
                scope.spawn(|| {
                    counts.own().fetch_add(1, Ordering::Relaxed);
                    barrier.wait();
                });
            }
        });
        let counts: Vec<usize> = counts.used().map(|it| it.load(Ordering::Relaxed)).collect();
        assert_eq!(counts.iter().sum::<usize>(), 2 * SHARDS);
        // The threads of other tests have shards too.
        assert!(counts.iter().all(|count| *count <= 5), "{counts:?}");
    }
}
