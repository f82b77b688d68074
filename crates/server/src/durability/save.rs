//! SAVE, BGSAVE and the start from a file: the keyspace as an RDB file, by a snapshot that stops nobody. A
//! new file is written beside the old one, forced to disk, and takes its name; a failure leaves the old one.
//! It knows files; what is in them, `rdb_file` knows.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use larder_engine::restrictions::{Restriction, Restrictions};
use larder_persist::rdb::{self, Version, WriteError};
use larder_store::DbIndex;
use larder_store::snapshot::{self, Snapshot};
use parking_lot::Mutex;

use super::rdb_file::{self, Due, Loaded};
use super::{cut, leftovers};
use crate::config::folder::sync_folder;
use crate::config::{Config, FieldTtlFormat};
use crate::log::{notice, warning};
use crate::replication::{self, Point, roles};
use crate::server::{Server, now};
use crate::thread_priority::{self, Share};

/// How saving stands; INFO shows it.
#[derive(Debug)]
pub struct Saves {
    /// A save runs.
    running: AtomicBool,
    /// The one in the background is to be given up.
    cancelled: AtomicBool,
    /// One is wanted as soon as it may begin.
    scheduled: AtomicBool,
    restrictions: Restrictions,
    /// How often the usual version could not hold the data, since hashes had fields with deadlines; and how many of
    /// these times are over, since all data was written later and had none.
    refusals: [AtomicU64; 2],
    /// Keys saved, and keys there are, of the one that runs.
    progress: [AtomicUsize; 2],
    last: Mutex<Last>,
    /// To the thread that saves.
    queue: OnceLock<SyncSender<Job>>,
    /// The data is to be saved at the end, as far as it is not.
    at_end: AtomicBool,
    /// Where the journal was when it was saved for the end; the largest number, if it was not.
    ended_at: AtomicU64,
    /// Keys loaded at the start, and keys that had expired by then.
    loaded: [AtomicUsize; 2],
}

/// What became of the last save, and when.
#[derive(Clone, Copy, Debug)]
pub struct Last {
    /// Seconds since 1970 of the last good one; the start, if none.
    pub at_s: i64,
    /// Whether the last one did not fail.
    pub ok: bool,
    /// Seconds it took; `None` = there was none.
    pub took_s: Option<u64>,
    /// Since when one runs.
    pub running_since: Option<Instant>,
    /// Modifications when the last good one began.
    pub dirty: u64,
    /// Good ones since the start.
    pub count: u64,
    /// When the last one ended, good or not.
    ended: Option<Instant>,
}

impl Saves {
    /// Nothing was saved yet.
    #[must_use]
    pub fn new(at_s: i64, restrictions: Restrictions) -> Saves {
        let last = Last {
            at_s,
            ok: true,
            took_s: None,
            running_since: None,
            dirty: 0,
            count: 0,
            ended: None,
        };
        Saves {
            running: AtomicBool::new(false),
            cancelled: AtomicBool::new(false),
            scheduled: AtomicBool::new(false),
            restrictions,
            refusals: [AtomicU64::new(0), AtomicU64::new(0)],
            progress: [AtomicUsize::new(0), AtomicUsize::new(0)],
            last: Mutex::new(last),
            queue: OnceLock::new(),
            at_end: AtomicBool::new(false),
            ended_at: AtomicU64::new(u64::MAX),
            loaded: [AtomicUsize::new(0), AtomicUsize::new(0)],
        }
    }

    /// Keys loaded at the start, and keys that had expired by then.
    pub fn loaded(&self) -> [usize; 2] {
        let [keys, expired] = &self.loaded;
        [keys.load(Ordering::Relaxed), expired.load(Ordering::Relaxed)]
    }

    /// Says whether to save at the end.
    pub fn ask_at_end(&self, save: bool) {
        self.at_end.store(save, Ordering::Release);
    }

    /// Whether to save at the end.
    pub fn is_wanted_at_end(&self) -> bool {
        self.at_end.load(Ordering::Acquire)
    }

    /// One is to begin when the transaction that asks for it is over.
    pub fn schedule(&self) {
        self.scheduled.store(true, Ordering::Release);
    }

    /// Withdraws a scheduled save; false if there is none.
    pub fn unschedule(&self) -> bool {
        self.scheduled.swap(false, Ordering::AcqRel)
    }

