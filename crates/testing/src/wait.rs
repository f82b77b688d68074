//! Waiting for a condition, and the switch for checks that depend on the machine's speed.

use std::io;
use std::time::{Duration, Instant};

use crate::passing;

/// The deadline for anything that is expected to happen. It is far longer than a busy machine needs, so only a
/// failing test waits that long.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The environment variable that turns [`checks_timing`] on.
pub const TIMING_VARIABLE: &str = "LARDER_TIMING";

/// Whether a check applies its bounds on time. They hold on a quiet machine only, so `cargo xtask long` turns them
/// on and the gate does not. A test puts such a bound into a variant whose name begins with `timed_`.
pub fn checks_timing() -> bool {
    std::env::var_os(TIMING_VARIABLE).is_some()
}

/// Waits until a condition holds. If an `ask` or a `pipeline` in it meets a [passing state](crate::is_passing), the
/// condition does not hold yet, and is tried again from its start.
///
/// # Panics
///
/// If it does not hold within [`PATIENCE`].
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut last = Ok(false);
    let held = holds_in_time(|| {
        last = passing::attempt(&mut holds);
        last == Ok(true)
    });
    let reason = last.err().map(|reason| format!(": {reason}")).unwrap_or_default();
    assert!(held, "waited in vain: {what}{reason}");
}

/// Repeats an attempt until it succeeds, and returns its result. After [`PATIENCE`] it fails with the last error.
pub fn try_until<T>(what: &str, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut last = Err(io::ErrorKind::TimedOut.into());
    holds_in_time(|| {
        last =
            passing::attempt(&mut attempt).unwrap_or_else(|reason| Err(io::Error::other(reason)));
        last.is_ok()
    });
    last.map_err(|error| io::Error::other(format!("waited in vain: {what}: {error}")))
}

pub(crate) fn holds_in_time(mut holds: impl FnMut() -> bool) -> bool {
    let begun = Instant::now();
    // Most conditions hold soon. Polling the others less often leaves the CPU to the servers.
    let pause = || (begun.elapsed() / 8).clamp(Duration::from_millis(2), Duration::from_millis(20));
    while !holds() {
        if begun.elapsed() > PATIENCE {
            return false;
        }
        std::thread::sleep(pause());
    }
    true
}
