//! The worker that gets a shard's snapshot and then every write in order, as a replica does. It must never replay a write twice.
//!
//! The target is a primary, so it expires keys by its own clock. A write that arrives late may find its key gone, although the key
//! was alive on the source. Each write that depends on a key is therefore preceded by PTTL. If the key was absent or about to
//! expire, or if the write fails, the ledger has the key copied.

mod link;

use std::time::{Duration, Instant};

use larder_admin::{Value, replies};
use larder_persist::rdb::{KeyHead, Record, Splitter};

use crate::copier::Copier;
use crate::ledger::Ledger;
use crate::reader::Reader;
use crate::replay::{Effect, KeyUse, Step};
use crate::selection::{Key, Selection};
use crate::side::DATA_TIMEOUT;
use crate::signs::Signs;
use crate::stop::{Result, Stop};
use crate::sweep::Sweep;
use crate::worker::{Assignment, Job, Leftovers, Status};
use crate::{unpack, wire};
use link::{Batch, LEFT_OUT, Link, Received};

/// The time between two checkpoints, and the longest that the stream may keep copies waiting.
const ROUND: Duration = Duration::from_millis(100);
const IDLE_WAIT: Duration = Duration::from_millis(20);
/// Added to the time that a batch took, for the target's coarser clock.
const EXPIRY_MARGIN: Duration = Duration::from_millis(50);

struct Follower<'a> {
    job: &'a Job,
    status: &'a Status,
    selection: Selection,
    link: Link,
    reader: Reader,
    copier: Copier<'a>,
    ledger: Ledger,
    /// The database that the stream has selected.
    db: u64,
    heard_at: Instant,
    /// The changes since the last report.
    signs: Signs,
}

/// The shard's offset at some time.
#[derive(Clone, Copy)]
struct Goal {
    time: Instant,
    offset: u64,
}

/// A step that the target replays.
struct Admitted<'a> {
    step: Step<'a>,
    offset: u64,
    /// The commands before it that ask for TTLs.
    probes: usize,
}

pub fn run(job: &Job, assignment: &Assignment, status: &Status) -> Result<()> {
    let shard = &assignment.shard;
    let (selection, target) = (shard.part_of(&job.selection), job.target_view.lock().shape.clone());
    let mut copier = Copier::new(job, status, shard, &target);
    let mut link = Link::open(&job.source, &shard.read_from().address, status)?;
    let db = copy_snapshot(&mut link, &selection, job.piece_bytes, &mut copier)?;
    // Only now, because the node may close a connection that is idle for as long as the snapshot takes.
    let reader = Reader::open(&job.source, shard, &selection, job.piece_bytes)?;
    let ledger = Ledger::new(selection.clone(), target.is_cluster, job.key_bytes / 2);
    let mut follower = Follower {
        job,
        status,
        selection,
        link,
        reader,
        copier,
        ledger,
        db,
        heard_at: Instant::now(),
        signs: Signs::default(),
    };
    follower.clear_leftovers(assignment.leftovers)?;
    follower.follow()
}

/// Returns the database in which the stream goes on.
fn copy_snapshot(
    link: &mut Link,
    selection: &Selection,
    piece_bytes: usize,
    copier: &mut Copier<'_>,
) -> Result<u64> {
    let mut splitter = Splitter::of_snapshot(&mut link.wire.connection, piece_bytes)?;
    let mut head = KeyHead::default();
    copier.is_walking = true;
    while splitter.next_key(&mut head)? == Record::Key {
        match selection.has(head.db, &head.key) {
            true => unpack::snapshot_value(&mut splitter, &head, copier)
                .map_err(|stop| stop.at_key(&head.key))?,
            false => splitter.value(|_| copier.pass_over())?,
        }
    }
    copier.is_walking = false;
    let db = splitter.stream_db();
    splitter.into_source()?;
    link.end_snapshot()?;
    copier.writer.settle().map(|()| db)
}

