//! The step from a stored record to its value.
//!
//! Tables and walks lend a [`RecordRef`], which shows the record's head: key, type, deadline, note and size. Its value may be
//! compressed or on disk, so only a [`Readable`] shows the value, and only this file creates one.

use std::ops::Deref;

use super::encoded::Encoded;
use super::head::{FORM_ENCODED, FORM_INT, FORM_MASK, FORM_TEXT};
use super::{Payload, Record, RecordRef};
use crate::cold::Unreadable;
use crate::value::{Text, Typed, ValueRef};

/// A record whose value can be read. It dereferences to the record's head.
#[derive(Clone, Copy)]
pub struct Readable<'a>(RecordRef<'a>);

impl<'a> RecordRef<'a> {
    /// The value, unless it is stored in an encoded form or is cold.
    #[inline]
    pub(crate) fn uncompressed(self) -> Option<Readable<'a>> {
        (self.raw.meta() & FORM_MASK != FORM_ENCODED).then_some(Readable(self))
    }

    /// Makes a value that is in memory readable. A compressed value is decompressed into `copy`.
    #[inline]
    pub(crate) fn readable(self, copy: &'a mut Option<Record>) -> Readable<'a> {
        if self.raw.meta() & FORM_MASK == FORM_ENCODED {
            assert!(!self.is_cold(), "a stub is taken for a value");
            if self.is_compressed() {
                return Readable(copy.insert(self.decompressed()).as_ref());
            }
        }
        Readable(self)
    }

    /// Makes the value readable for the duration of `see`. It waits for the disk if the value is cold.
    ///
    /// # Errors
    /// If a cold value is not available.
    pub fn with_plain<R>(self, see: impl FnOnce(Readable<'_>) -> R) -> Result<R, Unreadable> {
        let loaded = self.is_cold().then(|| self.loaded()).transpose()?;
        Ok(loaded.as_ref().map_or(self, Record::as_ref).with_resident(see))
    }

    /// The same for a value that is known to be in memory.
    #[inline]
    pub(crate) fn with_resident<R>(self, see: impl FnOnce(Readable<'_>) -> R) -> R {
        see(self.readable(&mut None))
    }

    /// Makes the value readable for a caller that accepts no string. That needs no copy, because only strings and inline documents are compressed.
    #[inline]
    pub(crate) fn readable_collection(self) -> Option<ValueRef<'a>> {
        self.value().filter(|value| !matches!(value, ValueRef::Text(_)))
    }
}

impl Record {
    /// Makes a record readable that was loaded from disk, and keeps it in `copy`.
    pub(crate) fn into_readable(self, copy: &mut Option<Record>) -> Readable<'_> {
        let plain = if self.as_ref().is_compressed() { self.as_ref().decompressed() } else { self };
        Readable(copy.insert(plain).as_ref())
    }
}

impl<'a> Readable<'a> {
    /// The value in the form in which the record holds it.
    #[inline]
    pub fn payload(self) -> Payload<'a> {
        if let Some(value) = self.value() {
            return Payload::Boxed(value);
        }
        let bytes = self.0.payload_bytes();
        match (self.0.raw.meta() & FORM_MASK, bytes.first_chunk()) {
            (FORM_TEXT, _) => Payload::Text(bytes),
            (FORM_INT, Some(number)) => Payload::Int(i64::from_ne_bytes(*number)),
            _ if self.0.is_inline_json() => Payload::Json(Encoded::of(bytes).bytes),
            // An encoded string that is kept plain because it is read often.
            _ => Payload::Text(Encoded::of(bytes).bytes),
        }
    }

    /// The boxed value, if the record has one.
    #[inline]
    pub fn value(self) -> Option<ValueRef<'a>> {
        self.0.value()
    }

    /// The collection, if the record holds this type.
    #[inline]
    pub fn get<T: Typed>(self) -> Option<&'a T> {
        T::of(self.value()?)
    }

    /// The string value; `None` for collections.
    #[inline]
    pub fn text_value(self) -> Option<Text<'a>> {
        match self.payload() {
            Payload::Text(text) => Some(Text::Bytes(text)),
            Payload::Int(value) => Some(Text::Int(value)),
            Payload::Boxed(ValueRef::Text(text)) => Some(Text::Bytes(text)),
            Payload::Json(_) | Payload::Boxed(_) => None,
        }
    }

    /// The inline text, such as the value of a hash field; empty for other payloads.
    #[inline]
    pub fn inline_text(self) -> &'a [u8] {
        match self.payload() {
            Payload::Text(text) | Payload::Json(text) => text,
            Payload::Int(_) | Payload::Boxed(_) => b"",
        }
    }
}

impl<'a> Deref for Readable<'a> {
    type Target = RecordRef<'a>;

    #[inline]
    fn deref(&self) -> &RecordRef<'a> {
        &self.0
    }
}
