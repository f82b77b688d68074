//! An excess that takes long to evict, as after `maxmemory` was lowered.
//!
//! If every request worked on it, a pipeline or a crowd would hold its worker for many steps in a row. So a thread rests
//! after each step. Meanwhile it evicts only what keeps memory from growing again.

use std::cell::Cell;
use std::time::Duration;

use crate::system::clock::Instant;

/// The time between two steps.
pub const REST: Duration = Duration::from_millis(1);
/// After so long without a step, the excess is taken to be another one.
const FORGOTTEN_AFTER: Duration = Duration::from_millis(100);

thread_local! {
    /// The backlog that the thread's last step has left.
    pub static BACKLOG: Cell<Option<Backlog>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
pub struct Backlog {
    stepped_at: Instant,
    /// The least memory that a step has left. It never rises, or writers could outrun the steps.
    level: usize,
}

impl Backlog {
    /// The backlog after a step that ran out of time with so much memory in use.
    pub fn after_step(earlier: Option<Backlog>, used: usize, now: Instant) -> Backlog {
        let earlier = earlier.filter(|it| now - it.stepped_at < FORGOTTEN_AFTER);
        Backlog { stepped_at: now, level: earlier.map_or(used, |it| it.level.min(used)) }
    }

    /// The limit that replaces `maxmemory` during a rest.
    pub fn limit(self, now: Instant) -> Option<usize> {
        (now - self.stepped_at < REST).then_some(self.level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rest_holds_the_lowest_level_of_recent_steps() {
        let (mut now, mut backlog) = (Instant::now(), None);
        for (pause, used, level) in
            [(REST, 90, 90), (REST, 80, 80), (REST, 85, 80), (FORGOTTEN_AFTER, 95, 95)]
        {
            now += pause;
            let left = *backlog.insert(Backlog::after_step(backlog, used, now));
            assert_eq!([left.limit(now), left.limit(now + REST)], [Some(level), None]);
        }
    }
}
