//! How many workers serve connections. `worker::placement` decides it.

use std::sync::atomic::{AtomicUsize, Ordering};

/// How many workers serve connections: the first ones.
pub struct Spread(AtomicUsize);

impl Default for Spread {
    fn default() -> Spread {
        Spread(AtomicUsize::new(1))
    }
}

impl Spread {
    /// How many they are.
    pub fn width(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// From now on they are so many.
    pub fn set(&self, width: usize) {
        self.0.store(width.max(1), Ordering::Relaxed);
    }

    pub(crate) fn widen(&self, from: usize, to: usize) {
        // Another worker may have done it in the same moment.
        let _ = self.0.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }
}
