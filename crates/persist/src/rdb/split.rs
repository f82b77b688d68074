//! Reads the keys of a snapshot, or one DUMP payload, in bounded memory. A small value comes out as a payload without being
//! decoded, and a large one in parts. It knows no keyspace.
//!
//! Only a single element, the groups of a stream and a module's value are held whole, whatever their size.

use std::io::BufRead;
use std::mem::take;

use larder_base::bytes::Exactly;
use larder_base::{Millis, number};
use larder_store::value::stream::Stream;
use larder_store::{Note, Thresholds, Typed, Value};

use super::dump::{FOOTER_BYTES, append_footer};
use super::frames::{Field, fields_of};
use super::input::{Input, Length};
use super::module::tag;
use super::note::{AUX_NAME, PAYLOAD_TAG};
use super::producers::{self, ProducerUpdate};
use super::source::Source;
use super::templates;
use super::{Error, Reader, Reason, Version, code, decode, module, opcode, stream};
use crate::lzf::{self, Expander};

/// What an element takes in memory besides its bytes, roughly.
const ELEMENT_OVERHEAD: u64 = 16;
/// A member in a vector of its own takes much more than its bytes, so their number is limited too.
const MEMBERS_PER_PART: usize = 4096;
const LENGTH_OF_32_BITS: u8 = 0x80;
const LENGTH_OF_64_BITS: u8 = 0x81;

/// What a snapshot has next.
#[derive(Debug, PartialEq, Eq)]
pub enum Record {
    /// A key. Its value must be read next, with [`Splitter::value`].
    Key,
    /// The end, after a right checksum.
    End,
}

/// What precedes a value. One head serves all keys of a file, so that a key costs no allocation.
#[derive(Debug, Default)]
pub struct KeyHead {
    /// The key's database.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// When it expires; it may have passed.
    pub deadline: Option<Millis>,
    /// The flags and CAS value of a memcached item.
    pub note: Option<Note>,
}

