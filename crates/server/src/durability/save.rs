//! SAVE, BGSAVE and the start from a file: the keyspace as an RDB file, by a snapshot that stops nobody. A
//! new file is written beside the old one, forced to disk, and takes its name; a failure leaves the old one.
//! It knows files; what is in them, `rdb_file` knows.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use larder_cluster::layout::WorkKind;
use larder_engine::restrictions::Restriction;
use larder_persist::aof::halves;
use larder_persist::folder::restart_mark;
use larder_persist::rdb::WriteError;
use larder_regions::{Origin, Settings};
use larder_store::DbIndex;
use larder_store::snapshot::{self, Snapshot};

use super::files::Temporary;
use super::host::DurabilityHost;
use super::point::Point;
use super::rdb_file::{self, Due, Loaded};
use super::save_state::{Job, Picture, SaveError};
use super::{cut, data_folder};
use crate::config::Config;
use crate::system::clock::{Instant, now};
use crate::system::log::{notice, warning};
use crate::system::supervisor::Supervisor;
use crate::system::thread_priority::{self, Share};
use crate::system::threads;
use crate::system::writeback::Flushing;

/// A picture of this moment. Only in the exclusive section.
fn picture(server: &dyn DurabilityHost, dirty: u64) -> Result<Picture, SaveError> {
    let snapshot = cut::whole(server.node()).map_err(|snapshot::Busy| SaveError::Busy)?;
    let (config, saves) = (server.node().config(), &server.durability().saves);
    let outdates_aof = server.durability().aof.is_outdated(config.appendonly, dirty);
    let is_for_restart = saves.is_for_restart.load(Ordering::Relaxed) && config.save.is_empty();
    let restart_owner = server.node_id().filter(|_| is_for_restart);
    Ok(Picture { snapshot, point: server.history_point(), outdates_aof, restart_owner })
}