impl Follower<'_> {
    /// A key from before may be on the target although the snapshot lacks it. If the source has it again by the time of the sweep,
    /// a write up to that time has created it, and copying the keys of all those writes replaces it.
    fn clear_leftovers(&mut self, leftovers: Leftovers) -> Result<()> {
        if leftovers != Leftovers::None {
            self.ledger.doubt_until(u64::MAX);
        }
        if leftovers == Leftovers::Deleted {
            let (mut sweep, mut batch) =
                (Sweep::new(self.job, self.status, &self.selection), Batch::default());
            while !sweep.step(|db, keys| self.reader.absent(db, keys), &mut self.copier)? {
                self.apply_arrived(&mut batch, Duration::ZERO)?;
                if self.ledger.is_crowded() {
                    self.copy_pending()?;
                }
            }
            let end = self.goal()?;
            self.ledger.doubt_until(end.offset);
        }
        Ok(())
    }

    fn follow(&mut self) -> Result<()> {
        let (mut batch, mut goal) = (Batch::default(), Some(self.goal()?));
        let mut next_goal = Instant::now();
        loop {
            self.apply_arrived(&mut batch, IDLE_WAIT)?;
            self.copy_pending()?;
            self.status.report(std::mem::take(&mut self.signs), &self.job.fence)?;
            match goal {
                Some(Goal { time, offset }) if self.link.offset >= offset => {
                    self.copier.complete()?;
                    self.status.reach(time);
                    if !self.job.follows {
                        return Ok(());
                    }
                    (goal, next_goal) = (None, time + ROUND);
                }
                Some(Goal { time, .. }) if self.heard_at.max(time).elapsed() > DATA_TIMEOUT => {
                    self.link.resume(&self.job.source, self.status)?;
                    self.heard_at = Instant::now();
                }
                None if Instant::now() >= next_goal => goal = Some(self.goal()?),
                _ => {}
            }
        }
    }

    fn goal(&mut self) -> Result<Goal> {
        let time = Instant::now();
        Ok(Goal { time, offset: self.with_reader(|reader, _| reader.offset())? })
    }

    /// The reader's connection carries no state, so a new one may take the place of one that was closed.
    fn with_reader<T>(
        &mut self,
        read: impl Fn(&mut Reader, &mut Copier<'_>) -> Result<T>,
    ) -> Result<T> {
        if self.reader.wire.connection.is_stale() {
            self.reader.reopen(&self.job.source, &self.selection)?;
        }
        read(&mut self.reader, &mut self.copier)
    }

    /// Applies commands until no more have arrived, for at most one round.
    fn apply_arrived(&mut self, batch: &mut Batch, mut patience: Duration) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < ROUND && !self.ledger.is_crowded() {
            self.status.check()?;
            let read = self.link.read(batch, std::mem::take(&mut patience), self.job.piece_bytes);
            self.apply(batch)?;
            match read {
                Err(Stop::Gap(reason)) => {
                    self.link.resume(&self.job.source, self.status).map_err(|stop| match stop {
                        Stop::Cancelled => stop,
                        _ => Stop::Gap(reason),
                    })?
                }
                Err(stop) => return Err(stop),
                Ok(()) if batch.is_empty() => break,
                Ok(()) => self.heard_at = Instant::now(),
            }
        }
        Ok(())
    }

    fn apply(&mut self, batch: &Batch) -> Result<()> {
        let mut admitted = Vec::new();
        for command in batch.commands() {
            let offset = command.offset;
            for step in self.steps(command)? {
                if let Some(key) = step
                    .keys
                    .iter()
                    .find(|key| key.is_written && self.selection.has(key.db, key.name))
                {
                    self.status.count_changes(1);
                    self.signs.note_by_name(step.sign, &[key.db], key.name);
                }
                if !self.job.fence.is_closed() && self.ledger.admit(&step, offset) {
                    admitted.push(Admitted { step, offset, probes: 0 });
                }
            }
        }
        if admitted.is_empty() { Ok(()) } else { self.replay(admitted) }
    }

    fn steps<'b>(&mut self, command: Received<'b>) -> Result<Vec<Step<'b>>> {
        let untraceable = || {
            let name = command.words.first().copied().unwrap_or_default().escape_ascii();
            Stop::Gap(format!("The source ran {name}, which changes keys that it does not name"))
        };
        let mut steps = match self.job.commands.effect(self.db, &command.words) {
            Effect::Writes(steps) => steps,
            Effect::Select(db) => {
                self.db = db;
                Vec::new()
            }
            Effect::FlushDatabase if !self.selection.has_db(self.db) => Vec::new(),
            Effect::FlushDatabase | Effect::FlushAll => return Err(Stop::Flushed),
            Effect::Nothing => Vec::new(),
            Effect::Untraceable => return Err(untraceable()),
            Effect::Unknown => vec![self.ask_for_keys(&command.words)?.ok_or_else(untraceable)?],
        };
        if !command.is_whole {
            if steps.iter().flat_map(|step| &step.keys).any(|key| key.name == LEFT_OUT) {
                return Err(untraceable());
            }
            steps.iter_mut().for_each(|step| step.words = None);
        }
        Ok(steps)
    }

    /// The keys of a command that Larder lacks, if the source can name them.
    fn ask_for_keys<'b>(&mut self, words: &[&'b [u8]]) -> Result<Option<Step<'b>>> {
        let question = [&[b"COMMAND".as_slice(), b"GETKEYS"], words].concat();
        let reply = self.reader.wire.connection.pipeline(&[question])?.pop();
        let Some(names) = reply.and_then(wire::into_strings) else { return Ok(None) };
        let named = words.iter().skip(1).filter(|word| names.iter().any(|name| name == *word));
        let keys: Vec<_> = named
            .map(|name| KeyUse { db: self.db, name, is_written: true, is_input: true })
            .collect();
        Ok((!keys.is_empty()).then(|| Step::copied(keys)))
    }

    fn replay(&mut self, mut admitted: Vec<Admitted<'_>>) -> Result<()> {
        let Copier { writer, volatile_hashes, .. } = &mut self.copier;
        writer.settle()?;
        for key in admitted.iter().flat_map(|it| it.step.keys.first()) {
            writer.prepare(self.selection.target_db(key.db))?;
        }
        for Admitted { step, probes, .. } in &mut admitted {
            let (Some(words), Some(first)) = (&step.words, step.keys.first()) else {
                unreachable!("it was admitted")
            };
            let db = self.selection.target_db(first.db);
            for key in step.keys.iter().filter(|key| key.is_input) {
                writer.queue(db, key.name, &[b"PTTL", key.name]);
                *probes += 1;
            }
            let is_volatile = step.keys.iter().any(|key| volatile_hashes.may_contain(key.name));
            if is_volatile && !step.fields.is_empty() {
                let count = step.fields.len().to_string();
                writer.queue(
                    db,
                    first.name,
                    &[&[b"HPTTL", first.name, b"FIELDS", count.as_bytes()], &step.fields[..]]
                        .concat(),
                );
                *probes += 1;
            }
            if is_volatile || step.may_set_field_ttl {
                step.keys
                    .iter()
                    .filter(|key| key.is_written)
                    .for_each(|key| volatile_hashes.insert(key.name));
            }
            writer.queue(db, first.name, words);
        }
        let begun = Instant::now();
        let Some(replies) = writer.exchange()? else { return Ok(()) };
        let margin =
            i64::try_from((begun.elapsed() + EXPIRY_MARGIN).as_millis()).unwrap_or(i64::MAX);
        let mut rest = replies.as_slice();
        for Admitted { step, offset, probes } in admitted {
            let Some((asked, [reply, later @ ..])) = rest.split_at_checked(probes) else {
                unreachable!("each command has a reply");
            };
            self.ledger.confirm(
                &step,
                offset,
                !is_refusal(reply) && asked.iter().all(|ttl| outlives(ttl, margin)),
            );
            rest = later;
        }
        Ok(())
    }

    fn copy_pending(&mut self) -> Result<()> {
        let behind =
            || Stop::NoStream("The source changes keys faster than they can be copied".to_owned());
        if self.ledger.has_pending() {
            for (db, names) in self.ledger.take_pending().into_databases().ok_or_else(behind)? {
                let offsets = self
                    .with_reader(|reader, copier| reader.read_with_offsets(db, &names, copier))?;
                names
                    .into_iter()
                    .zip(offsets)
                    .for_each(|(name, offset)| self.ledger.copied(Key { db, name }, offset));
            }
        }
        self.copier.writer.settle()?;
        if self.ledger.passed(self.link.offset) { Ok(()) } else { Err(behind()) }
    }
}

/// BF.MADD and BF.INSERT put a refusal into their array.
fn is_refusal(reply: &Value) -> bool {
    reply.is_error() || replies::items(reply).iter().any(Value::is_error)
}

/// Whether the reply of PTTL or HPTTL shows that the key, or every field, was there for `margin` more milliseconds.
fn outlives(reply: &Value, margin: i64) -> bool {
    match reply {
        Value::Integer(left) => *left == -1 || *left > margin,
        Value::Array(_) => replies::items(reply).iter().all(|field| outlives(field, margin)),
        _ => false,
    }
}
