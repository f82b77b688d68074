//! The time that commands take, at a few nanoseconds a reading: the processor's time stamp counter where
//! the kernel itself keeps its time by it, else the system's monotonic clock. Beside it the time of day, and how far the local
//! time is from UTC.
//!
//! Two readings of the system clock would be a noticeable share of a pipelined GET.
//!
//! The server reads time only through this module, which `cargo xtask tidy` checks. A unit test can
//! therefore replace all clocks of its thread. Other builds contain none of that code.
#![allow(unsafe_code)]

#[cfg(test)]
pub mod simulated;

use std::mem::MaybeUninit;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
#[cfg(not(test))]
pub use std::time::Instant;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use larder_base::time::Millis;
use rustix::time::{ClockId, clock_gettime};

#[cfg(test)]
pub use self::simulated::Instant;

/// Nanoseconds a tick, times 2^32; 0 = ticks are the system clock's nanoseconds.
static SCALE: AtomicU64 = AtomicU64::new(0);
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// The system and user seconds of this process, and of its children that have ended.
pub fn processor_seconds() -> [(f64, f64); 2] {
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    [libc::RUSAGE_SELF, libc::RUSAGE_CHILDREN].map(|who| {
        let mut usage = MaybeUninit::<libc::rusage>::zeroed();
        // SAFETY: the call writes only to `usage`, which consists of integers and so is valid even if the call fails.
        let usage = unsafe {
            libc::getrusage(who, usage.as_mut_ptr());
            usage.assume_init()
        };
        (seconds(usage.ru_stime), seconds(usage.ru_utime))
    })
}

/// A moment, meaningful only as a difference to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticks(u64);

impl Ticks {
    /// Now.
    #[inline]
    pub fn now() -> Ticks {
        #[cfg(test)]
        if let Some(nanos) = simulated::read() {
            return Ticks(nanos);
        }
        if SCALE.load(Ordering::Relaxed) == 0 { Ticks::of_system() } else { Ticks(counter()) }
    }

    /// Nanoseconds since an earlier moment; 0 if it is not earlier.
    #[inline]
    pub fn nanos_since(self, earlier: Ticks) -> u64 {
        let ticks = self.0.saturating_sub(earlier.0);
        #[cfg(test)]
        if simulated::is_on() {
            return ticks;
        }
        match SCALE.load(Ordering::Relaxed) {
            0 => ticks,
            scale => {
                let nanos = (u128::from(ticks) * u128::from(scale)) >> 32;
                u64::try_from(nanos).unwrap_or(u64::MAX)
            }
        }
    }

    /// Nanoseconds since a moment that stays the same as long as the program runs.
    pub fn nanos(self) -> u64 {
        self.nanos_since(Ticks(0))
    }

