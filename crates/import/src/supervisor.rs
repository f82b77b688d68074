//! Keeps one worker running for each shard of the source, starts it again after a gap, and tells the operator how far the import
//! is. It must never move data itself.
//!
//! A worker writes only keys of its own slots, and no two living workers share a slot. A checkpoint counts only if a later look
//! finds both sides unchanged.

mod definitions;
mod ending;
mod evidence;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use larder_admin::operation::{Failure, Operator, Remedy};

use crate::activity::{QUIET, Verdict};
use crate::fence::Closure;
use crate::plan::{self, Choice, Method};
use crate::resume::Record;
use crate::side::{Shape, Shard, Side};
use crate::stop::{Result, Stop};
use crate::worker::{Assignment, Job, Leftovers, Status, View};
use crate::{crawling, databases, headroom, replica, scanning};
pub use definitions::Definitions;
pub use ending::Ending;
use evidence::Evidence;
use watch::{Change, Watch};

const LOOK_PERIOD: Duration = Duration::from_millis(400);
const TICK: Duration = Duration::from_millis(10);
/// The wait before a worker starts again doubles up to the longest, while no worker gets to its first checkpoint.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// After so many such failures in a row, the replica method gives way to SCAN.
const REPLICA_ATTEMPTS: u32 = 3;
/// An import that does not follow gives up after so many.
const ATTEMPTS: u32 = 8;
const AFTER_SWITCH: &str = "The target's keys were left as they are. `larder compare` lists the keys that differ. Run the import again with --replace only if no client's writes to the target need to be kept.";

/// What the plan has settled.
pub struct Start {
    pub source: Side,
    pub target: Side,
    pub source_shape: Shape,
    pub target_shape: Shape,
    pub choice: Choice,
    pub leftovers: Leftovers,
    pub expected_keys: u64,
    pub definitions: Definitions,
    /// The source's notify-keyspace-events could be read.
    pub are_events_confirmed: bool,
    pub record: Record,
    pub marking: crate::marking::Marking,
    /// The name of the guard on a Larder target.
    pub guard: Option<String>,
    pub allows_flush: bool,
    pub allows_stale: bool,
    /// An import that does not follow gives up after so long without progress.
    pub timeout: Duration,
}

struct Worker<'scope> {
    shard: Shard,
    status: Arc<Status>,
    /// `None` once it has ended well.
    thread: Option<ScopedJoinHandle<'scope, Result<()>>>,
    /// Its checkpoints no longer count, and it has been told to stop.
    is_outdated: bool,
}

struct Supervisor<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    job: &'env Job,
    operator: &'scope mut dyn Operator,
    plan: Start,
    source_watch: Watch,
    target_watch: Watch,
    workers: Vec<Worker<'scope>>,
    verdict: Verdict,
    evidence: Evidence,
    changes: u64,
    /// The keys that the target has evicted before its clients took over.
    evictions: u64,
    /// The write commands that the last look found on the source.
    writers: Vec<String>,
    /// The fence was closed before the last look at the source.
    is_target_in_use: bool,
    has_told_of_loss: bool,
    has_told_of_evictions: bool,
    failures: u32,
    starts_at: Instant,
    last_note: String,
}

pub fn run(
    job: &Job,
    plan: Start,
    operator: &mut dyn Operator,
    is_stopped: &AtomicBool,
) -> Result<Ending, Failure> {
    std::thread::scope(|scope| {
        let mut supervisor = Supervisor {
            scope,
            job,
            operator,
            plan,
            source_watch: Watch::default(),
            target_watch: Watch::default(),
            workers: Vec::new(),
            verdict: Verdict::Copying,
            evidence: Evidence::new(),
            writers: Vec::new(),
            has_told_of_loss: false,
            changes: 0,
            evictions: 0,
            is_target_in_use: false,
            has_told_of_evictions: false,
            failures: 0,
            starts_at: Instant::now(),
            last_note: String::new(),
        };
        let result = match supervisor.supervise(is_stopped) {
            Err(_) if supervisor.has_switched_early() => Ok(supervisor.sum_up(None, true)),
            result => result,
        };
        supervisor.workers.iter().for_each(|worker| worker.status.cancel());
        let result = result.and_then(|ending| supervisor.end_marking().map(|()| ending));
        if matches!(result, Ok(_) | Err(Stop::Flushed)) {
            supervisor.plan.record.forget();
        }
        // The usual advice, to run the command again, could undo the writes of the target's clients.
        job.fence.check();
        result.map_err(Stop::into_failure).map_err(|failure| {
            match (job.fence.is_closed(), job.fence.is_armed()) {
                (true, true) => failure.advise(AFTER_SWITCH),
                (true, false) => written_early(),
                (false, _) => failure,
            }
        })
    })
}

