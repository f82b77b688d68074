//! The start from an append-only file: repeats it, and hands it over to be written
//! on. Where there is none yet, the first one begins with what `dbfilename` holds, or with nothing. It knows
//! files; what commands do, `apply` knows.

use std::io::{self, BufRead};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_cluster::layout::WorkKind;
use larder_cluster::replication::{Ancestry, Offset, Position, ReplicationId};
use larder_persist::aof::load::{LoadError, Loaded, Repeat, load as repeat_all};
use larder_persist::aof::set::{LogSet, TEMPORARY};
use larder_persist::aof::{Commands, Place};
use larder_persist::disk::{Disk, DiskWriter};
use larder_persist::folder::Load;
use larder_persist::rdb::WriteError;
use larder_protocol::ArgRange;
use larder_store::DbIndex;
use parking_lot::MutexGuard;

use super::aof_files::{Started, has_damaged_manifest, notes, open, reason_of, select};
use super::apply::{Applier, ApplierGuard, ApplyError, Crew, Progress, Requests, Source};
use super::cut::Cut;
use super::files::FolderDisk;
use super::host::DurabilityHost;
use super::journal::{Mode, OutOfReach, Reader};
use super::point::Point;
use super::rdb_file::{self, Due};
use super::save_state::SaveError;
use super::{data_folder, databases, region_state, save};
use crate::config::Config;
use crate::node::compression::Arrivals;
use crate::node::long_work::Meter;
use crate::system::clock::{Instant, now};
use crate::system::log::{escaped, notice, warning};
use crate::system::writeback::Flushing;
use crate::tier::Loading;

/// Loads the AOF, or begins the first one with what is to be loaded instead.
///
/// # Errors
/// Why the server must not start: which file breaks, where and why.
pub fn start(server: &dyn DurabilityHost, wanted: Load) -> Result<Started, String> {
    let config = server.node().config();
    let (disk, set) = match open(&config) {
        Err(reason) if has_damaged_manifest(&config) => {
            return start_empty(server, &config, reason);
        }
        opened => opened?,
    };
    let Some(mut set) = set else {
        if wanted == Load::Snapshot {
            notice("There is no append-only file yet: it begins with the data of the RDB file");
            save::load_at_start(server)?;
        }
        return first(server, &config, disk);
    };
    let (loaded, database) = match load(server, &config, &set) {
        Ok(found) => found,
        Err(error) if error.is_damage() => {
            return start_empty(server, &config, explain(&config, &error));
        }
        Err(error) => return Err(explain(&config, &error)),
    };
    let torn_place = || loaded.torn_place.as_ref().filter(|_| has_roster(&config));
    let ancestry = loaded.ancestry.as_deref().and_then(Ancestry::parse);
    let (reader, history) =
        join(server, loaded.place.as_ref().or_else(torn_place), ancestry, database)?;
    let mark = reader.position().0;
    let cut = loaded.cut.as_ref().map(|(name, len)| (name.as_str(), *len));
    // The stream that a replica goes on with selects no database first, and a file begins in the first.
    let first = server.engine().journal.database();
    set.resume(loaded.last.as_ref(), cut, mark, history.as_str(), &select(first))
        .map_err(|error| format!("the log cannot be continued: {}", reason_of(&error)))?;
    super::rewrite::collect(server.node(), &mut set);
    let [_, all] = loaded.bytes;
    let before = all.saturating_sub(loaded.last.map_or(0, |last| last.end));
    server.durability().aof.note(|status| status.base_size = all);
    Ok(Started { set, reader, before })
}

/// Goes on without an AOF that is damaged for this `reason`, if the node's shard has the data.
fn start_empty(
    server: &dyn DurabilityHost,
    config: &Config,
    reason: String,
) -> Result<Started, String> {
    // A shutdown ends the load with an error too.
    if server.node().stopping.load(Ordering::Acquire) || !data_folder::set_damaged_aof_aside(server)
    {
        return Err(reason);
    }
    warning(&format!("The damage that was found: {reason}"));
    server.node().exclusively(|_| databases::flush_all(server, now(), true));
    first(server, config, open(config)?.0)
}

fn explain(config: &Config, error: &LoadError) -> String {
    format!("{}/{error}", config.appenddirname)
}

/// A node that does not know its position needs a full sync. Other servers do not keep the roster in
/// nodes.conf, so the roster proves that the last process with these files was Larder.
fn has_roster(config: &Config) -> bool {
    data_folder::nodes_conf(config).is_some_and(|conf| conf.roster.is_some())
}

