//! Spreads the work of eviction over the workers that write.
//!
//! Each worker sees the used memory a little differently. The one that meets the limit first would evict for all, and its own
//! clients would wait while other cores idle. So a worker that has freed more than it has stored lets another meet the limit.

use std::cell::Cell;

use larder_base::time::Millis;

/// Credit lapses after this long, because the other workers may have stopped writing.
const LAPSE_MS: i64 = 50;

thread_local! {
    /// When the thread's credit began, and its highest balance since.
    static MARK: Cell<(Millis, isize)> = const { Cell::new((Millis(0), 0)) };
}

/// The bytes that this thread has lately freed for others. `balance` is all that it has stored, less all that it has freed.
pub fn of_thread(balance: isize, now: Millis) -> usize {
    let (since, highest) = match MARK.get() {
        (since, highest) if (0..LAPSE_MS).contains(&now.since(since)) => {
            (since, highest.max(balance))
        }
        _ => (now, balance),
    };
    MARK.set((since, highest));
    highest.abs_diff(balance)
}

/// Makes the thread evict at its next occasion.
pub fn forget() {
    MARK.set((Millis(0), 0));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_is_earned_by_freeing_spent_by_storing_and_lapses() {
        let steps = [(900, 1000), (600, 1001), (800, 1002), (950, 1003), (0, 1004), (0, 1050)];
        let credits = steps.map(|(balance, now)| of_thread(balance, Millis(now)));
        assert_eq!(credits, [0, 300, 100, 0, 950, 0]);
    }
}
