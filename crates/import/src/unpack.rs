//! Passes the values of a snapshot or of a long DUMP payload to a sink as they arrive. It must never know commands.
//!
//! RDB has a stream's groups behind its entries, and a payload has an item's flags behind its bytes. A target needs both first,
//! because only RESTORE creates them exactly. The earlier parts of such a large value wait in a temporary file.

use std::io::BufRead;

use larder_base::Millis;
use larder_persist::rdb::{self, KeyHead, Part, Splitter, Version};
use larder_store::value::module::json::Document;
use larder_store::{Note, Payload, Thresholds, Typed, Value};

use crate::piece::{KeyRef, Piece, Sink, Whole};
use crate::spool::Spool;
use crate::stop::{Result, Stop};

/// Passes on the value of a snapshot's key.
pub fn snapshot_value<R: BufRead>(
    splitter: &mut Splitter<R>,
    head: &KeyHead,
    sink: &mut impl Sink,
) -> Result<()> {
    let key = KeyRef { db: head.db, name: &head.key };
    let mut transfer = Transfer::new(key, head.deadline, sink);
    transfer.note = head.note;
    splitter.value(|part| transfer.accept(part))?;
    transfer.finish()
}

/// Passes on a payload of `len` bytes that `source` has next.
pub fn long_payload(
    source: impl BufRead,
    len: usize,
    limits: PayloadLimits,
    mut transfer: Transfer<'_, impl Sink>,
) -> Result<()> {
    let mut splitter = Splitter::of_payload(source, limits.piece_bytes)?;
    transfer.awaits_note = limits.may_have_note;
    splitter.value(|part| transfer.accept(part))?;
    transfer.note = splitter.end_payload(len as u64)?;
    transfer.finish()
}

#[derive(Clone, Copy)]
pub struct PayloadLimits {
    pub piece_bytes: usize,
    pub may_have_note: bool,
}

/// One value on its way to a sink.
pub struct Transfer<'a, S> {
    key: KeyRef<'a>,
    deadline: Option<Millis>,
    sink: &'a mut S,
    note: Option<Note>,
    awaits_note: bool,
    has_begun: bool,
    spool: Spool,
}

impl<'a, S: Sink> Transfer<'a, S> {
    pub fn new(key: KeyRef<'a>, deadline: Option<Millis>, sink: &'a mut S) -> Transfer<'a, S> {
        Transfer {
            key,
            deadline,
            sink,
            note: None,
            awaits_note: false,
            has_begun: false,
            spool: Spool::default(),
        }
    }

    fn accept(&mut self, part: Part<'_>) -> Result<()> {
        let (key, deadline) = (self.key, self.deadline);
        match part {
            Part::String(bytes) | Part::Bytes(bytes) if self.awaits_note => {
                self.spool.push(&rdb::dump_string(bytes))
            }
            Part::String(bytes) => self.sink.whole(key, Whole::String(bytes, self.note), deadline),
            Part::Payload(payload) => self.sink.whole(key, Whole::Payload(payload), deadline),
            Part::Stream(stream) => {
                self.sink.whole(key, Whole::Payload(&payload_of(key, &stream.wrap())?), deadline)
            }
            Part::Bytes(bytes) => self.pass(Piece::Bytes(bytes.to_vec())),
            Part::Elements(entries @ Value::Stream(_)) => {
                self.spool.push(&payload_of(key, &entries)?)
            }
            Part::Elements(elements) => self.pass_elements(&elements),
            Part::Members(members) => self.pass(Piece::Set(members)),
            Part::StreamState(state) => self.pass(Piece::StreamState(state)),
        }
    }

    fn pass(&mut self, piece: Piece) -> Result<()> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.sink.begin(self.key)?;
            if let Some(note) = self.note {
                self.sink.piece(self.key, Piece::Note(note))?;
            }
        }
        self.sink.piece(self.key, piece)
    }

    fn pass_elements(&mut self, elements: &Value) -> Result<()> {
        let piece = Piece::elements_of(elements);
        self.pass(piece.ok_or_else(|| Stop::unsupported(self.key.name, "its type has no pieces"))?)
    }

    fn finish(mut self) -> Result<()> {
        while let Some(payload) = self.spool.pop()? {
            self.pass_elements(&decode(self.key, &payload)?.0)?;
        }
        if self.has_begun { self.sink.end(self.key, self.deadline) } else { Ok(()) }
    }
}

/// A value as a payload that all servers read.
pub fn payload_of(key: KeyRef<'_>, value: &Value) -> Result<Vec<u8>> {
    rdb::dump(&Payload::Boxed(value.as_ref()), Version::DEFAULT)
        .map_err(|error| Stop::unsupported(key.name, error))
}

/// The value in a payload, and its note.
pub fn decode(key: KeyRef<'_>, payload: &[u8]) -> Result<(Value, Option<Note>)> {
    rdb::restore_noted(payload, &Thresholds::default(), true).map_err(|error| match error {
        rdb::DumpError::Format(error) => Stop::unsupported(key.name, error.reason),
        _ => Stop::unsupported(key.name, "its DUMP payload has an unknown version"),
    })
}

/// Whether Larder knows the version and the type of a payload. This costs much less than decoding it.
pub fn looks_readable(payload: &[u8]) -> bool {
    rdb::has_valid_footer(payload) && Splitter::of_payload(payload, 1).is_ok()
}

/// The payload of the JSON document with this text.
pub fn document_payload(key: KeyRef<'_>, text: &[u8]) -> Result<Vec<u8>> {
    let parsed = larder_store::json::parse_saved(text).map_err(|_| {
        Stop::unsupported(key.name, "its JSON text is malformed or nests too deeply")
    })?;
    payload_of(key, &Document::new(&parsed.text).wrap())
}
