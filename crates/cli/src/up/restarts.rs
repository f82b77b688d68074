//! Decides whether and when a node that has exited starts again. It starts nothing, and takes the time as an argument.

use std::time::{Duration, Instant};

/// The first delay. It doubles with each exit that follows a short run.
const DELAY_MIN: Duration = Duration::from_secs(1);
/// After a run of this length, the delay is the first one again.
const STEADY: Duration = Duration::from_secs(30);
/// A node that has died so often in a row stays down.
pub const DEATHS_MAX: u32 = 5;
/// After a run of this length, earlier deaths no longer count. A node that dies of a lack of memory first has to load or get its data.
const RECOVERED: Duration = Duration::from_secs(600);

/// The restarts of one node.
pub struct Restarts {
    started: Instant,
    next_delay: Duration,
    deaths: u32,
    pending: Option<Pending>,
}

struct Pending {
    earliest: Instant,
    /// The node starts at this time even if no replica has taken over.
    latest: Instant,
}

impl Restarts {
    pub fn new(started: Instant) -> Restarts {
        Restarts { started, next_delay: DELAY_MIN, deaths: 0, pending: None }
    }

    /// Plans the restart, and returns its delay, or `None` if the node keeps dying. `failover` is how long a replica may take to replace the node.
    pub fn plan(
        &mut self,
        now: Instant,
        was_orderly: bool,
        failover: Duration,
    ) -> Option<Duration> {
        if was_orderly || now.duration_since(self.started) >= RECOVERED {
            self.deaths = 0;
        }
        self.deaths += u32::from(!was_orderly);
        if self.has_given_up() {
            return None;
        }
        if was_orderly || now.duration_since(self.started) >= STEADY {
            self.next_delay = DELAY_MIN;
        }
        let delay = self.next_delay;
        if !was_orderly {
            self.next_delay = delay * 2;
        }
        self.pending = Some(Pending { earliest: now + delay, latest: now + delay.max(failover) });
        Some(delay)
    }

    /// Whether the last exit was a death that followed another.
    pub fn has_died_again(&self) -> bool {
        self.deaths > 1
    }

    pub fn has_given_up(&self) -> bool {
        self.deaths >= DEATHS_MAX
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
            let delay = restarts.plan(now, was_orderly, Duration::ZERO).unwrap();
            assert!(!restarts.take_due(now + delay / 2, false));
            now += delay;
            assert!(restarts.take_due(now, false) && !restarts.is_planned());
            delay.as_secs()
        };
        assert_eq!([0; 4].map(|ran_s| exit(ran_s, false)), [1, 2, 4, 8]);
        assert_eq!([exit(600, false), exit(1, false), exit(30, false)], [1, 2, 1]);
        assert_eq!([exit(1, true), exit(1, true)], [1, 1]);
    }

    #[test]
    fn a_node_that_keeps_dying_stays_down_even_if_each_run_takes_minutes() {
        for (ran_s, planned) in [(0, 4), (300, 4), (600, 9)] {
            let mut now = Instant::now();
            let mut restarts = Restarts::new(now);
            let dies = |_: &u32| {
                now += Duration::from_secs(ran_s);
                now += restarts.plan(now, false, Duration::ZERO).unwrap_or_default();
                restarts.take_due(now, false)
            };
            assert_eq!((0..9).take_while(dies).count(), planned, "runs of {ran_s} s");
        }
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
