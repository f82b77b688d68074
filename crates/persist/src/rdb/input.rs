//! The bytes of an RDB file as they come: counts them, sums them up, and reads the format's lengths and
//! texts. Takes room only for bytes that came. It knows no type and no opcode.

use std::io::{BufRead, ErrorKind};

use larder_base::bytes::Exactly;
use larder_store::Text;

use super::{Error, Reason};
use crate::crc64::Crc64;
use crate::limits::{TEXT_BYTES_MAX, TRUST_BYTES};
use crate::lzf;

/// A source of bytes with its position and checksum.
pub(super) struct Input<R: ?Sized> {
    /// Bytes of the source's buffer that were taken, but not yet handed back nor summed up: to do so once
    /// a buffer instead of once a byte.
    taken: usize,
    /// Position of the source's buffer.
    base: u64,
    crc: Crc64,
    /// Where compressed texts are gathered.
    packed: Vec<u8>,
    /// Gets a copy of the bytes that are handed back.
    captured: Option<Vec<u8>>,
    source: R,
}

/// An input of any source. The decoders of values take this, so that they are compiled once.
pub(super) type AnyInput<'s> = Input<dyn BufRead + 's>;

/// A length, or how a text follows instead of a length.
pub(super) enum Length {
    /// A length.
    Plain(u64),
    /// An integer of 1, 2 or 4 bytes.
    Integer(u8),
    /// A compressed text.
    Compressed,
}

/// A text as it is written.
pub(super) enum Raw {
    Integer(i64),
    Bytes(Vec<u8>),
}

impl Raw {
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            Raw::Integer(value) => larder_base::number::decimal_i64(value).as_bytes().to_vec(),
            Raw::Bytes(bytes) => bytes,
        }
    }
}

impl<R: BufRead> Input<R> {
    pub fn new(source: R) -> Input<R> {
        Input::at(source, 0)
    }

    /// For a source that begins at this offset of its file.
    pub fn at(source: R, base: u64) -> Input<R> {
        Input { source, taken: 0, base, crc: Crc64::new(), packed: Vec::new(), captured: None }
    }

    /// The source, right behind what was taken.
    pub fn into_source(mut self) -> Result<R, Error> {
        self.settle()?;
        Ok(self.source)
    }
}

impl<R: BufRead + ?Sized> Input<R> {
    pub fn source(&self) -> &R {
        &self.source
    }

    /// The source, right behind what was taken.
    pub fn settled_source(&mut self) -> Result<&mut R, Error> {
        self.settle()?;
        Ok(&mut self.source)
    }

    /// The position of the next byte.
    pub fn offset(&self) -> u64 {
        self.base + self.taken as u64
    }

    pub fn error(&self, reason: Reason) -> Error {
        Error { offset: self.offset(), reason }
    }

    /// The checksum of everything taken so far.
    pub fn checksum(&mut self) -> Result<u64, Error> {
        self.settle()?;
        Ok(self.crc.value())
    }

    /// Keeps a copy of all bytes that are taken from now on.
    pub fn begin_capture(&mut self) -> Result<(), Error> {
        self.settle()?;
        self.captured = Some(Vec::new());
        Ok(())
    }

    /// Returns that copy.
    pub fn end_capture(&mut self) -> Result<Vec<u8>, Error> {
        self.settle()?;
        Ok(self.captured.take().unwrap_or_default())
    }

    /// The next bytes, without taking them. It waits for some, and returns none only at the end.
    pub fn peek(&mut self) -> Result<&[u8], Error> {
        let offset = self.offset();
        let fail = |reason| Error { offset, reason };
        if self.buffered().is_empty() {
            self.settle()?;
            if retry(|| self.source.fill_buf().map(<[u8]>::len)).map_err(fail)? == 0 {
                return Ok(&[]);
            }
        }
        let held = self.source.fill_buf().map_err(|error| fail(Reason::Io(error)))?;
        Ok(held.exactly(self.taken..))
    }

    /// Sums up what was taken and hands it back.
    fn settle(&mut self) -> Result<(), Error> {
        if self.taken > 0 {
            // No source is asked here: its buffer still holds at least what was taken.
            let held = self.source.fill_buf();
            let held = held.map_err(|error| Error { offset: self.base, reason: error.into() })?;
            let taken = held.exactly(..self.taken);
            self.crc.update(taken);
            if let Some(captured) = &mut self.captured {
                captured.extend_from_slice(taken);
            }
            self.source.consume(self.taken);
            self.base += self.taken as u64;
            self.taken = 0;
        }
        Ok(())
    }

