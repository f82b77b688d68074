//! Finds out whether the workers complete requests, by asking each of them. It takes no lock of a worker.
//!
//! A worker that does not answer is not stuck while work goes on that it may be running or waiting for. Work goes on if its meter
//! moves, or if the kernel has its thread running or ready to run, which covers long commands and a starved machine alike.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_cluster::membership::{Stall, StallCause};
use parking_lot::Mutex;
use rustix::process::Pid;

use super::Node;
use crate::system::threads;

/// A thread that only runs may be in an endless loop, so it is excused for no longer.
const RUNNING_MS_MAX: i64 = 60_000;

/// What the last probe has found.
#[derive(Default)]
pub struct Stalls {
    worker: Mutex<Option<Stall>>,
    /// The thread that is in the exclusive section.
    exclusive: Mutex<Option<Pid>>,
    is_exclusive: AtomicBool,
}

impl Stalls {
    /// The stall of the worker that has been stuck for longest, however short that is.
    pub fn of_workers(&self) -> Option<Stall> {
        *self.worker.lock()
    }

    /// Runs the work of the exclusive section, for which all workers wait.
    pub(super) fn beside_exclusive<R>(&self, work: impl FnOnce() -> R) -> R {
        *self.exclusive.lock() = threads::own_id();
        self.is_exclusive.store(true, Ordering::Release);
        let result = work();
        self.is_exclusive.store(false, Ordering::Release);
        result
    }
}

/// How long one worker has owed its answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Silence {
    age_ms: i64,
    /// The time without progress, less the time with it. Samples are noisy, so neither kind erases the other.
    idle_ms: i64,
}

/// Why the workers may be late.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    None,
    /// A thread runs.
    Running,
    /// A meter has moved, or a script runs, which has limits of its own.
    Counted,
}

impl Silence {
    fn after(self, ms: i64, progress: Progress) -> Silence {
        let is_excused = match progress {
            Progress::None => false,
            Progress::Running => self.age_ms < RUNNING_MS_MAX,
            Progress::Counted => true,
        };
        let idle_ms = if is_excused { (self.idle_ms - ms).max(0) } else { self.idle_ms + ms };
        Silence { age_ms: self.age_ms + ms, idle_ms }
    }
}

/// The state of the thread that asks.
pub struct Prober {
    silences: Vec<Silence>,
    /// The sum of all meters at the last round.
    done: u64,
}

impl Prober {
    /// A prober for the workers of a node.
    pub fn new(node: &Node) -> Prober {
        Prober { silences: vec![Silence::default(); node.workers.len()], done: 0 }
    }

    /// Looks at the answers to the round that was `elapsed` ago, and asks again. `loaded` is the progress of a load. Returns whether a
    /// worker is late.
    pub fn round(&mut self, node: &Node, elapsed: Duration, loaded: u64) -> bool {
        let late: Vec<bool> = node.workers.iter().map(|worker| !worker.take_answer()).collect();
        let is_late = late.contains(&true);
        let progress = if is_late { self.progress(node, &late, loaded) } else { Progress::None };
        let ms = i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX);
        for (silence, is_late) in self.silences.iter_mut().zip(late) {
            *silence = if is_late { silence.after(ms, progress) } else { Silence::default() };
        }
        let worst = self.silences.iter().filter(|it| it.idle_ms > 0).max_by_key(|it| it.idle_ms);
        *node.stalls.worker.lock() = worst.map(|it| Stall {
            cause: StallCause::Worker,
            age_ms: it.age_ms,
            lasted_ms: it.idle_ms,
        });
        for worker in node.workers.iter() {
            // A dormant worker learns of changes in the cluster by these turns.
            if node.calm.is_calm() { worker.wake_unless_dormant() } else { worker.mailbox.wake() }
        }
        is_late
    }

    fn progress(&mut self, node: &Node, late: &[bool], loaded: u64) -> Progress {
        let is_exclusive = node.stalls.is_exclusive.load(Ordering::Acquire);
        let done = node.long_work.list().iter().fold(loaded, |sum, it| sum.wrapping_add(it.done));
        if std::mem::replace(&mut self.done, done) != done && is_exclusive {
            return Progress::Counted;
        }
        let holder = node.stalls.exclusive.lock().filter(|_| is_exclusive);
        let late = node.workers.iter().zip(late).filter(|(_, is_late)| **is_late);
        let mut awaited = late.filter_map(|(worker, _)| worker.thread.get().copied()).chain(holder);
        match awaited.any(threads::is_runnable) {
            true if node.scripts.slow.busy().is_some() => Progress::Counted,
            true => Progress::Running,
            false => Progress::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn idle_after(samples: impl IntoIterator<Item = Progress>) -> i64 {
        samples.into_iter().fold(Silence::default(), |it, sample| it.after(100, sample)).idle_ms
    }

    #[test]
    fn a_worker_is_stuck_if_most_samples_show_no_progress() {
        let mixed = |usual, rare| (0..300).map(move |at| if at % 10 == 0 { rare } else { usual });
        assert_eq!(idle_after(mixed(Progress::Running, Progress::None)), 0);
        assert_eq!(idle_after(mixed(Progress::None, Progress::Running)), 24_100);
    }

    #[test]
    fn only_counted_work_is_excused_beyond_a_minute() {
        assert_eq!(idle_after([Progress::Running; 700]), 10_000);
        assert_eq!(idle_after([Progress::Counted; 700]), 0);
    }
}
