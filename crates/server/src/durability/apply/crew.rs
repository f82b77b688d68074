//! The threads that apply the lanes of batches, and the decision when to use them. They start when the applier first falls
//! behind, and end after a quiet minute.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Scope;

use larder_base::rng::Rng;
use larder_store::DbIndex;
use parking_lot::{Condvar, Mutex};

use super::batch::{Batch, Division};
use super::lane::{Job, Outcome};
use crate::node::Node;
use crate::system::clock::{Ticks, now};
use crate::system::log::warning;
use crate::system::threads;

/// The time that the slowest lane of a batch should take. Readers of its slots wait as long.
const BATCH_NANOS: u64 = 1_000_000;
/// Less work than this, in commands, is not worth waking other threads for.
pub(super) const WEIGHT_MIN: usize = 256;
const WEIGHT_MAX: usize = 16 << 10;
/// The applier is behind if so much of the stream waits, or so much if clients have lately waited for a batch.
const BEHIND_BYTES: usize = 16 << 10;
const BEHIND_BYTES_WITH_READERS: usize = 256 << 10;
const READERS_NANOS: u64 = 1_000_000_000;
const QUIET_NANOS: u64 = 60_000_000_000;

/// Starts the thread of a lane.
type Spawn<'c> = Box<dyn Fn(usize, Receiver<Job>, Arc<Done>) -> io::Result<()> + 'c>;

/// An applier's threads, and the buffers that it reuses from batch to batch.
pub struct Crew<'c> {
    spawn: Option<Spawn<'c>>,
    size: usize,
    lanes: Vec<SyncSender<Job>>,
    done: Arc<Done>,
    /// The weight of the next batch.
    weight: usize,
    used: Ticks,
    /// When a batch that another thread has waited for last ended, and how long it took.
    awaited: Option<(Ticks, u64)>,
    pub(super) batches: [Option<Arc<Batch>>; 2],
    pub(super) slots: Vec<(DbIndex, u16)>,
    /// The number of batches that its threads have applied.
    pub(super) applied: u64,
}

/// The outcomes of the running batch, and the number of lanes that have not ended. Only the last lane wakes the applier.
#[derive(Default)]
struct Done {
    state: Mutex<(Vec<Outcome>, usize)>,
    bell: Condvar,
}

impl<'c> Crew<'c> {
    /// No threads: the applier does everything itself.
    pub fn none() -> Crew<'c> {
        Crew {
            spawn: None,
            size: 0,
            lanes: Vec::new(),
            done: Arc::default(),
            weight: 4 * WEIGHT_MIN,
            used: Ticks::now(),
            awaited: None,
            batches: Default::default(),
            slots: Vec::new(),
            applied: 0,
        }
    }

    /// Up to `size` threads in a scope, or none if that is one. They end when the crew is dropped.
    pub fn new(scope: &'c Scope<'c, '_>, node: &'c Node, size: usize) -> Crew<'c> {
        let spawn = move |lane: usize, jobs: Receiver<Job>, done: Arc<Done>| {
            let work = move || serve(node, lane, &jobs, &done);
            threads::spawn_in(scope, &format!("apply-{lane}"), work).map(drop)
        };
        let spawn: Option<Spawn<'c>> = if size > 1 { Some(Box::new(spawn)) } else { None };
        Crew { spawn, size, ..Crew::none() }
    }

    /// How to divide the next batch, if so many bytes of the stream wait.
    pub(super) fn division(&mut self, waiting: usize) -> Option<Division> {
        self.spawn.as_ref()?;
        let has_readers = self.since_awaited().is_some_and(|(since, _)| since < READERS_NANOS);
        if waiting >= if has_readers { BEHIND_BYTES_WITH_READERS } else { BEHIND_BYTES } {
            return Some(Division { lanes: self.size, weight: self.weight });
        }
        if !self.lanes.is_empty() && Ticks::now().nanos_since(self.used) > QUIET_NANOS {
            (self.lanes, self.batches, self.slots) = Default::default();
        }
        None
    }

    /// Whether the threads can take a batch now. After one that readers have waited for, the slots stay free for as long again.
    pub(super) fn is_ready(&mut self) -> bool {
        if self.since_awaited().is_some_and(|(since, took)| since < took) {
            return false;
        }
        while let Some(spawn) = self.spawn.as_ref().filter(|_| self.lanes.len() < self.size) {
            let (sender, jobs) = sync_channel(1);
            match spawn(self.lanes.len(), jobs, Arc::clone(&self.done)) {
                Ok(()) => self.lanes.push(sender),
                Err(error) => {
                    warning(&format!(
                        "Writes are applied on one thread, because no other can be started: {error}"
                    ));
                    (self.spawn, self.lanes) = (None, Vec::new());
                }
            }
        }
        self.spawn.is_some()
    }

    fn since_awaited(&self) -> Option<(u64, u64)> {
        self.awaited.map(|(ended, took)| (Ticks::now().nanos_since(ended), took))
    }

    /// The number of lanes.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Lets each lane that has steps begin.
    pub(super) fn start(&mut self, job: &Job) {
        let busy =
            || self.lanes.iter().enumerate().filter(|(lane, _)| !job.steps(*lane).is_empty());
        self.done.state.lock().1 = busy().count();
        for (_, lane) in busy() {
            assert!(lane.send(job.clone()).is_ok(), "a lane's thread lives as long as its crew");
        }
    }

    /// Waits for all lanes. They hold nothing of the job afterwards.
    pub(super) fn wait(&mut self) -> Vec<Outcome> {
        let mut state = self.done.state.lock();
        self.done.bell.wait_while(&mut state, |(_, running)| *running > 0);
        std::mem::take(&mut state.0)
    }

    /// Learns from a batch of this weight: the time of its slowest lane, and its whole time if another thread has waited for it.
    pub(super) fn note(&mut self, weight: usize, slowest: u64, awaited: Option<u64>) {
        let fitting = (weight as u64 * BATCH_NANOS) / slowest.max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX).min(WEIGHT_MAX);
        // A lane that has lost its core once must not halve the next batches.
        self.weight = ((3 * self.weight + fitting) / 4).max(2 * WEIGHT_MIN);
        self.used = Ticks::now();
        self.awaited = awaited.map(|took| (self.used, took)).or(self.awaited);
        self.applied += 1;
    }
}

fn serve(node: &Node, lane: usize, jobs: &Receiver<Job>, done: &Done) {
    let mut rng = Rng::new(now().0.cast_unsigned() ^ lane as u64);
    for job in jobs {
        let outcome = job.run(node, lane, &mut rng);
        // The applier reuses the job's buffers as soon as it wakes.
        drop(job);
        let mut state = done.state.lock();
        state.0.push(outcome);
        state.1 -= 1;
        if state.1 == 0 {
            done.bell.notify_one();
        }
    }
}
