//! The keyspace in RDB form: a snapshot written to whatever takes bytes, and the keyspace filled from whatever gives
//! them. It knows neither files nor links: who saves, rewrites a log or copies to a replica owns those.

mod allowance;
mod loading;
mod pieces;
mod putting;

use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use larder_engine::Engine;
use larder_persist::rdb::{Options, WriteError, Writer};
use larder_store::snapshot::{self, Snapshot};
use larder_store::{DbIndex, Text};
use parking_lot::Mutex;

pub use self::loading::{Loaded, load, load_beside, load_changes};
use self::pieces::Team;
pub use self::putting::Due;
use super::changed::KeyFingerprint;
use super::definitions;
use super::host::DurabilityHost;
use super::pace::Pace;
use super::region_state;
use super::save_state::SaveError;
use super::staged::{Held, Staged};
use crate::config::Config;
use crate::system::clock::{Instant, now};

/// Records or members shown in one go, under the lock of a slot.
const STEP: usize = 256;
/// What a writer is given between two steps that held him up.
const BREATH: Duration = Duration::from_micros(50);
/// Bytes gathered before they go to their place.
const STAGED: usize = 1 << 20;
/// The note that names changed keys.
const CHANGED: &[u8] = b"larder-changed";
/// The longest silence of a walk that finds none of its keys. The receiver would time out, and the sender moves the waiting stream
/// to the disk only between two writes.
const SILENCE_MAX: Duration = Duration::from_millis(20);
/// Tags in one such note.
const TAGS_TOGETHER: usize = 4096;
/// A snapshot gets a thread for so many bytes in use, which keeps the threads' buffers at a few per cent of the data. A debug build
/// takes less, so that tests with little data meet several threads.
const BYTES_PER_THREAD: usize = if cfg!(debug_assertions) { 4 << 20 } else { 64 << 20 };

/// What is written while slots are locked gathers here; the place itself is written to afterwards.
#[derive(Clone)]
struct Staging<'a>(Arc<Mutex<Staged<'a>>>);