/// Begins a save in the background. Only in the exclusive section.
///
/// # Errors
/// `Busy`.
pub fn begin(server: &dyn DurabilityHost, dirty: u64) -> Result<(), SaveError> {
    let saves = &server.durability().saves;
    if !saves.begin() {
        return Err(SaveError::Busy);
    }
    let queue = saves.queue.get();
    let begun = match (queue, picture(server, dirty)) {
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
pub fn begin_scheduled(server: &dyn DurabilityHost, dirty: u64) {
    let scheduled = &server.durability().saves.scheduled;
    if scheduled.swap(false, Ordering::AcqRel) && begin(server, dirty).is_err() {
        scheduled.store(true, Ordering::Release);
    }
}

/// A stream says that everything was thrown away: the old file must not bring it back, nor one that is being written.
pub fn follow_flush(server: &dyn DurabilityHost) {
    server.durability().saves.give_up();
    if !server.node().config().save.is_empty()
        && !server.engine().restrictions.has(Restriction::Loading)
    {
        server.durability().saves.schedule();
    }
}

/// The thread that writes what `begin` begins, for as long as the server runs.
///
/// # Errors
/// If there is no thread to be had.
pub fn start(server: &Arc<dyn DurabilityHost>) -> io::Result<()> {
    let (queue, jobs) = sync_channel::<Job>(1);
    // A second start keeps the first thread.
    let _ = server.durability().saves.queue.set(queue);
    // It must not keep the server alive: the queue's end, which is in the server, ends it.
    let theirs = Arc::downgrade(server);
    threads::spawn("save", move || {
        thread_priority::give_way(Share::Quarter);
        for job in jobs {
            let Some(theirs) = theirs.upgrade() else { return };
            run(&*theirs, job);
        }
    })?;
    Ok(())
}

/// Writes a snapshot, and begins anew where its version cannot hold the data.
fn run(server: &dyn DurabilityHost, (first, mut dirty): Job) {
    let (mut result, mut rest) = save(server, first);
    if wants_newer_version(&result) {
        // The thread that gives it up waits for its end in the exclusive section: then the long walk comes afterwards.
        let cancelled = &server.durability().saves.cancelled;
        while !cancelled.load(Ordering::Acquire)
            && rest.as_mut().is_some_and(|rest| rest.skip(&server.engine().keyspace))
        {}
        let again = server.node().exclusively_unless(cancelled, |states| {
            dirty = states.iter().map(|state| state.stats.dirty).sum();
            picture(server, dirty)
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
        Err(SaveError::Busy | SaveError::GivenUp) => server.durability().saves.last().ok,
        Err(SaveError::Io(_) | SaveError::Write(_)) => false,
    };
    server.durability().saves.end(result.is_ok().then_some(dirty), ok);
    // A long walk, for which nobody has to wait as long as there is another lane.
    rdb_file::finish(server.engine(), rest);
}

/// Begins a save if one is scheduled or a save point says so; to be called every second or so.
pub fn tick(server: &dyn DurabilityHost) {
    let config = server.node().config();
    if server.durability().saves.is_running()
        || server.engine().restrictions.has_any(cut::UNSAVABLE)
    {
        return;
    }
    if server.durability().saves.scheduled.load(Ordering::Acquire) {
        server.node().exclusively(|states| {
            let dirty = states.iter().map(|state| state.stats.dirty).sum();
            begin_scheduled(server, dirty);
        });
        return;
    }
    if config.save.is_empty() {
        return;
    }
    let last = server.durability().saves.last();
    // One that is still to come was dated by a clock that was set back since: nobody knows how long ago it was.
    let idle_s = u64::try_from(now().0 / 1000 - last.at_s).unwrap_or(u64::MAX);
    // After a failure it waits a little, as Redis does.
    if !last.ok && last.ended.is_some_and(|ended| ended.elapsed() < Duration::from_secs(5)) {
        return;
    }
    server.node().exclusively(|states| {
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
/// The same before the last save, whose failure cancels the shutdown. The thread has a low priority, and may be in the fsync of a slow disk.
const GIVING_WAY_MAX: Duration = Duration::from_mins(1);

/// Saves before the server begins to end. Only in the exclusive section.
///
/// # Errors
/// Why it failed; the old file is untouched then.
pub fn save_before_end(server: &dyn DurabilityHost, dirty: u64) -> Result<(), SaveError> {
    // One that runs has the data of an earlier moment.
    if !server.durability().saves.give_up_running(GIVING_WAY_MAX) {
        return Err(SaveError::Busy);
    }
    make_room(server);
    notice("Saving the final RDB snapshot before exiting.");
    save_now(server, dirty)?;
    server.durability().saves.ended_at.store(server.engine().journal.end().0, Ordering::Release);
    Ok(())
}

/// Copies for replicas, which would die with the server, do not keep it from ending. A rewrite of the log may go on: it
/// takes one lane at most.
fn make_room(server: &dyn DurabilityHost) {
    let begun = Instant::now();
    while !server.engine().keyspace.has_free_lane() && begun.elapsed() < GIVING_UP_MAX {
        server.cancel_full_syncs();
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Saves what the last workers changed while they ended, if anything; a message is enough, since replicas that have more of
/// the history than the file could not go on behind it. The workers have ended.
///
/// # Errors
/// Why it failed.
pub fn save_at_end(server: &dyn DurabilityHost) -> Result<(), SaveError> {
    server.node().exclusively(|states| {
        let dirty = states.iter().map(|state| state.stats.dirty).sum();
        let ended_at = server.durability().saves.ended_at.load(Ordering::Acquire);
        if server.durability().saves.last().dirty == dirty
            && ended_at == server.engine().journal.end().0
        {
            return Ok(());
        }
        save_before_end(server, dirty)
    })
}

/// Saves now, with everybody waiting. Only in the exclusive section.
///
/// # Errors
/// Why it failed; the old file is untouched then.
pub fn save_now(server: &dyn DurabilityHost, dirty: u64) -> Result<(), SaveError> {
    if !server.durability().saves.begin() {
        return Err(SaveError::Busy);
    }
    let attempt = || {
        let (result, rest) = save(server, picture(server, dirty)?);
        rdb_file::finish(server.engine(), rest);
        result
    };
    let mut result = attempt();
    if wants_newer_version(&result) {
        result = attempt();
    }
    report(&result);
    // The client that asked hears of a failure: only one that nobody is told of stops writes, as with Redis.
    let ok = result.is_ok() || server.durability().saves.last().ok;
    server.durability().saves.end(result.is_ok().then_some(dirty), ok);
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
fn save(
    server: &dyn DurabilityHost,
    picture: Picture,
) -> (Result<(), SaveError>, Option<Snapshot>) {
    let Picture { mut snapshot, point, outdates_aof, restart_owner } = picture;
    let (config, owner) = (server.node().config(), restart_owner.as_deref());
    let mut named: Vec<_> =
        point.iter().flat_map(Point::notes).chain(owner.map(restart_mark)).collect();
    if outdates_aof {
        named.extend(data_folder::outdated_aof_note(server, &config));
    }
    let written = write(server, &config, &mut snapshot, &named);
    let rest = written.is_err().then_some(snapshot);
    let is_unwanted = || server.durability().saves.cancelled.load(Ordering::Acquire);
    let result =
        written.and_then(|file| Ok(data_folder::saved(server, &file, owner, &is_unwanted)?));
    if let Err(error) = &result {
        // From now on in a version that has them.
        server.durability().saves.note_failure(error);
    }
    (result.map_err(|error| if is_unwanted() { SaveError::GivenUp } else { error }), rest)
}

fn write(
    server: &dyn DurabilityHost,
    config: &Config,
    snapshot: &mut Snapshot,
    named: &[(&'static str, String)],
) -> Result<Temporary, SaveError> {
    let file = Temporary::create(".", format!("temp-{}.rdb", std::process::id()))?;
    let mut sink = Flushing::new(file.file(), config.rdb_save_incremental_fsync);
    let meter = server.node().long_work.begin(WorkKind::Save);
    let mut told = Instant::now();
    let mut notes = vec![("aof-base", "0")];
    notes.extend(named.iter().map(|(name, text)| (*name, text.as_str())));
    rdb_file::write_data_file(server, config, snapshot, &notes, &mut sink, |seen, all| {
        meter.advance(seen as u64, all as u64);
        for (place, count) in server.durability().saves.progress.iter().zip([seen, all]) {
            place.store(count, Ordering::Relaxed);
        }
        if told.elapsed() > Duration::from_secs(5) {
            told = Instant::now();
            notice(&format!("Saving: {seen} of {all} keys"));
            if server.durability().saves.is_wanted_at_end() {
                // The main thread, which reports all other work, is blocked meanwhile.
                Supervisor::find(config.supervised).show(&meter.read());
            }
        }
        match server.durability().saves.cancelled.load(Ordering::Relaxed) {
            true => Err(super::pace::given_up()),
            false => Ok(()),
        }
    })?;
    file.sync()?;
    Ok(file)
}

/// Reads the file back, as after a restart: saves first if `saves`, and empties the databases first if `empties`.
/// For tests, and only in the exclusive section.
///
/// # Errors
/// What went wrong; after a failed load the data is incomplete.
pub fn reload(
    server: &dyn DurabilityHost,
    dirty: u64,
    saves: bool,
    empties: bool,
) -> Result<(), String> {
    if !empties && server.engine().regions.is_on() {
        return Err("a region cannot add the keys of a file to its own".to_owned());
    }
    if saves {
        save_now(server, dirty).map_err(|error| error.to_string())?;
    }
    if empties {
        super::region_state::flush(server.node(), true);
        for db in (0..server.engine().keyspace.databases()).filter_map(|db| u8::try_from(db).ok()) {
            server.node().background.free_tables(
                server.engine().keyspace.flush(DbIndex(db)),
                0,
                true,
            );
        }
    }
    server.engine().keyspace.history().begin(crate::system::clock::now(), true);
    super::region_state::keeping_settings(server.node(), || load(server, Due::Skip)).map(drop)
}

/// Fills the keyspace from the file, if there is one, at the start: if its data is a point of a history, that goes on.
///
/// # Errors
/// As `load`.
pub fn load_at_start(server: &dyn DurabilityHost) -> Result<(), String> {
    // What is due, the primary says.
    let follows = server.node().config().replicaof.is_some();
    let loaded = load(server, if follows { Due::Keep } else { Due::Tell })?;
    server.durability().saves.began_from_snapshot.store(loaded.is_some(), Ordering::Relaxed);
    data_folder::loaded(server, loaded.as_ref().map_or(0, |loaded| loaded.keys));
    let note = loaded.as_ref().and_then(|loaded| loaded.note(Settings::BACKUP_NOTE));
    if let Some(origin) = note.and_then(Origin::parse) {
        server.durability().saves.backup_origin.get_or_init(|| origin);
    }
    let point =
        loaded.and_then(|loaded| Point::noted(&loaded, server.engine().keyspace.databases()));
    if let Some(point) = point
        && !server.engine().journal.is_active()
    {
        server.node().exclusively(|_| server.resume_history(point));
    }
    Ok(())
}

/// Fills the keyspace from the file, if there is one.
///
/// # Errors
/// Why the file is refused, and where; or that it cannot be read.
fn load(server: &dyn DurabilityHost, due: Due) -> Result<Option<Loaded>, String> {
    let config = server.node().config();
    let path = PathBuf::from(&config.dbfilename);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("Can't open {}: {error}", path.display())),
    };
    let begun = Instant::now();
    server.durability().load_progress.begin(file.metadata().map_or(0, |about| about.len()));
    let mut source = BufReader::with_capacity(1 << 20, file);
    let loaded = rdb_file::load(server, &mut source, due)
        .and_then(|loaded| check_whole(&path, source, &loaded).map(|()| loaded))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    loaded.keep_format(server);
    for (place, count) in server.durability().saves.loaded.iter().zip([loaded.keys, loaded.expired])
    {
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

/// Refuses the first part of an AOF in the place of an RDB file. `source` is what the data was loaded from.
fn check_whole(path: &Path, mut source: BufReader<File>, loaded: &Loaded) -> Result<(), String> {
    let later_writes = || -> io::Result<Option<String>> {
        io::Seek::seek(&mut source, io::SeekFrom::Start(loaded.bytes))?;
        if halves::commands_follow(source)? {
            return Ok(Some(halves::COMMANDS_FOLLOW.to_owned()));
        }
        let real = std::fs::canonicalize(path)?;
        let (Some(folder), Some(name)) = (real.parent(), real.file_name()) else { return Ok(None) };
        // A file may be readable in a folder that cannot be listed.
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        let names: Vec<_> =
            entries.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
        let open = |name: &str| File::open(folder.join(name)).map(BufReader::new);
        let later = halves::later_writes(&name.to_string_lossy(), &names, open)?;
        Ok(later.map(|later| {
            format!(
                "it is only the base of an append-only file (AOF), and {later} holds later writes"
            )
        }))
    };
    if let Some(cause) = later_writes().map_err(|error| error.to_string())? {
        return Err(format!("{cause}. {}", halves::CURE));
    }
    if loaded.is_aof_base {
        warning(
            "The RDB file is the base of an append-only file. Writes that came after it are not in it",
        );
    }
    Ok(())
}

#[cfg(test)]
#[path = "save_tests.rs"]
mod tests;
