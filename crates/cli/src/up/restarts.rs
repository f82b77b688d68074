//! Decides when a node that has exited starts again. It starts nothing, and takes the time as an argument.

use std::time::{Duration, Instant};

/// The first delay. It doubles with each exit that follows a short run.
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(30);
/// After a run of this length, the delay is the first one again.
const STEADY: Duration = Duration::from_secs(30);

/// The restarts of one node.
pub struct Restarts {
    started: Instant,
    next_delay: Duration,
    pending: Option<Pending>,
}

struct Pending {
    earliest: Instant,
    /// The node starts at this time even if no replica has taken over.
    latest: Instant,
}

impl Restarts {
    pub fn new(started: Instant) -> Restarts {
        Restarts { started, next_delay: DELAY_MIN, pending: None }
    }

    /// Plans the restart, and returns its delay. `failover` is how long a replica may take to replace the node.
    pub fn plan(&mut self, now: Instant, was_orderly: bool, failover: Duration) -> Duration {
        if was_orderly || now.duration_since(self.started) >= STEADY {
            self.next_delay = DELAY_MIN;
        }
        let delay = self.next_delay;
        if !was_orderly {
            self.next_delay = (delay * 2).min(DELAY_MAX);
        }
        self.pending = Some(Pending { earliest: now + delay, latest: now + delay.max(failover) });
        delay
    }

    pub fn is_planned(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether the node is to start now. It then counts as started.
    pub fn take_due(&mut self, now: Instant, awaits_failover: bool) -> bool {
        let is_due =
            |it: &mut Pending| now >= if awaits_failover { it.latest } else { it.earliest };
        let is_due = self.pending.take_if(is_due).is_some();
        if is_due {
            self.started = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_with_quick_deaths_and_is_short_after_a_steady_run_or_a_shutdown() {
        let mut now = Instant::now();
        let mut restarts = Restarts::new(now);
        let mut exit = |ran_s: u64, was_orderly: bool| {
            now += Duration::from_secs(ran_s);
            let delay = restarts.plan(now, was_orderly, Duration::ZERO);
            assert!(!restarts.take_due(now + delay / 2, false));
            now += delay;
            assert!(restarts.take_due(now, false) && !restarts.is_planned());
            delay.as_secs()
        };
        assert_eq!([0; 7].map(|ran_s| exit(ran_s, false)), [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!([exit(30, false), exit(1, false), exit(1, true), exit(1, true)], [1, 2, 1, 1]);
    }

    #[test]
    fn a_primary_waits_for_its_replica_but_not_for_ever() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let mut restarts = Restarts::new(now);
        restarts.plan(now, false, second * 9);
        assert!(!restarts.take_due(now + second * 8, true));
        assert!(restarts.take_due(now + second * 9, true));
    }
}
