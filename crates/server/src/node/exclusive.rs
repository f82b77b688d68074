//! The exclusive section: code that runs while no long work does, and while the applier and every worker are between two requests.
//!
//! Short requests go on while it waits for long work. It then stops each worker at the end of its turn, so busy workers cannot starve it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::Node;
use super::client_slots::{Others, WorkerState};
use crate::system::clock::Instant;

/// How long a thread waits for the first state, or a worker for the section itself.
const PATIENCE: Duration = Duration::from_millis(5);
/// The other states get so many times as long. Their threads only end their turns, but may have to wait for a core.
const FOR_THE_REST: u32 = 10;

type States<'n> = Vec<MutexGuard<'n, WorkerState>>;

impl Node {
    /// Runs `work` with all states locked: those of the workers in ascending order, and then the applier's. The caller must hold no
    /// state, and must not be a worker or long work.
    pub fn exclusively<R>(&self, work: impl FnOnce(&mut Others<'_>) -> R) -> R {
        let _only = self.exclusive.lock();
        self.run_with(self.all_states(), work)
    }

    /// The same, unless `stop` comes first: from a thread that is in the exclusive section and waits for the caller.
    pub fn exclusively_unless<R>(
        &self,
        stop: &AtomicBool,
        work: impl FnOnce(&mut Others<'_>) -> R,
    ) -> Option<R> {
        const LOOK: Duration = Duration::from_millis(10);
        while !stop.load(Ordering::Acquire) {
            if let Some(_only) = self.exclusive.try_lock_for(LOOK) {
                return Some(self.run_with(self.all_states(), work));
            }
        }
        None
    }

    /// The same for an event loop, whose connections wait meanwhile. `None` if long work runs, or another thread stays busy.
    pub fn exclusively_if_soon<R>(&self, work: impl FnOnce(&mut Others<'_>) -> R) -> Option<R> {
        if self.awaits_long_work() {
            return None;
        }
        let _only = self.exclusive.try_lock_for(PATIENCE)?;
        let mut busy = self.workers.len();
        let all = self.states_with(&mut busy, PATIENCE);
        let all = all.or_else(|| self.states_with(&mut busy, PATIENCE))?;
        Some(self.run_with(all, work))
    }

    /// The same for a caller that tries again soon. No further long work starts until then.
    pub fn exclusively_or_next<R>(&self, work: impl FnOnce(&mut Others<'_>) -> R) -> Option<R> {
        let done = self.exclusively_if_soon(work);
        if done.is_none() {
            self.scheduler.rules().want_exclusive(Instant::now());
        }
        done
    }

    /// Called by a worker before each turn, without its state.
    #[inline]
    pub fn yield_to_exclusive(&self) {
        if self.scheduler.gathering.is_locked() {
            drop(self.scheduler.gathering.lock());
        }
    }

    fn run_with<R>(&self, mut all: States<'_>, work: impl FnOnce(&mut Others<'_>) -> R) -> R {
        self.calm.stir();
        self.stalls.beside_exclusive(|| work(&mut all))
    }

    /// Workers that have stopped return no tickets. An orderly shutdown begins in the exclusive section, and so leaves none.
    fn awaits_long_work(&self) -> bool {
        self.scheduler.has_long_work() && !self.is_stopping()
    }

    fn all_states(&self) -> States<'_> {
        let (mut busy, mut patience) = (self.workers.len(), PATIENCE);
        loop {
            while self.awaits_long_work() {
                self.scheduler.await_an_end();
                patience = PATIENCE;
            }
            if let Some(all) = self.states_with(&mut busy, patience) {
                return all;
            }
            // Several workers may have long turns.
            patience = (patience * 2).min(Duration::from_secs(60));
        }
    }

    /// All states, beginning with the one that was busy last: while it is waited for, the others go on.
    fn states_with(&self, busy: &mut usize, patience: Duration) -> Option<States<'_>> {
        let states = self.workers.iter().map(|worker| &worker.state);
        let states = states.chain(std::iter::once(&self.applier_state));
        let awaited = *busy;
        let mut first = Some(self.lock_within(states.clone().nth(awaited)?, patience)?);
        let _gathering = self.scheduler.gathering.lock();
        let mut all = Vec::with_capacity(self.workers.len() + 1);
        for (at, state) in states.enumerate() {
            *busy = at;
            all.push(match at == awaited {
                true => first.take()?,
                false => self.lock_within(state, patience * FOR_THE_REST)?,
            });
        }
        // A worker may have started some in its last turn.
        if self.awaits_long_work() {
            self.scheduler.rules().want_exclusive(Instant::now());
            return None;
        }
        self.scheduler.rules().note_exclusive();
        self.wake_waiters();
        Some(all)
    }

    /// Gives up early if long work begins, since the thread that holds the state may be the one that runs it.
    fn lock_within<'n>(
        &self,
        state: &'n Mutex<WorkerState>,
        patience: Duration,
    ) -> Option<MutexGuard<'n, WorkerState>> {
        let attempts = (0..patience.as_millis()).take_while(|_| !self.awaits_long_work());
        state.try_lock().or_else(|| {
            attempts.into_iter().find_map(|_| state.try_lock_for(Duration::from_millis(1)))
        })
    }
}