impl Supervisor<'_, '_> {
    fn supervise(&mut self, is_stopped: &AtomicBool) -> Result<Ending> {
        let begun = Instant::now();
        let (mut work, mut progressed) = (0, begun);
        loop {
            if is_stopped.load(Ordering::Relaxed) && self.job.follows {
                if self.verdict == Verdict::Copying && !self.job.fence.is_armed() {
                    return self.conclude();
                }
                // A cache may switch without waiting for a safe moment, so a later run must not take its keys for leftovers.
                let result = self.conclude();
                self.plan.record.forget();
                return result.map_err(Stop::into_failure).map_err(|failure| {
                    match failure.remedy {
                        Remedy::Repeat => failure.advise(AFTER_SWITCH).into(),
                        _ => failure.into(),
                    }
                });
            }
            let is_last = is_stopped.load(Ordering::Relaxed);
            let reached = self.round(is_last)?;
            if !self.job.follows
                && reached.is_some()
                && self.workers.iter().all(|worker| worker.thread.is_none())
            {
                return self.conclude_copy(begun);
            } else if is_last {
                return Err(stopped_early());
            }
            if self.job.follows && self.verdict != Verdict::Copying {
                // The target may be failing over, so the next round tries again.
                let _ = self.end_marking();
            }
            self.show_progress(reached.map(|time| time.elapsed()), begun.elapsed());
            let done: u64 = self.workers.iter().map(|worker| worker.status.work()).sum();
            if std::mem::replace(&mut work, done) != done {
                progressed = Instant::now();
            } else if !self.job.follows && progressed.elapsed() > self.plan.timeout {
                return Err(Failure::passing(format!(
                    "The import has made no progress for {} s.",
                    self.plan.timeout.as_secs()
                ))
                .into());
            }
            let next_look = Instant::now() + LOOK_PERIOD;
            while Instant::now() < next_look
                && !is_stopped.load(Ordering::Relaxed)
                && !self.workers.iter().any(Worker::is_finished)
            {
                std::thread::sleep(TICK);
            }
        }
    }

    fn end_marking(&mut self) -> Result<()> {
        self.plan.marking.end(&self.job.target, &self.plan.target_shape, self.operator)
    }

    fn compare(&mut self) -> Result<()> {
        let reason = if self.lacks_keys() {
            "The target counts fewer keys than the source"
        } else {
            "The source may not report every change"
        };
        self.tell(format!("{reason}, so the import compares both sides."));
        self.evidence.compare(
            self.job,
            [&self.plan.source_shape, &self.plan.target_shape],
            self.operator,
        )
    }

    /// Whether the counts suggest that a client has removed keys of the target before the fence was armed. Keys with a TTL do not
    /// count, because each side removes them in its own time.
    fn lacks_keys(&self) -> bool {
        let job = self.job;
        job.follows
            && job.selection.is_everything()
            && !job.allows_eviction
            && !job.fence.is_armed()
            && self.plan.target_shape.total(databases::keys_without_ttl)
                < self.plan.source_shape.total(databases::keys_without_ttl)
    }

    /// Gathers the remaining proof for a source that looks quiet, and arms the fence. Returns whether a switch is safe.
    fn prepare_switch(&mut self, reached: Instant, is_last: bool) -> Result<bool> {
        if self.evidence.needs_comparison(self.plan.choice.method) || self.lacks_keys() {
            if !self.evidence.is_compared() {
                return if is_last { Ok(false) } else { self.compare().map(|()| false) };
            } else if !self.evidence.is_equal(reached)? && self.verdict != Verdict::Safe {
                return Ok(false);
            }
        }
        if !self.job.fence.is_armed() {
            if !self.job.fence.arm(&self.job.target, &self.plan.target_shape)? {
                self.tell("The target has no CLIENT IMPORT-GUARD for this user, so the import looks for other clients' writes before each of its own.".to_owned());
            }
            // Clients may write from now on, so a restart must not take the target's keys for its own.
            self.plan.record.forget();
            if self.job.fence.closure() == Some(&Closure::ClientWrote) {
                return Err(written_early().into());
            }
        }
        Ok(true)
    }

