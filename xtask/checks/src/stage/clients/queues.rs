//! A worker that waits for two queues in different slots, as Sidekiq does. No job may be lost or delivered twice.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;

use super::super::app::App;
use super::super::ledger::{Keeps, Outcome, Promise};
use super::super::replies::{elements, number};
use super::super::shared::HOME;
use super::Workload;

const QUEUES: [&str; 2] = ["l:{a}urgent-jobs", "l:{b}other-jobs"];

/// What the producer and the worker know.
#[derive(Default)]
struct Record {
    /// The jobs that the queues held at the last audit, or that were acknowledged since.
    pushed: BTreeSet<i64>,
    /// The jobs that were delivered since.
    delivered: Vec<i64>,
    /// Pops without a reply, each of which may take a job, also in a later phase.
    unknown_pops: usize,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Record>>);

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Producer(Shared, usize);
struct Worker(Shared);

/// The threads of the producer and the worker.
pub fn pair() -> [Box<dyn Workload>; 2] {
    let shared = Shared::default();
    [Box::new(Producer(shared.clone(), 0)), Box::new(Worker(shared))]
}

impl Workload for Producer {
    fn step(&mut self, app: &mut App<'_>) {
        let (job, queue) = (self.1, QUEUES[self.1 % 2]);
        self.1 += 1;
        if let Outcome::Done(_) = app.run(HOME, queue, &format!("LPUSH {queue} {job}")) {
            self.0.record().pushed.insert(job as i64);
        }
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let mut waiting = Vec::new();
        for queue in QUEUES {
            let jobs = app.insist(HOME, queue, &format!("LRANGE {queue} 0 -1"))?;
            waiting.extend(elements(&jobs).iter().filter_map(number));
        }
        let mut record = self.0.record();
        let delivered = std::mem::take(&mut record.delivered);
        let found: BTreeSet<i64> = waiting.iter().chain(&delivered).copied().collect();
        let missing = record.pushed.difference(&found).count();
        // A lost pop brings its job back, so only a phase that keeps every write has anything to check.
        if promise.local == Keeps::Acknowledged {
            if found.len() < waiting.len() + delivered.len() {
                let text = format!("{delivered:?} were delivered, and {waiting:?} wait");
                app.stage.report("job-doubled", text);
            }
            if missing > record.unknown_pops {
                let text = format!(
                    "{missing} jobs are gone, after {} pops without a reply",
                    record.unknown_pops
                );
                app.stage.report("job-lost", text);
            }
            record.unknown_pops = record.unknown_pops.saturating_sub(missing);
        }
        record.pushed = waiting.into_iter().collect();
        Ok(())
    }
}

impl Workload for Worker {
    fn step(&mut self, app: &mut App<'_>) {
        // Twice, so that the worker is faster than the producer and really blocks.
        for queue in QUEUES {
            let queues = if app.forwards() { QUEUES.join(" ") } else { queue.to_owned() };
            match app.run(HOME, queue, &format!("BRPOP {queues} 0.05")) {
                Outcome::Done(reply) => {
                    self.0.record().delivered.extend(elements(&reply).get(1).and_then(number));
                }
                Outcome::Unknown => self.0.record().unknown_pops += 1,
                Outcome::Refused => {}
            }
        }
    }
}
