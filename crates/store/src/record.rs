//! One record: a key and what belongs to it, in a single heap allocation behind one word.
//!
//! The keyspace, big hashes, big sets and big sorted sets are all tables of records: a key with its value,
//! a field with its value, a bare member, a member with its score. A record knows nothing of tables,
//! slots, clocks or policies; it only stores and returns bytes. `head` describes the layout.
#![allow(unsafe_code)]

pub(crate) mod encoded;
mod head;
mod json;
mod readable;
pub(crate) mod stub;
mod word;

use std::marker::PhantomData;
use std::ptr::{self, NonNull};

use larder_base::time::Millis;

use crate::note::Note;
use crate::value::{Kind, Text, Value, ValueMut, ValueRef};
use head::{
    EVICTION_SHIFT, FORM_BOXED, FORM_ENCODED, FORM_INT, FORM_MASK, FORM_TEXT, HAS_DEADLINE,
    HAS_NOTE, LANES, LANES_SHIFT, LENGTHS_OFFSET, Parts, RAW, VALUE_OFFSET, WIDE, kind,
};
pub use readable::Readable;

/// What a record carries besides its key.
#[derive(Debug)]
pub enum Payload<'a> {
    /// Text stored inline.
    Text(&'a [u8]),
    /// An integer in canonical decimal form, stored as 8 bytes.
    Int(i64),
    /// The canonical text of a JSON document stored inline.
    Json(&'a [u8]),
    /// A value with a life of its own (collection, big text).
    Boxed(ValueRef<'a>),
}

/// An owned record; one word.
pub struct Record {
    raw: Raw,
}

/// The head of a stored record; one word. Reading its value takes a [`Readable`].
#[derive(Clone, Copy)]
pub struct RecordRef<'a> {
    raw: Raw,
    owner: PhantomData<&'a Record>,
}

/// A record that somebody else owns, to change in place.
pub struct RecordMut<'a> {
    raw: Raw,
    owner: PhantomData<&'a mut Record>,
}

/// The address of a record, which may have been freed. Other modules can reach the record only through the unsafe methods.
/// The private methods are called only by the three wrappers above, whose records are alive, and return no references.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Raw {
    at: NonNull<u8>,
}

// SAFETY: a record owns its allocation alone, and everything in it is `Send`.
unsafe impl Send for Record {}
// SAFETY: shared references only read.
unsafe impl Sync for Record {}
// SAFETY: as shared and exclusive references to a record.
unsafe impl Send for RecordRef<'_> {}
// SAFETY: an address; reading through it has a contract of its own.
unsafe impl Send for Raw {}
// SAFETY: as above.
unsafe impl Sync for Raw {}

impl Raw {
    #[inline]
    fn meta(self) -> u32 {
        // SAFETY: every live record starts with its meta word.
        unsafe { ptr::read_unaligned(self.at.as_ptr().cast::<u32>()) }
    }

    #[inline]
    fn set_meta(self, meta: u32) {
        // SAFETY: as `meta`; callers own the record or borrow it exclusively.
        unsafe { ptr::write_unaligned(self.at.as_ptr().cast::<u32>(), meta) }
    }

    #[inline]
    fn parts(self) -> Parts {
        let meta = self.meta();
        let lengths = self.at.as_ptr().wrapping_add(LENGTHS_OFFSET);
        // SAFETY: the lengths follow the meta word in the width that form and flag say.
        let (key_len, payload_len) = unsafe {
            if meta & FORM_MASK == FORM_BOXED {
                (ptr::read(lengths.cast::<u32>()) as usize, 0)
            } else if meta & WIDE != 0 {
                let [key, payload] = ptr::read_unaligned(lengths.cast::<[u32; 2]>());
                (key as usize, payload as usize)
            } else {
                let [key, payload] = ptr::read(lengths.cast::<[u8; 2]>());
                (usize::from(key), usize::from(payload))
            }
        };
        Parts::of(meta, key_len, payload_len)
    }

    /// Where a boxed record has its value.
    #[inline]
    fn word(self) -> *mut u8 {
        self.at.as_ptr().wrapping_add(VALUE_OFFSET)
    }

    #[inline]
    fn deadline(self) -> Option<Millis> {
        if self.meta() & HAS_DEADLINE == 0 {
            return None;
        }
        let at = self.at.as_ptr().wrapping_add(self.parts().deadline);
        // SAFETY: the flag says that 8 bytes of deadline are there.
        Some(Millis(unsafe { ptr::read_unaligned(at.cast::<i64>()) }))
    }

