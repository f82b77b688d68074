//! The algorithm of the slot mutex. Everything that involves other threads or time must come from the parent module, so
//! that the loom model can replace it.
#![allow(unsafe_code)]

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::lock_api::{
    GuardNoSend, Mutex, MutexGuard, RawMutex, RawMutexFair, RawMutexTimed,
};
use parking_lot_core::{DEFAULT_PARK_TOKEN, DEFAULT_UNPARK_TOKEN, UnparkResult};

use super::{
    AtomicU8, Instant, PARKS, SPINS, YIELDS, park, sleep, spin_loop, unpark_all, unpark_one,
    yield_now,
};

/// A mutex for data that is locked often and briefly.
pub type Brief<T> = Mutex<RawBrief, T>;
/// The guard of a locked [`Brief`].
pub type BriefGuard<'l, T> = MutexGuard<'l, RawBrief, T>;

/// The longest time for which a waiter parks, and so the delay that a missed wake-up can cause.
const PARK_TIMEOUT: Duration = Duration::from_micros(50);
/// The least time that a timed wait allows for the end of a step.
pub(super) const STEP_WAIT: Duration = Duration::from_millis(2);

/// Values of [`RawBrief::state`].
const FREE: u8 = 0;
const HELD: u8 = 1;
/// Held for one short step of a long walk; see [`mark_as_step`].
const HELD_FOR_STEP: u8 = 2;
/// Held for a batch of commands, without a guard; see [`reserve`].
const RESERVED: u8 = 3;
/// Held by long work; see [`mark_as_long`].
const HELD_LONG: u8 = 4;
/// Held by long work that is on its way to another thread, without a guard; see [`hand_over`].
const IN_TRANSIT: u8 = 5;

/// Values of [`RawBrief::waits`].
const NOBODY: u8 = 0;
/// A thread may be parked, so unlocking must wake it.
const PARKED: u8 = 1;
/// A thread has parked too often without getting the lock. Only starving threads may take the lock now.
const STARVING: u8 = 2;

/// The lock without its data. Mutual exclusion depends on `state` alone; `waits` serves wake-ups and fairness.
pub struct RawBrief {
    state: AtomicU8,
    waits: AtomicU8,
}

/// Tells waiters that the holder does one short step, and then calls `unlock_fair`. They wait for that even if their own
/// timeout is shorter. A thread that gives up before it parks is never noticed, so a walk that locks the same slot
/// again and again would starve it.
pub fn mark_as_step<T>(guard: &BriefGuard<'_, T>) {
    // SAFETY: the guard proves that this thread holds the lock, and the lock stays held.
    let raw = unsafe { MutexGuard::mutex(guard).raw() };
    raw.state.store(HELD_FOR_STEP, Ordering::Relaxed);
}

/// Makes timed waits fail at once until the lock is released.
pub fn mark_as_long<T>(guard: &BriefGuard<'_, T>) {
    // SAFETY: the guard proves that this thread holds the lock, and the lock stays held.
    let raw = unsafe { MutexGuard::mutex(guard).raw() };
    raw.state.store(HELD_LONG, Ordering::Relaxed);
}

/// Whether the lock is marked as long, or on its way to another thread.
pub fn is_held_long<T>(lock: &Brief<T>) -> bool {
    // SAFETY: the raw lock is only read.
    unsafe { lock.raw() }.state.load(Ordering::Relaxed) >= HELD_LONG
}

/// Gives up the guard but not the lock, which stays held until some thread calls [`take_over`].
pub fn hand_over<T>(guard: BriefGuard<'_, T>) {
    // SAFETY: the guard proves that this thread holds the lock, and it is forgotten before another can be made.
    let raw = unsafe { MutexGuard::mutex(&guard).raw() };
    std::mem::forget(guard);
    raw.state.store(IN_TRANSIT, Ordering::Release);
}

/// Returns the guard of a lock that was handed over, [marked as long](mark_as_long). `None` if the lock is in any other state.
pub fn take_over<T>(mutex: &Brief<T>) -> Option<BriefGuard<'_, T>> {
    // SAFETY: the lock is not released through this reference.
    let state = &unsafe { mutex.raw() }.state;
    state.compare_exchange(IN_TRANSIT, HELD_LONG, Ordering::Acquire, Ordering::Relaxed).ok()?;
    // SAFETY: a lock in transit is held and has no guard, and only one thread can end that state.
    Some(unsafe { mutex.make_guard_unchecked() })
}

/// Gives up the guard, and keeps the lock for a batch of commands. Any thread may [`borrow`] it until it is [released](release).
/// Waiters treat the batch like a [step](mark_as_step).
#[inline]
pub fn reserve<T>(guard: BriefGuard<'_, T>) {
    // SAFETY: the guard proves that this thread holds the lock, and it is forgotten before another can be made.
    let raw = unsafe { MutexGuard::mutex(&guard).raw() };
    std::mem::forget(guard);
    raw.state.store(RESERVED, Ordering::Release);
}

/// Returns the guard of a reserved lock, which the caller gives back with [`reserve`]. `None` if the lock is in any other state.
#[inline]
pub fn borrow<T>(mutex: &Brief<T>) -> Option<BriefGuard<'_, T>> {
    // SAFETY: the lock is not released through this reference.
    let state = &unsafe { mutex.raw() }.state;
    state.compare_exchange(RESERVED, HELD_FOR_STEP, Ordering::Acquire, Ordering::Relaxed).ok()?;
    // SAFETY: a reserved lock is held and has no guard, and only one thread can end that state.
    Some(unsafe { mutex.make_guard_unchecked() })
}

