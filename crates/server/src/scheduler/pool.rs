//! The threads for long requests. They start when first needed, sleep while idle, and give way to
//! the event loops. They know nothing of what they run.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::system::thread_priority::{self, Share};
use crate::system::{log, threads};

type Job = Box<dyn FnOnce() + Send>;

/// Jobs on their way to a thread. Each has a ticket, which bounds their number.
#[derive(Default)]
pub(crate) struct Pool {
    state: Mutex<State>,
    arrived: Condvar,
}

#[derive(Default)]
struct State {
    jobs: Vec<Job>,
    threads: usize,
}

impl Pool {
    /// Runs a job. `busy` threads are needed for it and the jobs that have not ended.
    pub(super) fn run(self: &Arc<Self>, job: Job, busy: usize) {
        let mut state = self.state.lock();
        if state.threads < busy {
            let pool = Arc::clone(self);
            if let Err(error) =
                threads::spawn(&format!("long-{}", state.threads), move || pool.work())
            {
                drop(state);
                log::warning(&format!(
                    "A long request delays other clients, because no thread can be started: {error}"
                ));
                return job();
            }
            state.threads += 1;
        }
        state.jobs.push(job);
        drop(state);
        self.arrived.notify_one();
    }

    fn work(&self) {
        thread_priority::give_way(Share::Third);
        loop {
            let mut state = self.state.lock();
            self.arrived.wait_while(&mut state, |state| state.jobs.is_empty());
            let job = state.jobs.remove(0);
            drop(state);
            job();
        }
    }

    /// Leaves all jobs to the simulator: returns the queued ones, and starts no thread from now on.
    #[cfg(test)]
    pub(crate) fn take_jobs(&self) -> Vec<Job> {
        let mut state = self.state.lock();
        state.threads = usize::MAX;
        std::mem::take(&mut state.jobs)
    }
}
