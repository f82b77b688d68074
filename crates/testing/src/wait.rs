//! Waiting for a condition, and the switch for checks that depend on the machine's speed.

use std::io;
use std::time::{Duration, Instant};

/// The deadline for anything that is expected to happen. It is far longer than a busy machine needs, so only a
/// failing test waits that long.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The environment variable that turns [`checks_timing`] on.
pub const TIMING_VARIABLE: &str = "LARDER_TIMING";

/// Whether bounds on wall-clock time and CPU share are checked. They hold on a quiet machine only, so
/// `cargo xtask long` checks them and the gate does not.
pub fn checks_timing() -> bool {
    std::env::var_os(TIMING_VARIABLE).is_some()
}

/// Waits until a condition holds.
///
/// # Panics
///
/// If it does not hold within [`PATIENCE`].
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    assert!(holds_in_time(holds), "waited in vain: {what}");
}

/// Repeats an attempt until it succeeds, and returns its result. After [`PATIENCE`] it fails with the last error.
pub fn try_until<T>(what: &str, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut last = Err(io::ErrorKind::TimedOut.into());
    holds_in_time(|| {
        last = attempt();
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