/// Repeats the files of a log while workers answer that data is loading; returns the database that it ends in, too.
fn load(
    server: &dyn DurabilityHost,
    config: &Config,
    set: &LogSet<FolderDisk>,
) -> Result<(Loaded, DbIndex), LoadError> {
    let applier = Applier::new(server, DbIndex(0));
    repeat_files(server, config, set, applier, &mut server.node().applier_state.lock(), true)
}

/// Empties the databases and repeats the files of a log, which the journal knows already, with everybody waiting.
/// Only in the exclusive section.
///
/// # Errors
/// Which file breaks, where and why; there is no data then.
pub(super) fn reload(
    server: &dyn DurabilityHost,
    set: &LogSet<FolderDisk>,
    applier_state: &mut ApplierGuard<'_>,
) -> Result<Loaded, String> {
    databases::flush_all(server, now(), false);
    let counted = (applier_state.stats, std::mem::take(&mut applier_state.commands));
    let config = server.node().config();
    let loaded = region_state::keeping_settings(server.node(), || {
        repeat_files(server, &config, set, Applier::alone(server), applier_state, false)
    });
    if loaded.is_err() {
        // Part of the data is worse than none.
        databases::flush_all(server, now(), false);
    }
    // These changes were counted when they were made.
    (applier_state.stats, applier_state.commands) = counted;
    loaded.map(|(loaded, _)| loaded).map_err(|error| explain(&config, &error))
}

/// `shares`: others get to look at the data in between.
fn repeat_files(
    server: &dyn DurabilityHost,
    config: &Config,
    set: &LogSet<FolderDisk>,
    applier: Applier<'_>,
    applier_state: &mut ApplierGuard<'_>,
    shares: bool,
) -> Result<(Loaded, DbIndex), LoadError> {
    let begun = Instant::now();
    let (mut places, mut total) = (Vec::new(), 0);
    for name in set.files().unwrap_or_default() {
        let len = set.disk().read(&name).and_then(|file| file.metadata()).map_or(0, |it| it.len());
        places.push((name, total));
        total += len;
    }
    server.durability().load_progress.begin(total);
    let arrivals = Arrivals::new(server.node(), &server.engine().keyspace);
    let (loaded, database, arrivals) = std::thread::scope(|scope| {
        let crew = Crew::new(scope, server.node(), server.node().stage_threads());
        let mut repeater = Repeater {
            server,
            applier,
            crew,
            arrivals,
            applier_state,
            shares,
            told: begun,
            places,
            check: None,
        };
        let loaded = repeat_all(set, config.aof_load_truncated, &mut repeater);
        (loaded, repeater.applier.database(), repeater.arrivals)
    });
    let loaded = loaded?;
    arrivals.finish();
    if let Some(text) = &loaded.warning {
        warning(&format!("!!! Warning: short read while loading the AOF file !!! {text}"));
    }
    notice(&format!(
        "DB loaded from append only file: {:.3} seconds, {} commands",
        begun.elapsed().as_secs_f64(),
        loaded.commands
    ));
    Ok((loaded, database))
}

/// From here on what happens is recorded, in the history of this name. It goes on where the AOF is, if that is known.
fn join(
    server: &dyn DurabilityHost,
    place: Option<&Place>,
    ancestry: Option<Ancestry>,
    database: DbIndex,
) -> Result<(Reader, ReplicationId), String> {
    let position = place.and_then(|place| {
        let id = ReplicationId::parse(&place.history)?;
        Some(Position { id, offset: Offset(place.offset) })
    });
    server.node().exclusively(|_| {
        match position {
            Some(position) => server.resume_history(Point::loaded(position, database, ancestry)),
            None if !server.engine().journal.is_active() => server.set_journal(Mode::Own, None),
            None => {}
        }
        if server.engine().journal.records_effects() {
            server.engine().journal.forget_database();
        }
        let reader = server.engine().journal.join(server.engine().journal.end());
        let id = server.history_id();
        reader.map(|reader| (reader, id)).map_err(|OutOfReach| "the journal ended".to_owned())
    })
}

