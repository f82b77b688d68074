//! The forms in which a value goes from a reader to its user: whole, or as a sequence of pieces. It must never do I/O.

use larder_base::Millis;
use larder_persist::rdb;
use larder_store::keyspace::tags::names;
use larder_store::value::stream::StreamId;
use larder_store::{
    End, Hash, List, Note, Set, SortedSet, Stream, Text, Thresholds, Typed, Value, ValueRef,
};

use crate::stop::Result;

/// Part of the name under which the pieces of a large key are gathered on the target.
pub const STAGING_MARK: &str = ":larder-import";

pub fn is_staging_name(name: &[u8]) -> bool {
    name.windows(STAGING_MARK.len()).any(|part| part == STAGING_MARK.as_bytes())
}

/// A key in a database of the source.
#[derive(Clone, Copy, Debug)]
pub struct KeyRef<'a> {
    pub db: u64,
    pub name: &'a [u8],
}

/// A value that is small enough to be held.
#[derive(Clone, Copy, Debug)]
pub enum Whole<'a> {
    Absent,
    /// With the flags of a memcached item.
    String(&'a [u8], Option<Note>),
    /// As DUMP gives it.
    Payload(&'a [u8]),
}

impl Whole<'_> {
    /// Whether it is a followed cache entry. Such an entry counts as absent, because its copy would miss invalidations.
    pub fn is_followed(self) -> bool {
        /// Even a compressed string has its first bytes within so many of its payload.
        const START_BYTES: usize = 24;
        match self {
            Whole::Absent => false,
            Whole::String(bytes, _) => names::is_followed(bytes),
            Whole::Payload(payload) => {
                payload.windows(3).take(START_BYTES).any(names::is_followed)
                    && matches!(rdb::restore_noted(payload, &Thresholds::default(), true), Ok((Value::Text(text), _)) if names::is_followed(&text))
            }
        }
    }
}

impl Piece {
    /// Whether it begins a followed cache entry, provided that it is the first piece.
    pub fn begins_followed(&self) -> bool {
        matches!(self, Piece::Bytes(bytes) if names::is_followed(bytes))
    }
}