    /// Looks at the workers and both sides, and acts. Returns the oldest checkpoint, once every shard has been copied.
    fn round(&mut self, is_last: bool) -> Result<Option<Instant>> {
        let ends = self.collect_ended();
        let checkpoints: Option<Vec<Instant>> =
            self.workers.iter().map(|worker| worker.status.checkpoint()).collect();
        let oldest = checkpoints.and_then(|times| times.into_iter().min());
        self.workers
            .iter()
            .for_each(|worker| worker.status.take_reports(&mut self.evidence.reports));
        // The look comes first, because it may know the cause of a worker's end.
        let looked = self.look(oldest);
        let is_steady = self.unless_gap(looked)?.is_some();
        let is_undisturbed =
            ends.is_empty() && self.workers.iter().all(|worker| !worker.is_outdated);
        ends.into_iter().try_for_each(|stop| self.handle(stop))?;
        let is_covered = is_steady
            && is_undisturbed
            && self.workers.len() == self.plan.source_shape.shards.len();
        let reached = oldest.filter(|_| is_covered);
        if reached.is_some() {
            self.failures = 0;
            // Clients may switch to a complete copy, and only a guard could tell a later run that they have not.
            if self.plan.record.guard().is_none() {
                self.plan.record.forget();
            }
        }
        if is_steady && !is_last && Instant::now() >= self.starts_at {
            self.start_workers()?;
        }
        if let Some(write) = self.evidence.lost.clone()
            && !std::mem::replace(&mut self.has_told_of_loss, true)
        {
            self.tell(format!("A client still writes to the source, and the target does not get that: {write}. Point that client at the target."));
        }
        if self.job.follows && !self.is_target_in_use {
            let mut verdict = self.verdict.next(reached, self.evidence.written, Instant::now());
            if let (Verdict::Safe, Some(reached)) = (verdict, reached) {
                let prepared = self.prepare_switch(reached, is_last);
                if self.unless_gap(prepared)? != Some(true) {
                    verdict = Verdict::InSync;
                }
            }
            self.announce(verdict);
        }
        Ok(reached)
    }