/// A value, or a part of one.
#[derive(Debug)]
pub enum Part<'a> {
    /// A whole string.
    String(&'a [u8]),
    /// A whole value as RESTORE takes it. Its contents have not been checked.
    Payload(&'a [u8]),
    /// A whole stream.
    Stream(Stream),
    /// The next bytes of a large string.
    Bytes(&'a [u8]),
    /// The next elements of a large collection, or entries of a large stream.
    Elements(Value),
    /// The next members of a set that has very many. They have not been checked for duplicates.
    Members(Vec<Vec<u8>>),
    /// The last part of a large stream: its counters and groups, without entries.
    StreamState(Stream),
}

/// What the first byte of a payload tells about its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueClass {
    /// A string.
    String,
    /// A stream.
    Stream,
    /// A hash in which fields may have TTLs.
    HashWithFieldTtl,
    /// Any other value.
    Other,
}

impl ValueClass {
    /// The class of the value in a payload.
    #[must_use]
    pub fn of(payload: &[u8]) -> ValueClass {
        match payload.first().copied() {
            Some(code::STRING) => ValueClass::String,
            Some(code::STREAM | code::STREAM_2 | code::STREAM_3) => ValueClass::Stream,
            Some(code::REDIS_STREAM_4 | code::REDIS_STREAM_5) => ValueClass::Stream,
            Some(code::HASH_DEADLINES_22..=code::REDIS_HASH_LISTPACK_DEADLINES) => {
                ValueClass::HashWithFieldTtl
            }
            _ => ValueClass::Other,
        }
    }
}

/// A snapshot or a payload that is being read.
pub struct Splitter<R: BufRead> {
    reader: Reader<R>,
    part_bytes: usize,
    /// The type of the value that comes next.
    kind: u8,
    producers: Option<ProducerUpdate>,
    stream_db: u64,
    out: Vec<u8>,
}

impl<R: BufRead> Splitter<R> {
    /// Reads the head of a snapshot. Values larger than about `part_bytes` come in parts.
    ///
    /// # Errors
    /// It is no RDB file, or of a version that we do not read.
    pub fn of_snapshot(source: R, part_bytes: usize) -> Result<Splitter<R>, Error> {
        Ok(Splitter::over(Reader::new(source, &Thresholds::default())?, part_bytes, 0))
    }

    /// Reads the first byte of a payload. [`Splitter::value`] and [`Splitter::end_payload`] read the rest.
    ///
    /// # Errors
    /// The source fails, or the type is not one that we have.
    pub fn of_payload(source: R, part_bytes: usize) -> Result<Splitter<R>, Error> {
        let mut input = Input::new(Source::Plain(source));
        let kind = input.byte()?;
        // The version stands at the end. Only release candidates of Redis wrote the one type that both lines have.
        let version = match kind {
            code::HASH_DEADLINES_22 => Version::VALKEY_FIELD_TTL,
            code::REDIS_STREAM_4.. => Version::Redis(Version::REDIS_MAX),
            _ => Version::REDIS_FIELD_TTL,
        };
        let reader = Reader::behind_head(input, version, &Thresholds::default());
        match reader.refused(kind) {
            Some(reason) => Err(Error { offset: 0, reason }),
            None => Ok(Splitter::over(reader, part_bytes, kind)),
        }
    }

    fn over(reader: Reader<R>, part_bytes: usize, kind: u8) -> Splitter<R> {
        Splitter {
            reader,
            part_bytes: part_bytes.max(1),
            kind,
            producers: None,
            stream_db: 0,
            out: Vec::new(),
        }
    }

    /// The class of the value that comes next.
    pub fn class(&self) -> ValueClass {
        ValueClass::of(&[self.kind])
    }

    /// The database that a primary's stream has selected where the snapshot ends.
    pub fn stream_db(&self) -> u64 {
        self.stream_db
    }

    /// Reads up to the next value, and describes its key in `head`. Function libraries are skipped.
    ///
    /// # Errors
    /// The file breaks here, or the key has a type that we lack.
    pub fn next_key(&mut self, head: &mut KeyHead) -> Result<Record, Error> {
        (head.deadline, head.note, self.producers) = (None, None, None);
        loop {
            let first = self.reader.next_opcode()?;
            let input = &mut self.reader.input;
            match first {
                opcode::AUX => self.aux(head)?,
                opcode::SELECT => head.db = input.length()?,
                opcode::RESIZE => (0..2).try_for_each(|_| input.length().map(drop))?,
                opcode::SLOT_INFO => (0..3).try_for_each(|_| input.length().map(drop))?,
                opcode::FUNCTION => drop(input.text()?),
                opcode::MODULE_AUX => drop(module::skip_aux(input)?),
                opcode::SLOT_IMPORT if matches!(self.reader.version, Version::Valkey(_)) => {
                    self.reader.slot_import()?;
                }
                opcode::END => return self.reader.end().map(|_| Record::End),
                opcode::EXPIRE_MS => {
                    head.deadline = Some(Millis(i64::from_le_bytes(input.array()?)));
                }
                opcode::EXPIRE_S => {
                    head.deadline = Millis::from_secs(i32::from_le_bytes(input.array()?).into());
                }
                opcode::FREQUENCY => input.skip(1)?,
                opcode::IDLE => input.length().map(drop)?,
                kind => return self.key(kind, head).map(|()| Record::Key),
            }
        }
    }

    fn aux(&mut self, head: &mut KeyHead) -> Result<(), Error> {
        let input = &mut self.reader.input;
        let (name, text) = (input.text()?.into_bytes(), input.text()?.into_bytes());
        let damaged = |what| input.error(Reason::Invalid(what));
        if name == AUX_NAME {
            let note = text.try_into().map_err(|_| damaged("a damaged note of a memcached item"));
            head.note = Some(Note::from_bytes(note?));
        } else if name == b"repl-stream-db" {
            self.stream_db = number::parse_u64(&text).unwrap_or(0);
        } else if name == producers::AUX_NAME {
            let update = ProducerUpdate::decode(&text);
            self.producers = Some(update.ok_or_else(|| damaged("damaged producers of a stream"))?);
        }
        Ok(())
    }

    fn key(&mut self, kind: u8, head: &mut KeyHead) -> Result<(), Error> {
        let refusal = self.reader.refused(kind).map(|reason| self.reader.input.error(reason));
        if kind >= opcode::REDIS_KEY_NOEVICT
            && let Some(error) = refusal
        {
            return Err(error);
        }
        if let larder_store::Text::Int(value) = self.reader.input.text_into(&mut head.key)? {
            head.key = number::decimal_i64(value).as_bytes().to_vec();
        }
        self.kind = kind;
        refusal.map_or(Ok(()), |error| Err(self.reader.named(head.db, &head.key, error)))
    }

    /// Reads what follows the value in a payload of `len` bytes, and returns the note that stands there.
    ///
    /// # Errors
    /// The payload is too short, or its checksum is wrong.
    pub fn end_payload(mut self, len: u64) -> Result<Option<Note>, Error> {
        let input = &mut self.reader.input;
        let rest = len.checked_sub(input.offset() + FOOTER_BYTES as u64);
        let rest = input.bytes(rest.ok_or_else(|| input.error(Reason::Truncated))?)?;
        input.skip(2)?;
        let found = input.checksum()?;
        let expected = u64::from_le_bytes(input.array()?);
        if expected != found {
            return Err(input.error(Reason::Checksum { expected, found }));
        }
        self.reader.into_source()?;
        let note = rest.strip_prefix(&PAYLOAD_TAG).and_then(|note| note.try_into().ok());
        Ok(note.map(Note::from_bytes))
    }

    /// The source, behind the snapshot.
    ///
    /// # Errors
    /// The source fails.
    pub fn into_source(self) -> Result<R, Error> {
        self.reader.into_source()
    }

    /// Reads the next value, and gives it to `accept` whole or in parts.
    ///
    /// # Errors
    /// The value is damaged, or `accept` fails.
    pub fn value<E: From<Error>>(
        &mut self,
        mut accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.out.clear();
        let fields: &[Field] = match self.kind {
            kind if templates::is_compact(kind) => return self.compact_hash(accept),
            code::STRING => return self.string(accept),
            _ if self.class() == ValueClass::Stream => return self.stream(accept),
            kind => fields_of(kind, self.reader.version),
        };
        self.out.push(self.kind);
        if let code::REDIS_HASH_DEADLINES | code::REDIS_HASH_LISTPACK_DEADLINES = self.kind {
            self.copy(Field::EightBytes)?;
        }
        match self.kind {
            code::MODULE_2 => self.copy_module()?,
            _ if fields.is_empty() => self.copy(Field::Text).map(drop)?,
            _ => return self.plain_collection(fields, accept),
        }
        accept(Part::Payload(self.sealed()))
    }

    /// The copied value with the lowest version that is known to have its type, so that most servers accept it.
    fn sealed(&mut self) -> &[u8] {
        let is_old = self.kind <= code::STREAM_2;
        append_footer(&mut self.out, if is_old { Version::DEFAULT } else { self.reader.version });
        &self.out
    }

    fn plain_collection<E: From<Error>>(
        &mut self,
        fields: &[Field],
        accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let total = self.reader.input.length()?;
        if self.kind == code::SET && total > (self.part_bytes as u64).div_ceil(ELEMENT_OVERHEAD) {
            return self.members(total, accept);
        }
        let copy = |this: &mut Self| {
            fields.iter().try_fold(0_u64, |sum, field| Ok(sum.saturating_add(this.copy(*field)?)))
        };
        self.collection(total, copy, accept)
    }

    /// It comes out as a plain hash, because no other server has its template.
    fn compact_hash<E: From<Error>>(
        &mut self,
        accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Reader { input, scratch, .. } = &mut self.reader;
        let mut compact = scratch.templates.begin(input, self.kind)?;
        self.kind = code::HASH;
        self.out.push(self.kind);
        let names = std::sync::Arc::clone(&compact.names);
        let mut left = names.iter();
        let copy = |this: &mut Self| {
            let (value, before) = (compact.next_value(&mut this.reader.input)?, this.out.len());
            for text in left.next().into_iter().chain([&value]) {
                write_length(&mut this.out, text.len() as u64);
                this.out.extend_from_slice(text);
            }
            Ok((this.out.len() - before) as u64 + 2 * ELEMENT_OVERHEAD)
        };
        self.collection(names.len() as u64, copy, accept)
    }

    /// `copy` appends the next element to `out`, and returns about the memory that it takes once it is decoded.
    fn collection<E: From<Error>>(
        &mut self,
        total: u64,
        mut copy: impl FnMut(&mut Self) -> Result<u64, Error>,
        mut accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.out.push(LENGTH_OF_32_BITS);
        let (count_at, mut left) = (self.out.len(), total);
        while left > 0 {
            self.out.truncate(count_at);
            self.out.extend_from_slice(&[0; 4]);
            let (mut count, mut weight) = (0_u32, 0_u64);
            while left > 0 && weight < self.part_bytes as u64 {
                weight = weight.saturating_add(copy(self)?);
                (count, left) = (count + 1, left - 1);
            }
            if let Some(place) = self.out.get_mut(count_at..count_at + 4) {
                place.copy_from_slice(&count.to_be_bytes());
            }
            if u64::from(count) == total {
                return accept(Part::Payload(self.sealed()));
            }
            let part = &mut Input::new(self.out.exactly(1..));
            let (limits, scratch) = (Thresholds::default(), &mut decode::Scratch::default());
            let elements = decode::value(part, self.kind, self.reader.version, &limits, scratch)?;
            accept(Part::Elements(elements))?;
        }
        Ok(())
    }

    /// Reads a set that cannot fit into one part. Building a hash table for each part would cost more than all the rest.
    fn members<E: From<Error>>(
        &mut self,
        total: u64,
        mut accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut members, mut bytes) = (Vec::new(), 0);
        for left in (0..total).rev() {
            let member = self.reader.input.text()?.into_bytes();
            bytes += member.len();
            members.push(member);
            if left == 0 || bytes >= self.part_bytes || members.len() == MEMBERS_PER_PART {
                bytes = 0;
                accept(Part::Members(take(&mut members)))?;
            }
        }
        Ok(())
    }

    /// Copies a field to `out` as it is written, and returns about the memory that it takes once it is decoded.
    fn copy(&mut self, field: Field) -> Result<u64, Error> {
        let (input, out) = (&mut self.reader.input, &mut self.out);
        let (written, decoded) = match field {
            Field::EightBytes => (8, 8),
            Field::Length => return copy_length(input, out).map(|_| 0),
            Field::WrittenScore => {
                let len = input.byte()?;
                out.push(len);
                // The three highest lengths stand for NaN and the infinities.
                (if len < 253 { len.into() } else { 0 }, 8)
            }
            Field::Text => match input.length_or_form()? {
                Length::Plain(len) => {
                    write_length(out, len);
                    (len, len)
                }
                Length::Integer(bytes) => {
                    out.push(0xc0 | (bytes / 2));
                    (bytes.into(), 8)
                }
                Length::Compressed => {
                    out.push(0xc3);
                    (copy_length(input, out)?, copy_length(input, out)?)
                }
            },
        };
        input.append(out, usize::try_from(written).unwrap_or(usize::MAX))?;
        Ok(decoded.saturating_add(ELEMENT_OVERHEAD))
    }

    fn copy_module(&mut self) -> Result<(), Error> {
        self.copy(Field::Length)?;
        loop {
            let input = &mut self.reader.input;
            match copy_length(input, &mut self.out)? {
                tag::END => return Ok(()),
                tag::SIGNED | tag::UNSIGNED => self.copy(Field::Length).map(drop)?,
                tag::FLOAT => input.append(&mut self.out, 4)?,
                tag::DOUBLE => input.append(&mut self.out, 8)?,
                tag::STRING => self.copy(Field::Text).map(drop)?,
                _ => return Err(input.error(Reason::Invalid("unknown data of a module"))),
            }
        }
    }

    fn string<E: From<Error>>(
        &mut self,
        mut accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (input, out, part_bytes) = (&mut self.reader.input, &mut self.out, self.part_bytes);
        let value: i64 = match input.length_or_form()? {
            Length::Plain(len) => {
                let mut left = usize::try_from(len).unwrap_or(usize::MAX);
                if left <= part_bytes {
                    input.append(out, left)?;
                    return accept(Part::String(out));
                }
                while left > 0 {
                    out.clear();
                    input.append(out, left.min(part_bytes))?;
                    left -= out.len();
                    accept(Part::Bytes(out))?;
                }
                return Ok(());
            }
            Length::Compressed => return self.compressed_string(accept),
            Length::Integer(1) => i8::from_le_bytes(input.array()?).into(),
            Length::Integer(2) => i16::from_le_bytes(input.array()?).into(),
            Length::Integer(_) => i32::from_le_bytes(input.array()?).into(),
        };
        accept(Part::String(number::decimal_i64(value).as_bytes()))
    }

    fn compressed_string<E: From<Error>>(
        &mut self,
        mut accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (input, packed, part_bytes) = (&mut self.reader.input, &mut self.out, self.part_bytes);
        let offset = input.offset();
        let invalid = || Error { offset, reason: Reason::Invalid("invalid compressed text") };
        let mut size = || input.length().map(|len| usize::try_from(len).unwrap_or(usize::MAX));
        let (mut unread, mut missing) = (size()?, size()?);
        if missing.max(unread) <= part_bytes {
            input.append(packed, unread)?;
            return accept(Part::String(&lzf::decompress(packed, missing).ok_or_else(invalid)?));
        }
        let mut expander = Expander::default();
        while unread > 0 {
            let count = unread.min(part_bytes);
            input.append(packed, count)?;
            unread -= count;
            let mut rest = packed.as_slice();
            while let bytes @ [_, ..] =
                expander.expand(&mut rest, part_bytes).ok_or_else(invalid)?
            {
                missing = missing.checked_sub(bytes.len()).ok_or_else(invalid)?;
                accept(Part::Bytes(bytes))?;
            }
            // The start of a run waits for its end.
            packed.drain(..packed.len() - rest.len());
        }
        if missing == 0 && packed.is_empty() { Ok(()) } else { Err(invalid().into()) }
    }

    fn stream<E: From<Error>>(
        &mut self,
        mut accept: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let input = &mut self.reader.input;
        let (mut held, mut bytes, mut passed) = (Stream::new(), 0, None);
        for left in (0..input.length()?).rev() {
            bytes += stream::read_block(input, &mut held)?;
            if bytes >= self.part_bytes || (left == 0 && passed.is_some()) {
                (bytes, passed) = (0, Some(passed.unwrap_or(0) + held.len()));
                accept(Part::Elements(take(&mut held).wrap()))?;
            }
        }
        let mut state = stream::read_state(input, self.kind, held, passed.unwrap_or(0))?;
        if let Some(update) = self.producers.take() {
            update.apply(&mut state);
        }
        accept(if passed.is_some() { Part::StreamState(state) } else { Part::Stream(state) })
    }
}

fn copy_length<R: BufRead>(input: &mut Input<R>, out: &mut Vec<u8>) -> Result<u64, Error> {
    input.length().inspect(|length| write_length(out, *length))
}

fn write_length(out: &mut Vec<u8>, length: u64) {
    match length.to_be_bytes() {
        [0, 0, 0, 0, 0, 0, 0, low @ ..0x40] => out.push(low),
        [0, 0, 0, 0, 0, 0, high @ ..0x40, low] => out.extend_from_slice(&[0x40 | high, low]),
        [0, 0, 0, 0, a, b, c, d] => out.extend_from_slice(&[LENGTH_OF_32_BITS, a, b, c, d]),
        bytes => {
            out.push(LENGTH_OF_64_BITS);
            out.extend_from_slice(&bytes);
        }
    }
}