/// A part of a value.
#[derive(Debug)]
pub enum Piece {
    /// The flags of a memcached item. They precede its bytes.
    Note(Note),
    /// The counters and groups of a stream. They precede its entries.
    StreamState(Stream),
    Bytes(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    SortedSet(Vec<Scored>),
    Hash(Vec<Field>),
    Stream(Vec<Entry>),
}

#[derive(Debug)]
pub struct Scored {
    pub member: Vec<u8>,
    pub score: f64,
}

#[derive(Debug)]
pub struct Field {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    pub deadline: Option<Millis>,
}

#[derive(Debug)]
pub struct Entry {
    pub id: StreamId,
    /// Names and values in turn.
    pub fields: Vec<Vec<u8>>,
}

/// Takes values, one key at a time. A key in pieces gets `begin`, its pieces and `end`. A reader that finds such a key changed
/// may call `begin` again, or `whole`, in place of `end`.
pub trait Sink {
    fn whole(&mut self, key: KeyRef<'_>, value: Whole<'_>, deadline: Option<Millis>) -> Result<()>;
    fn begin(&mut self, key: KeyRef<'_>) -> Result<()>;
    fn piece(&mut self, key: KeyRef<'_>, piece: Piece) -> Result<()>;
    fn end(&mut self, key: KeyRef<'_>, deadline: Option<Millis>) -> Result<()>;
}

impl Piece {
    /// The number of its elements, and the bytes that they hold.
    pub fn size(&self) -> (usize, usize) {
        let bytes = |all: &[Vec<u8>]| all.iter().map(Vec::len).sum::<usize>();
        match self {
            Piece::Note(_) | Piece::StreamState(_) => (0, 0),
            Piece::Bytes(bytes) => (0, bytes.len()),
            Piece::List(all) | Piece::Set(all) => (all.len(), bytes(all)),
            Piece::SortedSet(all) => (all.len(), all.iter().map(|it| it.member.len()).sum()),
            Piece::Hash(all) => {
                (all.len(), all.iter().map(|it| it.name.len() + it.value.len()).sum())
            }
            Piece::Stream(all) => (all.len(), all.iter().map(|it| bytes(&it.fields)).sum()),
        }
    }

    /// Whether a value of such pieces fits into one command that every target accepts.
    pub fn is_plain(&self) -> bool {
        match self {
            Piece::Note(_) | Piece::StreamState(_) | Piece::Stream(_) => false,
            Piece::Hash(fields) => fields.iter().all(|field| field.deadline.is_none()),
            Piece::Bytes(_) | Piece::List(_) | Piece::Set(_) | Piece::SortedSet(_) => true,
        }
    }

    /// Appends the next plain piece of the same value.
    pub fn append(&mut self, next: Piece) {
        match (self, next) {
            (Piece::Bytes(all), Piece::Bytes(more)) => all.extend(more),
            (Piece::List(all), Piece::List(more)) | (Piece::Set(all), Piece::Set(more)) => {
                all.extend(more)
            }
            (Piece::SortedSet(all), Piece::SortedSet(more)) => all.extend(more),
            (Piece::Hash(all), Piece::Hash(more)) => all.extend(more),
            _ => unreachable!("the pieces of a value have one type"),
        }
    }

    /// The collection whose elements a plain piece holds.
    pub fn to_collection(&self) -> Value {
        let limits = &Thresholds::default();
        match self {
            Piece::List(all) => {
                let mut list = List::new();
                for it in all {
                    list.push(it, End::Back, limits);
                }
                list.wrap()
            }
            Piece::Set(all) => {
                let mut set = Set::new();
                for it in all {
                    set.insert(it, limits);
                }
                set.wrap()
            }
            Piece::SortedSet(all) => {
                let mut set = SortedSet::new();
                for it in all {
                    set.insert(&it.member, it.score, limits);
                }
                set.wrap()
            }
            Piece::Hash(all) => {
                let mut hash = Hash::new();
                for it in all {
                    hash.set(&it.name, &it.value, Millis(0), limits);
                }
                hash.wrap()
            }
            Piece::Note(_) | Piece::StreamState(_) | Piece::Bytes(_) | Piece::Stream(_) => {
                unreachable!("it is no plain collection")
            }
        }
    }

    /// The elements of a value. `None` for a module's value, which only travels as a payload.
    pub fn elements_of(value: &Value) -> Option<Piece> {
        let bytes = |text: Text<'_>| text.to_vec();
        Some(match value.as_ref() {
            ValueRef::Text(text) => Piece::Bytes(text.to_vec()),
            ValueRef::List(list) => Piece::List(list.iter().map(bytes).collect()),
            ValueRef::Set(set) => Piece::Set(set.iter().map(bytes).collect()),
            ValueRef::SortedSet(sorted) => Piece::SortedSet(
                sorted
                    .iter()
                    .map(|(member, score)| Scored { member: bytes(member), score })
                    .collect(),
            ),
            ValueRef::Hash(hash) => Piece::Hash(
                hash.entries()
                    .map(|(name, value, deadline)| Field {
                        name: bytes(name),
                        value: bytes(value),
                        deadline,
                    })
                    .collect(),
            ),
            ValueRef::Stream(stream) => Piece::Stream(
                stream
                    .range(StreamId::MIN, StreamId::MAX)
                    .map(|entry| {
                        let fields = entry.fields().flat_map(|(name, value)| [name, value]);
                        Entry { id: entry.id, fields: fields.map(bytes).collect() }
                    })
                    .collect(),
            ),
            ValueRef::Module(_) => return None,
        })
    }
}

pub fn id_text(id: StreamId) -> Vec<u8> {
    format!("{}-{}", id.ms, id.seq).into_bytes()
}

pub fn parse_id(text: &[u8]) -> Option<StreamId> {
    let (ms, seq) = std::str::from_utf8(text).ok()?.split_once('-')?;
    Some(StreamId { ms: ms.parse().ok()?, seq: seq.parse().ok()? })
}
