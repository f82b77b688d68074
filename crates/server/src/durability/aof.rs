//! The append-only file: what others may ask of it, how it stands, and the thread that writes it. The thread reads
//! the journal, hands its bytes to the files (`persist::aof::set`), forces them to disk as often as
//! `appendfsync` says, and tells the gate how far it is. It knows no command.
//!
//! Where the disk fails it says so (`CommitGate::fail`) and tries again until it works: what was acknowledged is on
//! disk by then, what was not is still in the journal.
//!
//! Workers write the file too, while this thread sleeps (`aof_lending`). With `everysec`, a second thread syncs it, so that writes go on
//! during an fsync. An increment records the replication position before its base counts, because a base has none.

mod beginning;
mod reload;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_cluster::replication::Offset;
use larder_persist::disk::is_disk_full;

use super::aof_files::{Started, reason_of, select};
use super::aof_lending::Lending;
use super::aof_log::{Log, Trouble, wake_workers};
use super::aof_state::Aof;
use super::cut::{Cut, cut};
use super::data_folder::diverged;
use super::fsync::{AWAITED_HANG_MS, Syncer};
use super::gate::{Promise, Watermark};
use super::host::DurabilityHost;
use super::journal::Mode;
use super::rewrite::{self, Rewrite};
use crate::blocking::Waiter;
use crate::config::{AppendFsync, Config};
use crate::system::clock::{Instant, now};
use crate::system::log::{notice, warning};
use crate::system::threads;

/// How long the thread sleeps at most before it looks whether anything was asked.
const LOOK: Duration = Duration::from_millis(100);
/// Between two rounds while no reply waits for the thread.
const PACE: Duration = Duration::from_millis(10);
/// What is not on disk grows no older than this before it is forced there (`everysec`), so that with the time that
/// this takes no more than a second is ever lost.
const SYNC_AFTER: Duration = Duration::from_millis(500);
/// As many bytes are forced to disk sooner: until then the journal keeps them, and what it keeps pushes the data out
/// of the caches.
const SYNC_BYTES: u64 = 4 << 20;
/// While a replica has the latest writes, they are written after [`LOOK`], or as soon as there are so many bytes. Larger
/// batches keep a core for most of a millisecond, on all nodes at once, and so delay replies.
const BATCH_BYTES: u64 = 64 << 10;
/// The sleep beside such a replica when everything is synced. The gate must hear from the thread within a second.
const IDLE: Duration = Duration::from_millis(400);
/// How long it waits before it tries again to begin a log.
const AGAIN: Duration = Duration::from_secs(1);
/// An error that stays is logged once in this time.
const REPEAT_ERROR: Duration = Duration::from_secs(30);

impl Aof {
    /// CONFIG SET appendonly: the thread begins or ends a log.
    pub fn turn(&self, server: &dyn DurabilityHost, on: bool) {
        if !on && self.is_rewriting(server) {
            notice("Killing running AOF child: its rewrite is given up");
        }
        self.wish.lock().on = on;
        {
            let mut status = self.status.lock();
            if status.on != on {
                // A new log needs what happens from now on.
                (status.on, status.begins) = (on, on);
                self.is_turning_on.store(on, Ordering::Relaxed);
                // A rewrite of the AOF that ends is not wanted any more.
                status.scheduled &= on;
                status.again &= on;
            }
        }
        self.ring(server);
        // Clients that wait for a log that ends are told.
        server.check_waits();
    }

    /// CONFIG SET: what is acknowledged from now on is as safe as `appendfsync` promises, whenever the thread comes to know.
    pub fn heed(&self, server: &dyn DurabilityHost) {
        {
            let status = self.status.lock();
            if status.on && !status.begins {
                let rewrites = status.rewriting.is_some();
                promise_to_gate(server, false, rewrites);
            }
        }
        self.ring(server);
    }

    /// For how many milliseconds the disk has not answered, if that is unusually long.
    pub fn hangs_ms(&self) -> Option<i64> {
        self.round.lasts(AWAITED_HANG_MS).max(self.syncs.hangs_ms())
    }

    /// Whether a rewrite runs, or is about to begin.
    pub fn is_rewriting(&self, server: &dyn DurabilityHost) -> bool {
        let status = self.status.lock();
        status.rewriting.is_some()
            || (status.begins && status.last_rewrite_ok)
            || (status.scheduled && !server.durability().saves.is_running())
    }

