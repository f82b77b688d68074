//! Virtual time for unit tests. While a thread holds a `VirtualClock`, every clock that it reads is
//! virtual. All other threads keep the system's clocks.

use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::LazyLock;
use std::time::Duration;

/// The time of day at which the virtual machine booted, since 1970.
pub const BOOTED: Duration = Duration::from_secs(1_800_000_000);
const FIRST_UPTIME_NANOS: u64 = 1_000_000_000_000;
/// A reading takes time, so that two moments differ and a loop with a time limit ends.
const READING: Reading = Reading { nanos: 100, cpu_nanos: 100 };

/// Virtual moments lie in the past. A cache of the whole process that stores one then looks
/// expired to the tests on real time.
static ORIGIN: LazyLock<std::time::Instant> =
    LazyLock::new(|| std::time::Instant::now() - Duration::from_secs(1_000_000));

#[derive(Clone, Copy)]
struct Reading {
    nanos: u64,
    cpu_nanos: u64,
}

thread_local! {
    static UPTIME_NANOS: Cell<Option<u64>> = const { Cell::new(None) };
    static CPU_NANOS: Cell<u64> = const { Cell::new(0) };
    static COST: Cell<Reading> = const { Cell::new(READING) };
}

/// Owns the time of the calling thread until it is dropped.
pub struct VirtualClock(());

impl VirtualClock {
    /// Every virtual clock starts at the same moment.
    pub fn start() -> VirtualClock {
        // The calibration is shared by all threads, so it must see real time.
        super::calibrate();
        assert!(!is_on(), "a thread has one clock");
        UPTIME_NANOS.set(Some(FIRST_UPTIME_NANOS));
        CPU_NANOS.set(0);
        COST.set(READING);
        VirtualClock(())
    }

    /// Lets time pass in which the thread does not run.
    pub fn advance(&self, time: Duration) {
        pass(time);
    }

    /// The time since the start. Unlike other readings, this one is free.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(UPTIME_NANOS.get().unwrap() - FIRST_UPTIME_NANOS)
    }

    /// Sets how long the thread runs, and how long it waits for a core, between two readings.
    pub fn set_pace(&self, running: Duration, waiting: Duration) {
        COST.set(Reading { nanos: nanos(running + waiting), cpu_nanos: nanos(running) });
    }
}

impl Drop for VirtualClock {
    fn drop(&mut self) {
        UPTIME_NANOS.set(None);
    }
}

/// Whether the calling thread's time is virtual.
pub fn is_on() -> bool {
    UPTIME_NANOS.get().is_some()
}

/// The virtual uptime in nanoseconds.
pub(super) fn read() -> Option<u64> {
    let cost = COST.get();
    let now = UPTIME_NANOS.get()? + cost.nanos;
    UPTIME_NANOS.set(Some(now));
    CPU_NANOS.set(CPU_NANOS.get() + cost.cpu_nanos);
    Some(now)
}

pub(super) fn cpu_nanos() -> Option<u64> {
    read().map(|_| CPU_NANOS.get())
}

pub(super) fn pass(time: Duration) {
    UPTIME_NANOS.set(UPTIME_NANOS.get().map(|now| now + nanos(time)));
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap()
}

/// Stands in for the standard library's type, and has the same methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(std::time::Instant);

#[allow(missing_docs, reason = "see the standard library")]
impl Instant {
    pub fn now() -> Instant {
        Instant(
            read().map_or_else(std::time::Instant::now, |nanos| {
                *ORIGIN + Duration::from_nanos(nanos)
            }),
        )
    }

    pub fn elapsed(&self) -> Duration {
        Instant::now() - *self
    }

    pub fn duration_since(&self, earlier: Instant) -> Duration {
        self.0.duration_since(earlier.0)
    }

    pub fn saturating_duration_since(&self, earlier: Instant) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    pub fn checked_duration_since(&self, earlier: Instant) -> Option<Duration> {
        self.0.checked_duration_since(earlier.0)
    }

    pub fn checked_add(&self, time: Duration) -> Option<Instant> {
        self.0.checked_add(time).map(Instant)
    }

    pub fn checked_sub(&self, time: Duration) -> Option<Instant> {
        self.0.checked_sub(time).map(Instant)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, time: Duration) -> Instant {
        Instant(self.0 + time)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, time: Duration) -> Instant {
        Instant(self.0 - time)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.0 - earlier.0
    }
}