    /// Takes 1 to `max` bytes by `take`; an error at the end.
    #[inline(never)]
    fn piece<T>(&mut self, max: usize, take: impl FnOnce(&[u8]) -> T) -> Result<T, Error> {
        if let Ok(held) = self.source.fill_buf()
            && let Some(fresh) = held.get(self.taken..).filter(|fresh| !fresh.is_empty())
        {
            let piece = fresh.get(..max).unwrap_or(fresh);
            self.taken += piece.len();
            return Ok(take(piece));
        }
        let offset = self.offset();
        let fail = |reason| Error { offset, reason };
        let held = retry(|| self.source.fill_buf().map(<[u8]>::len)).map_err(fail)?;
        if held <= self.taken {
            self.settle()?;
            if retry(|| self.source.fill_buf().map(<[u8]>::len)).map_err(fail)? == 0 {
                return Err(fail(Reason::Truncated));
            }
        }
        let held = self.source.fill_buf().map_err(|error| fail(Reason::Io(error)))?;
        let fresh = held.exactly(self.taken..);
        let Some(piece) = fresh.get(..max.min(fresh.len())).filter(|piece| !piece.is_empty())
        else {
            return Err(fail(Reason::Truncated));
        };
        self.taken += piece.len();
        Ok(take(piece))
    }

    /// The bytes that have arrived and are not taken yet. It never waits for more.
    #[inline]
    pub fn buffered(&mut self) -> &[u8] {
        // While bytes of its buffer are taken, the source hands that buffer out without reading.
        let held = if self.taken > 0 { self.source.fill_buf().ok() } else { None };
        held.and_then(|held| held.get(self.taken..)).unwrap_or_default()
    }

    /// Takes so many of the bytes that [`Input::buffered`] has shown.
    #[inline]
    pub fn advance(&mut self, len: usize) {
        self.taken += len;
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, Error> {
        if let Some(&byte) = self.buffered().first() {
            self.advance(1);
            return Ok(byte);
        }
        self.piece(1, |piece| piece.first().copied().unwrap_or_default())
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let offset = self.offset();
        let mut array = [0; N];
        let mut rest = array.as_mut_slice();
        while !rest.is_empty() {
            let got = self.piece(rest.len(), |piece| {
                if let Some(room) = rest.get_mut(..piece.len()) {
                    room.copy_from_slice(piece);
                }
                piece.len()
            });
            let got = got.map_err(|error| moved(error, offset))?;
            rest = rest.exactly_mut(got..);
        }
        Ok(array)
    }

    /// `len` bytes.
    pub fn bytes(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        self.bytes_into(Vec::new(), len)
    }

    /// `len` bytes, in the room of `bytes`.
    fn bytes_into(&mut self, mut bytes: Vec<u8>, len: u64) -> Result<Vec<u8>, Error> {
        let offset = self.offset();
        let len = usize::try_from(len).ok().filter(|_| len <= TEXT_BYTES_MAX);
        let len = len.ok_or(Error { offset, reason: Reason::Invalid("text longer than 2 GiB") })?;
        bytes.clear();
        bytes.reserve_exact(len.min(TRUST_BYTES));
        self.append(&mut bytes, len)?;
        Ok(bytes)
    }

    /// Appends `left` bytes to `bytes`.
    #[inline]
    pub fn append(&mut self, bytes: &mut Vec<u8>, mut left: usize) -> Result<(), Error> {
        let offset = self.offset();
        while left > 0 {
            let taken = self.piece(left, |piece| {
                bytes.extend_from_slice(piece);
                piece.len()
            });
            left -= taken.map_err(|error| moved(error, offset))?;
        }
        Ok(())
    }

    /// Skips `len` bytes.
    pub fn skip(&mut self, mut len: u64) -> Result<(), Error> {
        let offset = self.offset();
        while len > 0 {
            let max = usize::try_from(len).unwrap_or(usize::MAX);
            let got = self.piece(max, <[u8]>::len).map_err(|error| moved(error, offset))?;
            len -= got as u64;
        }
        Ok(())
    }

    #[inline(always)]
    pub fn length_or_form(&mut self) -> Result<Length, Error> {
        let offset = self.offset();
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Plain(u64::from(first & 0x3f)),
            1 => Length::Plain(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            2 => match first {
                0x80 => Length::Plain(u64::from(u32::from_be_bytes(self.array()?))),
                0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
                _ => {
                    return Err(Error {
                        offset,
                        reason: Reason::Invalid("unknown form of a length"),
                    });
                }
            },
            _ => match first & 0x3f {
                0 => Length::Integer(1),
                1 => Length::Integer(2),
                2 => Length::Integer(4),
                3 => Length::Compressed,
                _ => {
                    return Err(Error {
                        offset,
                        reason: Reason::Invalid("unknown form of a text"),
                    });
                }
            },
        })
    }

