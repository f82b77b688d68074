//! The worker that walks a shard with SCAN, and copies each key again that the shard reports as changed. It must never replay a
//! command.
//!
//! The reports are subscribed before the walk begins, and a key's report is taken before the key is read. So a change is either in
//! the copy, or its report is still to come.

mod attribution;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::activity::Activity;
use crate::copier::Copier;
use crate::databases;
use crate::feed::Feed;
use crate::notifications;
use crate::plan::Method;
use crate::reader::Reader;
use crate::selection::Selection;
use crate::side::{self, Shard};
use crate::stop::{Result, Stop};
use crate::sweep::Sweep;
use crate::walk::Walk;
use crate::wire::Wire;
use crate::worker::{Assignment, Job, Leftovers, Status};
use attribution::Attribution;

/// The least time from one round of changed keys to the next. A hot key is copied once in each.
const ROUND: Duration = Duration::from_millis(50);
/// Streams are copied again for their groups at most this often, and for at most one part in so many of the time.
const GROUPS_PERIOD: Duration = Duration::from_secs(1);
const GROUPS_SHARE: u32 = 5;

struct Scanner<'a> {
    job: &'a Job,
    status: &'a Status,
    shard: &'a Shard,
    selection: &'a Selection,
    feed: Option<&'a Feed>,
    reader: Reader,
    copier: Copier<'a>,
    attribution: Attribution<'a>,
    /// The selected databases that have held a key.
    databases: BTreeSet<u64>,
    /// The calls of the commands that change consumer groups, if the node counts them.
    group_calls: Option<u64>,
    are_groups_stale: bool,
    groups_changed_at: Instant,
    groups_due: Instant,
}

pub fn run(job: &Job, assignment: &Assignment, status: &Status) -> Result<()> {
    let Assignment { shard, method, leftovers } = assignment;
    let shard = shard.read_from();
    let (selection, feed) = (&shard.part_of(&job.selection), &Feed::new(job.key_bytes));
    let mut reports =
        (*method != Method::Scan).then(|| job.source.open(&shard.address)).transpose()?;
    if let Some(connection) = &mut reports {
        notifications::subscribe(connection, *method, selection)?;
    }
    let mut reader = Reader::open(&job.source, shard, selection, job.piece_bytes)?;
    reader.avoids_torn_values = !job.follows;
    let target = job.target_view.lock().shape.clone();
    let mut scanner = Scanner {
        job,
        status,
        shard,
        selection,
        feed: reports.is_some().then_some(feed),
        reader,
        copier: Copier::new(job, status, shard, &target),
        attribution: Attribution::new(job, shard),
        // This one is walked whatever the node says of its size.
        databases: [selection.only_db.map_or(0, |it| it.source)].into(),
        group_calls: None,
        are_groups_stale: false,
        groups_changed_at: Instant::now(),
        groups_due: Instant::now(),
    };
    std::thread::scope(|scope| {
        if let Some(connection) = reports {
            scope.spawn(move || feed.listen(connection, selection, status));
        }
        let result = scanner.copy_all(*leftovers).and_then(|()| scanner.follow());
        // This ends the listening thread.
        status.cancel();
        result
    })
}

