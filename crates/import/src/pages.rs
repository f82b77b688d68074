//! Reads values type by type and page by page, for large keys and for servers that forbid DUMP. It must never write to the node.
//!
//! The pages of a key that changes meanwhile do not show one moment. The caller learns of that change and reads the key again.

use larder_admin::Value;
use larder_base::{Millis, number};
use larder_store::value::stream::StreamId;

use crate::abilities::{Abilities, Expiry};
use crate::groups;
use crate::piece::{self, Entry, Field, KeyRef, Piece, Scored, Sink, Whole};
use crate::stop::{Result, Stop};
use crate::wire::{self, Wire};

/// The elements of a page: few at first, and more while they are small.
const PAGE_MIN: usize = 16;
const PAGE_MAX: usize = 4096;
/// A page of a string has so many bytes for each element of a collection's page.
const STRING_BYTES_PER_ELEMENT: usize = 256;

#[derive(Clone, Copy)]
pub struct Reading {
    pub abilities: Abilities,
    pub piece_bytes: usize,
    /// Whether to find out that a list or a string has changed between its pages.
    pub watches: bool,
}

/// How far a value has been read.
enum Position {
    String(usize),
    List(usize),
    Set(Vec<u8>),
    SortedSet(Vec<u8>),
    Hash(Vec<u8>),
    /// The entries from `next` to `last`. Later ones belong to a change that came after the groups were read.
    Stream {
        next: StreamId,
        last: StreamId,
    },
}

pub struct Pager<'k> {
    key: KeyRef<'k>,
    position: Position,
    count: usize,
    /// Pieces that the sink has not got yet.
    pieces: Vec<Piece>,
    /// `Some` after the last page.
    expiry: Option<Expiry>,
    /// The key has become one of another type, or has been deleted.
    is_lost: bool,
}

/// Passes the values of these keys to the sink. Returns the keys that have to be read again because they were torn.
pub fn read<'k>(
    wire: &mut Wire,
    reading: Reading,
    mut pagers: Vec<Pager<'k>>,
    sink: &mut impl Sink,
) -> Result<Vec<KeyRef<'k>>> {
    let is_watched = reading.watches && matches!(pagers.as_slice(), [only] if only.is_positional());
    for pager in &mut pagers {
        if is_watched {
            wire.call(&[b"WATCH", pager.key.name])?;
        }
        pager.read_state(wire)?;
    }
    // Most keys end with their first page, so those pages share their round trips.
    pagers.iter().for_each(|pager| pager.queue_page(wire));
    wire.send()?;
    receive_pages(wire, reading, &mut pagers)?;
    let mut torn = Vec::new();
    for mut pager in pagers {
        let key = pager.key;
        sink.begin(key)?;
        let expiry = loop {
            // The source prepares the next page while the sink works on this one.
            if pager.expiry.is_none() {
                pager.queue_page(wire);
                wire.send()?;
            }
            pager.pieces.drain(..).try_for_each(|piece| sink.piece(key, piece))?;
            match pager.expiry {
                Some(expiry) => break expiry,
                None => receive_pages(wire, reading, std::slice::from_mut(&mut pager))?,
            }
        };
        if is_watched
            && wire.call(&[b"MULTI"]).and_then(|_| wire.call(&[b"EXEC"]))?.as_array().is_none()
        {
            torn.push(key);
            continue;
        }
        match expiry {
            Expiry::Present(deadline) if !pager.is_lost => sink.end(key, deadline)?,
            _ => sink.whole(key, Whole::Absent, None)?,
        }
    }
    Ok(torn)
}

