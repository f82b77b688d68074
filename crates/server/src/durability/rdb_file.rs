//! The keyspace in RDB form: a snapshot written to whatever takes bytes, and the keyspace filled from whatever gives
//! them. It knows neither files nor links: who saves, rewrites a log or copies to a replica owns those.

use std::collections::HashSet;
use std::io::{self, BufRead, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{TrySendError, sync_channel};
use std::time::Duration;

use larder_base::number;
use larder_base::slot::Slot;
use larder_cluster::replication::{Offset, Position, ReplicationId};
use larder_commands::deletion;
use larder_engine::Engine;
use larder_persist::aof::halves;
use larder_persist::rdb::{self, Entry, Item, Options, Reader, WriteError, Writer};
use larder_protocol::encode::encode_command;
use larder_regions::Settings;
use larder_store::keyspace::Located;
use larder_store::snapshot::{self, Snapshot};
use larder_store::{DbIndex, ExpiryMode, Keyspace, Text, Value};
use parking_lot::Mutex;

use super::changed::KeyFingerprint;
use super::definitions::{self, Definitions};
use super::host::DurabilityHost;
use super::pace::Pace;
use super::point::Point;
use super::region_state;
use super::save_state::SaveError;
use super::staged::{Held, Staged};
use crate::config::Config;
use crate::node::Node;
use crate::node::compression::Arrivals;
use crate::search::stored;
use crate::system::clock::{Instant, now};
use crate::system::delays::{Passing, stretch};
use crate::system::log::{notice, warning};
use crate::tier::Loading;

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
/// Keys that are put into the keyspace in one go.
const BATCH: usize = 128;
/// More threads than this wait for the one that reads.
const HELPERS_MAX: usize = 3;

/// What is written while slots are locked gathers here; the place itself is written to afterwards.
#[derive(Clone)]
struct Staging<'a>(Arc<Mutex<Staged<'a>>>);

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
    write_keys(server, snapshot, None, options, notes, sink, progress)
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
    write_keys(server, snapshot, Some(only), options, notes, sink, |seen, all| {
        progress(seen, all);
        Ok(())
    })
}