    fn of_system() -> Ticks {
        let origin = ORIGIN.get_or_init(Instant::now);
        Ticks(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}

/// Now, by the system's clock.
pub fn now() -> Millis {
    let since = time_of_day().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// The same at the clock's full resolution.
#[inline(always)]
pub fn time_of_day() -> SystemTime {
    #[cfg(test)]
    if let Some(nanos) = simulated::read() {
        return UNIX_EPOCH + simulated::BOOTED + Duration::from_nanos(nanos);
    }
    SystemTime::now()
}

/// A clock that never jumps and, unlike `Instant`, goes on while the machine is suspended: the other nodes' clocks do.
pub fn uptime() -> Duration {
    #[cfg(test)]
    if let Some(nanos) = simulated::read() {
        return Duration::from_nanos(nanos);
    }
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}

/// The same in whole milliseconds.
#[inline]
pub fn uptime_ms() -> Millis {
    Millis(i64::try_from(uptime().as_millis()).unwrap_or(i64::MAX))
}

/// The same in nanoseconds.
pub fn uptime_nanos() -> u64 {
    u64::try_from(uptime().as_nanos()).unwrap_or(u64::MAX)
}

/// Seconds that the local time is ahead of UTC at a moment (in seconds since 1970), daylight saving included.
pub fn local_offset_s(at_s: i64) -> i64 {
    let mut parts = MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both addresses are of memory of ours, for the time of the call; all zeroes are a valid `tm`.
    let parts = unsafe {
        libc::localtime_r(&raw const at_s, parts.as_mut_ptr());
        parts.assume_init()
    };
    parts.tm_gmtoff
}

/// Finds out how long a tick is. Called once before the first command; moments read before mean nothing
/// afterwards.
pub fn calibrate() {
    static ONCE: OnceLock<()> = OnceLock::new();
    ONCE.get_or_init(|| {
        let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
        if std::fs::read_to_string(path).is_ok_and(|name| name.trim() == "tsc") {
            SCALE.store(scale().unwrap_or(0), Ordering::Relaxed);
        }
    });
}

/// Nanoseconds a tick, times 2^32, measured over a millisecond.
fn scale() -> Option<u64> {
    let (begin, first) = reading();
    while begin.elapsed() < Duration::from_millis(1) {
        std::hint::spin_loop();
    }
    let (end, last) = reading();
    let nanos = end.duration_since(begin).as_nanos();
    let ticks = u128::from(last.checked_sub(first)?);
    // A counter slower than 10 MHz is none that a kernel would keep time by.
    let scale = u64::try_from((nanos << 32).checked_div(ticks)?).ok()?;
    (1 << 24..100 << 32).contains(&scale).then_some(scale)
}

/// Both clocks at one moment: the best of some tries, since a thread may lose its core in between.
fn reading() -> (Instant, u64) {
    let tries = (0..8).map(|_| {
        let before = counter();
        let now = Instant::now();
        (counter().saturating_sub(before), now, before)
    });
    tries.min_by_key(|(width, ..)| *width).map_or_else(
        || (Instant::now(), counter()),
        |(width, now, before)| (now, before + width / 2),
    )
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn counter() -> u64 {
    // SAFETY: every x86-64 processor has the instruction; a system that forbids it does not keep its time
    // by it, and then only `reading` during start-up comes here, after the kernel's word.
    unsafe { core::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
fn counter() -> u64 {
    0
}

/// The CPU time of the calling thread in nanoseconds. This costs a system call.
pub fn thread_cpu_nanos() -> u64 {
    #[cfg(test)]
    if let Some(nanos) = simulated::cpu_nanos() {
        return nanos;
    }
    let ran = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    ran.tv_sec.unsigned_abs() * 1_000_000_000 + ran.tv_nsec.unsigned_abs()
}

/// How long the calling thread has run, and how long it has waited for a core. Some kernels report no waits.
pub fn thread_ran_and_waited_nanos() -> (u64, u64) {
    #[cfg(test)]
    if let Some(nanos) = simulated::cpu_nanos() {
        return (nanos, 0);
    }
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let mut numbers = text.split_ascii_whitespace().map_while(|number| number.parse().ok());
    match (numbers.next(), numbers.next()) {
        (Some(ran @ 1..), Some(waited)) => (ran, waited),
        _ => (thread_cpu_nanos(), 0),
    }
}

/// Blocks the calling thread.
pub fn sleep(time: Duration) {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::pass(time);
    }
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_the_system_clock() {
        calibrate();
        // The system's moments lie around ours, since the thread may lose its core in between.
        let around = || (Instant::now(), Ticks::now(), Instant::now());
        let (before, ticks, after) = around();
        std::thread::sleep(Duration::from_millis(20));
        let (later_before, later, later_after) = around();
        let ours = later.nanos_since(ticks) as f64;
        let least = later_before.duration_since(after).as_nanos() as f64;
        let most = later_after.duration_since(before).as_nanos() as f64;
        assert!(ours > least * 0.98 && ours < most * 1.02, "{ours} within {least} and {most}");
        assert_eq!(ticks.nanos_since(Ticks::now()), 0);
    }
}