    /// A gap is no failure here, because the next round tries again.
    fn unless_gap<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        if let Err(Stop::Gap(reason)) = &result {
            self.tell(format!("{reason}. The import waits."));
            return Ok(None);
        }
        result.map(Some)
    }

    /// Joins the workers that have ended, and returns why they did, unless that is no news.
    fn collect_ended(&mut self) -> Vec<Stop> {
        let mut ends = Vec::new();
        self.workers.retain_mut(|worker| {
            let result =
                worker.thread.take_if(|thread| thread.is_finished()).map(ScopedJoinHandle::join);
            match result
                .map(|joined| joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            {
                None | Some(Ok(())) => return worker.thread.is_some() || !worker.is_outdated,
                Some(Err(Stop::Gap(_) | Stop::Cancelled)) if worker.is_outdated => {}
                Some(Err(stop)) => ends.push(stop),
            }
            false
        });
        ends
    }

    fn handle(&mut self, stop: Stop) -> Result<()> {
        let reason = match stop {
            Stop::Gap(reason) | Stop::NoStream(reason) if self.job.fence.is_closed() => {
                return Err(cannot_copy_again(&reason));
            }
            Stop::Flushed if self.plan.allows_flush => "The source was flushed".to_owned(),
            Stop::Gap(reason) => reason,
            Stop::NoStream(reason) => return self.fall_back(&reason),
            stop => return Err(stop),
        };
        // Workers that fail together count once.
        if Instant::now() >= self.starts_at {
            self.starts_at = Instant::now()
                + FIRST_PAUSE.saturating_mul(1 << self.failures.min(16)).min(LONGEST_PAUSE);
            self.failures += 1;
        }
        if self.failures > REPLICA_ATTEMPTS && self.plan.choice.fallback.is_some() {
            return self.fall_back(&format!("{reason}. The replication stream keeps breaking off"));
        } else if self.failures >= ATTEMPTS && !self.job.follows {
            return Err(Stop::Gap(reason));
        }
        self.tell(format!(
            "{}. Changes may have been missed, so the import copies and compares that shard again.",
            reason.trim_end_matches('.')
        ));
        Ok(())
    }

    fn fall_back(&mut self, reason: &str) -> Result<()> {
        let reason = reason.trim_end_matches('.');
        if let Some(method) = self.plan.choice.fallback.take() {
            (self.plan.choice.method, self.failures) = (method, 0);
            self.tell(format!("{reason}. From now on the method is {}.", method.description()));
        } else if self.plan.choice.method == Method::Replica {
            let failure =
                Failure::new(format!("The source cannot be read as a replica: {reason}."));
            return Err(failure.advise("Run the command again with --method scan.").into());
        }
        Ok(())
    }

    /// Looks at both sides, and retires the workers whose view is outdated. Slots that cannot be reached are a gap.
    fn look(&mut self, reached: Option<Instant>) -> Result<()> {
        let fence = &self.job.fence;
        fence.check();
        let target = if fence.is_closed() { Ok(()) } else { self.look_at_target() };
        let news = match fence.closure() {
            Some(Closure::Unsure(reason)) => {
                return Err(Failure::new(format!("{reason} A switch was called safe before, and the import can no longer tell whether clients write to the target.")).into());
            }
            Some(_) if !fence.is_armed() => return Err(written_early().into()),
            _ if self.is_target_in_use => None,
            Some(Closure::ClientWrote) => Some("Other clients write to the target"),
            Some(Closure::Blind) => Some("The target does not show the writes of its clients"),
            None => None,
        };
        let source = self.look_at_source(reached);
        if let Some(news) = news {
            self.is_target_in_use = true;
            self.tell(format!("{news}, so the import writes no more and only watches the source. Once all clients have switched, end it with Ctrl-C."));
        }
        // A failure of one side must not hide behind the other side's absence.
        match (target, source) {
            (Err(Stop::Gap(_)), Err(stop)) | (Err(stop), _) | (_, Err(stop)) => return Err(stop),
            (Ok(()), Ok(())) => {}
        }
        let Start { source, target, source_shape, target_shape, definitions, .. } = &mut self.plan;
        if definitions.copy((source, source_shape), (target, target_shape), fence)? {
            self.evidence.note_write(
                fence.is_closed().then(|| "a function library or a search index".to_owned()),
            );
        }
        Ok(())
    }

    fn look_at_target(&mut self) -> Result<()> {
        let (job, at) = (self.job, Instant::now());
        let look = self
            .target_watch
            .look(&mut self.plan.target, job, |db| job.selection.source_db(db).is_some())?;
        if job.fence.is_armed() {
            job.fence.check();
            if look.has_lost_primary || look.is_first_of_some {
                job.fence.close(Closure::Unsure("A primary of the target has changed.".to_owned()));
            } else if job.selection.only_db.is_none()
                && look.changes.iter().any(|change| change.events.is_rearranged)
            {
                job.fence.close(Closure::ClientWrote);
            }
            if job.fence.is_closed() {
                return Ok(());
            }
        } else {
            let guard = job.fence.join_all(&mut self.plan.target, &look.shape)?;
            self.plan.record.remember(&look.shape, guard);
            if job.fence.is_closed() {
                return Ok(());
            }
        }
        let mut evictions: u64 = look.changes.iter().map(|change| change.events.evictions).sum();
        if let Some(clearance) = &job.clearance {
            let shards = look.shape.shards.iter();
            evictions =
                evictions.min(shards.map(|it| clearance.evictions_since_first_write(it)).sum());
        }
        self.evictions += evictions;
        if evictions > 0 && !job.allows_eviction {
            return Err(headroom::too_small(&format!("it has evicted {}", plan::keys(evictions))));
        }
        if look.has_lost_primary {
            self.retire(
                |_| true,
                "A primary of the target has changed, so it may have lost writes",
            );
        } else if look.changes.iter().any(|change| change.events.is_rearranged) {
            self.retire(|_| true, "Another client has flushed or swapped a database of the target");
        }
        *job.target_view.lock() = View { at, shape: look.shape.clone() };
        self.plan.target_shape = look.shape;
        Ok(())
    }

    fn look_at_source(&mut self, reached: Option<Instant>) -> Result<()> {
        let job = self.job;
        let look =
            self.source_watch.look(&mut self.plan.source, job, |db| job.selection.has_db(db))?;
        let method = self.plan.choice.method;
        for Change { slots, events } in &look.changes {
            if events.is_emptied && !self.plan.allows_flush {
                return Err(Stop::Flushed);
            } else if events.is_emptied || (events.is_rearranged && method != Method::Replica) {
                self.retire(
                    |shard| shard.slots.intersects(slots),
                    "A database of the source was flushed or swapped",
                );
            }
            if events.evictions > 0 && !std::mem::replace(&mut self.has_told_of_evictions, true) {
                self.tell("The source is at its maxmemory and evicts keys, which the target then lacks too. Raise the source's maxmemory to keep them.".to_owned());
            }
        }
        let reads_replica =
            |shape: &Shape| shape.shards.iter().any(|shard| shard.replica.is_some());
        if reads_replica(&self.plan.source_shape) && !reads_replica(&look.shape) {
            self.tell(
                "The replica is no longer in sync, so the import reads the primary from now on."
                    .to_owned(),
            );
        }
        let has_changed = |old: &Shard| !look.shape.shards.iter().any(|shard| shard.continues(old));
        self.retire(has_changed, "A primary of the source has changed, or its slots are moving");
        self.changes = self.workers.iter().map(|worker| worker.status.changes()).sum();
        self.evidence.note_reports(self.changes);
        self.evidence.judge(job, method, &look, reached, self.is_target_in_use);
        self.writers = look.writers();
        self.plan.source_shape = look.shape;
        Ok(())
    }

    fn retire(&mut self, is_concerned: impl Fn(&Shard) -> bool, reason: &str) {
        let mut count = 0;
        for worker in self
            .workers
            .iter_mut()
            .filter(|worker| !worker.is_outdated && is_concerned(&worker.shard))
        {
            worker.is_outdated = true;
            worker.status.cancel();
            count += 1;
        }
        if count > 0 && self.job.fence.is_closed() {
            self.tell(format!("{reason}."));
        } else if count > 0 {
            let shards = if count == 1 { "1 shard".to_owned() } else { format!("{count} shards") };
            self.tell(format!("{reason}. The import copies and compares {shards} again."));
        }
    }

    fn start_workers(&mut self) -> Result<()> {
        let is_free = |shard: &&Shard| {
            !self.workers.iter().any(|worker| worker.shard.slots.intersects(&shard.slots))
        };
        let free: Vec<Shard> =
            self.plan.source_shape.shards.iter().filter(is_free).cloned().collect();
        if self.job.fence.is_closed() && !free.is_empty() {
            return Err(cannot_copy_again("The reports of the source have a gap"));
        }
        let mut is_first = false;
        for shard in free.into_iter().filter(|shard| self.source_watch.is_at_rest(shard)) {
            let assignment = Assignment {
                shard: shard.clone(),
                method: self.plan.choice.method,
                leftovers: self.plan.leftovers,
            };
            let (job, status) = (self.job, Arc::new(Status::default()));
            let own = Arc::clone(&status);
            let thread = self.scope.spawn(move || match assignment.method {
                Method::Replica => replica::run(job, &assignment, &own),
                Method::Tracking | Method::Events | Method::Scan => {
                    scanning::run(job, &assignment, &own)
                }
                Method::Memcached => crawling::run(job, &assignment, &own),
            });
            // Writes during a gap are not reported, so the quiet time begins again.
            self.evidence.written = Instant::now();
            self.workers.push(Worker { shard, status, thread: Some(thread), is_outdated: false });
            is_first |= self.plan.leftovers == Leftovers::None;
        }
        if is_first {
            self.plan.leftovers = Leftovers::Deleted;
        }
        Ok(())
    }

    /// Prints a note, unless it repeats the last one.
    fn tell(&mut self, text: String) {
        if text != self.last_note {
            self.operator.note(&text);
            self.last_note = text;
        }
    }

    fn announce(&mut self, verdict: Verdict) {
        let before = std::mem::replace(&mut self.verdict, verdict);
        if before == verdict {
            return;
        }
        if before == Verdict::Copying {
            self.tell("The copy is complete, and the import follows the changes.".to_owned());
        }
        self.tell(match (before, verdict) {
            (_, Verdict::Safe) if self.evictions > 0 => format!(
                "Safe to switch, apart from up to {} that the target has evicted. Point the clients at the target, and end the import with Ctrl-C.",
                plan::keys(self.evictions)
            ),
            (_, Verdict::InSync) if self.plan.allows_stale => "In sync. End the import with Ctrl-C, and point the clients at the target.".to_owned(),
            (_, Verdict::Safe) => format!(
                "Safe to switch: the source has had no writes for {} s, and the target has all earlier ones. Point the clients at the target, and end the import with Ctrl-C.",
                QUIET.as_secs()
            ),
            (Verdict::Safe, Verdict::InSync) => "Do not switch now: the source is being written to again.".to_owned(),
            (Verdict::Safe, _) => "Do not switch now: the target is no longer in sync.".to_owned(),
            (_, Verdict::InSync) => "In sync. For a switch without loss, stop the writes to the source and wait for the next message.".to_owned(),
            (_, Verdict::Behind) => "The target lags behind. It catches up when the writes to the source slow down or stop.".to_owned(),
            (_, Verdict::Copying) => return,
        });
    }

    fn copied(&self) -> u64 {
        self.workers.iter().map(|worker| worker.status.copied()).sum()
    }

    fn show_progress(&mut self, lag: Option<Duration>, elapsed: Duration) {
        let is_moving = self.plan.source_shape.shards.iter().any(|shard| shard.is_moving);
        let text = match lag {
            _ if self.evidence.lost.is_some() => {
                "The target lacks writes that the source got after the switch.".to_owned()
            }
            _ if self.is_target_in_use => "Watching the source for late writes.".to_owned(),
            _ if is_moving => {
                "Waiting for the source's slot moves to end. If one is stuck, repair that cluster."
                    .to_owned()
            }
            None => {
                let (copied, expected) = (self.copied(), self.plan.expected_keys);
                format!(
                    "Copied {copied} of about {} after {} s.",
                    plan::keys(expected.max(copied)),
                    elapsed.as_secs()
                )
            }
            Some(_) if self.verdict == Verdict::Safe && self.evictions > 0 => {
                format!(
                    "Lag 0 s: the source is quiet. The target has evicted {}.",
                    plan::keys(self.evictions)
                )
            }
            Some(_) if self.verdict == Verdict::Safe => {
                "Lag 0 s: the source is quiet, and the target has all its writes.".to_owned()
            }
            Some(lag) => {
                let writers = &self.writers;
                let cause = if writers.is_empty() {
                    String::new()
                } else {
                    format!(" The source is running {}.", plan::listed(writers))
                };
                format!("Lag {:.1} s, {} changes so far.{cause}", lag.as_secs_f64(), self.changes)
            }
        };
        self.operator.progress(&text);
    }
}

fn stopped_early() -> Stop {
    Failure::passing(
        "Stopped before a switch was safe: the target may lack keys or their latest writes.",
    )
    .into()
}

fn written_early() -> Failure {
    Failure::new("Another client has written to the target before a switch was safe. The import has stopped to keep that write, so the target may lack keys or their latest writes.")
        .advise("If that write can be discarded, stop the client or leave its keys out with --exclude, and run the command again with --replace. --merge copies into a target that is in use.")
}

fn cannot_copy_again(reason: &str) -> Stop {
    let reason = reason.trim_end_matches('.');
    Failure::new(format!("{reason}. The target may lack writes of the source, and copying again would undo the writes of the target's clients.")).into()
}

impl Worker<'_> {
    fn is_finished(&self) -> bool {
        self.thread.as_ref().is_some_and(ScopedJoinHandle::is_finished)
    }
}
