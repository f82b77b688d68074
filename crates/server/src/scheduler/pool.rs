//! The threads for long requests. They sleep while idle, and give way to the event loops. They know nothing of what they run.

use std::sync::Arc;
use std::{io, thread};

use parking_lot::{Condvar, Mutex};

use crate::system::thread_priority::{self, Share};

type Job = Box<dyn FnOnce() + Send>;

/// Jobs on their way to a thread. Each has a ticket, so there are never more jobs than threads.
#[derive(Default)]
pub(super) struct Pool(Arc<Queue>);

#[derive(Default)]
struct Queue {
    jobs: Mutex<Vec<Job>>,
    arrived: Condvar,
}

impl Pool {
    pub(super) fn start(&self, threads: usize) -> io::Result<()> {
        for number in 0..threads {
            let queue = Arc::clone(&self.0);
            thread::Builder::new().name(format!("long-{number}")).spawn(move || {
                thread_priority::give_way(Share::Third);
                loop {
                    queue.next()();
                }
            })?;
        }
        Ok(())
    }

    pub(super) fn run(&self, job: Job) {
        self.0.jobs.lock().push(job);
        self.0.arrived.notify_one();
    }
}

impl Queue {
    fn next(&self) -> Job {
        let mut jobs = self.jobs.lock();
        self.arrived.wait_while(&mut jobs, |jobs| jobs.is_empty());
        jobs.remove(0)
    }
}