impl Scanner<'_> {
    fn copy_all(&mut self, leftovers: Leftovers) -> Result<()> {
        self.look()?;
        self.are_groups_stale = false;
        let mut walk = self.walk()?;
        self.between_rounds(|this| {
            let Some(page) = walk.next_page()? else { return Ok(true) };
            this.copier.is_walking = true;
            let copied = this.reader.read(page.db, &page.keys, &mut this.copier);
            this.copier.is_walking = false;
            copied.map(|()| false)
        })?;
        if leftovers == Leftovers::Deleted {
            let mut sweep = Sweep::new(self.job, self.status, self.selection);
            self.between_rounds(|this| {
                sweep.step(|db, keys| this.reader.absent(db, keys), &mut this.copier)
            })?;
        }
        self.copier.writer.settle()
    }

    /// Repeats a step until it returns true. The steps and the changed keys get equal shares of the time.
    fn between_rounds(&mut self, mut step: impl FnMut(&mut Self) -> Result<bool>) -> Result<()> {
        let mut next_round = Instant::now() + 4 * ROUND;
        while !step(self)? {
            self.status.check()?;
            let begun = Instant::now();
            if self.feed.is_some_and(|feed| begun >= next_round || feed.is_urgent()) {
                self.copy_changed()?;
                next_round = Instant::now() + begun.elapsed().max(4 * ROUND);
            }
        }
        Ok(())
    }

    fn follow(&mut self) -> Result<()> {
        self.note_groups()?;
        let walked_at = Instant::now();
        loop {
            let begun = Instant::now();
            let heard_until = if self.feed.is_some() { self.copy_changed()? } else { Some(begun) };
            // Once the groups are left alone, a switch may be waiting for them.
            let is_calm = self.groups_changed_at.elapsed() >= GROUPS_PERIOD;
            if self.are_groups_stale && (begun >= self.groups_due || is_calm) {
                self.copy_streams()?;
            }
            self.copier.writer.settle()?;
            self.status.report(std::mem::take(&mut self.attribution.signs), &self.job.fence)?;
            if let Some(time) =
                heard_until.filter(|time| *time >= walked_at && !self.are_groups_stale)
            {
                self.copier.complete()?;
                self.status.reach(time);
                if !self.job.follows {
                    return Ok(());
                }
            }
            self.status.sleep(ROUND.saturating_sub(begun.elapsed()))?;
        }
    }

    /// Copies the keys that have changed, and returns the time up to which all changes are known.
    fn copy_changed(&mut self) -> Result<Option<Instant>> {
        let Some(heard) = self.feed.map(Feed::take) else { return Ok(None) };
        if let Some(end) = heard.end {
            return Err(end);
        }
        let overflow = || {
            Stop::Gap(format!(
                "Keys change on {} faster than they can be copied",
                self.shard.address
            ))
        };
        let changed = heard.keys.into_databases().ok_or_else(overflow)?;
        // After the reports, so that the database of each of them is known.
        self.look()?;
        let databases: Vec<u64> = self.databases.iter().copied().collect();
        for names in changed.values() {
            self.attribution.note_names(&databases, names, &self.copier.volatile_hashes);
            for db in databases.iter().filter(|_| !self.job.fence.is_closed()) {
                self.reader.read(*db, names, &mut self.copier)?;
            }
        }
        Ok(heard.until)
    }

    /// Finds new databases, and whether consumer groups may have changed.
    fn look(&mut self) -> Result<()> {
        let wire = &mut self.reader.wire;
        if self.selection.only_db.is_none() {
            wire.select(0)?;
            self.databases
                .extend(databases::of(&mut wire.connection)?.into_iter().map(|(db, _)| db));
        }
        wire.connection.send(&["INFO", "commandstats"])?;
        let calls = Activity::group_calls(&wire.info_reply()?, &self.job.commands);
        if calls.is_none() || calls != self.group_calls {
            self.are_groups_stale |= !self.copier.streams.is_empty();
            self.groups_changed_at = Instant::now();
        }
        self.group_calls = calls;
        Ok(())
    }

    /// A node reports no change of a consumer group, so all streams are copied again after a command that may have made one.
    fn copy_streams(&mut self) -> Result<()> {
        let begun = Instant::now();
        self.note_groups()?;
        if !self.job.fence.is_closed() {
            self.read_streams()?;
        }
        self.are_groups_stale = false;
        self.groups_due = begun + (GROUPS_SHARE * begun.elapsed()).max(GROUPS_PERIOD);
        Ok(())
    }

    fn note_groups(&mut self) -> Result<()> {
        if self.job.follows {
            self.attribution.note_groups(&mut self.reader.wire, &self.copier.streams)?;
        }
        Ok(())
    }

    fn read_streams(&mut self) -> Result<()> {
        match self.copier.streams.take().into_databases() {
            Some(streams) => streams
                .iter()
                .try_for_each(|(db, names)| self.reader.read(*db, names, &mut self.copier))?,
            None => {
                let mut walk = self.walk()?;
                if side::major_version(&self.shard.info) >= Some(6) {
                    walk = walk.only_streams();
                }
                while let Some(page) = walk.next_page()? {
                    self.reader.read(page.db, &page.keys, &mut self.copier)?;
                }
            }
        }
        Ok(())
    }

    fn walk(&self) -> Result<Walk> {
        let wire = Wire::new(self.job.source.open(&self.shard.address)?);
        Ok(Walk::new(
            wire,
            self.databases.iter().copied().collect(),
            self.selection,
            self.job.page_keys(),
        ))
    }
}
