//! Measures the CPU time of the request that the calling thread runs. Reading that clock is a system
//! call, so requests that follow each other closely share one start.

use std::cell::Cell;

use super::clock::{Ticks, thread_cpu_nanos};

/// A result is too high by at most this much.
const SHARED_NANOS: u64 = 150_000;

thread_local! {
    static START: Cell<Option<(Ticks, u64)>> = const { Cell::new(None) };
}

/// A request begins.
pub fn start() {
    let now = Ticks::now();
    if START.get().is_none_or(|(then, _)| now.nanos_since(then) >= SHARED_NANOS) {
        START.set(Some((now, thread_cpu_nanos())));
    }
}

/// The CPU time since the last start, or since the thread began.
pub fn nanos() -> u64 {
    thread_cpu_nanos().saturating_sub(START.get().map_or(0, |(_, nanos)| nanos))
}
