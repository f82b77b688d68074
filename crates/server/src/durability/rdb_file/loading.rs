//! Fills a keyspace from an RDB stream. With several workers, the calling thread only reads the stream and cuts it into runs of
//! keys, and as many other threads decode those and put them in.

use std::collections::HashSet;
use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use larder_base::number;
use larder_cluster::replication::{Ancestry, Offset, Position, ReplicationId};
use larder_persist::aof::halves;
use larder_persist::rdb::{self, Frame, Frames, Item, Keys, Reader};
use larder_regions::Settings;
use larder_store::{DbIndex, Keyspace};
use parking_lot::Mutex;

use super::CHANGED;
use super::allowance::{Allowance, Permit};
use super::putting::{Context, Decoded, Due, Putting};
use crate::durability::changed::KeyFingerprint;
use crate::durability::definitions::Definitions;
use crate::durability::host::DurabilityHost;
use crate::durability::pace::Pace;
use crate::durability::point::Point;
use crate::durability::region_state;
use crate::node::Node;
use crate::node::compression::Arrivals;
use crate::search::stored;
use crate::system::clock::{Instant, now};
use crate::system::delays::{Passing, stretch};
use crate::system::log::{notice, warning};
use crate::system::thread_priority::{self, Share};
use crate::system::threads;
use crate::tier::Loading;

/// The size of a run of keys. With the storage tier it is smaller, because the reader can slow a load down only between runs.
const RUN_BYTES: usize = 256 << 10;
const RUN_BYTES_WITH_TIER: usize = 32 << 10;
/// A smaller run takes less time to put in than to hand to another thread.
const HANDED_BYTES_MIN: usize = 2 << 10;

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
    /// The threads that decoded keys beside the one that read them.
    pub threads: usize,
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
    pub(in crate::durability) fn keep_format(&self, server: &dyn DurabilityHost) {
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

    /// Takes over the marks of the followed sources, once all keys are in place.
    pub fn load_marks(&self, node: &Node) {
        crate::durability::marks::load(node, self.note(crate::durability::marks::NOTE));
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

/// Puts what a source holds into the keyspace, beside what is there. The source may go on after the end.
///
/// # Errors
/// Why the data is refused, and at which byte. A part of it is in the keyspace then.
pub fn load(server: &dyn DurabilityHost, source: impl BufRead, due: Due) -> Result<Loaded, String> {
    let threads = server.node().stage_threads();
    Load { server, keyspace: &server.engine().keyspace, due, changes: false, threads }.run(source)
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
    let threads = server.idle_workers().min(server.node().stage_threads());
    Load { server, keyspace, due: Due::Keep, changes: false, threads }.run(source)
}

/// Takes over what [`write_changes`](super::write_changes) wrote: the keys that it names go, and those that it holds come in
/// their place. A thread that reads meanwhile may miss some.
///
/// # Errors
/// As [`load`]: the data is neither the old nor the new then.
pub fn load_changes(server: &dyn DurabilityHost, source: impl BufRead) -> Result<Loaded, String> {
    let (keyspace, threads) = (&server.engine().keyspace, server.node().stage_threads());
    Load { server, keyspace, due: Due::Keep, changes: true, threads }.run(source)
}

/// One load.
pub(super) struct Load<'l> {
    pub server: &'l dyn DurabilityHost,
    pub keyspace: &'l Keyspace,
    pub due: Due,
    /// The source holds changed keys only.
    pub changes: bool,
    /// The threads that decode. With one, the caller does.
    pub threads: usize,
}

/// A run on its way to another thread.
type Run<'r> = (Keys, Arc<Context>, Permit<'r>);