/// The first start: nothing may be promised before a base and an increment are there.
fn first(
    server: &dyn DurabilityHost,
    config: &Config,
    disk: FolderDisk,
) -> Result<Started, String> {
    let fail = |error: io::Error| format!("the first log cannot be made: {}", reason_of(&error));
    let mut set = LogSet::fresh(disk, &config.appendfilename, notes(config))
        .map_err(|error| error.to_string())?;
    let made = server.node().exclusively(|_| {
        if !server.engine().journal.is_active() {
            server.set_journal(Mode::Own, None);
        }
        // All that there is was loaded, though nobody is served yet.
        server.engine().keyspace.begin_snapshot().map(|snapshot| Cut::of(server.node(), snapshot))
    });
    let Ok(Cut { mut snapshot, offset, database, reader }) = made else {
        return Err("too many snapshots at once".to_owned());
    };
    let temporary = format!("{TEMPORARY}first-{}.aof", std::process::id());
    let attempt = |snapshot: &mut _| -> Result<u64, SaveError> {
        let mut file = set.disk().create(&temporary)?;
        let mut sink = Flushing::new(&file.file, config.aof_rewrite_incremental_fsync);
        let meter = server.node().long_work.begin(WorkKind::NewAof);
        let progress = |seen, all| {
            meter.advance(seen as u64, all as u64);
            Ok(())
        };
        rdb_file::write_data_file(
            server,
            config,
            snapshot,
            &[("aof-base", "1")],
            &mut sink,
            progress,
        )?;
        file.sync()?;
        Ok(set.disk().read(&temporary)?.metadata()?.len())
    };
    let mut written = attempt(&mut snapshot);
    rdb_file::finish(server.engine(), snapshot);
    if let Err(error @ SaveError::Write(WriteError::FieldDeadlines(_))) = &written {
        server.durability().saves.note_failure(error);
        // No client changes anything yet: a second snapshot is the same.
        let again = server.node().exclusively(|_| server.engine().keyspace.begin_snapshot());
        let Ok(mut snapshot) = again else { return Err("too many snapshots at once".to_owned()) };
        snapshot.region_state = region_state::of(server.node());
        snapshot.marks = super::marks::note(server.node());
        written = attempt(&mut snapshot);
        rdb_file::finish(server.engine(), snapshot);
    }
    let before = written.map_err(|error| format!("the first log cannot be made: {error}"))?;
    // The data may have been found amid a primary's stream, which goes on in its database.
    set.begin_anew(offset.0, &select(database)).map_err(fail)?;
    set.place(server.history_id().as_str(), offset.0).map_err(fail)?;
    set.install_base(&temporary, true, set.increment()).map_err(fail)?;
    let reader = reader.ok_or("the journal ended")?;
    server.durability().aof.note(|status| status.base_size = before);
    Ok(Started { set, reader, before })
}

/// Why an AOF with such a command is not loaded, and what helps.
pub fn refusal(error: &ApplyError) -> String {
    let cause = match error {
        ApplyError::Unknown(name) => {
            format!("Unknown command '{name}' reading the append only file")
        }
        other => other.to_string(),
    };
    let cause = escaped(&cause);
    format!(
        "{cause}. Larder does not skip a write: load the file with the server and the options that wrote it, and run \
         BGREWRITEAOF there"
    )
}

/// Repeats commands.
struct Repeater<'s, 'a, 'g> {
    server: &'s dyn DurabilityHost,
    applier: Applier<'s>,
    crew: Crew<'a>,
    arrivals: Arrivals<'s>,
    applier_state: &'a mut ApplierGuard<'g>,
    shares: bool,
    told: Instant,
    /// The files, and how many bytes all before them have.
    places: Vec<(String, u64)>,
    /// Set while a file is scanned.
    check: Option<Arc<Meter>>,
}

/// One buffer of a log as the applier sees it.
struct Log<'l, 's> {
    commands: &'l mut Commands,
    arrivals: &'l mut Arrivals<'s>,
    loading: Loading<'s>,
    shares: bool,
    /// The position in the buffer up to which `arrivals` knows.
    noted: usize,
}

impl Requests for Log<'_, '_> {
    fn next(&mut self, input: &[u8], words: &mut Vec<ArgRange>) -> Option<Range<usize>> {
        self.commands.next(input, words)
    }
}

impl Source for Log<'_, '_> {
    fn is_journaled(&self) -> bool {
        false
    }

    fn may_go_on(&mut self, state: &mut ApplierGuard<'_>, applied: usize) -> bool {
        if self.shares {
            MutexGuard::bump(state);
        }
        self.arrivals.note(applied - std::mem::replace(&mut self.noted, applied));
        self.loading.keep_pace();
        true
    }

    fn pass_over(&mut self, error: &ApplyError) {
        if let ApplyError::PassedOver { name, reason } = error {
            warning(&format!("A command of the log failed: {name}: {reason}"));
        }
    }
}

