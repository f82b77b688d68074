//! The base of the append-only file as commands (`aof-use-rdb-preamble no`): what would make the data again. It
//! knows the commands that make each type, and neither files nor links.

mod streams;

use std::io::{self, Write};
use std::sync::atomic::AtomicUsize;

use larder_base::{Millis, number};
use larder_cluster::SlotSet;
use larder_commands::with_item_restore;
use larder_persist::rdb::{self, Version};
use larder_protocol::encode::encode_command;
use larder_store::eviction::bits::History;
use larder_store::snapshot::{Head, Item, Snapshot};
use larder_store::value::Kind;
use larder_store::{DbIndex, Payload, Readable, Text, ValueRef};

use super::pace::Pace;
use super::save_state::SaveError;
use super::staged::Staged;
use crate::node::Node;
use crate::search::SearchHost;
use crate::system::clock::now;

/// Records or members shown in one go, under the lock of a slot.
const STEP: usize = 128;
/// Bytes gathered before they are written.
const STAGED: usize = 1 << 20;
/// Members of one command.
const MEMBERS: usize = 64;

/// Writes a snapshot as commands. `progress` as for data in RDB form.
///
/// # Errors
/// If the sink fails.
pub fn write(
    server: &dyn SearchHost,
    snapshot: &mut Snapshot,
    sink: &mut dyn Write,
    mut progress: impl FnMut(usize, usize) -> io::Result<()>,
) -> Result<(), SaveError> {
    let mut base = Base::new(&server.node().budget.staged);
    let mut pace = Pace::of(snapshot.key_delay);
    let step = if pace.is_slow() { 1 } else { STEP };
    if let Some([settings, marks]) = &snapshot.region_state {
        sink.write_all(&super::region_state::record([settings, marks]))?;
    }
    if let Some(marks) = &snapshot.marks {
        sink.write_all(&super::marks::record_of(marks))?;
    }
    super::definitions::write_commands(server, sink)?;
    loop {
        let more = snapshot.step(&server.engine().keyspace, step, &mut |item| base.put(&item));
        base.failure.take().map_or(Ok(()), Err)?;
        base.out.pour(sink, if more { STAGED } else { 0 })?;
        let (seen, all) = snapshot.progress();
        progress(seen, all)?;
        if !more {
            return Ok(sink.flush()?);
        }
        pace.wait(&server.node().stopping, || progress(seen, all))?;
    }
}

/// Writes the keys of some slots as commands. The sink is flushed after each step, between two commands. `progress` gets the
/// number of keys that were visited, and that of all keys. With `sends_usage`, the keys' ages and use counts follow them in batches.
///
/// # Errors
/// If the sink fails.
pub fn write_slots(
    server: &Node,
    snapshot: &mut Snapshot,
    (slots, sends_usage): (&SlotSet, bool),
    sink: &mut dyn Write,
    progress: impl Fn(usize, usize),
) -> Result<(), SaveError> {
    let mut base = Base::new(&server.budget.staged);
    let mut pace = Pace::of(snapshot.key_delay);
    let (step, staged) = if pace.is_slow() { (1, 0) } else { (STEP, STAGED) };
    let (mut wanted, mut usage) = (false, Usage::default());
    let has = |db, key: &[u8]| slots.contains(server.engine.keyspace.routing_slot_of(db, key));
    loop {
        let more = snapshot.step_where(&server.engine.keyspace, step, &has, &mut |item| {
            match &item {
                Item::Record(db, record) => wanted = has(*db, record.key()),
                Item::Begin(head) => wanted = has(head.db, head.key),
                Item::Member(..) | Item::End => {}
                Item::Unreadable(_) => wanted = true,
            }
            if wanted {
                base.put(&item);
                if sends_usage {
                    usage.note(server, &item);
                }
            }
        });
        usage.write(&mut base.out);
        base.failure.take().map_or(Ok(()), Err)?;
        base.out.pour(sink, if more { staged } else { 0 })?;
        let (seen, all) = snapshot.progress();
        progress(seen, all);
        sink.flush()?;
        if !more {
            return Ok(());
        }
        pace.wait(&server.stopping, || sink.flush())?;
    }
}