/// Reads the requested page of each key, then the TTLs of its fields, and the key's own TTL after its last page.
fn receive_pages(wire: &mut Wire, reading: Reading, pagers: &mut [Pager<'_>]) -> Result<()> {
    let mut is_last = Vec::new();
    for pager in pagers.iter_mut() {
        let reply = pager.typed_reply(wire)?;
        let accepted = reply.map_or(Some(true), |reply| pager.accept(reply, reading.piece_bytes));
        is_last.push(accepted.ok_or_else(|| wire.unexpected("it is no page of a value"))?);
    }
    for (pager, is_last) in pagers.iter_mut().zip(&is_last) {
        let name = pager.key.name;
        if let Some(fields) = pager.fields().filter(|_| reading.abilities.field_ttl) {
            let count = fields.len().to_string();
            let mut words = vec![b"HPEXPIRETIME".as_slice(), name, b"FIELDS", count.as_bytes()];
            words.extend(fields.iter().map(|field| field.name.as_slice()));
            wire.queue(&words);
        }
        if *is_last {
            reading.abilities.queue_expiry(wire, name);
        }
    }
    wire.send()?;
    for (pager, is_last) in pagers.iter_mut().zip(is_last) {
        if reading.abilities.field_ttl && pager.fields().is_some() {
            let mut times =
                wire::into_items(pager.typed_reply(wire)?.unwrap_or(Value::Null)).into_iter();
            if let Some(fields) = pager.fields() {
                fields.retain_mut(|field| {
                    let time = times.next().and_then(|time| time.as_integer()).unwrap_or(-2);
                    field.deadline = (time >= 0).then_some(Millis(time));
                    time >= -1
                });
            }
        }
        if is_last {
            pager.expiry = Some(reading.abilities.read_expiry(wire)?);
        }
    }
    Ok(())
}

impl<'k> Pager<'k> {
    /// `None` for a type that has no pages.
    pub fn new(key: KeyRef<'k>, type_name: &str) -> Option<Pager<'k>> {
        let position = match type_name {
            "string" => Position::String(0),
            "list" => Position::List(0),
            "set" => Position::Set(b"0".to_vec()),
            "zset" => Position::SortedSet(b"0".to_vec()),
            "hash" => Position::Hash(b"0".to_vec()),
            "stream" => Position::Stream { next: StreamId::MIN, last: StreamId::MIN },
            _ => return None,
        };
        Some(Pager {
            key,
            position,
            count: PAGE_MIN,
            pieces: Vec::new(),
            expiry: None,
            is_lost: false,
        })
    }

    pub fn is_string(&self) -> bool {
        matches!(self.position, Position::String(_))
    }

    fn is_positional(&self) -> bool {
        matches!(self.position, Position::String(_) | Position::List(_))
    }

    fn read_state(&mut self, wire: &mut Wire) -> Result<()> {
        if let Position::Stream { last, .. } = &mut self.position {
            match groups::read_state(wire, self.key.name)? {
                Some(state) => {
                    *last = state.counters().last_id;
                    self.pieces.push(Piece::StreamState(state));
                }
                None => self.is_lost = true,
            }
        }
        Ok(())
    }

    /// The fields of the page that was read last.
    fn fields(&mut self) -> Option<&mut Vec<Field>> {
        match self.pieces.last_mut() {
            Some(Piece::Hash(fields)) if !fields.is_empty() => Some(fields),
            _ => None,
        }
    }

    /// `None` if the key has another type by now.
    fn typed_reply(&mut self, wire: &mut Wire) -> Result<Option<Value>> {
        let reply = wire.connection.receive()?;
        match wire.connection.checked(reply) {
            Err(error) if error.has_code("WRONGTYPE") => {
                self.is_lost = true;
                Ok(None)
            }
            reply => reply.map(Some).map_err(Stop::from),
        }
    }

    fn queue_page(&self, wire: &mut Wire) {
        let (key, count) = (self.key.name, self.count.to_string().into_bytes());
        let mut range = |name: &[u8], start: usize, len: usize| {
            wire.queue(&[
                name,
                key,
                start.to_string().as_bytes(),
                (start + len - 1).to_string().as_bytes(),
            ]);
        };
        match &self.position {
            Position::String(start) => {
                range(b"GETRANGE", *start, self.count * STRING_BYTES_PER_ELEMENT)
            }
            Position::List(start) => range(b"LRANGE", *start, self.count),
            Position::Set(cursor) => wire.queue(&[b"SSCAN", key, cursor, b"COUNT", &count]),
            Position::SortedSet(cursor) => wire.queue(&[b"ZSCAN", key, cursor, b"COUNT", &count]),
            Position::Hash(cursor) => wire.queue(&[b"HSCAN", key, cursor, b"COUNT", &count]),
            Position::Stream { next, last } => {
                wire.queue(&[
                    b"XRANGE",
                    key,
                    &piece::id_text(*next),
                    &piece::id_text(*last),
                    b"COUNT",
                    &count,
                ]);
            }
        }
    }

    /// Takes a page, and returns whether it was the last. `None` if the reply has another form.
    fn accept(&mut self, reply: Value, piece_bytes: usize) -> Option<bool> {
        let (asked, bytes) = (self.count, weight(&reply));
        self.count = (piece_bytes * asked / bytes.max(1)).clamp(1, PAGE_MAX).min(4 * asked);
        let scanned = |cursor: &mut Vec<u8>, reply| {
            let (next, strings) = wire::into_page(reply)?;
            *cursor = next;
            Some((cursor == b"0", strings))
        };
        let (is_last, piece) = match &mut self.position {
            Position::String(start) => {
                let Value::Bulk(bytes) = reply else { return None };
                *start += bytes.len();
                (bytes.len() < asked * STRING_BYTES_PER_ELEMENT, Piece::Bytes(bytes))
            }
            Position::List(start) => {
                let elements = wire::into_strings(reply)?;
                *start += elements.len();
                (elements.len() < asked, Piece::List(elements))
            }
            Position::Set(cursor) => {
                scanned(cursor, reply).map(|(end, all)| (end, Piece::Set(all)))?
            }
            Position::SortedSet(cursor) => {
                let (is_last, strings) = scanned(cursor, reply)?;
                let scored = |[member, score]: [Vec<u8>; 2]| {
                    Some(Scored { member, score: number::parse_f64(&score)? })
                };
                (is_last, Piece::SortedSet(pairs(strings).map(scored).collect::<Option<_>>()?))
            }
            Position::Hash(cursor) => {
                let (is_last, strings) = scanned(cursor, reply)?;
                let field = |[name, value]: [Vec<u8>; 2]| Field { name, value, deadline: None };
                (is_last, Piece::Hash(pairs(strings).map(field).collect()))
            }
            Position::Stream { next, .. } => {
                let entries: Vec<Entry> =
                    wire::into_items(reply).into_iter().map(entry).collect::<Option<_>>()?;
                let following = entries.last().and_then(|entry| entry.id.next());
                *next = following.unwrap_or(StreamId::MAX);
                (entries.len() < asked || following.is_none(), Piece::Stream(entries))
            }
        };
        self.pieces.push(piece);
        Some(is_last)
    }
}

fn pairs(strings: Vec<Vec<u8>>) -> impl Iterator<Item = [Vec<u8>; 2]> {
    let mut strings = strings.into_iter();
    std::iter::from_fn(move || Some([strings.next()?, strings.next()?]))
}

fn entry(reply: Value) -> Option<Entry> {
    let [id, fields] = <[Value; 2]>::try_from(wire::into_items(reply)).ok()?;
    Some(Entry { id: piece::parse_id(id.as_bytes()?)?, fields: wire::into_strings(fields)? })
}

/// About the memory that a reply takes.
fn weight(reply: &Value) -> usize {
    let inner = reply.as_array().unwrap_or_default().iter().map(weight).sum::<usize>();
    size_of::<Value>() + reply.as_bytes().map_or(0, <[u8]>::len) + inner
}