impl Load<'_> {
    pub fn run(&self, source: impl BufRead) -> Result<Loaded, String> {
        stretch(Passing::Load);
        let (server, putting) = (self.server, Putting::new(self.server, self.keyspace));
        let mut arrivals = Arrivals::new(server.node(), self.keyspace);
        let allowance = Allowance::default();
        let (queue, runs) = sync_channel::<Run<'_>>(2 * self.threads);
        let runs = Mutex::new(runs);
        let mut started = None;
        let result = std::thread::scope(|scope| {
            // The threads end with the queue, so it belongs to this closure.
            let (queue, mut framed) = (queue, 0);
            let start = |number| {
                let work = || self.put_runs(&putting, &runs);
                threads::spawn_in(scope, &format!("load-{number}"), work).is_ok()
            };
            self.read(source, (&putting, &mut arrivals), &mut |keys, context| {
                // A small file is not worth any thread. One run says nothing of that, because every SELECT or slot size ends a run.
                framed += keys.written_bytes();
                if started.is_none() && framed >= self.run_bytes() {
                    started = Some((0..self.threads).take_while(|number| start(*number)).count());
                }
                if started.unwrap_or(0) == 0 || keys.written_bytes() < HANDED_BYTES_MIN {
                    return putting.put_keys(&keys, context, &mut Decoded::default());
                }
                let permit = allowance.take(keys.written_bytes());
                assert!(
                    queue.send((keys, Arc::clone(context), permit)).is_ok(),
                    "the queue outlives this call"
                );
            })
        });
        stored::resume(server);
        let mut loaded = putting.check().and(result)?;
        arrivals.note(putting.string_bytes.into_inner());
        arrivals.finish();
        loaded.threads = started.unwrap_or(0);
        (loaded.keys, loaded.expired) = (putting.keys.into_inner(), putting.expired.into_inner());
        if !self.changes {
            loaded.definitions.snapshot_read(server);
        }
        if self.is_served() {
            region_state::load(server.node(), loaded.region_notes())?;
            loaded.load_marks(server.node());
            loaded.definitions.keys_loaded(server);
        }
        Ok(loaded)
    }

    fn is_served(&self) -> bool {
        std::ptr::eq(self.keyspace, &self.server.engine().keyspace)
    }

    fn run_bytes(&self) -> usize {
        if self.server.tier().get().is_some() { RUN_BYTES_WITH_TIER } else { RUN_BYTES }
    }

    fn put_runs(&self, putting: &Putting<'_>, runs: &Mutex<Receiver<Run<'_>>>) {
        if !self.is_served() {
            thread_priority::give_way(Share::Quarter);
        }
        let mut decoded = Decoded::default();
        loop {
            let next = runs.lock().recv();
            let Ok((keys, context, _permit)) = next else { return };
            putting.put_keys(&keys, &context, &mut decoded);
        }
    }

    /// Reads a source to its end. It hands runs of keys on, and puts single keys in itself.
    fn read(
        &self,
        source: impl BufRead,
        (putting, arrivals): (&Putting<'_>, &mut Arrivals<'_>),
        hand_on: &mut dyn FnMut(Keys, &Arc<Context>),
    ) -> Result<Loaded, String> {
        let (server, refuse) = (self.server, |error: rdb::Error| error.to_string());
        let reader = Reader::new(source, &server.engine().settings.thresholds).map_err(refuse)?;
        let reader = reader.verifying(server.node().config().rdbchecksum);
        let mut loaded = Loaded { version: Some(reader.version()), ..Loaded::default() };
        let (mut frames, mut decoded, mut context) =
            (Frames::new(reader), Decoded::default(), None);
        let (moment, mut told, mut has_keys) = (now(), Instant::now(), false);
        let mut loading = Loading::new(server, self.keyspace);
        let mut pace = Pace::of(server.node().config().key_load_delay);
        let run_bytes = if self.threads > 1 && !pace.is_slow() { self.run_bytes() } else { 0 };
        let context_of = |loaded: &Loaded| {
            let point = Point::noted(loaded, server.engine().keyspace.databases());
            let (is_of_region, imported) = (loaded.is_of_region(), loaded.imported.clone());
            Arc::new(Context { due: self.due, moment, is_of_region, point, imported })
        };
        while let Some(frame) = frames.next_frame(run_bytes).map_err(refuse)? {
            server.durability().load_progress.reach(frames.offset());
            let has_put_some = match frame {
                Frame::Keys(keys) => {
                    hand_on(keys, context.get_or_insert_with(|| context_of(&loaded)));
                    true
                }
                Frame::Item(Item::Entry(entry)) => {
                    if pace.is_slow() && server.node().config().key_load_delay == 0 {
                        pace = Pace::of(0);
                    }
                    pace.wait(&server.node().stopping, || match server.node().is_stopping() {
                        true => Err("the server ends".to_owned()),
                        false => Ok(()),
                    })?;
                    putting.add(
                        entry,
                        context.get_or_insert_with(|| context_of(&loaded)),
                        &mut decoded,
                    )
                }
                Frame::Item(Item::Select(_) | Item::SlotSizes { .. }) => continue,
                Frame::Item(item) => {
                    if !loaded.definitions.read(server, &item, self.is_served() && !has_keys)? {
                        self.note(item, putting, &mut loaded);
                    }
                    context = None;
                    continue;
                }
            };
            has_keys = true;
            if !has_put_some {
                continue;
            }
            putting.check()?;
            arrivals.note(putting.string_bytes.swap(0, Ordering::Relaxed));
            loading.keep_bound()?;
            if self.is_served() && !self.changes {
                stored::defer_if_full(server);
            }
            if told.elapsed() > Duration::from_secs(5) {
                told = Instant::now();
                let keys = putting.keys.load(Ordering::Relaxed);
                notice(&format!("Loading: {keys} keys, {} bytes read", frames.offset()));
            }
        }
        putting.flush(&mut decoded);
        loading.keep_bound()?;
        loaded.bytes = frames.offset();
        if loaded.lost_member_ttls > 0 {
            warning(&format!(
                "{} members had a TTL from KeyDB's EXPIREMEMBER, and are loaded without it. For hash fields, set it again with HEXPIRE",
                loaded.lost_member_ttls
            ));
        }
        Ok(loaded)
    }

    /// Takes what an item says that is neither a key nor a definition.
    fn note(&self, item: Item, putting: &Putting<'_>, loaded: &mut Loaded) {
        let Load { server, due, changes, .. } = *self;
        match item {
            Item::Aux(name, value) if changes && name == CHANGED => {
                remove_keys(server.node(), &value)
            }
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
                warning(
                    "Valkey was importing slots when it saved this: their keys are passed over",
                );
                loaded.imported.extend(ranges);
            }
            _ => {}
        }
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

impl Point {
    /// What was written beside the data.
    pub fn noted(loaded: &Loaded, databases: usize) -> Option<Point> {
        let id = ReplicationId::parse(loaded.note("repl-id")?)?;
        let offset = Offset::parse(loaded.note("repl-offset")?)?;
        let database = number::parse_u64(loaded.note("repl-stream-db")?)?;
        let database = u8::try_from(database).ok().filter(|db| usize::from(*db) < databases)?;
        let ancestry = loaded.note(Point::ANCESTRY).and_then(Ancestry::parse);
        Some(Point::loaded(Position { id, offset }, DbIndex(database), ancestry))
    }
}