    /// Where the note lies, if there is one.
    #[inline]
    fn note(self) -> Option<*mut [u8; Note::BYTES]> {
        let at = || self.at.as_ptr().wrapping_add(self.parts().key - Note::BYTES).cast();
        head::has_note(self.meta()).then(at)
    }

    #[inline]
    fn write_payload(self, bytes: &[u8]) {
        let parts = self.parts();
        debug_assert!(bytes.len() <= parts.payload_len, "the payload fits its record");
        let room = parts.payload_len.min(bytes.len());
        // SAFETY: at most the payload area is written; callers own the record or borrow it exclusively.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.at.as_ptr().add(parts.payload), room)
        };
    }

    #[inline]
    fn set_eviction_bits(self, bits: u32) {
        let low = self.meta() & ((1 << EVICTION_SHIFT) - 1);
        self.set_meta(low | (bits & 0x00ff_ffff) << EVICTION_SHIFT);
    }

    #[inline]
    fn lanes(self) -> u8 {
        u8::try_from((self.meta() & LANES) >> LANES_SHIFT).unwrap_or(0)
    }

    #[inline]
    fn set_lanes(self, lanes: u8) {
        let lanes = u32::from(lanes) << LANES_SHIFT & LANES;
        self.set_meta(self.meta() & !LANES | lanes);
    }

    /// The address as a number: fits 48 bits on every supported system.
    #[inline]
    pub(crate) fn address(self) -> u64 {
        debug_assert!(self.at.addr().get() >> 48 == 0, "a table keeps 48 bits of an address");
        self.at.as_ptr().expose_provenance() as u64
    }

    /// The record at an address that `address` gave.
    ///
    /// # Safety
    /// The record must be alive.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "an address fits a word")]
    pub(crate) unsafe fn from_address(address: u64) -> Raw {
        let at = ptr::with_exposed_provenance_mut::<u8>(address as usize);
        // SAFETY: by contract the address is that of a live record, so it is not null.
        Raw { at: unsafe { NonNull::new_unchecked(at) } }
    }

    /// # Safety
    /// The record must be alive and nobody may change or drop it during `'a`.
    #[inline]
    pub(crate) unsafe fn borrow<'a>(self) -> RecordRef<'a> {
        RecordRef { raw: self, owner: PhantomData }
    }

    /// # Safety
    /// The record must be alive and nobody else may touch it during `'a`.
    #[inline]
    pub(crate) unsafe fn borrow_mut<'a>(self) -> RecordMut<'a> {
        RecordMut { raw: self, owner: PhantomData }
    }

    /// Frees the record, but not what its value holds.
    ///
    /// # Safety
    /// The record must be alive and owned by the caller; it is gone afterwards.
    #[inline]
    pub(crate) unsafe fn free(self) {
        // SAFETY: allocated in `shell` with this very size.
        unsafe { larder_heap::free(self.at, self.allocation_size()) };
    }

    #[inline]
    fn allocation_size(self) -> usize {
        self.parts().allocation_size(self.meta())
    }

    /// A copy of its bytes, if the heap wants the record moved.
    ///
    /// # Safety
    /// The record must be alive and owned by the caller. The copy owns its value, so the old one may only be read and freed.
    pub(crate) unsafe fn copy_if_asked(self) -> Option<Raw> {
        let size = self.allocation_size();
        // SAFETY: both allocations have that size.
        unsafe {
            let at =
                larder_heap::should_move(self.at, size).then(|| larder_heap::allocate(size))?;
            self.at.copy_to_nonoverlapping(at, size);
            Some(Raw { at })
        }
    }

    /// # Safety
    /// Takes ownership: the record must be alive, and owned by nobody else from now on.
    #[inline]
    pub(crate) unsafe fn own(self) -> Record {
        Record { raw: self }
    }
}

