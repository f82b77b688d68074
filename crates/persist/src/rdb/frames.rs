//! Cuts an RDB file into runs of whole keys without decoding them, so that other threads can do that. The format has no
//! boundaries, so one thread must follow the lengths of all values. It also checks the file's checksum.
//!
//! Streams, compact hashes, very large values and everything that is not a key are decoded here. So is anything that looks damaged, which
//! gives the same error as a plain [`Reader`].

use std::io::{self, BufRead, Read};

use larder_store::Thresholds;

use super::input::{Input, Length, simple_text};
use super::module::tag;
use super::note::AUX_NAME;
use super::source::Source;
use super::{Error, Item, Reader, Reason, Version, code, opcode};

/// A larger key is not framed, because its written form would be in memory beside its value.
const KEY_BYTES_MAX: u64 = 8 << 20;

/// What a file has next.
#[derive(Debug)]
pub enum Frame {
    /// Keys in their written form.
    Keys(Keys),
    /// Something that is decoded already.
    Item(Item),
}

/// Consecutive keys of one database in their written form.
#[derive(Debug)]
pub struct Keys {
    bytes: Vec<u8>,
    offset: u64,
    db: u64,
    version: Version,
    limits: Thresholds,
}

/// A file that is being cut.
pub struct Frames<R: BufRead> {
    reader: Reader<R>,
    /// The bytes that were passed before it turned out that their item cannot be framed.
    unframed: Option<Vec<u8>>,
}

/// One field of an element of a collection.
#[derive(Clone, Copy)]
pub(super) enum Field {
    Text,
    Length,
    EightBytes,
    WrittenScore,
}

/// Why an item was not framed.
enum Unframed {
    /// It must be decoded.
    Decode,
    Failed(Error),
}

impl From<Error> for Unframed {
    fn from(error: Error) -> Unframed {
        match error.reason {
            Reason::Io(_) => Unframed::Failed(error),
            _ => Unframed::Decode,
        }
    }
}

/// The fields of each element of a type whose value is a number of elements. None for any other type.
pub(super) fn fields_of(kind: u8, version: Version) -> &'static [Field] {
    use Field::{EightBytes, Length, Text, WrittenScore};
    match kind {
        code::LIST | code::SET | code::LIST_QUICKLIST => &[Text],
        code::HASH => &[Text, Text],
        code::ZSET => &[Text, WrittenScore],
        code::ZSET_2 => &[Text, EightBytes],
        code::LIST_QUICKLIST_2 => &[Length, Text],
        code::HASH_DEADLINES_22 if matches!(version, Version::Valkey(_)) => {
            &[Text, Text, EightBytes]
        }
        code::HASH_DEADLINES_22 | code::REDIS_HASH_DEADLINES => &[Length, Text, Text],
        _ => &[],
    }
}

impl Keys {
    /// The length of their written form.
    pub fn written_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Decodes them. Each item is an [`Item::Entry`] or an [`Item::EmptyKey`], and nothing may be read after an error.
    pub fn decode(&self) -> impl Iterator<Item = Result<Item, Error>> {
        let input = Input::at(Source::Plain(self.bytes.as_slice()), self.offset);
        let mut reader = Reader::behind_head(input, self.version, &self.limits);
        reader.db = self.db;
        let end = self.offset + self.bytes.len() as u64;
        std::iter::from_fn(move || {
            (reader.offset() < end).then(|| reader.next_item().transpose())?
        })
    }
}

impl<R: BufRead> Frames<R> {
    /// Goes on where a reader stands.
    pub fn new(reader: Reader<R>) -> Frames<R> {
        Frames { reader, unframed: None }
    }

    /// How many bytes of the file were read.
    pub fn offset(&self) -> u64 {
        self.reader.offset()
    }

    /// The next frame, or `None` after [`Item::End`]. A run ends with the key that makes it `run_bytes` long. With 0, every
    /// key is decoded here.
    ///
    /// # Errors
    /// If the file breaks here. Keys of earlier frames may be damaged too.
    pub fn next_frame(&mut self, run_bytes: usize) -> Result<Option<Frame>, Error> {
        if self.unframed.is_none() && run_bytes > 0 && !self.reader.done {
            let keys = self.frame_keys(run_bytes)?;
            if !keys.bytes.is_empty() {
                return Ok(Some(Frame::Keys(keys)));
            }
        }
        let item = match self.unframed.take() {
            Some(passed) => self.decode_unframed(&passed)?,
            None => self.reader.next_item()?,
        };
        Ok(item.map(Frame::Item))
    }

    fn frame_keys(&mut self, run_bytes: usize) -> Result<Keys, Error> {
        let offset = self.reader.input.offset();
        let mut end = offset;
        self.reader.input.begin_capture()?;
        while end - offset < run_bytes as u64 && self.may_be_key()? {
            match self.skip_key(end + KEY_BYTES_MAX) {
                Ok(()) => end = self.reader.input.offset(),
                Err(Unframed::Decode) => break,
                Err(Unframed::Failed(error)) => return Err(error),
            }
        }
        let mut bytes = self.reader.input.end_capture()?;
        let framed = usize::try_from(end - offset).unwrap_or(usize::MAX);
        self.unframed = (framed < bytes.len()).then(|| bytes.split_off(framed));
        let Reader { db, version, limits, .. } = self.reader;
        Ok(Keys { bytes, offset, db, version, limits })
    }