    pub fn length(&mut self) -> Result<u64, Error> {
        let offset = self.offset();
        match self.length_or_form()? {
            Length::Plain(length) => Ok(length),
            Length::Integer(_) | Length::Compressed => {
                Err(Error { offset, reason: Reason::Invalid("a text where a length belongs") })
            }
        }
    }

    /// A text in any of its forms. Its bytes lie in `room`, which keeps its allocation for the next text.
    pub fn text_into<'r>(&mut self, room: &'r mut Vec<u8>) -> Result<Text<'r>, Error> {
        // The room of one huge text is not kept for the rest of the file.
        let kept = Some(std::mem::take(room)).filter(|room| room.capacity() <= TRUST_BYTES);
        Ok(match self.text_in(kept.unwrap_or_default())? {
            Raw::Integer(value) => Text::Int(value),
            Raw::Bytes(bytes) => {
                *room = bytes;
                Text::Bytes(room)
            }
        })
    }

    /// A text in any of its forms.
    #[inline]
    pub fn text(&mut self) -> Result<Raw, Error> {
        let buffered = self.buffered();
        if let Some((Text::Bytes(text), rest)) = simple_text(buffered) {
            let (text, len) = (text.to_vec(), buffered.len() - rest.len());
            self.advance(len);
            return Ok(Raw::Bytes(text));
        }
        self.text_in(Vec::new())
    }

    fn text_in(&mut self, mut room: Vec<u8>) -> Result<Raw, Error> {
        let offset = self.offset();
        let fail = |reason| Error { offset, reason: Reason::Invalid(reason) };
        Ok(match self.length_or_form()? {
            Length::Plain(length) => Raw::Bytes(self.bytes_into(room, length)?),
            Length::Integer(1) => Raw::Integer(i8::from_le_bytes(self.array()?).into()),
            Length::Integer(2) => Raw::Integer(i16::from_le_bytes(self.array()?).into()),
            Length::Integer(_) => Raw::Integer(i32::from_le_bytes(self.array()?).into()),
            Length::Compressed => {
                let packed_len = self.length()?;
                let len = self.length()?;
                let packed = std::mem::take(&mut self.packed);
                let packed = self.bytes_into(packed, packed_len)?;
                let len = usize::try_from(len).ok().filter(|_| len <= TEXT_BYTES_MAX);
                let len = len.ok_or_else(|| fail("text longer than 2 GiB"))?;
                let restored = lzf::decompress_into(&packed, len, &mut room);
                if packed.capacity() <= TRUST_BYTES {
                    self.packed = packed;
                }
                restored.ok_or_else(|| fail("invalid compressed text"))?;
                Raw::Bytes(room)
            }
        })
    }
}

/// The text at the front of `bytes` and the bytes behind it, if it is all there, not compressed, and shorter than 16 KiB.
#[inline(always)]
pub(super) fn simple_text(bytes: &[u8]) -> Option<(Text<'_>, &[u8])> {
    let (len, rest) = match bytes {
        [len @ 0..0x40, rest @ ..] => (usize::from(*len), rest),
        [high @ 0x40..0x80, low, rest @ ..] => {
            (usize::from(high & 0x3f) << 8 | usize::from(*low), rest)
        }
        [0xc0, a, rest @ ..] => return Some((Text::Int(a.cast_signed().into()), rest)),
        [0xc1, a, b, rest @ ..] => {
            return Some((Text::Int(i16::from_le_bytes([*a, *b]).into()), rest));
        }
        [0xc2, a, b, c, d, rest @ ..] => {
            return Some((Text::Int(i32::from_le_bytes([*a, *b, *c, *d]).into()), rest));
        }
        _ => return None,
    };
    rest.split_at_checked(len).map(|(text, rest)| (Text::Bytes(text), rest))
}

/// What failed is the whole thing that begins at `offset`, if bytes are missing.
fn moved(error: Error, offset: u64) -> Error {
    match error.reason {
        Reason::Truncated => Error { offset, reason: Reason::Truncated },
        _ => error,
    }
}

/// Repeats what a signal interrupted.
fn retry<T>(mut read: impl FnMut() -> std::io::Result<T>) -> Result<T, Reason> {
    loop {
        match read() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            done => return Ok(done?),
        }
    }
}