impl<'a> Staging<'a> {
    fn new(sum: &'a AtomicUsize) -> Staging<'a> {
        Staging(Arc::new(Mutex::new(Staged::new(sum))))
    }
}

impl Write for Staging<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().room_for(bytes.len()).extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a snapshot, with these notes (`AUX` fields) beside the usual ones. `progress` hears of the keys written and
/// the keys there are, from time to time; an error that it returns ends the writing.
///
/// # Errors
/// If the sink fails, or the version cannot hold the data. The snapshot must be dropped then: see [`finish`].
pub fn write(
    server: &dyn DurabilityHost,
    snapshot: &mut Snapshot,
    options: Options,
    notes: &[(&str, &str)],
    sink: &mut dyn Write,
    progress: impl FnMut(usize, usize) -> io::Result<()>,
) -> Result<(), SaveError> {
    let node = server.node();
    // The storage tier reads cold values in parallel by itself, and each thread would gather its own.
    let threads = match server.tier().get().is_some() || Pace::of(snapshot.key_delay).is_slow() {
        true => 1,
        false => node.stage_threads().min((node.memory.used)() / BYTES_PER_THREAD),
    };
    let scope = Scope::All { threads, cores: &|| server.idle_workers() };
    write_keys(server, snapshot, scope, options, notes, sink, progress)
}

/// As [`write()`], for a file of the data folder, whose format follows the options and the files that were found there.
pub(super) fn write_data_file(
    server: &dyn DurabilityHost,
    config: &Config,
    snapshot: &mut Snapshot,
    notes: &[(&str, &str)],
    sink: &mut dyn Write,
    progress: impl FnMut(usize, usize) -> io::Result<()>,
) -> Result<(), SaveError> {
    let saves = &server.durability().saves;
    let version = saves.version(config);
    let options =
        Options { version, compress: config.rdbcompression, checksum: config.rdbchecksum };
    let origin = saves.predecessor.note();
    let mut notes = notes.to_vec();
    notes.extend(origin.iter().map(|(name, text)| (*name, text.as_str())));
    write(server, snapshot, options, &notes, sink, progress)?;
    saves.predecessor.check(version);
    Ok(())
}

/// As [`write()`], of some keys only, which are named first, whether they are still there or not: a replica that has the
/// others takes this over by [`load_changes`]. Only servers of our kind understand it.
///
/// # Errors
/// As [`write()`].
pub fn write_changes(
    server: &dyn DurabilityHost,
    snapshot: &mut Snapshot,
    only: &HashSet<KeyFingerprint>,
    options: Options,
    notes: &[(&str, &str)],
    sink: &mut dyn Write,
    progress: impl Fn(usize, usize),
) -> Result<(), SaveError> {
    write_keys(server, snapshot, Scope::Only(only), options, notes, sink, |seen, all| {
        progress(seen, all);
        Ok(())
    })
}

/// Which keys are written.
#[derive(Clone, Copy)]
enum Scope<'s> {
    /// All, on up to so many threads. `cores` says how many of them may work at the moment.
    All {
        threads: usize,
        cores: &'s (dyn Fn() -> usize + Sync),
    },
    Only(&'s HashSet<KeyFingerprint>),
}

fn write_keys(
    server: &dyn DurabilityHost,
    snapshot: &mut Snapshot,
    scope: Scope<'_>,
    options: Options,
    notes: &[(&str, &str)],
    sink: &mut dyn Write,
    mut progress: impl FnMut(usize, usize) -> io::Result<()>,
) -> Result<(), SaveError> {
    let only = if let Scope::Only(only) = scope { Some(only) } else { None };
    // Without the notes of its region, no server would load the shadow database.
    let omits_shadow = snapshot.region_state.is_none() && server.engine().keyspace.has_shadow();
    let is_wanted = &|db: DbIndex, key: &[u8]| {
        !(omits_shadow && db == DbIndex::SHADOW)
            && only.is_none_or(|only| only.contains(&KeyFingerprint::of(key)))
    };
    let (keyspace, sum) = (&server.engine().keyspace, &server.node().budget.staged);
    let (staging, refusals) = (Staging::new(sum), server.durability().saves.refusals());
    let mut writer = Writer::new(staging.clone(), options)?;
    for (name, note) in region_state::NOTES.iter().zip(snapshot.region_state.iter().flatten()) {
        writer.aux(name.as_bytes(), note)?;
    }
    if let Some(marks) = &snapshot.marks {
        writer.aux(super::marks::NOTE.as_bytes(), marks)?;
    }
    write_notes(server, &mut writer, only, notes)?;
    let (mut encoder, mut sent) = (Encoder::new(writer, is_wanted, sum), Instant::now());
    let (mut pace, mut has_field_deadlines) = (Pace::of(snapshot.key_delay), false);
    let (step, staged) = if pace.is_slow() { (1, 0) } else { (STEP, STAGED) };
    loop {
        if let Scope::All { threads: threads @ 2.., cores } = scope
            && snapshot.can_be_shared(keyspace)
            && cores() > 1
        {
            encoder.writer.flush()?;
            encoder.selected = None;
            staging.0.lock().pour(sink, 0)?;
            let team = Team { server, options, is_wanted, cores, size: threads };
            has_field_deadlines |=
                team.write(snapshot, &mut encoder.writer, sink, &mut progress)?;
        }
        let more = snapshot.step_where(keyspace, step, is_wanted, &mut |item| encoder.put(item));
        encoder.check()?;
        let is_overdue = only.is_some() && sent.elapsed() >= SILENCE_MAX;
        if is_overdue {
            sent = Instant::now();
            encoder.writer.keep_alive(CHANGED)?;
        }
        staging.0.lock().pour(sink, if is_overdue { 0 } else { staged })?;
        if snapshot.disturbs() {
            std::thread::sleep(BREATH);
        }
        let (seen, all) = snapshot.progress();
        progress(seen, all)?;
        if !more {
            break;
        }
        pace.wait(&server.node().stopping, || progress(seen, all))?;
    }
    if only.is_none() && !has_field_deadlines && !encoder.writer.has_field_deadlines() {
        server.durability().saves.forget_refusals(refusals);
    }
    encoder.writer.finish()?;
    staging.0.lock().pour(sink, 0)?;
    sink.flush()?;
    Ok(())
}

/// What stands before the data: notes, and the keys that are named.
fn write_notes(
    server: &dyn DurabilityHost,
    writer: &mut Writer<Staging<'_>>,
    only: Option<&HashSet<KeyFingerprint>>,
    notes: &[(&str, &str)],
) -> Result<(), SaveError> {
    let used = (server.node().memory.used)().to_string();
    let seconds = (now().0 / 1000).to_string();
    let usual = [
        ("redis-ver", crate::config::REDIS_VERSION),
        ("redis-bits", "64"),
        ("ctime", &*seconds),
        ("used-mem", &*used),
    ];
    for (name, text) in usual.iter().chain(notes) {
        writer.aux(name.as_bytes(), text.as_bytes())?;
    }
    definitions::write_rdb(server, writer, only.is_none())?;
    let mut tags: Vec<u64> = only.into_iter().flatten().map(|tag| tag.0).collect();
    // By slot, as they will be looked for.
    tags.sort_unstable();
    for part in tags.chunks(TAGS_TOGETHER) {
        let bytes: Vec<u8> = part.iter().flat_map(|tag| tag.to_le_bytes()).collect();
        writer.aux(CHANGED, &bytes)?;
    }
    Ok(())
}

/// Ends a snapshot that nobody will read to its end: only then its lane is free again.
pub fn finish(engine: &Engine, snapshot: impl Into<Option<Snapshot>>) {
    if let Some(mut snapshot) = snapshot.into() {
        while snapshot.skip(&engine.keyspace) {}
    }
}

/// Encodes what one thread's walk shows.
struct Encoder<'e> {
    writer: Writer<Staging<'e>>,
    is_wanted: &'e (dyn Fn(DbIndex, &[u8]) -> bool + Sync),
    /// The bytes that all snapshots have staged.
    staged: &'e AtomicUsize,
    selected: Option<DbIndex>,
    /// Whether the present key is wanted.
    takes_key: bool,
    failure: Option<WriteError>,
}

