//! A circuit breaker for each primary: after repeated failures its keys go to the loader at once, and the keys of the
//! other primaries stay cached. Knows no server and no clock.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

/// Failures in a row after which a primary is left alone for a while.
const FAILURES_MAX: u32 = 3;
/// How long, in milliseconds; then one call tries again.
const PAUSE: u64 = 1000;
/// A primary that has not been tried for so many milliseconds is forgotten: it has probably been replaced.
const FORGOTTEN: u64 = 60_000;

/// The primaries whose last call failed, by address. Times are in milliseconds.
#[derive(Default)]
pub(super) struct Breakers {
    /// Whether there are any. Calls take no lock while all primaries answer.
    any: AtomicBool,
    failing: Mutex<HashMap<Arc<str>, Breaker>>,
}

#[derive(Default)]
struct Breaker {
    failures: u32,
    /// The end of the pause, which holds only after `FAILURES_MAX` failures.
    until: u64,
}

impl Breakers {
    /// Whether a call may go to a primary. At the end of a pause one call is let through.
    pub(super) fn admit(&self, address: &str, now: impl FnOnce() -> u64) -> bool {
        if !self.any.load(Ordering::Relaxed) {
            return true;
        }
        let (now, mut failing) = (now(), self.failing.lock());
        failing.retain(|_, breaker| now < breaker.until + FORGOTTEN);
        self.any.store(!failing.is_empty(), Ordering::Relaxed);
        match failing.get_mut(address).filter(|breaker| breaker.failures >= FAILURES_MAX) {
            Some(breaker) if now < breaker.until => false,
            Some(breaker) => {
                breaker.until = now + PAUSE;
                true
            }
            None => true,
        }
    }

    /// Whether the last call to a primary failed.
    pub(super) fn is_failing(&self, address: &str) -> bool {
        self.any.load(Ordering::Relaxed) && self.failing.lock().contains_key(address)
    }

    pub(super) fn answered(&self, address: &str) {
        if self.any.load(Ordering::Relaxed) {
            self.failing.lock().remove(address);
        }
    }

    /// Counts a failure. Tells whether it begins the first pause.
    pub(super) fn failed(&self, address: &Arc<str>, now: u64) -> bool {
        let mut failing = self.failing.lock();
        self.any.store(true, Ordering::Relaxed);
        let breaker = failing.entry(address.clone()).or_default();
        *breaker = Breaker { failures: breaker.failures.saturating_add(1), until: now + PAUSE };
        breaker.failures == FAILURES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_failing_primary_is_paused() {
        let (breakers, hung) = (Breakers::default(), Arc::from("a:1"));
        for _ in 0..FAILURES_MAX {
            assert!(breakers.admit(&hung, || 0));
            breakers.failed(&hung, 0);
            breakers.answered("b:1");
        }
        assert!(!breakers.admit(&hung, || PAUSE - 1) && breakers.admit("b:1", || PAUSE - 1));
        assert!(breakers.admit(&hung, || PAUSE), "one call probes");
        assert!(!breakers.admit(&hung, || PAUSE));
        breakers.answered(&hung);
        assert!(breakers.admit(&hung, || PAUSE) && !breakers.is_failing(&hung));
    }
}