    fn may_be_key(&mut self) -> Result<bool, Error> {
        use opcode::{AUX, EXPIRE_MS, EXPIRE_S, FREQUENCY, IDLE};
        let first = self.reader.input.peek()?.first();
        Ok(matches!(
            first,
            Some(
                &(..=code::REDIS_HASH_LISTPACK_DEADLINES
                    | AUX
                    | EXPIRE_MS
                    | EXPIRE_S
                    | FREQUENCY
                    | IDLE)
            )
        ))
    }

    /// Passes a key with all that precedes it, unless it reaches beyond the offset `limit`.
    fn skip_key(&mut self, limit: u64) -> Result<(), Unframed> {
        let (input, version) = (&mut self.reader.input, self.reader.version);
        let mut kind = input.byte()?;
        if kind == opcode::AUX {
            let is_note = input.length()? == AUX_NAME.len() as u64
                && input.bytes(AUX_NAME.len() as u64)? == AUX_NAME;
            if !is_note {
                return Err(Unframed::Decode);
            }
            skip(input, Field::Text, limit)?;
            kind = input.byte()?;
        }
        while input.offset() < limit {
            match kind {
                opcode::EXPIRE_MS => input.skip(8)?,
                opcode::EXPIRE_S => input.skip(4)?,
                opcode::FREQUENCY => input.skip(1)?,
                opcode::IDLE => input.length().map(drop)?,
                _ => break,
            }
            kind = input.byte()?;
        }
        let is_stream = matches!(kind, code::STREAM | code::STREAM_2 | code::STREAM_3);
        if is_stream || kind >= code::REDIS_STREAM_4 || self.reader.refused(kind).is_some() {
            return Err(Unframed::Decode);
        }
        let input = &mut self.reader.input;
        skip(input, Field::Text, limit)?;
        if let code::REDIS_HASH_DEADLINES | code::REDIS_HASH_LISTPACK_DEADLINES = kind {
            input.skip(8)?;
        }
        match fields_of(kind, version) {
            _ if kind == code::MODULE_2 => skip_module(input, limit),
            [] => skip(input, Field::Text, limit),
            fields => (0..input.length()?)
                .try_for_each(|_| fields.iter().try_for_each(|field| skip(input, *field, limit))),
        }
    }

    /// Decodes the item that begins with these bytes, and goes on in the file.
    fn decode_unframed(&mut self, passed: &[u8]) -> Result<Option<Item>, Error> {
        let Reader { input, version, limits, db, scratch, .. } = &mut self.reader;
        let offset = input.offset() - passed.len() as u64;
        let source = Source::Plain(passed.chain(Rest(input)));
        let mut reader = Reader::behind_head(Input::at(source, offset), *version, limits);
        reader.db = *db;
        std::mem::swap(&mut reader.scratch, scratch);
        let (item, end) = (reader.next_item()?, reader.offset());
        std::mem::swap(&mut reader.scratch, scratch);
        reader.into_source()?;
        match end == input.offset() {
            true => Ok(item),
            false => Err(Error { offset, reason: Reason::Invalid("a key of uncertain length") }),
        }
    }
}

#[inline]
fn skip<R: BufRead>(input: &mut Input<R>, field: Field, limit: u64) -> Result<(), Unframed> {
    let len = match field {
        Field::EightBytes => 8,
        Field::Length => input.length().map(|_| 0)?,
        // The three highest lengths stand for NaN and the infinities.
        Field::WrittenScore => Some(input.byte()?).filter(|len| *len < 253).unwrap_or(0).into(),
        Field::Text => {
            let buffered = input.buffered();
            if let Some(len) = simple_text(buffered).map(|(_, rest)| buffered.len() - rest.len()) {
                input.advance(len);
                0
            } else {
                match input.length_or_form()? {
                    Length::Plain(len) => len,
                    Length::Integer(bytes) => bytes.into(),
                    Length::Compressed => (input.length()?, input.length()?).0,
                }
            }
        }
    };
    match input.offset().saturating_add(len) <= limit {
        true => Ok(input.skip(len)?),
        false => Err(Unframed::Decode),
    }
}

fn skip_module<R: BufRead>(input: &mut Input<R>, limit: u64) -> Result<(), Unframed> {
    input.length()?;
    while input.offset() < limit {
        match input.length()? {
            tag::END => return Ok(()),
            tag::SIGNED | tag::UNSIGNED => input.length().map(drop)?,
            tag::FLOAT => input.skip(4)?,
            tag::DOUBLE => input.skip(8)?,
            tag::STRING => skip(input, Field::Text, limit)?,
            _ => break,
        }
    }
    Err(Unframed::Decode)
}

/// The rest of a file as a source for a second reader. The file's own input goes on counting and summing it.
struct Rest<'i, R>(&'i mut Input<R>);

impl<R: BufRead> BufRead for Rest<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.0.peek().map_err(|error| match error.reason {
            Reason::Io(error) => error,
            other => io::Error::other(other.to_string()),
        })
    }

    fn consume(&mut self, count: usize) {
        self.0.advance(count);
    }
}

impl<R: BufRead> Read for Rest<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}