fn write_keys(
    server: &dyn DurabilityHost,
    snapshot: &mut Snapshot,
    only: Option<&HashSet<KeyFingerprint>>,
    options: Options,
    notes: &[(&str, &str)],
    sink: &mut dyn Write,
    mut progress: impl FnMut(usize, usize) -> io::Result<()>,
) -> Result<(), SaveError> {
    let staging = Staging(Arc::new(Mutex::new(Staged::new(&server.node().budget.staged))));
    let refusals = server.durability().saves.refusals();
    let mut writer = Writer::new(staging.clone(), options)?;
    for (name, note) in region_state::NOTES.iter().zip(snapshot.region_state.iter().flatten()) {
        writer.aux(name.as_bytes(), note)?;
    }
    write_notes(server, &mut writer, only, notes)?;
    let (mut selected, mut failed) = (None, None);
    let (mut wanted, mut sent) = (true, Instant::now());
    // Without the notes of its region, no server would load the shadow database.
    let has_stamps = snapshot.region_state.is_some();
    let is_wanted = |db: DbIndex, key: &[u8]| {
        (has_stamps || db != DbIndex::SHADOW)
            && only.is_none_or(|only| only.contains(&KeyFingerprint::of(key)))
    };
    let mut pace = Pace::of(snapshot.key_delay);
    let (step, staged) = if pace.is_slow() { (1, 0) } else { (STEP, STAGED) };
    loop {
        let more = snapshot.step_where(&server.engine().keyspace, step, &is_wanted, &mut |item| {
            match &item {
                snapshot::Item::Record(db, record) => wanted = is_wanted(*db, record.key()),
                snapshot::Item::Begin(head) => wanted = is_wanted(head.db, head.key),
                snapshot::Item::Member(..) | snapshot::Item::End => {}
                snapshot::Item::Unreadable(_) => wanted = true,
            }
            if wanted
                && failed.is_none()
                && let Err(error) =
                    put(&mut writer, &mut selected, item, &server.node().budget.staged)
            {
                failed = Some(error);
            }
        });
        if let Some(error) = failed {
            return Err(error.into());
        }
        let is_overdue = only.is_some() && sent.elapsed() >= SILENCE_MAX;
        if is_overdue {
            sent = Instant::now();
            writer.keep_alive(CHANGED)?;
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
    if only.is_none() && !writer.has_field_deadlines() {
        server.durability().saves.forget_refusals(refusals);
    }
    writer.finish()?;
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

fn put(
    writer: &mut Writer<Staging<'_>>,
    selected: &mut Option<DbIndex>,
    item: snapshot::Item<'_>,
    staged: &AtomicUsize,
) -> Result<(), WriteError> {
    let mut select = |writer: &mut Writer<Staging<'_>>, db: DbIndex| {
        if *selected != Some(db) {
            *selected = Some(db);
            return writer.select(u64::from(db.0));
        }
        Ok(())
    };
    // The writer compresses a text as a whole before it hands it on.
    let hold = |text: usize| (text > STAGED).then(|| Held::new(staged, text));
    match item {
        snapshot::Item::Record(db, record) => {
            select(writer, db)?;
            let _held = hold(record.text_value().map_or(0, Text::len));
            writer.record(record, None)
        }
        snapshot::Item::Begin(head) => {
            select(writer, head.db)?;
            writer.begin(&head, None)
        }
        snapshot::Item::Member(member, score) => {
            let _held = hold(member.shallow_size());
            writer.member(member, score)
        }
        snapshot::Item::End => writer.end(),
        snapshot::Item::Unreadable(reason) => Err(io::Error::other(reason).into()),
    }
}

/// What becomes of keys that are due already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// They are passed over: nobody will hear of them again.
    Skip,
    /// The same, but where the notes name a point of a history, that goes on from there, and the journal tells those
    /// who hold these keys that they go.
    Tell,
    /// They are kept: a log or a primary says when they go.
    Keep,
}

/// What was loaded.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// The version of its format.
    version: Option<rdb::Version>,
    /// The file says that it is the base of an AOF.
    pub is_aof_base: bool,
    /// Members that had a TTL in KeyDB, and have none here.
    lost_member_ttls: u64,
    /// Keys put into the keyspace.
    pub keys: usize,
    /// Keys that were due already.
    pub expired: usize,
    /// Notes (`AUX` fields) in the file's order.
    pub notes: Vec<(Vec<u8>, Vec<u8>)>,
    /// Its function libraries and search indexes.
    pub definitions: Definitions,
    /// Bytes read.
    pub bytes: u64,
    /// First and last slots of imports that cannot go on. Another node has their keys, and Valkey deletes them here, too.
    imported: Vec<(u64, u64)>,
}

impl Loaded {
    /// The text of a note.
    pub fn note(&self, name: &str) -> Option<&[u8]> {
        let found = self.notes.iter().find(|(of, _)| of == name.as_bytes());
        found.map(|(_, text)| text.as_slice())
    }

    /// Makes later files of the data folder readable for the server that wrote this one.
    pub(super) fn keep_format(&self, server: &dyn DurabilityHost) {
        if let Some(version) = self.version {
            server
                .durability()
                .saves
                .predecessor
                .learn(version, self.is_aof_base, |name| self.note(name));
        }
    }

    /// The settings and marks of the region that wrote the data.
    pub fn region_notes(&self) -> [Option<&[u8]>; 2] {
        region_state::NOTES.map(|name| self.note(name))
    }

    fn is_of_region(&self) -> bool {
        matches!(self.region_notes(), [Some(_), _])
    }

    fn keep_note(&mut self, name: Vec<u8>, text: Vec<u8>) {
        /// More than any program writes.
        const NOTES_MAX: usize = 64;
        if self.notes.len() < NOTES_MAX {
            self.notes.push((name, text));
        }
    }
}

/// Puts what a source holds into the keyspace, beside what is there. The source may go on after the end. With
/// several workers one thread reads while others put, as many as there are workers in all.
///
/// # Errors
/// Why the data is refused, and at which byte. What came before is in the keyspace then.
pub fn load(server: &dyn DurabilityHost, source: impl BufRead, due: Due) -> Result<Loaded, String> {
    load_keys(server, &server.engine().keyspace, source, due, false)
}

