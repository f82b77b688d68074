//! Lets other threads see for how long a state has lasted, such as a call to a disk that hangs.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use super::clock::uptime_ms;

const OFF: i64 = i64::MAX;

/// When the state began.
#[derive(Debug)]
pub struct Watchdog(AtomicI64);

impl Default for Watchdog {
    fn default() -> Watchdog {
        Watchdog(AtomicI64::new(OFF))
    }
}

impl Watchdog {
    /// Says whether the state holds now.
    pub fn set(&self, holds: bool) {
        match holds {
            true => _ = self.0.fetch_min(uptime_ms().get(), Relaxed),
            false => self.0.store(OFF, Relaxed),
        }
    }

    /// Runs `work` with the state set so, and with the opposite afterwards.
    pub fn during<R>(&self, holds: bool, work: impl FnOnce() -> R) -> R {
        self.set(holds);
        let result = work();
        self.set(!holds);
        result
    }

    /// Runs `work` with the state off. If the state held before, it begins again afterwards.
    pub fn suspended<R>(&self, work: impl FnOnce() -> R) -> R {
        let held = self.0.swap(OFF, Relaxed) != OFF;
        let result = work();
        self.set(held);
        result
    }

    /// For how many milliseconds the state has held, if that is at least `min_ms`.
    pub fn lasts(&self, min_ms: i64) -> Option<i64> {
        let since = Some(self.0.load(Relaxed)).filter(|since| *since != OFF)?;
        Some(uptime_ms().get() - since).filter(|ms| *ms >= min_ms)
    }
}