/// The words of the next CLUSTER SYNCSLOTS USAGE: a database, a key and its history, for each key that is complete.
#[derive(Default)]
struct Usage {
    words: Vec<Vec<u8>>,
    /// Those of the collection whose members are being written.
    open: Option<[Vec<u8>; 3]>,
}

impl Usage {
    fn note(&mut self, server: &Node, item: &Item<'_>) {
        let words = |db: DbIndex, key: &[u8], bits| {
            let history =
                History::of(bits, server.engine.keyspace.moment(now()), &server.engine.settings);
            [db.0.to_string().into(), key.to_vec(), history.number().to_string().into()]
        };
        match item {
            Item::Record(db, record) => {
                self.words.extend(words(*db, record.key(), record.eviction_bits()))
            }
            Item::Begin(head) => self.open = Some(words(head.db, head.key, head.eviction_bits)),
            Item::End => self.words.extend(self.open.take().into_iter().flatten()),
            Item::Member(..) | Item::Unreadable(_) => {}
        }
    }

    fn write(&mut self, out: &mut Staged<'_>) {
        if !self.words.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"CLUSTER", b"SYNCSLOTS", b"USAGE"];
            words.extend(self.words.iter().map(Vec::as_slice));
            command(out, &words);
            self.words.clear();
        }
    }
}

struct Base<'a> {
    out: Staged<'a>,
    db: Option<DbIndex>,
    /// The collection whose members come.
    key: Vec<u8>,
    kind: Option<Kind>,
    deadline: Option<Millis>,
    /// Members that are yet to come.
    left: usize,
    /// Why a key is missing or incomplete in what was written.
    failure: Option<SaveError>,
    /// Words of its next command.
    words: Vec<Vec<u8>>,
    /// Fields with deadlines.
    fields: Vec<(Vec<u8>, Millis)>,
}