/// Puts what a source holds into an empty keyspace beside the one that is served; what is due is kept.
///
/// # Errors
/// As [`load`].
pub fn load_beside(
    server: &dyn DurabilityHost,
    keyspace: &Keyspace,
    source: impl BufRead,
) -> Result<Loaded, String> {
    load_keys(server, keyspace, source, Due::Keep, false)
}

/// Takes over what [`write_changes`] wrote: the keys that it names go, and those that it holds come in their place.
/// A thread that reads meanwhile may miss some.
///
/// # Errors
/// As [`load`]: the data is neither the old nor the new then.
pub fn load_changes(server: &dyn DurabilityHost, source: impl BufRead) -> Result<Loaded, String> {
    load_keys(server, &server.engine().keyspace, source, Due::Keep, true)
}

fn load_keys(
    server: &dyn DurabilityHost,
    keyspace: &Keyspace,
    source: impl BufRead,
    due: Due,
    changes: bool,
) -> Result<Loaded, String> {
    stretch(Passing::Load);
    let helpers = server.node().workers.len().clamp(1, HELPERS_MAX + 1) - 1;
    let putting =
        Putting { server, keyspace, failed: Mutex::default(), expected: AtomicUsize::new(0) };
    let mut arrivals = Arrivals::new(server.node(), keyspace);
    let mut loading = Loading::new(server, keyspace);
    let result = if helpers == 0 {
        read(server, source, due, changes, &putting, &mut |batch| {
            let bytes = string_bytes(batch);
            putting.put_all(batch);
            arrivals.note(bytes);
            loading.keep_bound()
        })
    } else {
        let (queue, batches) = sync_channel::<Vec<Entry>>(2 * helpers);
        let batches = Mutex::new(batches);
        std::thread::scope(|scope| {
            for _ in 0..helpers {
                scope.spawn(|| {
                    loop {
                        let next = batches.lock().recv();
                        let Ok(mut batch) = next else { return };
                        putting.put_all(&mut batch);
                    }
                });
            }
            let result = read(server, source, due, changes, &putting, &mut |batch| {
                let bytes = string_bytes(batch);
                let next = std::mem::replace(batch, Vec::with_capacity(BATCH));
                // Putting takes longer than reading: while all of them are busy, whoever reads puts too.
                if let Err(TrySendError::Full(mut mine) | TrySendError::Disconnected(mut mine)) =
                    queue.try_send(next)
                {
                    putting.put_all(&mut mine);
                }
                arrivals.note(bytes);
                loading.keep_bound()
            });
            // They end when the queue does.
            drop(queue);
            result
        })
    };
    stored::resume(server);
    let loaded = putting.failed.into_inner().map_or(result, Err)?;
    arrivals.finish();
    if std::ptr::eq(keyspace, &server.engine().keyspace) {
        region_state::load(server.node(), loaded.region_notes())?;
        loaded.definitions.keys_loaded(server);
    }
    Ok(loaded)
}

/// The bytes of a batch that compression may apply to.
fn string_bytes(batch: &[Entry]) -> usize {
    let len = |entry: &Entry| if let Value::Text(text) = &entry.value { text.len() } else { 0 };
    batch.iter().map(len).sum()
}

