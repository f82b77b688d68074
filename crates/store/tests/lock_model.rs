//! A loom model of the slot mutex. It compiles the production source, `src/lock/raw.rs`, with the atomics, clock and
//! parking defined here, and explores the interleavings of a few threads.
//!
//! The model checks mutual exclusion, that each holder sees the previous holder's writes, that every waiter finishes, and
//! that no reservation outlives its waiter. It does not check that wake-ups arrive: the mutex may miss them by design.
#![allow(unsafe_code, clippy::unwrap_used, reason = "it replaces unsafe functions, in a test")]

#[path = "../src/lock/raw.rs"]
#[expect(dead_code, reason = "the model does not ask who holds a lock")]
mod raw;

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot_core::{ParkToken, UnparkResult, UnparkToken};

use self::raw::{
    Brief, BriefGuard, borrow, hand_over, mark_as_long, mark_as_step, reserve, take_over,
};

/// Loom reports any two accesses to the cell that the lock has not ordered.
type Counter = Brief<loom::cell::Cell<usize>>;
/// The work of one thread. Returns whether it got the lock.
type Actor = fn(&Counter) -> bool;

#[test]
fn holders_exclude_each_other_and_see_earlier_writes() {
    explore(&[lock, lock]);
    explore(&[lock, try_lock, try_lock]);
    assert!(WOKE_ONE.get(), "no schedule parked a waiter");
}

#[test]
fn a_starving_waiter_gets_the_lock_and_ends_its_reservation() {
    explore(&[hold_long, lock]);
    explore(&[hold_long, lock_with_timeout, try_lock]);
    assert!(WOKE_ALL.get(), "no schedule starved a waiter");
}

#[test]
fn a_starving_waiter_that_times_out_ends_its_reservation() {
    let failures = explore(&[hold_long, lock_with_timeout]);
    assert!(failures > 0 && WOKE_ALL.get(), "no schedule let a starving waiter time out");
}

#[test]
fn a_step_keeps_the_lock_until_its_fair_unlock() {
    explore(&[step, lock_with_timeout]);
    explore(&[step, try_lock]);
}

#[test]
fn a_lock_that_is_handed_over_has_one_new_holder() {
    explore(&[pass_on, receive]);
    explore(&[pass_on, lock]);
    explore(&[pass_on, receive, lock_with_timeout]);
}

#[test]
fn a_reserved_lock_has_one_borrower_at_a_time() {
    explore(&[run_batch, help_batch]);
    explore(&[run_batch, lock]);
    explore(&[run_batch, help_batch, lock_with_timeout]);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn the_model_catches_a_lock_without_acquire() {
    WEAKENED.set(Some(Ordering::Acquire));
    explore(&[lock, lock]);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn the_model_catches_an_unlock_without_release() {
    WEAKENED.set(Some(Ordering::Release));
    explore(&[lock, lock]);
}

/// Runs the actors in all schedules with a few preemptions. Returns how often one of them did not get the lock.
fn explore(actors: &'static [Actor]) -> usize {
    let mut model = loom::model::Builder::new();
    // Switches at a park or a yield are free. Higher bounds would take too long for every test run.
    model.preemption_bound = Some(if actors.len() == 2 { 3 } else { 1 });
    model.check(move || {
        NOW.set(Duration::ZERO);
        let counter = Rc::new(Counter::new(loom::cell::Cell::new(0)));
        // This creates both atomics before any other thread exists.
        drop(counter.lock());
        let spawn = |actor: &'static Actor| {
            let counter = Rc::clone(&counter);
            loom::thread::spawn(move || actor(&counter))
        };
        let (first, others) = actors.split_first().unwrap();
        let threads: Vec<_> = others.iter().map(spawn).collect();
        let mut holders = usize::from(first(&counter));
        for thread in threads {
            holders += usize::from(thread.join().unwrap());
        }
        let count = counter.try_lock().map(|guard| guard.get());
        assert_eq!(count, Some(holders), "the lock is available, and no increment is lost");
        FAILURES.set(FAILURES.get() + actors.len() - holders);
    });
    FAILURES.take()
}

fn lock(counter: &Counter) -> bool {
    increment(&counter.lock(), 1)
}

fn hold_long(counter: &Counter) -> bool {
    increment(&counter.lock(), 4)
}

fn try_lock(counter: &Counter) -> bool {
    counter.try_lock().is_some_and(|guard| increment(&guard, 0))
}

/// The timeout lasts for two parks, which is just long enough to starve.
fn lock_with_timeout(counter: &Counter) -> bool {
    counter.try_lock_for(2 * PARK_TIME).is_some_and(|guard| increment(&guard, 0))
}

fn step(counter: &Counter) -> bool {
    let guard = counter.lock();
    mark_as_step(&guard);
    increment(&guard, 1);
    BriefGuard::unlock_fair(guard);
    true
}

/// Takes the lock back unless another thread has taken it over.
fn pass_on(counter: &Counter) -> bool {
    let guard = counter.lock();
    mark_as_long(&guard);
    increment(&guard, 0);
    hand_over(guard);
    loom::thread::yield_now();
    drop(take_over(counter));
    true
}

/// Reserves the lock, and releases it once no other thread has borrowed it.
fn run_batch(counter: &Counter) -> bool {
    let guard = counter.lock();
    increment(&guard, 0);
    reserve(guard);
    loop {
        loom::thread::yield_now();
        if borrow(counter).is_some() {
            return true;
        }
    }
}

fn help_batch(counter: &Counter) -> bool {
    borrow(counter).inspect(|guard| _ = increment(guard, 1)).map(reserve).is_some()
}

fn receive(counter: &Counter) -> bool {
    take_over(counter).is_some_and(|guard| increment(&guard, 1))
}

/// Lets other threads run so many times between the read and the write.
fn increment(cell: &loom::cell::Cell<usize>, yields: usize) -> bool {
    let before = cell.get();
    (0..yields).for_each(|_| loom::thread::yield_now());
    cell.set(before + 1);
    true
}

// The rest of the file replaces what `src/lock.rs` provides. Small counts keep every phase of a wait within reach.
const SPINS: u32 = 1;
const YIELDS: u32 = 1;
const PARKS: u32 = 0;
/// Every park lasts this long, so that even the wait for a step ends after a few.
const PARK_TIME: Duration = Duration::from_millis(1);

// Loom runs all threads of a model on the test's own thread, so they share these.
thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static PARKED: Cell<usize> = const { Cell::new(0) };
    static FAILURES: Cell<usize> = const { Cell::new(0) };
    static WOKE_ONE: Cell<bool> = const { Cell::new(false) };
    static WOKE_ALL: Cell<bool> = const { Cell::new(false) };
    /// A seeded mistake: operations with this ordering become relaxed.
    static WEAKENED: Cell<Option<Ordering>> = const { Cell::new(None) };
}