impl<'a> RecordRef<'a> {
    /// The key.
    #[inline]
    pub fn key(self) -> &'a [u8] {
        let parts = self.raw.parts();
        // SAFETY: the constructor wrote `key_len` bytes there, and the record is borrowed for `'a`.
        unsafe { std::slice::from_raw_parts(self.raw.at.as_ptr().add(parts.key), parts.key_len) }
    }

    /// The bytes that follow the key.
    #[inline]
    fn payload_bytes(self) -> &'a [u8] {
        let parts = self.raw.parts();
        // SAFETY: the constructor wrote `payload_len` bytes there, and the record is borrowed for `'a`.
        unsafe {
            std::slice::from_raw_parts(self.raw.at.as_ptr().add(parts.payload), parts.payload_len)
        }
    }

    /// The boxed value, if it lies in memory: for accounting, expiry and snapshots. Other readers need a [`Readable`].
    #[inline]
    pub(crate) fn value(self) -> Option<ValueRef<'a>> {
        let meta = self.raw.meta();
        // SAFETY: it is a boxed record, and is borrowed for `'a`.
        (meta & FORM_MASK == FORM_BOXED)
            .then(|| unsafe { word::borrow(self.raw.word(), kind(meta)) })
    }

    /// When the record expires; `None` = never.
    #[inline]
    pub fn deadline(self) -> Option<Millis> {
        self.raw.deadline()
    }

    /// What memcached keeps beside the string, if a memcached client stored it.
    #[inline]
    pub fn note(self) -> Option<Note> {
        // SAFETY: every constructor that makes room for a note writes one.
        self.raw.note().map(|at| Note::from_bytes(unsafe { ptr::read(at) }))
    }

    /// Whether the text was grown in place (OBJECT ENCODING says `raw`).
    pub fn is_raw(self) -> bool {
        self.raw.meta() & (FORM_MASK | RAW) == FORM_TEXT | RAW
    }

    /// The 24 bits that the eviction policy keeps here.
    #[inline]
    pub fn eviction_bits(self) -> u32 {
        self.raw.meta() >> EVICTION_SHIFT
    }

    /// One bit for each snapshot that may run; what they mean is `snapshot`'s business.
    #[inline]
    pub(crate) fn lanes(self) -> u8 {
        self.raw.lanes()
    }

    /// Bytes of this allocation as asked for, without what a boxed value holds.
    pub fn shallow_size(self) -> usize {
        self.raw.parts().size()
    }

    /// The bare address, for an index that its owner keeps beside the records.
    #[inline]
    pub(crate) fn raw(self) -> Raw {
        self.raw
    }

    /// A deep copy under another key, keeping the deadline and the note.
    pub fn copy_as(self, key: &[u8]) -> Record {
        self.copy_with(key, self.deadline(), self.note())
    }

    fn copy_with(self, key: &[u8], deadline: Option<Millis>, note: Option<Note>) -> Record {
        if let Some(value) = self.value() {
            return Record::noted_boxed(key, value.to_value(), deadline, note);
        }
        let (form, bytes) = (self.raw.meta() & (FORM_MASK | RAW), self.payload_bytes());
        let mut copy =
            Record::shell(form | note.map_or(0, |_| HAS_NOTE), key, bytes.len(), deadline);
        copy.raw.write_payload(bytes);
        if let Some(note) = note {
            copy.as_mut().overwrite_note(note);
        }
        if let Some(encoded) = self.encoded() {
            encoded.retain();
        }
        copy.as_ref().retain_stub();
        copy
    }
}