/// Reads a source to its end, and hands its entries on in batches.
fn read(
    server: &dyn DurabilityHost,
    source: impl BufRead,
    due: Due,
    changes: bool,
    putting: &Putting<'_>,
    hand_on: &mut dyn FnMut(&mut Vec<Entry>) -> Result<(), String>,
) -> Result<Loaded, String> {
    let refuse = |error: rdb::Error| error.to_string();
    let mut reader = Reader::new(source, &server.engine().settings.thresholds).map_err(refuse)?;
    let (moment, mut loaded, mut told) = (now(), Loaded::default(), Instant::now());
    loaded.version = Some(reader.version());
    let mut batch: Vec<Entry> = Vec::with_capacity(BATCH);
    let mut batch_bytes = 0;
    let is_served = std::ptr::eq(putting.keyspace, &server.engine().keyspace);
    let mut pace = Pace::of(server.node().config().key_load_delay);
    while let Some(item) = reader.next_item().map_err(refuse)? {
        server.durability().load_progress.reach(reader.offset());
        let precedes_keys = is_served && loaded.keys == 0;
        if loaded.definitions.read(server, &item, precedes_keys)? {
            continue;
        }
        let Some(entry) = entry_of(server, item, due, changes, putting, &mut loaded) else {
            continue;
        };
        // In a region, an expiry needs a tombstone, and a tombstone's deadline is none.
        if entry.deadline.is_some_and(|when| when <= moment) && !loaded.is_of_region() {
            loaded.expired += 1;
            match due {
                Due::Keep => {}
                Due::Skip => continue,
                Due::Tell => {
                    tell_gone(server, &loaded, &entry);
                    continue;
                }
            }
        }
        let is_shadow = entry.db == u64::from(DbIndex::SHADOW.0) && loaded.is_of_region();
        if entry.db >= server.engine().keyspace.databases() as u64 && !is_shadow {
            return Err(format!("database {} at byte {}: too many", entry.db, entry.offset));
        }
        batch_bytes += entry.value.as_ref().memory_owned(1);
        batch.push(entry);
        loaded.keys += 1;
        pace.wait(&server.node().stopping, || {
            match server.node().stopping.load(Ordering::Relaxed) {
                true => Err("the server ends".to_owned()),
                false => Ok(()),
            }
        })?;
        if batch.len() == BATCH || batch_bytes >= STAGED {
            batch_bytes = 0;
            hand_on(&mut batch)?;
            batch.clear();
            if is_served && !changes {
                stored::defer_if_full(server);
            }
            if told.elapsed() > Duration::from_secs(5) {
                told = Instant::now();
                notice(&format!("Loading: {} keys, {} bytes read", loaded.keys, reader.offset()));
            }
        }
    }
    hand_on(&mut batch)?;
    loaded.bytes = reader.offset();
    if loaded.lost_member_ttls > 0 {
        warning(&format!(
            "{} members had a TTL from KeyDB's EXPIREMEMBER, and are loaded without it. For hash fields, set it again with HEXPIRE",
            loaded.lost_member_ttls
        ));
    }
    if !changes {
        loaded.definitions.snapshot_read(server);
    }
    Ok(loaded)
}

/// The key that an item is, if it is one that is wanted; what else it says is noted.
fn entry_of(
    server: &dyn DurabilityHost,
    item: Item,
    due: Due,
    changes: bool,
    putting: &Putting<'_>,
    loaded: &mut Loaded,
) -> Option<Entry> {
    match item {
        Item::Entry(entry) => return (!is_in(&loaded.imported, &entry.key)).then_some(entry),
        Item::Aux(name, value) if changes && name == CHANGED => remove_keys(server.node(), &value),
        Item::Aux(name, value) => {
            if changes && name == Settings::NOTE.as_bytes() {
                region_state::begin_changes(server.node(), &value);
            }
            server.durability().load_progress.hear(&name, &value);
            loaded.is_aof_base |= halves::marks_base(&name, &value);
            loaded.lost_member_ttls += u64::from(name == b"keydb-subexpire-when");
            loaded.keep_note(name, value);
        }
        // Redis and Valkey write these even if they have no index.
        Item::ModuleAux(name) if matches!(name.as_str(), "ft_index0" | "Vk-Search") => warning(
            "The definitions of search indexes in this file are skipped. If there were any, create them again with FT.CREATE",
        ),
        Item::Sizes { keys, .. } => putting.expect(keys),
        Item::SlotImport { ranges, .. } if due != Due::Keep => {
            warning("Valkey was importing slots when it saved this: their keys are passed over");
            loaded.imported.extend(ranges);
        }
        _ => {}
    }
    None
}