    /// A rewrite is wanted. False if one runs already.
    pub fn ask_rewrite(&self, server: &dyn DurabilityHost) -> bool {
        if self.is_rewriting(server) {
            return false;
        }
        self.status.lock().scheduled = true;
        self.wish.lock().rewrite = true;
        self.ring(server);
        true
    }

    /// DEBUG LOADAOF: the data is forgotten and read back from the AOF; the client is answered then.
    pub fn ask_reload(&self, server: &dyn DurabilityHost, waiter: Arc<Waiter>) {
        self.wish.lock().reloads.push(waiter);
        self.ring(server);
    }

    /// Ends the thread, with everything on disk.
    pub fn end(&self, server: &dyn DurabilityHost) {
        self.wish.lock().ended = true;
        self.ring(server);
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            warning("The thread of the append-only file panicked");
        }
    }

    /// Runs work of the thread that waits for something else, and so must not count as a slow or hanging disk.
    fn apart_from_disk<R>(&self, work: impl FnOnce() -> R) -> R {
        let was_syncing = self.syncs.set_running(false);
        let result = self.round.suspended(work);
        self.syncs.set_running(was_syncing);
        result
    }

    pub(super) fn ring(&self, server: &dyn DurabilityHost) {
        self.bell.notify_all();
        // This can happen for each write, and the replicas' threads have no part in it.
        server.engine().journal.ring_sleepers();
    }
}

/// Starts the thread, with the AOF that the start has loaded or made, if there is one.
///
/// # Errors
/// If there is no thread to be had.
pub fn start(
    server: &Arc<dyn DurabilityHost>,
    lending: Arc<Lending>,
    started: Option<Started>,
) -> io::Result<()> {
    let on = started.is_some();
    server.durability().aof.wish.lock().on = on;
    server.durability().aof.note(|status| status.on = on);
    // Before anybody is served, and not when the thread comes to run.
    let log = started.map(|started| Log::new(started, &**server));
    if let Some(log) = &log {
        promise_to_gate(&**server, log.begins, false);
    }
    let theirs = Arc::clone(server);
    let thread = threads::spawn("aof", move || {
        let mut writer = Writer {
            log,
            server: theirs,
            lending,
            rewrite: None,
            failed: None,
            not_before: Instant::now(),
            owed: false,
            reloads: Vec::new(),
            unread: false,
        };
        writer.run();
    })?;
    *server.durability().aof.thread.lock() = Some(thread);
    Ok(())
}

/// `appendfsync`, unless this node is the sole member of a shard in no-loss mode.
fn sync_policy(server: &dyn DurabilityHost, config: &Config) -> AppendFsync {
    if server.durability().gate.needs_disk() { AppendFsync::Always } else { config.appendfsync }
}

/// Whether a slow fsync holds up no reply while a replica is in sync.
fn tolerates_slow_syncs(server: &dyn DurabilityHost, config: &Config) -> bool {
    config.aof_rely_on_replicas && sync_policy(server, config) == AppendFsync::EverySec
}

/// What replies wait for, where a log is written.
fn promise(server: &dyn DurabilityHost, begins: bool, rewrites: bool) -> Promise {
    let config = server.node().config();
    let is_excused =
        config.no_appendfsync_on_rewrite && rewrites && !server.durability().gate.needs_disk();
    match sync_policy(server, &config) {
        _ if begins || is_excused => Promise::Nothing,
        AppendFsync::Always => Promise::All,
        AppendFsync::EverySec => Promise::Second,
        AppendFsync::No => Promise::Nothing,
    }
}

/// Lets replies wait for what is configured now: one at a time, see [`Aof::heed`].
fn renew_promise(server: &dyn DurabilityHost, begins: bool, rewrites: bool) -> Promise {
    let _status = server.durability().aof.status.lock();
    if !begins {
        server.engine().journal.keep_slot_ends();
    }
    promise_to_gate(server, begins, rewrites)
}

/// Returns what is promised about the disk. Where that is less than everything, a write must at least be in the file.
fn promise_to_gate(server: &dyn DurabilityHost, begins: bool, rewrites: bool) -> Promise {
    let (gate, on_disk) = (&server.durability().gate, promise(server, begins, rewrites));
    let needs_file = !begins && on_disk != Promise::All;
    // In this order, so that one of the two is always required.
    if needs_file {
        gate.promise(Watermark::File, Promise::All);
    }
    gate.promise(Watermark::Disk, on_disk);
    if !needs_file {
        gate.promise(Watermark::File, Promise::Nothing);
    }
    on_disk
}