/// Creates loom's atomic on first use, because the mutex needs a `const` constructor and loom has none.
struct AtomicU8 {
    initial: u8,
    atomic: OnceCell<loom::sync::atomic::AtomicU8>,
}

impl AtomicU8 {
    const fn new(initial: u8) -> Self {
        Self { initial, atomic: OnceCell::new() }
    }

    fn atomic(&self) -> &loom::sync::atomic::AtomicU8 {
        self.atomic.get_or_init(|| self.initial.into())
    }

    fn load(&self, order: Ordering) -> u8 {
        self.atomic().load(seeded(order))
    }

    fn store(&self, value: u8, order: Ordering) {
        self.atomic().store(value, seeded(order));
    }

    fn fetch_max(&self, value: u8, order: Ordering) -> u8 {
        self.atomic().fetch_max(value, seeded(order))
    }

    fn compare_exchange(
        &self,
        old: u8,
        new: u8,
        success: Ordering,
        failure: Ordering,
    ) -> Result<u8, u8> {
        self.atomic().compare_exchange(old, new, seeded(success), seeded(failure))
    }
}

fn seeded(order: Ordering) -> Ordering {
    if WEAKENED.get() == Some(order) { Ordering::Relaxed } else { order }
}

/// A point in simulated time, which passes only while a thread is parked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    fn now() -> Self {
        Self(NOW.get())
    }
}

impl std::ops::Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

// Neither of these guarantees that another thread runs.
fn spin_loop() {}
fn yield_now() {}

fn sleep(_: Duration) {
    loom::thread::yield_now();
}

/// A park with a timeout can end at any point of the other threads' work, so it is a yield.
unsafe fn park(
    _address: usize,
    validate: impl FnOnce() -> bool,
    _before_sleep: impl FnOnce(),
    _timed_out: impl FnOnce(usize, bool),
    _token: ParkToken,
    until: Option<Instant>,
) {
    assert!(until.is_some(), "without a timeout, a missed wake-up would block for ever");
    if validate() {
        PARKED.set(PARKED.get() + 1);
        loom::thread::yield_now();
        PARKED.set(PARKED.get() - 1);
        NOW.set(NOW.get() + PARK_TIME);
    }
}

unsafe fn unpark_one(_address: usize, callback: impl FnOnce(UnparkResult) -> UnparkToken) {
    WOKE_ONE.set(true);
    let mut result = UnparkResult::default();
    result.have_more_threads = PARKED.get() > 1;
    callback(result);
}

unsafe fn unpark_all(_address: usize, _token: UnparkToken) {
    WOKE_ALL.set(true);
}
