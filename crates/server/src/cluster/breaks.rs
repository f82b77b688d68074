//! Short breaks for the threads of a slot move. A low priority alone does not always make the kernel run a worker that wakes on
//! the same core, and a thread that locks a slot again at once keeps DBSIZE and INFO waiting.

use std::cell::Cell;
use std::time::Duration;

use crate::system::clock::Instant;

const WORK: Duration = Duration::from_micros(500);
const BREAK: Duration = Duration::from_micros(20);

thread_local! {
    static WORKS_SINCE: Cell<Instant> = Cell::new(Instant::now());
}

/// Sleeps briefly if this thread has worked for a while. The caller holds no lock.
pub(super) fn take_if_due() {
    if WORKS_SINCE.get().elapsed() >= WORK {
        std::thread::sleep(BREAK);
        WORKS_SINCE.set(Instant::now());
    }
}