/// The thread.
struct Writer {
    server: Arc<dyn DurabilityHost>,
    log: Option<Log>,
    lending: Arc<Lending>,
    rewrite: Option<Rewrite>,
    /// When a failure was told last.
    failed: Option<Instant>,
    /// No log is begun before: the last attempt failed.
    not_before: Instant,
    /// There was a log whose journal is no more: should this server lead where the disk has no room for the next one, it refuses
    /// writes until that has its base, rather than keep them nowhere.
    owed: bool,
    /// Clients that want the data to be read back.
    reloads: Vec<Arc<Waiter>>,
    /// The last attempt to do so failed: there is no data.
    unread: bool,
}

impl Writer {
    fn run(&mut self) {
        let server = Arc::clone(&self.server);
        diverged::look_for_copy(&*server);
        loop {
            if server.durability().aof.status.lock().diverged_copies.contains(&true) {
                diverged::look_for_copy(&*server);
            }
            let (on, rewrite, ended) = {
                let mut wish = server.durability().aof.wish.lock();
                self.reloads.append(&mut wish.reloads);
                (wish.on, std::mem::take(&mut wish.rewrite), wish.ended)
            };
            if ended {
                self.complete();
            }
            if ended || !on {
                self.close(on, ended);
            }
            if ended {
                return;
            }
            // A new log reports offsets before it has a base. No-loss mode must first have noticed that the old one has ended.
            let may_begin = !server.engine().restrictions.has_any(super::cut::UNSAVABLE)
                && !server.durability().gate.needs_disk()
                && (rewrite || Instant::now() >= self.not_before);
            if on && self.log.is_none() && may_begin {
                self.begin();
            }
            let round = &server.durability().aof.round;
            let config = server.node().config();
            // Both ends of a rewrite sync files too, so they come between two syncs of the other thread.
            if self.has_ended_sync() {
                match tolerates_slow_syncs(&*server, &config) {
                    true => server.durability().aof.syncs.during(|| self.rewrites()),
                    false => round.during(true, || self.rewrites()),
                }
            }
            self.note_state();
            self.reload();
            round.set(self.log.is_some());
            let worked = self.turn(&config);
            round.set(false);
            match worked {
                Ok(()) => {}
                Err(Trouble::Disk(error)) => self.fail(&error),
                Err(Trouble::Lost) => self.begin_again(),
            }
        }
    }

    /// Takes the result of a sync in the background. Returns false while that is still running.
    fn has_ended_sync(&mut self) -> bool {
        let Some(log) = &mut self.log else { return true };
        // The offsets of a journal that has started again mean other writes.
        if log.is_syncing() && !log.reader.is_current(&self.server.engine().journal) {
            log.abandon_sync();
        }
        let result = log.collect_sync(&*self.server, Syncer::poll);
        let has_ended = !log.is_syncing();
        if let Err(error) = result {
            self.fail(&error);
        }
        has_ended
    }