impl<'a> RecordMut<'a> {
    /// To read.
    #[inline]
    pub fn as_ref(&self) -> RecordRef<'_> {
        RecordRef { raw: self.raw, owner: PhantomData }
    }

    /// The boxed value, to change it in place.
    #[inline]
    pub(crate) fn value_mut(&mut self) -> Option<ValueMut<'_>> {
        RecordMut { raw: self.raw, owner: PhantomData }.into_value()
    }

    /// The boxed value, to change it in place, for as long as the record is borrowed.
    #[inline]
    pub fn into_value(self) -> Option<ValueMut<'a>> {
        let meta = self.raw.meta();
        if meta & FORM_MASK != FORM_BOXED {
            return None;
        }
        // SAFETY: it is a boxed record, and we borrow it exclusively.
        Some(unsafe { word::borrow_mut(self.raw.word(), kind(meta)) })
    }

    /// Overwrites inline text by text of the same length, clearing the raw mark. Returns false,
    /// changing nothing, when the record has another form or length, or a note.
    #[inline]
    pub fn overwrite_text(&mut self, text: &[u8]) -> bool {
        let meta = self.raw.meta();
        if meta & (FORM_MASK | HAS_NOTE) != FORM_TEXT || self.raw.parts().payload_len != text.len()
        {
            return false;
        }
        self.raw.write_payload(text);
        self.raw.set_meta(meta & !RAW);
        true
    }

    /// Overwrites an integer payload. Returns false for other forms, and if there is a note.
    #[inline]
    pub fn overwrite_integer(&mut self, value: i64) -> bool {
        if self.raw.meta() & (FORM_MASK | HAS_NOTE) != FORM_INT {
            return false;
        }
        self.raw.write_payload(&value.to_ne_bytes());
        true
    }

    /// Overwrites an inline value and its note. Returns false, changing nothing, when the record has another form or
    /// length, or no note.
    #[inline]
    pub(crate) fn overwrite_noted(&mut self, text: Text<'_>, note: Note) -> bool {
        let form = self.raw.meta() & (FORM_MASK | HAS_NOTE | RAW);
        match text {
            Text::Int(value) if form == FORM_INT | HAS_NOTE => {
                self.raw.write_payload(&value.to_ne_bytes());
            }
            Text::Bytes(bytes)
                if form == FORM_TEXT | HAS_NOTE && self.raw.parts().payload_len == bytes.len() =>
            {
                self.raw.write_payload(bytes);
            }
            Text::Int(_) | Text::Bytes(_) => return false,
        }
        self.overwrite_note(note)
    }

    /// Overwrites an existing note. Returns false when the record has none.
    #[inline]
    pub(crate) fn overwrite_note(&mut self, note: Note) -> bool {
        if self.raw.meta() & HAS_DEADLINE == 0 {
            crate::note::see_lasting_item();
        }
        // SAFETY: the record has room for a note there; we borrow exclusively.
        self.raw.note().map(|at| unsafe { ptr::write(at, note.to_bytes()) }).is_some()
    }

    /// Moves an existing deadline. Returns false, changing nothing, when the record has none.
    #[inline]
    pub fn overwrite_deadline(&mut self, when: Millis) -> bool {
        if self.raw.meta() & HAS_DEADLINE == 0 {
            return false;
        }
        let at = self.raw.at.as_ptr().wrapping_add(self.raw.parts().deadline);
        // SAFETY: the flag says that 8 bytes of deadline are there; we borrow exclusively.
        unsafe { ptr::write_unaligned(at.cast::<i64>(), when.0) };
        true
    }

    /// Sets the snapshot bits.
    #[inline]
    pub(crate) fn set_lanes(&mut self, lanes: u8) {
        self.raw.set_lanes(lanes);
    }

    /// Sets the 24 eviction bits; higher bits are cut off.
    #[inline]
    pub fn set_eviction_bits(&mut self, bits: u32) {
        self.raw.set_eviction_bits(bits);
    }
}

impl Record {
    /// A record with text stored inline. `raw` marks a string that grew by APPEND or SETRANGE, so
    /// that OBJECT ENCODING can say so.
    pub fn text(key: &[u8], text: &[u8], deadline: Option<Millis>, raw: bool) -> Record {
        let record = Record::shell(FORM_TEXT, key, text.len(), deadline);
        record.raw.write_payload(text);
        if raw {
            record.raw.set_meta(record.raw.meta() | RAW);
        }
        record
    }

    /// A record with an integer payload.
    pub fn integer(key: &[u8], value: i64, deadline: Option<Millis>) -> Record {
        let record = Record::shell(FORM_INT, key, 8, deadline);
        record.raw.write_payload(&value.to_ne_bytes());
        record
    }

    /// A record with a value of its own.
    pub fn boxed(key: &[u8], value: Value, deadline: Option<Millis>) -> Record {
        Record::noted_boxed(key, value, deadline, None)
    }

    /// A record with an inline string and a note.
    pub fn noted_text(key: &[u8], text: Text<'_>, deadline: Option<Millis>, note: Note) -> Record {
        let with = |form: u32, payload: &[u8]| {
            let record = Record::shell(form | HAS_NOTE, key, payload.len(), deadline);
            record.raw.write_payload(payload);
            record
        };
        let mut record = match text {
            Text::Int(value) => with(FORM_INT, &value.to_ne_bytes()),
            Text::Bytes(bytes) => with(FORM_TEXT, bytes),
        };
        record.as_mut().overwrite_note(note);
        record
    }

    /// A record with a value of its own. Only a string keeps the note.
    #[inline]
    pub(crate) fn noted_boxed(
        key: &[u8],
        value: Value,
        deadline: Option<Millis>,
        note: Option<Note>,
    ) -> Record {
        let form = match (value.as_ref().kind(), note) {
            (Kind::String, Some(_)) => head::NOTED_BOXED_FORM,
            (kind, _) => head::boxed_form(kind),
        };
        let mut record = Record::shell(form, key, 0, deadline);
        if let Some(note) = note {
            record.as_mut().overwrite_note(note);
        }
        // SAFETY: a boxed shell has its word, not yet initialised, and its type is that of the value.
        unsafe { word::write(record.raw.word(), value) };
        record
    }