impl<'a> Base<'a> {
    fn new(staged: &'a AtomicUsize) -> Base<'a> {
        Base {
            out: Staged::new(staged),
            db: None,
            key: Vec::new(),
            kind: None,
            deadline: None,
            left: 0,
            failure: None,
            words: Vec::new(),
            fields: Vec::new(),
        }
    }

    fn put(&mut self, item: &Item<'_>) {
        match item {
            Item::Record(db, record) => self.record(*db, *record),
            Item::Begin(head) => self.begin(head),
            Item::Unreadable(reason) => self.failure = Some(io::Error::other(*reason).into()),
            Item::Member(member, score) => {
                self.left = self.left.saturating_sub(1);
                let key = Text::Bytes(member.key());
                match (self.kind, score) {
                    (Some(Kind::SortedSet), Some(score)) => self.scored(key, *score),
                    (Some(Kind::Hash), _) => {
                        self.field(key, Text::Bytes(member.inline_text()), member.deadline());
                    }
                    (Some(_) | None, _) => self.member(&[key]),
                }
            }
            Item::End => {
                if self.left > 0 {
                    self.failure =
                        Some(io::Error::other("members of a collection were not found").into());
                }
                self.end();
            }
        }
    }

    fn select(&mut self, db: DbIndex) {
        if self.db != Some(db) {
            self.db = Some(db);
            let number = db.0.to_string();
            command(&mut self.out, &[b"SELECT", number.as_bytes()]);
        }
    }

    fn record(&mut self, db: DbIndex, record: Readable<'_>) {
        self.select(db);
        let (key, payload) = (record.key(), record.payload());
        if let Some(text) = record.text_value() {
            if let Some(note) = record.note().filter(|note| note.is_durable()) {
                let write = |words: &[&[u8]]| command(&mut self.out, words);
                text.with_bytes(|text| with_item_restore(key, text, note, None, write));
            } else {
                text.with_bytes(|text| command(&mut self.out, &[b"SET", key, text]));
            }
            expire(&mut self.out, key, record.deadline());
            return;
        }
        self.open(key, record.kind(), record.deadline());
        let Payload::Boxed(value) = payload else {
            self.restore(key, &payload);
            return self.end();
        };
        match value {
            ValueRef::Text(_) => {}
            ValueRef::Stream(stream) => {
                match streams::Deleted::of(stream) {
                    Some(deleted) => streams::write(&mut self.out, key, stream, &deleted),
                    None => self.restore(key, &payload),
                }
                streams::write_producers(&mut self.out, key, stream);
            }
            ValueRef::Module(_) => self.restore(key, &payload),
            ValueRef::List(list) => list.iter().for_each(|element| self.member(&[element])),
            ValueRef::Set(set) => set.iter().for_each(|member| self.member(&[member])),
            ValueRef::Hash(hash) => {
                hash.entries().for_each(|(field, value, when)| self.field(field, value, when));
            }
            ValueRef::SortedSet(sorted) => {
                sorted.iter().for_each(|(member, score)| self.scored(member, score));
            }
        }
        self.end();
    }

    /// RESTORE recreates a value of any module type, so a type needs no commands for this.
    fn restore(&mut self, key: &[u8], payload: &Payload<'_>) {
        match rdb::dump(payload, Version::DEFAULT) {
            Ok(dump) => command(&mut self.out, &[b"RESTORE", key, b"0", &dump, b"REPLACE"]),
            Err(error) => self.failure = Some(error.into()),
        }
    }

    fn begin(&mut self, head: &Head<'_>) {
        self.select(head.db);
        self.open(head.key, head.kind, head.deadline);
        self.left = head.len;
    }

    fn open(&mut self, key: &[u8], kind: Kind, deadline: Option<Millis>) {
        (self.key, self.kind, self.deadline) = (key.to_vec(), Some(kind), deadline);
    }

    fn member(&mut self, parts: &[Text<'_>]) {
        self.words.extend(parts.iter().map(|part| part.to_vec()));
        if self.words.len() >= MEMBERS * parts.len() {
            self.close_command();
        }
    }

    fn scored(&mut self, member: Text<'_>, score: f64) {
        let mut text = Vec::new();
        number::write_f64(&mut text, score);
        self.member(&[Text::Bytes(&text), member]);
    }

    fn field(&mut self, field: Text<'_>, value: Text<'_>, when: Option<Millis>) {
        if let Some(when) = when {
            self.fields.push((field.to_vec(), when));
        }
        self.member(&[field, value]);
    }

    /// Writes the members gathered so far.
    fn close_command(&mut self) {
        let name: &[u8] = match self.kind {
            Some(Kind::List) => b"RPUSH",
            Some(Kind::Set) => b"SADD",
            Some(Kind::Hash) => b"HMSET",
            Some(Kind::SortedSet) => b"ZADD",
            Some(Kind::String | Kind::Stream | Kind::Module) | None => return,
        };
        if !self.words.is_empty() {
            let mut words: Vec<&[u8]> = vec![name, &self.key];
            words.extend(self.words.iter().map(Vec::as_slice));
            command(&mut self.out, &words);
        }
        self.words.clear();
        for (field, when) in self.fields.drain(..) {
            let when = number::decimal_i64(when.0);
            let words: [&[u8]; 6] =
                [b"HPEXPIREAT", &self.key, when.as_bytes(), b"FIELDS", b"1", &field];
            command(&mut self.out, &words);
        }
    }

    fn end(&mut self) {
        self.close_command();
        expire(&mut self.out, &self.key, self.deadline);
        self.kind = None;
    }
}

fn command(out: &mut Staged<'_>, words: &[&[u8]]) {
    /// More than a word takes besides its own bytes.
    const HEAD_BYTES: usize = 24;
    let bytes: usize = words.iter().map(|word| word.len() + HEAD_BYTES).sum();
    encode_command(out.room_for(bytes + HEAD_BYTES), words);
}

fn expire(out: &mut Staged<'_>, key: &[u8], deadline: Option<Millis>) {
    if let Some(when) = deadline {
        command(out, &[b"PEXPIREAT", key, number::decimal_i64(when.0).as_bytes()]);
    }
}