/// Whether the slot of a key is in one of these ranges.
fn is_in(ranges: &[(u64, u64)], key: &[u8]) -> bool {
    !ranges.is_empty() && {
        let slot = Slot::of_key(key).index() as u64;
        ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}

/// A key of the file is no more: those who have it hear of it, if the data is a point of a history.
fn tell_gone(server: &dyn DurabilityHost, loaded: &Loaded, entry: &Entry) {
    if !server.engine().journal.is_active() {
        let Some(point) = Point::noted(loaded, server.engine().keyspace.databases()) else {
            return;
        };
        server.node().exclusively(|_| server.resume_history(point));
    }
    let mut effect = Vec::new();
    encode_command(&mut effect, &[deletion(server.engine().settings.lazily.expired), &entry.key]);
    let end = server.engine().journal.append(DbIndex(u8::try_from(entry.db).unwrap_or(0)), &effect);
    if server.engine().changed.is_on() {
        server.engine().changed.note(end, [KeyFingerprint::of(&entry.key)]);
    }
}

/// Removes the keys that a note names, in all databases.
fn remove_keys(node: &Node, note: &[u8]) {
    let (words, _) = note.as_chunks::<8>();
    let tags: Vec<KeyFingerprint> =
        words.iter().map(|word| KeyFingerprint(u64::from_le_bytes(*word))).collect();
    for of_slot in tags.chunk_by(|a, b| a.slot() == b.slot()) {
        let Some(slot) = of_slot.first().map(|tag| tag.slot()) else { continue };
        let gone: HashSet<KeyFingerprint> = of_slot.iter().copied().collect();
        for db in
            node.engine.keyspace.stored_databases().filter(|db| !node.engine.keyspace.is_empty(*db))
        {
            let keyspace = &node.engine.keyspace;
            let mut view = keyspace.view_slots(&node.engine.settings, db, &[slot], now());
            view.remove_where(slot, |key| gone.contains(&KeyFingerprint::of(key)));
            view.release();
            node.background.free(std::mem::take(&mut view.events.trash));
        }
    }
}

/// What those have in common who put entries into a keyspace.
struct Putting<'a> {
    server: &'a dyn DurabilityHost,
    keyspace: &'a Keyspace,
    /// Why the data cannot be what it says.
    failed: Mutex<Option<String>>,
    /// Keys that a slot is expected to get.
    expected: AtomicUsize,
}

impl Putting<'_> {
    /// So many keys are announced. That is believed as far as it costs 16 MiB in all, should none of them come.
    fn expect(&self, keys: u64) {
        const SLOT_MAX: usize = 80;
        let of_slot = usize::try_from(keys).unwrap_or(usize::MAX) / Slot::COUNT;
        self.expected.store(of_slot.min(SLOT_MAX), Ordering::Relaxed);
    }

    /// Puts a batch into it; the memory of those a few places ahead is fetched meanwhile.
    fn put_all(&self, batch: &mut Vec<Entry>) {
        /// How far ahead a slot and a bucket are fetched.
        const AHEAD: [usize; 2] = [12, 6];
        let keyspace = self.keyspace;
        let (moment, expected) = (now(), self.expected.load(Ordering::Relaxed));
        let places: Vec<(DbIndex, Located)> = batch
            .iter()
            .map(|entry| {
                (DbIndex(u8::try_from(entry.db).unwrap_or(0)), keyspace.locate(&entry.key))
            })
            .collect();
        for (number, entry) in batch.drain(..).enumerate() {
            let [far, near] = AHEAD.map(|ahead| places.get(number + ahead));
            if let Some((db, at)) = far {
                keyspace.ahead(*db).slot(*at);
            }
            if let Some((db, at)) = near {
                keyspace.ahead(*db).bucket(*at);
            }
            let Some((db, at)) = places.get(number) else { continue };
            let mut view = keyspace.view_none(&self.server.engine().settings, *db, moment);
            view.set_expiry_mode(ExpiryMode::Keep);
            view.lock_key(&entry.key, *at);
            view.expect_keys(*at, expected);
            if !view.put_new(&entry.key, entry.value, entry.deadline) {
                self.failed.lock().get_or_insert(format!("a key twice, at byte {}", entry.offset));
            } else if let Some(note) = entry.note {
                view.set_note(&entry.key, note);
            }
        }
    }
}

impl Point {
    /// What was written beside the data.
    pub fn noted(loaded: &Loaded, databases: usize) -> Option<Point> {
        let id = ReplicationId::parse(loaded.note("repl-id")?)?;
        let offset = Offset::parse(loaded.note("repl-offset")?)?;
        let database = number::parse_u64(loaded.note("repl-stream-db")?)?;
        let database = u8::try_from(database).ok().filter(|db| usize::from(*db) < databases)?;
        Some(Point { position: Position { id, offset }, database: DbIndex(database) })
    }
}
