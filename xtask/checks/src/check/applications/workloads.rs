//! The requests that applications get, and the models that check their replies. No model keeps its truth in the cache.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_testing::{PATIENCE, Patience};

use super::process::Process;
use super::tally::{Count, Tally};

const NAP: Duration = Duration::from_millis(100);
/// The time that a worker gets to acknowledge a job that has run.
const ACKNOWLEDGING: Duration = Duration::from_secs(1);

pub trait Workload: Send {
    /// Creates its data before the scene, and fails if the application does not work.
    fn prepare(&mut self, _: &mut Process<'_>) -> Result<()> {
        Ok(())
    }
    /// Sends the next few requests.
    fn step(&mut self, _: &mut Process<'_>) -> Result<()> {
        Ok(())
    }
    /// Stops at a known point until the application's pause file is removed, if the point decides what a fault costs.
    fn pause(&mut self, _: &mut Process<'_>) -> Result<()> {
        Ok(())
    }
    /// Checks what the scene has left, and fails if the application does not recover.
    fn audit(&mut self, app: &mut Process<'_>) -> Result<()>;
}

/// Repeats an attempt until it returns true. Returns false if the time is up first.
fn within(limit: Duration, mut attempt: impl FnMut() -> Result<bool>) -> Result<bool> {
    let mut patience = Patience::of(limit);
    while !attempt()? {
        if !patience.nap(NAP) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn insist(attempt: impl FnMut() -> Result<bool>) -> Result<()> {
    ensure!(within(PATIENCE, attempt)?, "requests keep failing although the servers are healthy");
    Ok(())
}

/// Reads and overwrites keys of unequal popularity. Values are rising versions.
pub struct Cache {
    rng: Rng,
    version: u64,
    acknowledged: [u64; Cache::KEYS],
}

impl Default for Cache {
    fn default() -> Cache {
        Cache { rng: Rng::new(1), version: 0, acknowledged: [0; Cache::KEYS] }
    }
}

impl Cache {
    const KEYS: usize = 200;

    fn pick(&mut self) -> usize {
        let among = 1 + self.rng.below_usize(Cache::KEYS);
        self.rng.below_usize(among)
    }

    fn write(&mut self, app: &mut Process<'_>, key: usize) -> Result<bool> {
        self.version += 1;
        let reply = app.ask(&format!("set {}:{key} {}", app.name, self.version))?;
        if reply.is_some() {
            self.acknowledged[key] = self.version;
        }
        Ok(reply.is_some())
    }

    fn read(&mut self, app: &mut Process<'_>, key: usize) -> Result<bool> {
        let Some(value) = app.ask(&format!("get {}:{key}", app.name))? else { return Ok(false) };
        if value.is_empty() {
            app.tally.note(Count::Misses, format!("key {key} at version {}", self.version));
            return self.write(app, key);
        }
        let found: u64 = value.parse().with_context(|| format!("nobody wrote {value:?}"))?;
        let wanted = self.acknowledged[key];
        if found < wanted {
            app.tally.note(Count::StaleValues, format!("version {found} after {wanted}"));
        }
        Ok(true)
    }
}

impl Workload for Cache {
    fn prepare(&mut self, app: &mut Process<'_>) -> Result<()> {
        (0..Cache::KEYS).try_for_each(|key| insist(|| self.write(app, key)))
    }

    fn step(&mut self, app: &mut Process<'_>) -> Result<()> {
        let (written, other) = (self.pick(), self.pick());
        self.write(app, written)?;
        [written, other].into_iter().try_for_each(|key| self.read(app, key).map(drop))
    }

    fn audit(&mut self, app: &mut Process<'_>) -> Result<()> {
        (0..Cache::KEYS).try_for_each(|key| insist(|| self.read(app, key)))
    }
}

/// In each step one user logs in, and an earlier one returns for the first time.
#[derive(Default)]
pub struct Sessions {
    users: u64,
    /// Each user with the key of its session, oldest first.
    open: VecDeque<(u64, String)>,
}

impl Sessions {
    const OPEN: usize = 20;

    fn login(&mut self, app: &mut Process<'_>) -> Result<bool> {
        self.users += 1;
        let Some(key) = app.ask(&format!("login {}", self.users))? else { return Ok(false) };
        self.open.push_back((self.users, key));
        Ok(true)
    }

    fn visit(&mut self, app: &mut Process<'_>) -> Result<bool> {
        let Some((user, key)) = self.open.front() else { return Ok(true) };
        let Some(found) = app.ask(&format!("visit {key}"))? else { return Ok(false) };
        if found != user.to_string() {
            app.tally.note(Count::LostSessions, format!("user {user} found {found:?}"));
        }
        self.open.pop_front();
        Ok(true)
    }
}

impl Workload for Sessions {
    fn prepare(&mut self, app: &mut Process<'_>) -> Result<()> {
        (0..Sessions::OPEN).try_for_each(|_| insist(|| self.login(app)))
    }

    fn step(&mut self, app: &mut Process<'_>) -> Result<()> {
        self.login(app)?;
        self.visit(app).map(drop)
    }

    fn audit(&mut self, app: &mut Process<'_>) -> Result<()> {
        (0..self.open.len()).try_for_each(|_| insist(|| self.visit(app)))
    }
}

/// Pushes numbered jobs, and never repeats one itself.
pub struct Jobs {
    /// How long a job may still run after a later one has.
    grace: Duration,
    pushed: u64,
    accepted: Vec<String>,
}

impl Jobs {
    pub fn new(grace: Duration) -> Jobs {
        Jobs { grace, pushed: 0, accepted: Vec::new() }
    }

    fn push(&mut self, app: &mut Process<'_>) -> Result<bool> {
        self.pushed += 1;
        let job = format!("job-{}", self.pushed);
        let is_accepted = app.ask(&format!("push {job}"))?.is_some();
        self.accepted.extend(is_accepted.then_some(job));
        Ok(is_accepted)
    }

    /// Pushes a job, and waits until the worker has reached it.
    fn drains(&mut self, app: &mut Process<'_>) -> Result<bool> {
        insist(|| self.push(app))?;
        let line = format!("ran job-{}\n", self.pushed);
        within(PATIENCE, || Ok(app.journal()?.contains(&line)))
    }

    fn count(&self, journal: &str, tally: &mut Tally) {
        let mut histories: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (event, job) in journal.lines().filter_map(|line| line.split_once(' ')) {
            histories.entry(job).or_default().push(event);
        }
        for job in &self.accepted {
            let events = histories.entry(job).or_default();
            if !events.contains(&"ran") {
                tally.note(Count::LostJobs, format!("{job}: {}", events.join(", ")));
            }
        }
        for (job, events) in histories {
            let runs = events.iter().filter(|event| **event == "ran").count();
            let pushes = events.iter().filter(|event| ["sent", "requeued"].contains(event)).count();
            for run in 2..=runs {
                let count = if run <= pushes { Count::ResentJobs } else { Count::DoubledJobs };
                tally.note(count, format!("{job}: {}", events.join(", ")));
            }
        }
    }
}

impl Workload for Jobs {
    fn prepare(&mut self, app: &mut Process<'_>) -> Result<()> {
        // On a busy machine, a worker may need more than the usual patience to start.
        ensure!(self.drains(app)? || self.drains(app)?, "the worker runs no job");
        ensure!(app.journal()?.contains("sent "), "the application does not record its pushes");
        Ok(())
    }

    fn step(&mut self, app: &mut Process<'_>) -> Result<()> {
        if app.pause_file().exists() { Ok(()) } else { self.push(app).map(drop) }
    }

    fn pause(&mut self, app: &mut Process<'_>) -> Result<()> {
        ensure!(self.drains(app)?, "the worker does not empty its queue");
        std::thread::sleep(ACKNOWLEDGING);
        std::fs::write(app.pause_file(), app.held_command().unwrap_or_default())?;
        if let Some(command) = app.held_command() {
            insist(|| self.push(app))?;
            let is_held = within(PATIENCE, || Ok(app.journal()?.contains("held ")))?;
            ensure!(is_held, "the worker sends no {command} for its job");
        }
        Ok(())
    }

    fn audit(&mut self, app: &mut Process<'_>) -> Result<()> {
        if !self.drains(app)? {
            // The jobs that wait in the queue are not lost.
            app.tally.note(Count::StuckWorkers, app.describe());
            app.restart_worker()?;
            ensure!(self.drains(app)?, "a new worker runs no job either");
        }
        within(self.grace, || {
            let mut so_far = Tally::default();
            self.count(&app.journal()?, &mut so_far);
            Ok(so_far.get(Count::LostJobs) == 0)
        })?;
        self.count(&app.journal()?, &mut app.tally);
        Ok(())
    }
}

/// Brings forward the redelivery of jobs that the scene has left unacknowledged. Otherwise a slow failover would hide their
/// second runs, because only a fast one lets the worker requeue them at once.
pub struct Redelivery;

impl Workload for Redelivery {
    fn audit(&mut self, app: &mut Process<'_>) -> Result<()> {
        insist(|| Ok(app.ask("redeliver")?.is_some()))
    }
}

/// Asks a queue for its workers before and after the scene. It has one.
pub struct Workers;

impl Workload for Workers {
    fn prepare(&mut self, app: &mut Process<'_>) -> Result<()> {
        self.audit(app)
    }

    fn audit(&mut self, app: &mut Process<'_>) -> Result<()> {
        let is_right = within(PATIENCE, || Ok(app.ask("workers")?.as_deref() == Some("1")))?;
        ensure!(is_right, "the queue lists {:?} workers", app.ask("workers")?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_is_charged_to_the_server_unless_a_second_push_explains_it() {
        let jobs = Jobs { accepted: vec!["a".to_owned()], ..Jobs::new(NAP) };
        let counts = |journal| {
            let mut tally = Tally::default();
            jobs.count(journal, &mut tally);
            [Count::LostJobs, Count::DoubledJobs, Count::ResentJobs].map(|it| tally.get(it))
        };
        assert_eq!(counts("sent a\nsent a\nran a\nsent refused"), [0, 0, 0]);
        assert_eq!(counts("sent a"), [1, 0, 0]);
        assert_eq!(counts("sent a\nreceived a\nran a\nran a"), [0, 1, 0]);
        assert_eq!(counts("sent a\nran a\nrequeued a\nran a\nran a"), [0, 1, 1]);
    }
}