    /// Has the save in the background given up, if one runs: what it holds was thrown away. Only in the exclusive section.
    pub fn give_up(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    /// The same, and waits for its end; false if it does not come in time: then it is still not wanted.
    pub fn give_up_running(&self, at_most: Duration) -> bool {
        let begun = Instant::now();
        self.give_up();
        while self.is_running() && begun.elapsed() < at_most {
            std::thread::sleep(Duration::from_millis(1));
        }
        !self.is_running()
    }

    /// Whether the last one failed.
    #[inline]
    pub fn have_failed(&self) -> bool {
        self.restrictions.has(Restriction::SaveFailed)
    }

    /// Whether a save runs.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    /// What became of the last one.
    pub fn last(&self) -> Last {
        *self.last.lock()
    }

    /// Keys saved and keys in all, of the save that runs.
    pub fn progress(&self) -> [usize; 2] {
        let [seen, all] = &self.progress;
        [seen.load(Ordering::Relaxed), all.load(Ordering::Relaxed)]
    }

    /// The version to write: Redis 7.0's, unless it was seen that it cannot hold the data.
    pub fn version(&self, config: &Config) -> Version {
        match config.rdb_field_ttl_format {
            _ if !self.needs_newer_version() => Version::DEFAULT,
            FieldTtlFormat::Redis => Version::REDIS_FIELD_TTL,
            FieldTtlFormat::Valkey => Version::VALKEY_FIELD_TTL,
        }
    }

    /// Whether it was seen that hashes have fields with TTLs, which Redis 7.0's version cannot hold.
    pub fn needs_newer_version(&self) -> bool {
        let [_, over] = &self.refusals;
        self.refusals() > over.load(Ordering::Relaxed)
    }

    /// How often the usual version could not hold the data.
    pub fn refusals(&self) -> u64 {
        let [count, _] = &self.refusals;
        count.load(Ordering::Relaxed)
    }

    /// All data was written that there was after so many refusals, and it needs no newer version.
    pub fn forget_refusals(&self, count: u64) {
        let [_, over] = &self.refusals;
        over.fetch_max(count, Ordering::Relaxed);
    }

    /// Learns from an error what the usual version cannot hold: a newer one is written until that is gone.
    pub fn note_failure(&self, error: &SaveError) {
        if let SaveError::Write(WriteError::FieldDeadlines(_)) = error {
            let [count, _] = &self.refusals;
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn begin(&self) -> bool {
        let begun = !self.running.swap(true, Ordering::AcqRel);
        if begun {
            self.cancelled.store(false, Ordering::Release);
            self.last.lock().running_since = Some(Instant::now());
        }
        begun
    }

    /// `saved`: the modifications that the new file has, if there is one. `ok`: whether writes may go on.
    fn end(&self, saved: Option<u64>, ok: bool) {
        let mut last = self.last.lock();
        let took = last.running_since.take().map_or(0, |since| since.elapsed().as_secs());
        last.took_s = Some(took);
        last.ok = ok;
        last.ended = Some(Instant::now());
        if let Some(dirty) = saved {
            last.at_s = now().0 / 1000;
            last.dirty = dirty;
            last.count += 1;
        }
        drop(last);
        self.restrictions.set(Restriction::SaveFailed, !ok);
        self.running.store(false, Ordering::Release);
    }
}

/// Why a save failed.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// Another one runs, or as many other snapshots as there can be, or data is loading.
    #[error("Background save already in progress")]
    Busy,
    /// The save is not wanted any more.
    #[error("it was given up")]
    GivenUp,
    /// The file could not be written.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The format could not hold it.
    #[error("{0}")]
    Write(#[from] WriteError),
}

/// Where the file is.
fn path(config: &Config) -> PathBuf {
    PathBuf::from(&config.dbfilename)
}

/// What is to be written: the data, and the point of a history that it is, if it is one.
struct Picture {
    snapshot: Snapshot,
    point: Option<Point>,
}

/// A picture of this moment. Only in the exclusive section.
fn picture(server: &Server) -> Result<Picture, SaveError> {
    let snapshot = cut::whole(server).map_err(|snapshot::Busy| SaveError::Busy)?;
    Ok(Picture { snapshot, point: replication::point(server) })
}

/// A picture that is to be written, and the modifications at its cut.
type Job = (Picture, u64);

/// Begins a save in the background. Only in the exclusive section.
///
/// # Errors
/// `Busy`.
pub fn begin(server: &Server, dirty: u64) -> Result<(), SaveError> {
    let saves = &server.saves;
    if !saves.begin() {
        return Err(SaveError::Busy);
    }
    let queue = saves.queue.get();
    let begun = match (queue, picture(server)) {
        // The queue holds one, and only one save runs: it is never full.
        (Some(queue), Ok(picture)) => queue.try_send((picture, dirty)).is_ok(),
        (None, _) | (_, Err(_)) => false,
    };
    if !begun {
        saves.end(None, saves.last().ok);
        return Err(SaveError::Busy);
    }
    Ok(())
}

/// Begins a save that was scheduled, or leaves it so where it cannot begin yet. Only in the exclusive section.
pub fn begin_scheduled(server: &Server, dirty: u64) {
    let scheduled = &server.saves.scheduled;
    if scheduled.swap(false, Ordering::AcqRel) && begin(server, dirty).is_err() {
        scheduled.store(true, Ordering::Release);
    }
}

/// A stream says that everything was thrown away: the old file must not bring it back, nor one that is being written.
pub fn follow_flush(server: &Server) {
    server.saves.give_up();
    if !server.config().save.is_empty() && !server.restrictions.has(Restriction::Loading) {
        server.saves.schedule();
    }
}

/// The thread that writes what `begin` begins, for as long as the server runs.
///
/// # Errors
/// If there is no thread to be had.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    let (queue, jobs) = sync_channel::<Job>(1);
    // A second start keeps the first thread.
    let _ = server.saves.queue.set(queue);
    // It must not keep the server alive: the queue's end, which is in the server, ends it.
    let theirs = Arc::downgrade(server);
    let thread = std::thread::Builder::new().name("save".to_owned());
    thread.spawn(move || {
        thread_priority::give_way(Share::Quarter);
        for job in jobs {
            let Some(theirs) = theirs.upgrade() else { return };
            run(&theirs, job);
        }
    })?;
    Ok(())
}

/// Writes a snapshot, and begins anew where its version cannot hold the data.
fn run(server: &Server, (first, mut dirty): Job) {
    let (mut result, mut rest) = save(server, first);
    if wants_newer_version(&result) {
        // The thread that gives it up waits for its end in the exclusive section: then the long walk comes afterwards.
        let cancelled = &server.saves.cancelled;
        while !cancelled.load(Ordering::Acquire)
            && rest.as_mut().is_some_and(|rest| rest.skip(&server.keyspace))
        {}
        let again = server.exclusively_unless(cancelled, |states| {
            dirty = states.iter().map(|state| state.stats.dirty).sum();
            picture(server)
        });
        (result, rest) = match again.unwrap_or(Err(SaveError::GivenUp)) {
            Ok(picture) => save(server, picture),
            Err(error) => (Err(error), rest),
        };
    }
    report(&result);
    let ok = match result {
        Ok(()) => true,
        // A save that was given up did not break the disk, nor did those whose snapshots left no room for one more.
        Err(SaveError::Busy | SaveError::GivenUp) => server.saves.last().ok,
        Err(SaveError::Io(_) | SaveError::Write(_)) => false,
    };
    server.saves.end(result.is_ok().then_some(dirty), ok);
    // A long walk, for which nobody has to wait as long as there is another lane.
    rdb_file::finish(server, rest);
}

/// Begins a save if one is scheduled or a save point says so; to be called every second or so.
pub fn tick(server: &Server) {
    let config = server.config();
    if server.saves.is_running() || server.restrictions.has(Restriction::Loading) {
        return;
    }
    if server.saves.scheduled.load(Ordering::Acquire) {
        server.exclusively(|states| {
            let dirty = states.iter().map(|state| state.stats.dirty).sum();
            begin_scheduled(server, dirty);
        });
        return;
    }
    if config.save.is_empty() {
        return;
    }
    let last = server.saves.last();
    // One that is still to come was dated by a clock that was set back since: nobody knows how long ago it was.
    let idle_s = u64::try_from(now().0 / 1000 - last.at_s).unwrap_or(u64::MAX);
    // After a failure it waits a little, as Redis does.
    if !last.ok && last.ended.is_some_and(|ended| ended.elapsed() < Duration::from_secs(5)) {
        return;
    }
    server.exclusively(|states| {
        let dirty: u64 = states.iter().map(|state| state.stats.dirty).sum();
        let changes = dirty.saturating_sub(last.dirty);
        let due =
            config.save.iter().find(|(seconds, count)| idle_s > *seconds && changes >= *count);
        // Where there is no room for it, it is tried again a second later.
        if let Some((seconds, count)) = due
            && begin(server, dirty).is_ok()
        {
            notice(&format!("{count} changes in {seconds} seconds. Saving..."));
        }
    });
}

/// How long a save in the background may take to be given up.
pub const GIVING_UP_MAX: Duration = Duration::from_secs(5);

/// Saves before the server begins to end. Only in the exclusive section.
///
/// # Errors
/// Why it failed; the old file is untouched then.
pub fn save_before_end(server: &Server, dirty: u64) -> Result<(), SaveError> {
    // One that runs has the data of an earlier moment.
    if !server.saves.give_up_running(GIVING_UP_MAX) {
        return Err(SaveError::Busy);
    }
    make_room(server);
    notice("Saving the final RDB snapshot before exiting.");
    save_now(server, dirty)?;
    server.saves.ended_at.store(server.journal.end().0, Ordering::Release);
    Ok(())
}

/// Copies for replicas, which would die with the server, do not keep it from ending. A rewrite of the log may go on: it
/// takes one lane at most.
fn make_room(server: &Server) {
    let begun = Instant::now();
    while !server.keyspace.has_free_lane() && begun.elapsed() < GIVING_UP_MAX {
        server.replication.replicas.close_copied();
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Saves what the last workers changed while they ended, if anything; a message is enough, since replicas that have more of
/// the history than the file could not go on behind it. The workers have ended.
///
/// # Errors
/// Why it failed.
pub fn save_at_end(server: &Server) -> Result<(), SaveError> {
    server.exclusively(|states| {
        let dirty = states.iter().map(|state| state.stats.dirty).sum();
        let ended_at = server.saves.ended_at.load(Ordering::Acquire);
        if server.saves.last().dirty == dirty && ended_at == server.journal.end().0 {
            return Ok(());
        }
        save_before_end(server, dirty)
    })
}

/// Saves now, with everybody waiting. Only in the exclusive section.
///
/// # Errors
/// Why it failed; the old file is untouched then.
pub fn save_now(server: &Server, dirty: u64) -> Result<(), SaveError> {
    if !server.saves.begin() {
        return Err(SaveError::Busy);
    }
    let attempt = || {
        let (result, rest) = save(server, picture(server)?);
        rdb_file::finish(server, rest);
        result
    };
    let mut result = attempt();
    if wants_newer_version(&result) {
        result = attempt();
    }
    report(&result);
    // The client that asked hears of a failure: only one that nobody is told of stops writes, as with Redis.
    let ok = result.is_ok() || server.saves.last().ok;
    server.saves.end(result.is_ok().then_some(dirty), ok);
    result
}

/// Whether the file was given up because its version has no deadlines of fields: the next attempt takes one
/// that has them.
fn wants_newer_version(result: &Result<(), SaveError>) -> bool {
    matches!(result, Err(SaveError::Write(WriteError::FieldDeadlines(_))))
}

fn report(result: &Result<(), SaveError>) {
    match result {
        Ok(()) => notice("DB saved on disk"),
        Err(error) => warning(&format!("Saving failed, the old file stays: {error}")),
    }
}

/// Writes the file. If that fails, the snapshot is left, which must be finished.
fn save(server: &Server, picture: Picture) -> (Result<(), SaveError>, Option<Snapshot>) {
    let Picture { mut snapshot, point } = picture;
    let config = server.config();
    let target = path(&config);
    let temporary = PathBuf::from(format!("temp-{}.rdb", std::process::id()));
    let result = write(server, &config, &temporary, &mut snapshot, point);
    let rest = result.is_err().then_some(snapshot);
    let is_unwanted = || server.saves.cancelled.load(Ordering::Acquire);
    let result = result.and_then(|()| {
        if is_unwanted() {
            return Err(SaveError::GivenUp);
        }
        fs::rename(&temporary, &target)?;
        let folder = target.parent().filter(|folder| !folder.as_os_str().is_empty());
        sync_folder(folder.unwrap_or(Path::new(".")))?;
        Ok(())
    });
    if result.is_err() {
        // It may not be there; the first error is the one to report.
        drop(fs::remove_file(&temporary));
    }
    if let Err(error) = &result {
        // From now on in a version that has them.
        server.saves.note_failure(error);
    }
    (result.map_err(|error| if is_unwanted() { SaveError::GivenUp } else { error }), rest)
}

fn write(
    server: &Server,
    config: &Config,
    path: &Path,
    snapshot: &mut Snapshot,
    point: Option<Point>,
) -> Result<(), SaveError> {
    let mut file = leftovers::create(path)?;
    let version = server.saves.version(config);
    let options =
        rdb::Options { version, compress: config.rdbcompression, checksum: config.rdbchecksum };
    let mut told = Instant::now();
    let named = point.map(|point| point.notes());
    let mut notes = vec![("aof-base", "0")];
    notes.extend(named.iter().flatten().map(|(name, text)| (*name, text.as_str())));
    rdb_file::write(server, snapshot, options, &notes, &mut file, |seen, all| {
        for (place, count) in server.saves.progress.iter().zip([seen, all]) {
            place.store(count, Ordering::Relaxed);
        }
        if told.elapsed() > Duration::from_secs(5) {
            told = Instant::now();
            notice(&format!("Saving: {seen} of {all} keys"));
        }
        match server.saves.cancelled.load(Ordering::Relaxed) {
            true => Err(super::pace::given_up()),
            false => Ok(()),
        }
    })?;
    file.sync_all()?;
    Ok(())
}

/// Reads the file back, as after a restart: saves first if `saves`, and empties the databases first if `empties`.
/// For tests, and only in the exclusive section.
///
/// # Errors
/// What went wrong; after a failed load the data is incomplete.
pub fn reload(server: &Server, dirty: u64, saves: bool, empties: bool) -> Result<(), String> {
    if saves {
        save_now(server, dirty).map_err(|error| error.to_string())?;
    }
    if empties {
        for db in (0..server.keyspace.databases()).filter_map(|db| u8::try_from(db).ok()) {
            server.background.free_tables(server.keyspace.flush(DbIndex(db)), 0, true);
        }
    }
    load(server, Due::Skip).map(drop)
}

/// Fills the keyspace from the file, if there is one, at the start: if its data is a point of a history, that goes on.
///
/// # Errors
/// As [`load`].
pub fn load_at_start(server: &Server) -> Result<(), String> {
    // What is due, the primary says.
    let follows = server.config().replicaof.is_some();
    let loaded = load(server, if follows { Due::Keep } else { Due::Tell })?;
    let point = loaded.and_then(|loaded| Point::noted(&loaded, server.keyspace.databases()));
    if let Some(point) = point
        && !server.journal.is_active()
    {
        server.exclusively(|_| roles::resume(server, point));
    }
    Ok(())
}

/// Fills the keyspace from the file, if there is one.
///
/// # Errors
/// Why the file is refused, and where; or that it cannot be read.
fn load(server: &Server, due: Due) -> Result<Option<Loaded>, String> {
    let config = server.config();
    let path = path(&config);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("Can't open {}: {error}", path.display())),
    };
    let begun = Instant::now();
    server.load_progress.begin(file.metadata().map_or(0, |about| about.len()));
    let source = BufReader::with_capacity(1 << 20, file);
    let loaded = rdb_file::load(server, source, due)
        .map_err(|error| format!("{}: {error}", path.display()))?;
    for (place, count) in server.saves.loaded.iter().zip([loaded.keys, loaded.expired]) {
        place.store(count, Ordering::Relaxed);
    }
    notice(&format!(
        "DB loaded from disk: {:.3} seconds, {} keys, {} expired",
        begun.elapsed().as_secs_f64(),
        loaded.keys,
        loaded.expired
    ));
    Ok(Some(loaded))
}

#[cfg(test)]
#[path = "save_tests.rs"]
mod tests;