/// Unlocks a reserved lock. Returns whether another thread has waited for it.
#[inline]
pub fn release<T>(mutex: &Brief<T>) -> bool {
    let Some(_guard) = borrow(mutex) else { unreachable!("the lock is reserved") };
    // SAFETY: the raw lock is only read.
    unsafe { mutex.raw() }.waits.load(Ordering::Relaxed) != NOBODY
}

impl RawBrief {
    #[inline]
    fn take(&self) -> bool {
        self.state.compare_exchange(FREE, HELD, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    /// Whether the lock is neither held nor reserved for a starving thread.
    #[inline]
    fn is_free(&self) -> bool {
        !self.is_locked() && self.waits.load(Ordering::Relaxed) < STARVING
    }

    /// Waits for the lock, at most until the deadline. Returns whether the lock was taken.
    #[cold]
    fn wait(&self, mut until: Option<Instant>) -> bool {
        let (mut attempts, mut saw_step) = (0u32, false);
        loop {
            let starves = attempts > SPINS + YIELDS + PARKS;
            if starves && !self.is_locked() && self.take() {
                // End the reservation. Any other starving thread renews it before it parks again.
                self.waits.store(PARKED, Ordering::Relaxed);
                return true;
            }
            if self.is_free() && self.take() {
                return true;
            }
            let state = self.state.load(Ordering::Relaxed);
            if state >= HELD_LONG && until.is_some() {
                if starves {
                    self.waits.store(PARKED, Ordering::Relaxed);
                }
                return false;
            }
            if state == RESERVED {
                // The holder must learn of this waiter even if it never parks.
                self.waits.fetch_max(PARKED, Ordering::Relaxed);
            }
            if !saw_step && matches!(state, HELD_FOR_STEP | RESERVED) {
                saw_step = true;
                until = until.map(|until| until.max(Instant::now() + STEP_WAIT));
            }
            attempts += 1;
            if attempts <= SPINS {
                spin_loop();
            } else if attempts <= SPINS + YIELDS {
                // Check the deadline here too: on a core shared with a busy thread, a yield takes a whole time slice.
                if until.is_some_and(|until| Instant::now() >= until + PARK_TIMEOUT) {
                    return false;
                }
                yield_now();
            } else if until.is_some_and(|until| Instant::now() >= until) {
                if starves {
                    // A reservation that is left behind would block the other threads.
                    self.waits.store(PARKED, Ordering::Relaxed);
                }
                return false;
            } else {
                self.waits.fetch_max(if starves { STARVING } else { PARKED }, Ordering::Relaxed);
                self.park(starves);
            }
        }
    }

    /// Parks this thread until it is woken or [`PARK_TIMEOUT`] has passed.
    fn park(&self, starves: bool) {
        let is_unavailable = || if starves { self.is_locked() } else { !self.is_free() };
        let until = Some(Instant::now() + PARK_TIMEOUT);
        let address = std::ptr::from_ref(self).addr();
        let token = DEFAULT_PARK_TOKEN;
        // SAFETY: the address is this lock's own, and none of the callbacks panics or parks.
        unsafe { park(address, is_unavailable, || {}, |_, _| {}, token, until) };
    }

    #[cold]
    fn wake(&self) {
        let address = std::ptr::from_ref(self).addr();
        if self.waits.load(Ordering::Relaxed) == STARVING {
            // Only a starving thread may take the lock, and it need not be first in the queue, so wake all.
            // SAFETY: the address is this lock's own.
            unsafe { unpark_all(address, DEFAULT_UNPARK_TOKEN) };
            return;
        }
        let woken = |result: UnparkResult| {
            if !result.have_more_threads {
                let relaxed = Ordering::Relaxed;
                // This fails if a thread has begun to starve meanwhile, whose reservation must stay.
                let _ = self.waits.compare_exchange(PARKED, NOBODY, relaxed, relaxed);
            }
            DEFAULT_UNPARK_TOKEN
        };
        // SAFETY: the address is this lock's own, and the callback neither panics nor parks.
        unsafe { unpark_one(address, woken) };
    }
}

// SAFETY: only the thread that changed `state` from `FREE`, `RESERVED` or `IN_TRANSIT` holds the lock, and no other changes it back.
// The `Acquire` in `take` synchronizes with the `Release` in `unlock`.
unsafe impl RawMutex for RawBrief {
    const INIT: Self = Self { state: AtomicU8::new(FREE), waits: AtomicU8::new(NOBODY) };
    type GuardMarker = GuardNoSend;

    #[inline]
    fn lock(&self) {
        if !self.try_lock() {
            self.wait(None);
        }
    }

    /// Also fails while the lock is reserved for a starving thread.
    #[inline]
    fn try_lock(&self) -> bool {
        self.waits.load(Ordering::Relaxed) < STARVING && self.take()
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

// SAFETY: both methods return true only after `take` has succeeded.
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

// SAFETY: it releases the lock through `unlock`.
unsafe impl RawMutexFair for RawBrief {
    /// For callers that lock in a loop: pauses after unlocking, so that a parked thread gets its turn.
    unsafe fn unlock_fair(&self) {
        let waits = self.waits.load(Ordering::Relaxed) != NOBODY;
        // SAFETY: the caller holds the lock.
        unsafe { self.unlock() };
        if waits {
            sleep(PARK_TIMEOUT);
        }
    }
}
