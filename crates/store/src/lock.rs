//! The lock of a slot: taken up to three times for each command, nearly always free, and held for less than a
//! microsecond by most. It knows nothing of what it guards.
//!
//! It is let go by a plain store, where a general mutex pays a second atomic exchange to learn whether somebody
//! sleeps: on the processors of today that is a twentieth of a pipelined GET. So the look for a sleeper may come too
//! early to see him, and he looks again by himself every 50 microseconds.
#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use parking_lot::lock_api::{
    GuardNoSend, Mutex, MutexGuard, RawMutex, RawMutexFair, RawMutexTimed,
};
use parking_lot_core::{DEFAULT_PARK_TOKEN, DEFAULT_UNPARK_TOKEN, UnparkResult};

/// Something behind such a lock.
pub type Brief<T> = Mutex<RawBrief, T>;
/// Access to it.
pub type BriefGuard<'l, T> = MutexGuard<'l, RawBrief, T>;

/// Looks before others are let run, and how often they are before this thread sleeps.
const SPINS: u32 = 40;
const YIELDS: u32 = 20;
/// Between two looks of a sleeper whom nobody wakes.
const NAP: Duration = Duration::from_micros(50);
/// How often a sleeper finds the lock taken again before nobody else may have it.
const PATIENCE: u32 = 10;
/// The least time that a timed wait allows for the end of a step.
const STEP_WAIT: Duration = Duration::from_millis(2);

/// Values of [`RawBrief::state`].
const FREE: u8 = 0;
const HELD: u8 = 1;
/// Held for one short step of a long walk; see [`mark_as_step`].
const HELD_FOR_STEP: u8 = 2;

/// What [`RawBrief::waits`] says.
const NOBODY: u8 = 0;
/// A thread sleeps: it is to be woken.
const SLEEPS: u8 = 1;
/// A thread has slept in vain too often: it goes first.
const STARVES: u8 = 2;

/// See the head of this file.
pub struct RawBrief {
    state: AtomicU8,
    waits: AtomicU8,
}

/// Tells waiters that the holder does one short step, and then calls `unlock_fair`. They wait for that even if their own
/// timeout is shorter. A thread that gives up before it sleeps is never noticed, so a walk that locks the same slot
/// again and again would starve it.
pub fn mark_as_step<T>(guard: &BriefGuard<'_, T>) {
    // SAFETY: the guard proves that this thread holds the lock, and the lock stays held.
    let raw = unsafe { MutexGuard::mutex(guard).raw() };
    raw.state.store(HELD_FOR_STEP, Ordering::Relaxed);
}