    /// One round: takes what there is, writes it, forces it to disk if it is time to.
    fn turn(&mut self, config: &Config) -> Result<(), Trouble> {
        let server = Arc::clone(&self.server);
        let Some(log) = &mut self.log else {
            let busy = self.rewrite.is_some() || {
                let status = server.durability().aof.status.lock();
                status.scheduled || status.again
            };
            let mut wish = server.durability().aof.wish.lock();
            if wish.on || busy {
                // A log that could not be begun is tried again.
                server.durability().aof.bell.wait_for(&mut wish, LOOK);
            } else if !wish.ended && !wish.rewrite && wish.reloads.is_empty() {
                server.durability().aof.bell.wait(&mut wish);
            }
            return Ok(());
        };
        if server.durability().gate.is_failing() {
            return self.mend(config);
        }
        let held = config.no_appendfsync_on_rewrite && self.rewrite.is_some();
        let promise = renew_promise(&*server, log.begins, self.rewrite.is_some());
        let idle = server.engine().journal.end() <= log.position;
        if idle && !log.reader.is_current(&server.engine().journal) {
            return Err(Trouble::Lost);
        }
        let (lending, before) = (Arc::clone(&self.lending), log.position);
        let is_batching = promise == Promise::Second
            && log.unsynced.is_some()
            && server.durability().gate.relies_on_replica(now())
            && !lending.is_awaited();
        if is_batching {
            let journal = &server.engine().journal;
            // A primary's workers write the file themselves, so only the syncs are left.
            let bytes = if journal.records_effects() { SYNC_BYTES / 4 } else { BATCH_BYTES };
            let wait = || journal.wait_for_batch(before.plus(bytes), LOOK);
            lending.during(&mut self.log, wait)?;
        } else if idle {
            self.rest(promise)?;
        } else if promise == Promise::All {
            log.gather(&*server);
        }
        let Some(log) = &mut self.log else { return Ok(()) };
        lending.begin_round();
        match sync_policy(&*server, config) {
            AppendFsync::Always => log.drain(&*server, config, None)?,
            AppendFsync::EverySec | AppendFsync::No => lending.write(&*server, log, config)?,
        }
        // A thread that waited for the next write would be woken in each turn of a worker.
        let pauses = promise != Promise::All && log.position > before && !is_batching;
        if log.gap && server.engine().journal.records_effects() {
            // Replicas count the keep-alives that are not in the AOF. (What a replica passed over, it may be sent again.)
            log.note_rest(&*server)?;
            if !log.gap {
                log.unsynced.get_or_insert_with(Instant::now);
            }
        }
        let Some(since) = log.unsynced else {
            log.note_clean(&*server);
            return Ok(());
        };
        match sync_policy(&*server, config) {
            AppendFsync::Always => log.sync(&*server)?,
            AppendFsync::EverySec if !held => {
                let waiting = log.position.since(log.reader.position());
                if log.is_syncing() || since.elapsed() < SYNC_AFTER && waiting < SYNC_BYTES {
                    log.set.flush()?;
                    if waiting >= 2 * SYNC_BYTES {
                        // Should the slow sync fail, the AOF starts again from a snapshot.
                        log.reader.advance(Offset(log.set.written()));
                    }
                    log.publish(&*server);
                } else {
                    log.begin_sync(&server)?;
                }
            }
            AppendFsync::EverySec | AppendFsync::No => {
                log.set.flush()?;
                // The system keeps it from here on.
                log.reader.advance(Offset(log.set.written()));
                log.publish(&*server);
            }
        }
        if pauses {
            let aof = &server.durability().aof;
            lending.during(&mut self.log, || {
                let mut wish = aof.wish.lock();
                if !lending.is_awaited() && !wish.ended {
                    aof.bell.wait_for(&mut wish, PACE);
                }
            })?;
        }
        Ok(())
    }

    /// After a failure: puts everything on disk that is not there, if the disk works again.
    fn mend(&mut self, config: &Config) -> Result<(), Trouble> {
        let server = Arc::clone(&self.server);
        let Some(log) = &mut self.log else { return Ok(()) };
        if let Err(error) = log.mend() {
            // Where the journal began anew nobody needs these files any more, whatever ails them.
            let is_needed = log.reader.is_current(&server.engine().journal);
            return Err(if is_needed { Trouble::Disk(error) } else { Trouble::Lost });
        }
        log.drain(&*server, config, None)?;
        log.sync(&*server)?;
        let begins = log.begins;
        if self.owes_base() {
            // There is room for this, but a start would not find it. Nobody waits for each piece of it to be on disk.
            self.pause();
            return Ok(());
        }
        self.failed = None;
        // Nothing was promised while the AOF began anew, and writes are accepted from here on.
        renew_promise(&*server, begins, self.rewrite.is_some());
        server.durability().gate.set_failure(None);
        notice("AOF write error looks solved, the server can write again.");
        wake_workers(server.node());
        Ok(())
    }

    /// There is nothing to take: sleeps until there is, or until something is due.
    fn rest(&mut self, promise: Promise) -> Result<(), Trouble> {
        let Some(log) = &mut self.log else { return Ok(()) };
        let due = match log.unsynced.filter(|_| promise == Promise::Second && !log.is_syncing()) {
            Some(since) => SYNC_AFTER.saturating_sub(since.elapsed()),
            None => LOOK,
        };
        if log.unsynced.is_none() && !log.confirmed && log.synced.elapsed() > SYNC_AFTER {
            log.confirmed = true;
            if log.told.is_none() {
                log.note_rest(&*self.server)?;
            }
            log.set.confirm()?;
            log.set.flush()?;
        }
        // For more than the files have been handed: what is only not on disk yet is no reason to get up.
        let is_quiet = log.confirmed
            && self.rewrite.is_none()
            && self.server.durability().gate.relies_on_replica(now());
        let (position, at_most) = (log.position, if is_quiet { IDLE } else { due.min(LOOK) });
        let wait = || self.server.engine().journal.wait_beyond(position, at_most);
        self.lending.during(&mut self.log, wait)
    }

