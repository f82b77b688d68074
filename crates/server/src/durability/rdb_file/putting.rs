//! Puts the keys of an RDB file into a keyspace. Any number of threads may do so at once.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use larder_base::slot::Slot;
use larder_base::time::Millis;
use larder_commands::deletion;
use larder_persist::rdb::{Entry, Item, Keys};
use larder_protocol::encode::encode_command;
use larder_store::keyspace::Located;
use larder_store::{DbIndex, ExpiryMode, Keyspace, Value};
use parking_lot::Mutex;

use super::STAGED;
use crate::durability::changed::KeyFingerprint;
use crate::durability::host::DurabilityHost;
use crate::durability::point::Point;
use crate::system::clock::now;

/// Keys that are put into the keyspace in one go.
const BATCH: usize = 128;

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

/// What the notes so far say about the keys that follow.
pub(super) struct Context {
    pub due: Due,
    pub moment: Millis,
    pub is_of_region: bool,
    /// The point of a history that the data is at.
    pub point: Option<Point>,
    /// First and last slots whose keys are passed over.
    pub imported: Vec<(u64, u64)>,
}

/// What the threads of one load have in common.
pub(super) struct Putting<'a> {
    pub server: &'a dyn DurabilityHost,
    pub keyspace: &'a Keyspace,
    /// The first reason why the data cannot be what it says, with its offset.
    failure: Mutex<Option<(u64, String)>>,
    /// Held while the journal begins to record, for the first key that is due.
    resuming: Mutex<()>,
    /// Keys that a slot is expected to get.
    expected: AtomicUsize,
    /// Keys that were put in, and keys that were due.
    pub keys: AtomicUsize,
    pub expired: AtomicUsize,
    /// The bytes of strings since the reader last took this number. Compression may apply to them.
    pub string_bytes: AtomicUsize,
}

/// Keys that one thread has decoded, and has not put in yet.
#[derive(Default)]
pub(super) struct Decoded {
    entries: Vec<Entry>,
    bytes: usize,
    expired: usize,
}

impl<'a> Putting<'a> {
    pub fn new(server: &'a dyn DurabilityHost, keyspace: &'a Keyspace) -> Putting<'a> {
        let [expected, keys, expired, string_bytes] = Default::default();
        let (failure, resuming) = Default::default();
        Putting { server, keyspace, failure, resuming, expected, keys, expired, string_bytes }
    }

    /// So many keys are announced. That is believed as far as it costs 16 MiB in all, should none of them come.
    pub fn expect(&self, keys: u64) {
        const SLOT_MAX: usize = 80;
        let of_slot = usize::try_from(keys).unwrap_or(usize::MAX) / Slot::COUNT;
        self.expected.store(of_slot.min(SLOT_MAX), Relaxed);
    }

    /// # Errors
    /// Why a key was refused, if one was.
    pub fn check(&self) -> Result<(), String> {
        self.failure.lock().as_ref().map_or(Ok(()), |(_, reason)| Err(reason.clone()))
    }

    #[cold]
    fn fail(&self, offset: u64, reason: String) {
        let mut failure = self.failure.lock();
        if failure.as_ref().is_none_or(|(first, _)| offset < *first) {
            *failure = Some((offset, reason));
        }
    }

    /// Decodes keys, and puts them in.
    pub fn put_keys(&self, keys: &Keys, context: &Context, decoded: &mut Decoded) {
        for item in keys.decode() {
            match item {
                Ok(Item::Entry(entry)) => _ = self.add(entry, context, decoded),
                Ok(_) => {}
                Err(error) => {
                    self.fail(error.offset, error.to_string());
                    break;
                }
            }
        }
        self.flush(decoded);
    }

    /// Takes a key, if it is wanted. Returns true if that has filled a batch, which is put in then.
    pub fn add(&self, entry: Entry, context: &Context, decoded: &mut Decoded) -> bool {
        if is_in(&context.imported, &entry.key) {
            return false;
        }
        // In a region, an expiry needs a tombstone, and a tombstone's deadline is none.
        if entry.deadline.is_some_and(|when| when <= context.moment) && !context.is_of_region {
            decoded.expired += 1;
            if context.due == Due::Tell {
                self.tell_gone(context, &entry);
            }
            if context.due != Due::Keep {
                return false;
            }
        }
        let is_shadow = entry.db == u64::from(DbIndex::SHADOW.0) && context.is_of_region;
        if entry.db >= self.server.engine().keyspace.databases() as u64 && !is_shadow {
            self.fail(
                entry.offset,
                format!("database {} at byte {}: too many", entry.db, entry.offset),
            );
            return true;
        }
        decoded.bytes += entry.value.as_ref().memory_owned(1);
        decoded.entries.push(entry);
        let is_full = decoded.entries.len() == BATCH || decoded.bytes >= STAGED;
        if is_full {
            self.flush(decoded);
        }
        is_full
    }

    /// Puts in what a thread has decoded.
    pub fn flush(&self, decoded: &mut Decoded) {
        let len = |entry: &Entry| if let Value::Text(text) = &entry.value { text.len() } else { 0 };
        let (count, string_bytes) = (decoded.entries.len(), decoded.entries.iter().map(len).sum());
        self.put_all(&mut decoded.entries);
        self.keys.fetch_add(count, Relaxed);
        self.string_bytes.fetch_add(string_bytes, Relaxed);
        self.expired.fetch_add(decoded.expired, Relaxed);
        (decoded.bytes, decoded.expired) = (0, 0);
    }

    /// Puts a batch into it; the memory of those a few places ahead is fetched meanwhile.
    fn put_all(&self, batch: &mut Vec<Entry>) {
        /// How far ahead a slot and a bucket are fetched.
        const AHEAD: [usize; 2] = [12, 6];
        let keyspace = self.keyspace;
        let (moment, expected) = (now(), self.expected.load(Relaxed));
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
                self.fail(entry.offset, format!("a key twice, at byte {}", entry.offset));
            } else if let Some(note) = entry.note {
                view.set_note(&entry.key, note);
            }
        }
    }

    /// A key of the file is no more: those who have it hear of it, if the data is a point of a history.
    fn tell_gone(&self, context: &Context, entry: &Entry) {
        let (server, engine, resuming) = (self.server, self.server.engine(), self.resuming.lock());
        if !engine.journal.is_active() {
            let Some(point) = context.point else { return };
            server.node().exclusively(|_| server.resume_history(point));
        }
        drop(resuming);
        let mut effect = Vec::new();
        encode_command(&mut effect, &[deletion(engine.settings.lazily.expired), &entry.key]);
        let end = engine.journal.append(DbIndex(u8::try_from(entry.db).unwrap_or(0)), &effect);
        if engine.changed.is_on() {
            engine.changed.note(end, [KeyFingerprint::of(&entry.key)]);
        }
    }
}

/// Whether the slot of a key is in one of these ranges.
fn is_in(ranges: &[(u64, u64)], key: &[u8]) -> bool {
    !ranges.is_empty() && {
        let slot = Slot::of_key(key).index() as u64;
        ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}
