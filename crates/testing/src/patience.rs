//! A time limit for loops that do more than wait for a condition.

use std::time::Duration;

/// A time limit that counts only the naps, because a busy machine may stop all processes for a while.
pub struct Patience {
    left: Duration,
}

impl Patience {
    /// Allows naps of this length in all.
    pub fn of(left: Duration) -> Patience {
        Patience { left }
    }

    /// Sleeps, and returns whether any time is left.
    pub fn nap(&mut self, nap: Duration) -> bool {
        std::thread::sleep(nap);
        self.left = self.left.saturating_sub(nap);
        !self.left.is_zero()
    }
}