    /// The disk fails: says so, and waits a little before the next attempt.
    fn fail(&mut self, error: &io::Error) {
        let reason = reason_of(error);
        self.server.durability().aof.note(|status| status.is_disk_full = is_disk_full(error));
        if self.failed.is_none_or(|told| told.elapsed() > REPEAT_ERROR) {
            self.failed = Some(Instant::now());
            warning(&format!("Error writing to the AOF file: {reason}"));
        }
        self.server.durability().gate.set_failure(Some(reason));
        wake_workers(self.server.node());
        self.pause();
    }

    /// Sleeps before the next attempt, however much is recorded meanwhile, unless something is asked.
    fn pause(&self) {
        let mut wish = self.server.durability().aof.wish.lock();
        if !wish.ended {
            self.server.durability().aof.bell.wait_for(&mut wish, LOOK);
        }
    }

    /// Whether a start would find a log that is no more.
    fn owes_base(&self) -> bool {
        self.owed && self.log.as_ref().is_none_or(|log| log.begins)
    }

    /// A log that begins counts once its base is there: at the end it is waited for, as a save would be.
    fn complete(&mut self) {
        let begins = self.log.as_ref().is_some_and(|log| log.begins);
        if let Some(rewrite) = self.rewrite.take_if(|_| begins) {
            notice("The append-only file is being begun: its base is written first");
            while !rewrite.is_done() {
                std::thread::sleep(Duration::from_millis(1));
            }
            self.log.iter_mut().for_each(Log::abandon_sync);
            rewrite.finish(&*self.server, self.log.as_mut());
        }
    }

    /// Ends the AOF: everything is on disk afterwards, if the disk works. `wanted`: it is to go on after a restart.
    fn close(&mut self, wanted: bool, ended: bool) {
        if ended || self.rewrite.as_ref().is_some_and(|rewrite| rewrite.is_of_log()) {
            self.cancel();
        }
        if wanted && self.log.as_ref().is_none_or(|log| log.begins) {
            warning("The append-only file was never begun: it ends where the one before it did");
        }
        self.owed = false;
        self.server.durability().aof.received.lock().take();
        let Some(mut log) = self.log.take() else {
            // The disk may have failed under a log that could not begin anew: nobody else would say that it is over.
            self.server.durability().gate.set_failure(None);
            return;
        };
        let config = self.server.node().config();
        // Only at the end are no writes under way, and no thread waits for this one in the exclusive section.
        let point = ended.then(|| self.server.node().exclusively(|_| self.server.history_point()));
        let closing = self.server.durability().aof.closing.lock();
        if self.server.durability().gate.is_failing() {
            // The last chance.
            let _ = log.mend();
        }
        let is_stop = ended;
        let ended = log.drain(&*self.server, &config, None).and_then(|()| {
            log.note_rest(&*self.server)?;
            log.note_ancestry(point.flatten().and_then(|point| point.ancestry))?;
            log.sync(&*self.server)?;
            log.set.close().map_err(Trouble::Disk)
        });
        if is_stop
            && ended.is_ok()
            && let Err(error) = log.set.record_sizes()
        {
            warning(&format!(
                "The manifest does not record the sizes of the AOF's files: {}",
                reason_of(&error)
            ));
        }
        drop(closing);
        match ended {
            Ok(_) => {
                notice("The append-only file was forced to disk and closed");
                if !self.server.node().config().appendonly {
                    let folder = format!("{}/{}", config.dir, config.appenddirname);
                    warning(&format!(
                        "The AOF is off, but its data stays in {folder}. `larder discard-aof {folder}` deletes it"
                    ));
                }
            }
            Err(Trouble::Disk(error)) => {
                warning(&format!(
                    "The end of the append-only file is not on disk: {}",
                    reason_of(&error)
                ));
            }
            Err(Trouble::Lost) => warning("The append-only file ends where the journal began anew"),
        }
        let server = &self.server;
        server.durability().gate.set_failure(None);
        promise_to_gate(&**server, true, false);
        server.durability().gate.set_taken(None);
        self.note_state();
        server.durability().aof.note(|status| (status.size, status.base_size) = (0, 0));
        wake_workers(server.node());
        drop(log);
        server.node().exclusively(|_| {
            if !server.needs_history() && !server.engine().journal.has_readers() {
                server.set_journal(Mode::Off, None);
            }
        });
    }

