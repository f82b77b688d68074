//! JSON documents that lie in their record: the encoded form, with the raw bit set, and canonical text in the place of the string.
//!
//! Compression treats a document as it treats a string. A document that is not under its care has the plain code and a length
//! of 0, and counts as an ordinary record.

use larder_base::time::Millis;
use larder_json::Node;

use super::encoded::{Encoded, HEAD};
use super::head::{FORM_ENCODED, FORM_MASK, RAW};
use super::{Payload, Readable, Record, RecordRef};
use crate::value::module::json::Document;

/// The form bits of an inline document.
pub(super) const FORM_JSON: u32 = FORM_ENCODED | RAW;

impl Record {
    /// A record with the canonical text of a document inline.
    pub fn json(key: &[u8], text: &[u8], deadline: Option<Millis>) -> Record {
        let mut record = Record::shell(FORM_JSON, key, HEAD + text.len(), deadline);
        record.zeroed_payload().split_at_mut(HEAD).1.copy_from_slice(text);
        record
    }
}

impl<'a> RecordRef<'a> {
    /// Whether it holds a JSON document, of any size.
    #[inline]
    pub fn is_json(self) -> bool {
        self.is_inline_json() || self.get::<Document>().is_some()
    }

    #[inline]
    pub(crate) fn is_inline_json(self) -> bool {
        self.raw.meta() & (FORM_MASK | RAW) == FORM_JSON
    }

    /// The string or document of an ordinary record, if compression may take it over.
    pub(crate) fn compressible_text(self) -> Option<&'a [u8]> {
        if self.is_inline_json() && self.encoded().is_none() && !self.is_cold() {
            return Some(Encoded::of(self.payload_bytes()).bytes);
        }
        self.unedited_text()
    }
}

impl<'a> Readable<'a> {
    /// The JSON document, if the record holds one.
    #[inline]
    pub fn json(self) -> Option<Node<'a>> {
        match self.payload() {
            Payload::Json(text) => Some(Node::of(text)),
            _ => self.get::<Document>().map(Document::root),
        }
    }
}
