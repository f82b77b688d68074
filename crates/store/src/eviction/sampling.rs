//! A sample of the keys, chosen by their hashes, and a bounded queue of what happens to them. It feeds `super::estimate`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};

use larder_base::time::Millis;
use parking_lot::Mutex;

/// A key is in the sample if these bits of its hash, which neither tables nor ghosts use much, are below the threshold.
const LOT_SHIFT: u32 = 20;
/// The threshold at which every key is.
pub(super) const ALL: u32 = 1 << 20;
const QUEUE_MAX: usize = 4096;

#[inline]
pub(super) fn lot_of(hash: u64) -> u32 {
    u32::try_from(hash >> LOT_SHIFT & u64::from(ALL - 1)).unwrap_or(0)
}

/// What the cache holds for a key.
#[derive(Clone, Copy)]
pub(crate) struct Held {
    pub bytes: u32,
    /// `i64::MAX` if it has none.
    pub deadline: Millis,
    pub is_kept: bool,
    pub is_expendable: bool,
}

/// What happened to a key.
#[derive(Clone, Copy)]
pub(crate) enum Access<R> {
    Hit(R),
    Miss,
    Write(R),
    Delete,
}

#[derive(Clone, Copy)]
pub(super) struct Sampled {
    /// Differs between databases.
    pub hash: u64,
    pub now: Millis,
    pub access: Access<Held>,
}

/// See the head of this file. Nothing is sampled until an estimator sets a threshold.
#[derive(Default)]
pub struct Sampler {
    pub(super) threshold: AtomicU32,
    pub(super) queue: Mutex<Vec<Sampled>>,
    /// Accesses for which the queue had no room.
    pub(super) dropped: AtomicUsize,
}

impl Sampler {
    /// Whether [`Sampler::note`] wants to hear of a key.
    #[inline]
    pub(crate) fn has(&self, hash: u64) -> bool {
        lot_of(hash) < self.threshold.load(Relaxed)
    }

    pub(super) fn push(&self, db: u8, hash: u64, now: Millis, access: Access<Held>) {
        let mut queue = self.queue.lock();
        if queue.len() < QUEUE_MAX {
            queue.push(Sampled { hash: hash ^ u64::from(db), now, access });
        } else {
            self.dropped.fetch_add(1, Relaxed);
        }
    }
}