    /// Says how the AOF stands: by what is wanted now, which may have changed within this round.
    fn note_state(&self) {
        let wish = self.server.durability().aof.wish.lock();
        let on = wish.on && !wish.ended;
        let mut begun = false;
        self.server.durability().aof.note(|status| {
            // A journal that begins anew now says so here afterwards: see `Aof::begin_anew`.
            let has_base =
                |log: &Log| !log.begins && log.reader.is_current(&self.server.engine().journal);
            let begins = on && !self.log.as_ref().is_some_and(has_base);
            begun = status.begins && !begins;
            (status.on, status.begins) = (on, begins);
        });
        drop(wish);
        if begun {
            self.server.durability().aof.is_turning_on.store(false, Ordering::Relaxed);
            // What was forced to disk before counts now.
            self.server.check_waits();
        }
    }

    /// Gives a rewrite up.
    fn cancel(&mut self) {
        if let Some(rewrite) = self.rewrite.take() {
            rewrite.cancel(&*self.server);
        }
    }

    /// Ends the rewrite that is done, begins the one that is due.
    fn rewrites(&mut self) {
        let server = Arc::clone(&self.server);
        if let Some(done) = self.rewrite.take_if(|rewrite| rewrite.is_done()) {
            // A journal that has started again is noticed in the next turn.
            let noted = self.log.as_mut().map(|log| log.note_before_base(&*server));
            if let Some(Err(Trouble::Disk(error))) = noted {
                self.fail(&error);
            }
            let failed = done.finish(&*server, self.log.as_mut());
            if failed.is_some() && self.owes_base() {
                server.durability().gate.set_failure(failed);
                wake_workers(server.node());
            }
            if let Some(log) = &mut self.log {
                // Without its base it was not there; it is tried again.
                log.confirmed = false;
                if log.begins {
                    server.durability().aof.note(|status| status.again = true);
                }
                log.publish(&*server);
            }
        }
        // Only a base ends the failure where one is owed.
        let fails = server.durability().gate.is_failing() && !self.owes_base();
        if self.rewrite.is_some() || fails || !rewrite::is_due(&*server) {
            return;
        }
        self.rewrite = match &mut self.log {
            Some(log) if log.begins => {
                let Some(log) = self.log.take() else { return };
                if let Err(reason) = self.begin_with(log.set) {
                    self.begin_later(&reason);
                }
                return;
            }
            Some(log) if log.set.is_crowded() => {
                // The AOF itself goes on: the disk is not to blame any more, perhaps.
                warning(
                    "Can't rewrite the append-only file: thousands of rewrites have failed. \
                     CONFIG SET appendonly no, and then yes, begins it anew",
                );
                rewrite::note_failure(&*server);
                None
            }
            Some(log) => match roll(&server, log) {
                Ok(begun) => begun,
                Err(trouble) => {
                    rewrite::note_failure(&*server);
                    match trouble {
                        Trouble::Disk(error) => self.fail(&error),
                        Trouble::Lost => {}
                    }
                    None
                }
            },
            // It is to be begun, by which it is as good as rewritten.
            None if server.durability().aof.status().on => return,
            None => server.durability().aof.apart_from_disk(|| rewrite::alone(&server)),
        };
    }
}

/// Cuts: the snapshot is to be the base, the next increment begins where it was taken.
fn roll(server: &Arc<dyn DurabilityHost>, log: &mut Log) -> Result<Option<Rewrite>, Trouble> {
    let made = server
        .durability()
        .aof
        .apart_from_disk(|| server.node().exclusively(|_| cut(server.node())));
    // Another one will be at an end.
    let Ok(Cut { snapshot, offset, database, reader }) = made else { return Ok(None) };
    drop(reader);
    let config = server.node().config();
    let rolled = log.drain(&**server, &config, Some(offset)).and_then(|()| {
        log.sync(&**server)?;
        let len = log.set.len();
        log.set.roll(offset.0, &select(database))?;
        log.before += len;
        log.told = None;
        Ok(())
    });
    match rolled {
        Ok(()) => Ok(rewrite::spawn(server, snapshot, log.set.increment(), None)),
        Err(trouble) => {
            super::rdb_file::finish(server.engine(), snapshot);
            Err(trouble)
        }
    }
}

#[cfg(test)]
#[path = "aof_tests.rs"]
mod tests;
