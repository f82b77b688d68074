//! The mutex of a slot. A command takes it up to three times. It is nearly always free, and is usually held for less than
//! a microsecond.
//!
//! A general mutex unlocks with an atomic exchange, to learn reliably whether a thread is parked. That exchange costs a
//! twentieth of a pipelined GET, so this mutex unlocks with a plain store and then reads a flag. The read can miss a thread
//! that is just about to park. Waiters therefore park with a timeout of 50 microseconds, and then try again.
//!
//! [`raw`] holds the algorithm, and takes its atomics, clock, parking and retry counts from this module.
//! `tests/lock_model.rs` compiles the same file with replacements for them, and checks it with loom.

mod raw;

use std::hint::spin_loop;
use std::sync::atomic::AtomicU8;
use std::thread::{sleep, yield_now};
use std::time::Instant;

use parking_lot_core::{park, unpark_all, unpark_one};

pub use self::raw::{
    Brief, BriefGuard, borrow, hand_over, is_held_long, mark_as_long, mark_as_step, release,
    reserve, take_over,
};

/// How often a waiter spins before it starts to yield.
const SPINS: u32 = 40;
/// How often it then yields before it starts to park.
const YIELDS: u32 = 20;
/// How often it then parks before it counts as starving, and reserves the lock.
const PARKS: u32 = 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::lock_api::MutexGuard;

    use super::raw::STEP_WAIT;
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
    fn a_waiter_can_time_out() {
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
    fn a_zero_timeout_still_allows_a_step_to_end() {
        let shared = Brief::new(1);
        let held = shared.lock();
        mark_as_step(&held);
        let begun = Instant::now();
        assert!(shared.try_lock_for(Duration::ZERO).is_none());
        assert!(begun.elapsed() >= STEP_WAIT);
        MutexGuard::unlock_fair(held);
        assert!(shared.try_lock().is_some());
    }

    #[test]
    fn a_timed_wait_does_not_wait_for_long_work() {
        let (shared, day) = (Brief::new(1), Duration::from_secs(86_400));
        let held = shared.lock();
        assert!(take_over(&shared).is_none());
        mark_as_long(&held);
        assert!(shared.try_lock_for(day).is_none());
        hand_over(held);
        assert!(shared.try_lock_for(day).is_none());
        drop(take_over(&shared).unwrap());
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
    fn a_parked_thread_gets_its_turn() {
        is_lent_in_between(|guard| drop(guard));
        is_lent_in_between(|guard| MutexGuard::unlock_fair(guard));
    }
}