    /// To read.
    #[inline]
    pub fn as_ref(&self) -> RecordRef<'_> {
        RecordRef { raw: self.raw, owner: PhantomData }
    }

    /// To change in place.
    #[inline]
    pub fn as_mut(&mut self) -> RecordMut<'_> {
        RecordMut { raw: self.raw, owner: PhantomData }
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.as_ref().key()
    }

    /// When the record expires; `None` = never.
    #[inline]
    pub fn deadline(&self) -> Option<Millis> {
        self.raw.deadline()
    }

    /// The same record with another deadline; reallocates only when the field appears or goes.
    pub fn with_deadline(mut self, deadline: Option<Millis>) -> Record {
        match deadline {
            Some(when) if self.as_mut().overwrite_deadline(when) => self,
            None if self.deadline().is_none() => self,
            _ => {
                let note = self.as_ref().note();
                self.rebuild(None, deadline, note)
            }
        }
    }

    /// The same payload under another key, keeping deadline, note and eviction bits.
    pub fn with_key(self, key: &[u8]) -> Record {
        let (deadline, note) = (self.deadline(), self.as_ref().note());
        self.rebuild(Some(key), deadline, note)
    }

    /// The same string with this note.
    pub(crate) fn with_note(self, note: Note) -> Record {
        let deadline = self.deadline();
        self.rebuild(None, deadline, Some(note))
    }

    /// The boxed value itself, freeing the rest; `Err(self)` for inline payloads.
    pub fn into_value(self) -> Result<Value, Record> {
        if self.raw.meta() & FORM_MASK != FORM_BOXED {
            return Err(self);
        }
        Ok(self.move_value_out())
    }

    /// Hands the allocation over; `Raw::own` must take it back.
    #[inline]
    pub(crate) fn into_raw(self) -> Raw {
        let raw = self.raw;
        std::mem::forget(self);
        raw
    }

    fn rebuild(self, key: Option<&[u8]>, deadline: Option<Millis>, note: Option<Note>) -> Record {
        let bits = self.as_ref().eviction_bits();
        let lanes = self.as_ref().lanes();
        let name = key.unwrap_or(self.key());
        let fresh = match self.as_ref().value() {
            None => self.as_ref().copy_with(name, deadline, note),
            Some(_) => {
                let name = name.to_vec();
                Record::noted_boxed(&name, self.move_value_out(), deadline, note)
            }
        };
        fresh.raw.set_eviction_bits(bits);
        fresh.raw.set_lanes(lanes);
        fresh
    }

    /// Only for boxed records.
    fn move_value_out(self) -> Value {
        let raw = self.into_raw();
        // SAFETY: a boxed record that was ours: its value goes to the caller, and the rest ends here.
        unsafe {
            let value = word::read(raw.word(), kind(raw.meta()));
            raw.free();
            value
        }
    }

    /// The payload of a new shell, to be filled.
    fn zeroed_payload(&mut self) -> &mut [u8] {
        let parts = self.raw.parts();
        // SAFETY: the allocation has that room, which is initialised here; we are borrowed exclusively.
        unsafe {
            let start = self.raw.at.as_ptr().add(parts.payload);
            start.write_bytes(0, parts.payload_len);
            std::slice::from_raw_parts_mut(start, parts.payload_len)
        }
    }

    fn shell(form: u32, key: &[u8], payload_len: usize, deadline: Option<Millis>) -> Record {
        let boxed = form & FORM_MASK == FORM_BOXED;
        let meta = head::meta(form, key.len(), payload_len, deadline.is_some());
        let wide = !boxed && meta & WIDE != 0;
        let parts = Parts::of(meta, key.len(), payload_len);
        let at = larder_heap::allocate(parts.allocation_size(meta));
        let start = at.as_ptr();
        let lengths = start.wrapping_add(LENGTHS_OFFSET);
        // SAFETY: all offsets come from `parts`, within the allocation of `parts.size()` bytes.
        unsafe {
            ptr::write_unaligned(start.cast::<u32>(), meta);
            if boxed {
                ptr::write(lengths.cast::<u32>(), head::len32(key.len()));
            } else if wide {
                let both = [head::len32(key.len()), head::len32(payload_len)];
                ptr::write_unaligned(lengths.cast::<[u32; 2]>(), both);
            } else {
                ptr::write(
                    lengths.cast::<[u8; 2]>(),
                    [head::len8(key.len()), head::len8(payload_len)],
                );
            }
            if let Some(when) = deadline {
                ptr::write_unaligned(start.add(parts.deadline).cast::<i64>(), when.0);
            }
            ptr::copy_nonoverlapping(key.as_ptr(), start.add(parts.key), key.len());
        }
        Record { raw: Raw { at } }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let meta = self.raw.meta();
        // SAFETY: the record is ours; if it is boxed its value is read, and so dropped, this once.
        unsafe {
            if meta & FORM_MASK == FORM_BOXED {
                drop(word::read(self.raw.word(), kind(meta)));
            } else if meta & FORM_MASK == FORM_ENCODED {
                match self.as_ref().encoded() {
                    Some(encoded) => encoded.release(),
                    None => self.as_ref().release_stub(),
                }
            }
            self.raw.free();
        }
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Record")
            .field("key", &self.key().escape_ascii().to_string())
            .field("deadline", &self.deadline())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Thresholds;
    use crate::value::module::test_type::Pages;
    use crate::value::stream::StreamId;
    use crate::value::{End, Hash, List, Set, SortedSet, Stream, Typed};

    /// Small enough for Miri: a value of each type goes into a record, is seen, changed, moved and freed.
    #[test]
    fn a_value_of_each_type_is_one_word_of_its_record() {
        let limits = Thresholds::default();
        let (mut list, mut set, mut hash, mut sorted) =
            (List::new(), Set::new(), Hash::new(), SortedSet::new());
        list.push(b"element", End::Back, &limits);
        set.insert(b"member", &limits);
        hash.set(b"field", b"value", Millis(0), &limits);
        sorted.insert(b"member", 1.0, &limits);
        let mut stream = Stream::new();
        stream.add(StreamId { ms: 1, seq: 1 }, &[b"field", b"value"], &limits);
        let mut pages = Pages::default();
        pages.push(b"page");
        let values = [
            Value::Text(Arc::new(vec![b'x'; 300])),
            Value::List(list),
            Value::Set(set),
            Value::Hash(hash),
            Value::SortedSet(sorted),
            Value::Stream(stream),
            pages.wrap(),
        ];
        for value in values {
            let kind = value.as_ref().kind();
            let record = Record::boxed(b"key", value, None);
            assert_eq!(record.as_ref().shallow_size(), 16 + 3);
            assert!(!record.as_ref().is_raw());
            let copy = record.as_ref().copy_as(b"copy");
            let mut record = record.with_deadline(Some(Millis(7))).with_key(b"another key");
            assert_eq!((record.key(), record.deadline()), (&b"another key"[..], Some(Millis(7))));
            match record.as_mut().into_value().unwrap() {
                ValueMut::Text(text) => Arc::make_mut(text).clear(),
                ValueMut::List(list) => list.push(b"more", End::Front, &limits),
                ValueMut::Set(set) => assert!(set.insert(b"more", &limits)),
                ValueMut::Hash(hash) => assert!(hash.set(b"more", b"", Millis(0), &limits)),
                ValueMut::SortedSet(sorted) => {
                    assert_eq!(sorted.insert(b"more", 2.0, &limits), None)
                }
                ValueMut::Stream(stream) => {
                    let id = StreamId { ms: 1, seq: 2 };
                    assert!(stream.add(id, &[b"field", b"more"], &limits));
                }
                module @ ValueMut::Module(_) => Pages::of_mut(module).unwrap().push(b"more"),
            }
            let size = |value: ValueRef<'_>| match value {
                ValueRef::Text(text) => text.len(),
                ValueRef::List(list) => list.len(),
                ValueRef::Set(set) => set.len(),
                ValueRef::Hash(hash) => hash.len(),
                ValueRef::SortedSet(sorted) => sorted.len(),
                ValueRef::Stream(stream) => usize::try_from(stream.len()).unwrap(),
                ValueRef::Module(_) => Pages::of(value).unwrap().iter().count(),
            };
            let seen = copy.as_ref().value().unwrap();
            let changed = record.into_value().unwrap();
            assert_eq!((seen.kind(), changed.as_ref().kind()), (kind, kind));
            let text = kind == Kind::String;
            let sizes = (size(seen), size(changed.as_ref()));
            assert_eq!(sizes, if text { (300, 0) } else { (1, 2) });
        }
    }
}