impl RawBrief {
    #[inline]
    fn take(&self) -> bool {
        self.state.compare_exchange(FREE, HELD, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    /// Neither held nor kept for somebody.
    #[inline]
    fn is_free(&self) -> bool {
        !self.is_locked() && self.waits.load(Ordering::Relaxed) < STARVES
    }

    /// Waits until it has the lock, or until that moment; whether it has it.
    #[cold]
    fn wait(&self, mut until: Option<Instant>) -> bool {
        let (mut looks, mut saw_step) = (0u32, false);
        loop {
            let starves = looks > SPINS + YIELDS + PATIENCE;
            if starves && !self.is_locked() && self.take() {
                // Another who starves says so again.
                self.waits.store(SLEEPS, Ordering::Relaxed);
                return true;
            }
            if self.is_free() && self.take() {
                return true;
            }
            if !saw_step && self.state.load(Ordering::Relaxed) == HELD_FOR_STEP {
                saw_step = true;
                until = until.map(|until| until.max(Instant::now() + STEP_WAIT));
            }
            looks += 1;
            if looks <= SPINS {
                std::hint::spin_loop();
            } else if looks <= SPINS + YIELDS {
                // On the core of a thread that never sleeps, each yield takes a whole time slice.
                if until.is_some_and(|until| Instant::now() >= until + NAP) {
                    return false;
                }
                std::thread::yield_now();
            } else if until.is_some_and(|until| Instant::now() >= until) {
                if starves {
                    // Others may have it again; whoever else starves says so anew.
                    self.waits.store(SLEEPS, Ordering::Relaxed);
                }
                return false;
            } else {
                self.waits.fetch_max(if starves { STARVES } else { SLEEPS }, Ordering::Relaxed);
                self.sleep(starves);
            }
        }
    }

    /// Until it is let go, or a nap long.
    fn sleep(&self, starves: bool) {
        let is_in_vain = || if starves { self.is_locked() } else { !self.is_free() };
        let until = Some(Instant::now() + NAP);
        let address = std::ptr::from_ref(self).addr();
        let token = DEFAULT_PARK_TOKEN;
        // SAFETY: the address is this lock's own, and none of the functions panics or parks.
        unsafe { parking_lot_core::park(address, is_in_vain, || {}, |_, _| {}, token, until) };
    }

    #[cold]
    fn wake(&self) {
        let address = std::ptr::from_ref(self).addr();
        if self.waits.load(Ordering::Relaxed) == STARVES {
            // None of these threads may sleep beside a free lock.
            // SAFETY: as above.
            unsafe { parking_lot_core::unpark_all(address, DEFAULT_UNPARK_TOKEN) };
            return;
        }
        let woken = |result: UnparkResult| {
            if !result.have_more_threads {
                let relaxed = Ordering::Relaxed;
                // Fails where somebody starves, which stays true until he has it.
                let _ = self.waits.compare_exchange(SLEEPS, NOBODY, relaxed, relaxed);
            }
            DEFAULT_UNPARK_TOKEN
        };
        // SAFETY: as above.
        unsafe { parking_lot_core::unpark_one(address, woken) };
    }
}

// SAFETY: only the thread that changed `state` from `FREE` holds the lock, and no other changes it back; taking it
// acquires what letting go has released.
unsafe impl RawMutex for RawBrief {
    const INIT: Self = Self { state: AtomicU8::new(FREE), waits: AtomicU8::new(NOBODY) };
    type GuardMarker = GuardNoSend;

    #[inline]
    fn lock(&self) {
        if !self.try_lock() {
            self.wait(None);
        }
    }

    /// Not while somebody starves, either.
    #[inline]
    fn try_lock(&self) -> bool {
        self.waits.load(Ordering::Relaxed) < STARVES && self.take()
    }

    #[inline]
    fn is_locked(&self) -> bool {
        self.state.load(Ordering::Relaxed) != FREE
    }

    #[inline]
    unsafe fn unlock(&self) {
        self.state.store(FREE, Ordering::Release);
        if self.waits.load(Ordering::Relaxed) != NOBODY {
            self.wake();
        }
    }
}

// SAFETY: as above.
unsafe impl RawMutexTimed for RawBrief {
    type Duration = Duration;
    type Instant = Instant;

    fn try_lock_for(&self, timeout: Duration) -> bool {
        self.try_lock() || self.wait(Some(Instant::now() + timeout))
    }

    fn try_lock_until(&self, timeout: Instant) -> bool {
        self.try_lock() || self.wait(Some(timeout))
    }
}

// SAFETY: as above.
unsafe impl RawMutexFair for RawBrief {
    /// For who takes the lock again and again: a sleeper gets its turn in between.
    unsafe fn unlock_fair(&self) {
        let waits = self.waits.load(Ordering::Relaxed) != NOBODY;
        // SAFETY: the caller holds the lock.
        unsafe { self.unlock() };
        if waits {
            std::thread::sleep(NAP);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_at_a_time() {
        let shared = Brief::new((0u64, 0u64));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..50_000 {
                        let mut pair = shared.lock();
                        pair.0 += 1;
                        let seen = pair.0;
                        pair.1 += 1;
                        assert_eq!(seen, pair.1);
                    }
                });
            }
        });
        assert_eq!(*shared.lock(), (200_000, 200_000));
    }

    #[test]
    fn who_waits_may_give_up() {
        let shared = Brief::new(1);
        let held = shared.lock();
        std::thread::scope(|scope| {
            let waits = || shared.try_lock_for(Duration::from_millis(5)).is_none();
            let all: Vec<_> = (0..3).map(|_| scope.spawn(waits)).collect();
            assert!(all.into_iter().all(|thread| thread.join().unwrap()));
        });
        drop(held);
        assert!(shared.try_lock_for(Duration::ZERO).is_some(), "nobody waits any more");
    }

    #[test]
    fn a_wait_without_patience_still_allows_a_step_to_end() {
        let shared = Brief::new(1);
        let held = shared.lock();
        mark_as_step(&held);
        let begun = Instant::now();
        assert!(shared.try_lock_for(Duration::ZERO).is_none());
        assert!(begun.elapsed() >= STEP_WAIT);
        MutexGuard::unlock_fair(held);
        assert!(shared.try_lock().is_some());
    }

    fn is_lent_in_between(unlock: fn(BriefGuard<'_, bool>)) {
        let shared = Brief::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(5));
                *shared.lock() = true;
            });
            let begun = Instant::now();
            loop {
                let told = shared.lock();
                let until = Instant::now() + Duration::from_millis(2);
                while Instant::now() < until {}
                if *told {
                    break;
                }
                unlock(told);
                assert!(begun.elapsed() < Duration::from_secs(60), "never lent");
            }
        });
    }

    #[test]
    fn who_sleeps_gets_its_turn() {
        is_lent_in_between(|guard| drop(guard));
        is_lent_in_between(|guard| MutexGuard::unlock_fair(guard));
    }
}
