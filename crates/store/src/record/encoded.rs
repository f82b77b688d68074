//! Strings in the encoded form, which are under the care of `crate::compression`. The payload is:
//!
//! ```text
//! 0  code: 0 if the string follows as it is, else that of `larder_compression`; 255 marks a stub (`super::stub`)
//! 1  heat: a count of recent reads
//! 2  the string's length, u16
//! 4  the string, or its compressed bytes
//! ```

use larder_compression::{Code, Method};

use super::head::{FORM_ENCODED, FORM_MASK, FORM_TEXT, HAS_NOTE, RAW};
use super::{Record, RecordMut, RecordRef};

pub(super) const HEAD: usize = 4;
/// The code of a string that is not compressed, because it is read often.
pub(crate) const PLAIN: Code = 0;
/// The code of a stub. No codec has it.
pub(super) const COLD: Code = Code::MAX;

/// The payload of an encoded record.
#[derive(Clone, Copy)]
pub(crate) struct Encoded<'a> {
    pub code: Code,
    pub heat: u8,
    /// Of the string.
    pub len: usize,
    pub(super) bytes: &'a [u8],
}

impl<'a> Encoded<'a> {
    #[inline]
    pub(super) fn of(payload: &'a [u8]) -> Encoded<'a> {
        let [code, heat, low, high, bytes @ ..] = payload else {
            unreachable!("an encoded payload has a head");
        };
        Encoded { code: *code, heat: *heat, len: u16::from_le_bytes([*low, *high]).into(), bytes }
    }

    /// A record with this payload was made from another.
    pub(super) fn retain(self) {
        if self.code != PLAIN {
            larder_compression::retain(self.code, self.len, self.bytes.len());
        }
    }

    /// Its record ends.
    pub(super) fn release(self) {
        if self.code != PLAIN {
            larder_compression::release(self.code, self.len, self.bytes.len());
        }
    }
}

impl<'a> RecordRef<'a> {
    #[inline]
    pub(crate) fn encoded(self) -> Option<Encoded<'a>> {
        if self.raw.meta() & FORM_MASK == FORM_ENCODED { self.encoded_string() } else { None }
    }

    /// Stubs and plain documents share the form. This is apart, so that the test of every GET stays small enough to inline.
    #[inline(never)]
    fn encoded_string(self) -> Option<Encoded<'a>> {
        let encoded = Encoded::of(self.payload_bytes());
        let is_ordinary = self.is_inline_json() && encoded.code == PLAIN && encoded.len == 0;
        (!is_ordinary && encoded.code != COLD).then_some(encoded)
    }

    /// Whether its value is compressed.
    #[inline]
    pub fn is_compressed(self) -> bool {
        self.encoded().is_some_and(|encoded| encoded.code != PLAIN)
    }

    /// The string of an ordinary record that has it inline, unless it was edited in place.
    #[inline]
    pub(crate) fn unedited_text(self) -> Option<&'a [u8]> {
        (self.raw.meta() & (FORM_MASK | RAW) == FORM_TEXT).then(|| self.payload_bytes())
    }

    /// An ordinary record with the string of this compressed one.
    #[cold]
    pub(super) fn decompressed(self) -> Record {
        let encoded = Encoded::of(self.payload_bytes());
        let (form, head) =
            if self.is_inline_json() { (FORM_ENCODED, HEAD) } else { (FORM_TEXT, 0) };
        let mut copy = self.like(form, head + encoded.len);
        let (_, text) = copy.zeroed_payload().split_at_mut(head);
        let is_whole = larder_compression::decompress(encoded.code, encoded.bytes, text);
        assert!(is_whole, "a compressed value is damaged in memory");
        copy
    }

    /// A copy of this record, whose string is `text`, with that compressed. `None` if that does not pay.
    pub(crate) fn compressed(self, text: &[u8], method: Method, heat: u8) -> Option<Record> {
        let len = u16::try_from(text.len()).ok()?;
        larder_compression::compress(method, text, |code, bytes| {
            self.encode(code, heat, len, bytes)
        })
    }

    /// The same, not compressed but with a count of its reads. `None` if the string is too long for that.
    pub(crate) fn kept_plain(self, text: &[u8], heat: u8) -> Option<Record> {
        Some(self.encode(PLAIN, heat, u16::try_from(text.len()).ok()?, text))
    }

    /// The same as an ordinary record.
    pub(crate) fn ordinary(self, text: &[u8]) -> Record {
        if self.is_inline_json() {
            return self.encode(PLAIN, 0, 0, text);
        }
        let copy = self.like(FORM_TEXT, text.len());
        copy.raw.write_payload(text);
        copy
    }

    fn encode(self, code: Code, heat: u8, len: u16, bytes: &[u8]) -> Record {
        let mut copy = self.like(FORM_ENCODED, HEAD + bytes.len());
        let (head, rest) = copy.zeroed_payload().split_at_mut(HEAD);
        let [low, high] = len.to_le_bytes();
        head.copy_from_slice(&[code, heat, low, high]);
        rest.copy_from_slice(bytes);
        copy
    }

    /// A record with the same key, deadline, note and bits, whose payload is yet to be written.
    fn like(self, form: u32, payload_len: usize) -> Record {
        let form =
            form | self.raw.meta() & (HAS_NOTE | if self.is_inline_json() { RAW } else { 0 });
        let mut copy = Record::shell(form, self.key(), payload_len, self.deadline());
        if let Some(note) = self.note() {
            copy.as_mut().overwrite_note(note);
        }
        copy.as_mut().set_eviction_bits(self.eviction_bits());
        copy.as_mut().set_lanes(self.lanes());
        copy
    }
}

impl RecordMut<'_> {
    /// Sets the heat of an encoded record.
    #[inline]
    pub(crate) fn set_heat(&mut self, heat: u8) {
        if let Some(code) = self.as_ref().encoded().map(|encoded| encoded.code) {
            self.raw.write_payload(&[code, heat]);
        }
    }
}
