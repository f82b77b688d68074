//! Drives all applications of a site at once, each from its own thread.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::catalog::{Application, Programs};
use super::process::Process;
use super::site::Endpoint;
use super::tally::{Count, Tallies, Tally};
use super::workloads::Workload;

/// The pause of an application between two steps.
const PAUSE: Duration = Duration::from_millis(50);
/// Their transactions span slots.
const NEED_ONE_SHARD: [&str; 2] = ["celery", "sidekiq"];
/// A restart would empty their database.
const HOLD_THEIR_DATA: [&str; 2] = ["larder-python", "larder-node"];

pub struct Load<'p>(Vec<Driven<'p>>);

struct Driven<'p> {
    process: Process<'p>,
    workloads: Vec<Box<dyn Workload>>,
}

/// The files that keep the queues of a site paused.
#[must_use]
pub struct Pause(Vec<PathBuf>);

impl Pause {
    /// Lets the queues go on, once a signal that was just sent has reached all threads of a node.
    pub fn end(self) -> Result<()> {
        std::thread::sleep(2 * PAUSE);
        Ok(self.0.iter().try_for_each(std::fs::remove_file)?)
    }
}

impl<'p> Load<'p> {
    pub fn start(installed: &'p [(&Application, Programs)], endpoint: &Endpoint) -> Result<Self> {
        let start = |(number, (application, programs)): (usize, &'p (&Application, Programs))| {
            let process = Process::start(application.name, programs, endpoint.clone(), number)?;
            let mut driven = Driven { process, workloads: (application.workloads)() };
            driven.each(|workload, process| workload.prepare(process))?;
            driven.process.tally = Tally::default();
            Ok(driven)
        };
        let fits = |it: &&(&Application, Programs)| {
            !endpoint.is_sharded || !NEED_ONE_SHARD.contains(&it.0.name)
        };
        side_by_side(installed.iter().filter(fits).enumerate(), start).map(Load)
    }

    pub fn versions(&self) -> Vec<&str> {
        self.0.iter().map(|driven| driven.process.version.as_str()).collect()
    }

    /// The errors that all applications have seen so far.
    pub fn errors(&self) -> usize {
        self.0.iter().map(|driven| driven.process.tally.get(Count::Errors)).sum()
    }

    /// Lets each application take exactly so many steps, however fast the machine is.
    pub fn advance(&mut self, steps: usize) -> Result<()> {
        side_by_side(&mut self.0, |driven| (0..steps).try_for_each(|_| driven.step())).map(drop)
    }

    /// Starts the applications again, apart from their workers, and requires that their first steps succeed.
    pub fn restart_without_errors(&mut self) -> Result<()> {
        let restart = |driven: &mut Driven<'_>| {
            let before = driven.process.tally.get(Count::Errors);
            if !HOLD_THEIR_DATA.contains(&driven.process.name) {
                driven.process.restart_front()?;
            }
            (0..20).try_for_each(|_| driven.step())?;
            let errors = driven.process.tally.get(Count::Errors) - before;
            ensure!(
                errors == 0,
                "{errors} errors after the start of {}",
                driven.process.describe()
            );
            Ok(())
        };
        side_by_side(&mut self.0, restart).map(drop)
    }

    /// Brings the queues to the same point on every site, and keeps them there. Caches and sessions are not paused.
    pub fn pause_queues(&mut self) -> Result<Pause> {
        self.advance(20)?;
        let pause = |driven: &mut Driven<'_>| {
            driven.each(|workload, process| workload.pause(process))?;
            Ok(Some(driven.process.pause_file()).filter(|file| file.exists()))
        };
        Ok(Pause(side_by_side(&mut self.0, pause)?.into_iter().flatten().collect()))
    }

    /// Keeps the applications busy while something happens.
    pub fn during(&mut self, event: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let has_failed = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let event = scope.spawn(|| {
                // All applications begin with a request, which the event must not be aimed at.
                std::thread::sleep(20 * PAUSE);
                event()
            });
            let driven = side_by_side(&mut self.0, |driven| {
                while !event.is_finished() && !has_failed.load(Ordering::Relaxed) {
                    driven.step().inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?;
                }
                Ok(())
            });
            // A site that does not recover is the likely cause of an application's failure.
            event.join().map_err(|_| anyhow!("the scene panicked"))??;
            driven.map(drop)
        })
    }

    pub fn audit(self) -> Result<Tallies> {
        let audit = |mut driven: Driven<'_>| {
            driven.each(|workload, process| workload.audit(process))?;
            Ok((driven.process.name, driven.process.tally.clone()))
        };
        side_by_side(self.0, audit).map(Tallies::from_iter)
    }
}

impl Driven<'_> {
    fn step(&mut self) -> Result<()> {
        std::thread::sleep(PAUSE);
        self.each(|workload, process| workload.step(process))
    }

    fn each(&mut self, act: fn(&mut dyn Workload, &mut Process<'_>) -> Result<()>) -> Result<()> {
        let done = self.workloads.iter_mut().try_for_each(|it| act(&mut **it, &mut self.process));
        done.with_context(|| self.process.describe())
    }
}

/// Works on each item in a thread of its own.
pub fn side_by_side<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a thread panicked"))?).collect()
    })
}