impl Repeat for Repeater<'_, '_, '_> {
    fn snapshot<R: BufRead>(&mut self, name: &str, source: &mut R) -> Result<u64, String> {
        notice(&format!("Reading RDB base file on AOF loading: {name}"));
        let server = self.server;
        // A snapshot after the first file holds the changed keys of a sync.
        let is_first = self.places.first().is_none_or(|(first, _)| first == name);
        let load = || match is_first {
            true => rdb_file::load(server, source, Due::Keep),
            false => rdb_file::load_changes(server, source),
        };
        let loaded =
            if self.shares { MutexGuard::unlocked(self.applier_state, load) } else { load() }?;
        loaded.keep_format(server);
        Ok(loaded.bytes)
    }

    fn commands(
        &mut self,
        buffer: &Arc<Vec<u8>>,
        commands: &mut Commands,
    ) -> Result<(), (usize, String)> {
        let Repeater { server, applier, crew, arrivals, applier_state, shares, .. } = self;
        let loading = Loading::new(*server, &server.engine().keyspace);
        let mut log = Log { commands, arrivals, loading, shares: *shares, noted: 0 };
        let mut progress = Progress::default();
        let result = applier.apply_all((applier_state, crew), (buffer, &mut log), &mut progress);
        log.may_go_on(applier_state, progress.position);
        result.map_err(|error| (progress.position, refusal(&error)))
    }

    fn give_up_transaction(&mut self) {
        self.applier.give_up_transaction();
    }

    fn scanned(&mut self, read: u64, len: u64) {
        let begin = || self.server.node().long_work.begin(WorkKind::Check);
        self.check.get_or_insert_with(begin).advance(read, len);
        if self.shares {
            MutexGuard::bump(self.applier_state);
        }
    }

    fn progress(&mut self, name: &str, read: u64) {
        self.check = None;
        let before = self.places.iter().find(|(of, _)| of == name).map_or(0, |(_, before)| *before);
        self.server.durability().load_progress.reach(before + read);
        if self.told.elapsed() > Duration::from_secs(5) {
            self.told = Instant::now();
            notice(&format!("Loading {name}: {read} bytes read"));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use larder_protocol::encode::encode_command;

    use super::*;
    use crate::durability::apply::tests::server_with;

    #[test]
    fn a_replicas_first_log_begins_in_the_database_of_the_stream() {
        let mut config = Config::default();
        config.appenddirname = format!("test-first-{}", std::process::id());
        config.dbfilename = format!("test-first-{}.rdb", std::process::id());
        let replica = server_with(config.clone());
        // As it goes on from an RDB file that a replica saved.
        replica.set_journal(Mode::Follows, Some(Offset(100)));
        replica.node.engine.journal.append_raw(DbIndex(5), &[]);
        let mut started = start(&replica, Load::Nothing).expect("a log");
        let mut command = Vec::new();
        encode_command(&mut command, &[b"SET".as_slice(), b"key", b"value"]);
        started.set.append(&command, 100 + command.len() as u64).expect("a disk");
        started.set.close().expect("a disk");
        let again = server_with(config.clone());
        start(&again, Load::Aof).expect("the same log");
        assert_eq!([0, 5].map(|db| again.node.engine.keyspace.len(DbIndex(db))), [0, 1]);
        fs::remove_dir_all(&config.appenddirname).expect("the log");
    }

    /// Redis reads each file from the first database on.
    #[test]
    fn a_replicas_next_file_begins_in_the_database_of_the_stream() {
        let mut config = Config::default();
        config.appenddirname = format!("test-next-{}", std::process::id());
        config.dbfilename = format!("test-next-{}.rdb", std::process::id());
        config.replicaof = Some(("127.0.0.1".to_owned(), 1));
        let replica = server_with(config.clone());
        replica.set_journal(Mode::Follows, Some(Offset(100)));
        replica.node.engine.journal.append_raw(DbIndex(5), &[]);
        let mut started = start(&replica, Load::Nothing).expect("a log");
        started.set.place(&"1".repeat(40), 100).expect("a disk");
        started.set.close().expect("a disk");
        // What has sums is not gone on with.
        config.aof_checksum_enabled = false;
        let again = server_with(config.clone());
        let mut started = start(&again, Load::Aof).expect("the same log");
        started.set.close().expect("a disk");
        let files = started.set.files().expect("names");
        let last = files.last().expect("an increment");
        let bytes = fs::read(Path::new(&config.appenddirname).join(last)).expect("a file");
        assert_eq!(bytes, select(Some(DbIndex(5))));
        fs::remove_dir_all(&config.appenddirname).expect("the log");
    }
}
