//! The bounded queue between the threads that log and the one that writes, so that a full pipe or a hung disk stops nobody else.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// A single line may be longer.
const BYTES_MAX: usize = 4 << 20;

/// The lines that are not written yet.
pub(super) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    text: String,
    is_writing: bool,
    /// The lines that found no room since the last write, and in all.
    dropped: (u64, u64),
}

impl LogQueue {
    pub(super) const fn new() -> LogQueue {
        let state = State { text: String::new(), is_writing: false, dropped: (0, 0) };
        LogQueue { state: Mutex::new(state), changed: Condvar::new() }
    }

    pub(super) fn push(&self, line: &str) {
        let mut state = self.state.lock();
        if state.text.is_empty() || state.text.len() + line.len() <= BYTES_MAX {
            state.text.push_str(line);
        } else {
            state.dropped = (state.dropped.0 + 1, state.dropped.1 + 1);
        }
        self.changed.notify_all();
    }

    /// Waits for lines, and passes them to `write` with the number of those that were dropped after them.
    pub(super) fn write_next(&self, write: impl FnOnce(&str, u64)) {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.text.is_empty());
        let (text, dropped) =
            (std::mem::take(&mut state.text), std::mem::take(&mut state.dropped.0));
        state.is_writing = true;
        drop(state);
        write(&text, dropped);
        self.state.lock().is_writing = false;
        self.changed.notify_all();
    }

    /// Waits until all lines are written, or for `patience`.
    pub(super) fn flush(&self, patience: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.text.is_empty();
        self.changed.wait_while_for(&mut self.state.lock(), is_busy, patience);
    }

    pub(super) fn dropped(&self) -> u64 {
        self.state.lock().dropped.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_and_counts_whole_lines() {
        let (queue, line) = (LogQueue::new(), "x".repeat(BYTES_MAX / 4));
        (0..6).for_each(|_| queue.push(&line));
        queue.write_next(|text, dropped| assert_eq!((text.len(), dropped), (BYTES_MAX, 2)));
        queue.push("next");
        queue.write_next(|text, dropped| assert_eq!((text, dropped), ("next", 0)));
        assert_eq!(queue.dropped(), 2);
    }
}
