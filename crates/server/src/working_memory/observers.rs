//! The memory of those who only look at the cache. No key is evicted for it.
//!
//! The threads of the HTTP port and of the key scan have a sum of their own in the allocator. That sum drifts when another thread
//! frees their memory, or they free another's. So each of them states the most that it can hold, which is little between two requests.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The figures from which [`Account::Observers`](super::Account::Observers) follows.
#[derive(Default)]
pub struct Observers {
    /// The most that the threads of the HTTP port hold now.
    pub port_bound: AtomicUsize,
    /// The same for the key scan.
    pub scan_bound: AtomicUsize,
    /// The samples that other threads record for observers.
    pub samples: AtomicUsize,
}

impl Observers {
    /// The most that all observing threads hold now.
    pub fn bound(&self) -> usize {
        self.port_bound.load(Relaxed).saturating_add(self.scan_bound.load(Relaxed))
    }
}