impl<'e> Encoder<'e> {
    fn new(
        writer: Writer<Staging<'e>>,
        is_wanted: &'e (dyn Fn(DbIndex, &[u8]) -> bool + Sync),
        staged: &'e AtomicUsize,
    ) -> Encoder<'e> {
        Encoder { writer, is_wanted, staged, selected: None, takes_key: true, failure: None }
    }

    /// Encodes an item if its key is wanted. A step cannot be interrupted, so a failure is kept for [`Encoder::check`].
    fn put(&mut self, item: snapshot::Item<'_>) {
        match &item {
            snapshot::Item::Record(db, record) => {
                self.takes_key = (self.is_wanted)(*db, record.key())
            }
            snapshot::Item::Begin(head) => self.takes_key = (self.is_wanted)(head.db, head.key),
            snapshot::Item::Member(..) | snapshot::Item::End => {}
            snapshot::Item::Unreadable(_) => self.takes_key = true,
        }
        if self.takes_key && self.failure.is_none() {
            self.failure = self.encode(item).err();
        }
    }

    fn check(&mut self) -> Result<(), WriteError> {
        self.failure.take().map_or(Ok(()), Err)
    }

    fn encode(&mut self, item: snapshot::Item<'_>) -> Result<(), WriteError> {
        // The writer compresses a text as a whole before it hands it on.
        let staged = self.staged;
        let hold = |text: usize| (text > STAGED).then(|| Held::new(staged, text));
        match item {
            snapshot::Item::Record(db, record) => {
                self.select(db)?;
                let _held = hold(record.text_value().map_or(0, Text::len));
                self.writer.record(record, None)
            }
            snapshot::Item::Begin(head) => {
                self.select(head.db)?;
                self.writer.begin(&head, None)
            }
            snapshot::Item::Member(member, score) => {
                let _held = hold(member.shallow_size());
                self.writer.member(member, score)
            }
            snapshot::Item::End => self.writer.end(),
            snapshot::Item::Unreadable(reason) => Err(io::Error::other(reason).into()),
        }
    }

    fn select(&mut self, db: DbIndex) -> Result<(), WriteError> {
        match self.selected.replace(db) == Some(db) {
            true => Ok(()),
            false => self.writer.select(u64::from(db.0)),
        }
    }
}

#[cfg(test)]
mod tests;
