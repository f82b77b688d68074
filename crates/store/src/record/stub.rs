//! The stub that stays in memory for a cold value. It is a record in the encoded form with a reserved code, so its key,
//! deadline, note and meta bits lie where they always do, and that of a JSON document keeps its raw bit. The payload is:
//!
//! ```text
//! 0   code: 255
//! 1   1 if the value was read since the last sweep for values to spill
//! 2   shape: the form bits of the record that it replaces
//! 3   the compression code of the value on disk, or 0; for a boxed module value, the row of its type
//! 4   address: segment (u16), offset (u32), length (u32)
//! 14  the size of the value, uncompressed (u32)
//! ```
//!
//! A value returns in the encoding that it had (`value::flat`). Every stub, and every copy of one, keeps its entry on disk
//! and its compression dictionary until it is dropped.

use std::borrow::Cow;
use std::sync::Arc;

use larder_tier::Address;

use super::encoded::{COLD, PLAIN};
use super::head::{self, FORM_BOXED, FORM_ENCODED, FORM_INT, FORM_MASK, HAS_NOTE, RAW};
use super::json::FORM_JSON;
use super::{Record, RecordMut, RecordRef};
use crate::cold::{self, Footprint, Unreadable};
use crate::value::module::TYPES;
use crate::value::{Kind, Value, ValueRef, flat};

const STUB_BYTES: usize = 18;

/// The payload of a stub.
#[derive(Clone, Copy)]
pub(crate) struct Stub {
    pub was_read: bool,
    shape: u8,
    code: u8,
    pub address: Address,
    value_len: u32,
}

/// A value in the form in which it goes to disk.
pub(crate) struct Flat<'a> {
    shape: u8,
    /// The compression code, or the row of a module type.
    code: u8,
    /// The count and the form of a packed collection, which precede its bytes.
    prefix: Option<[u8; 4]>,
    bytes: Cow<'a, [u8]>,
}

impl Flat<'_> {
    pub fn parts(&self) -> [&[u8]; 2] {
        [self.prefix.as_ref().map_or(&[][..], |prefix| prefix), &self.bytes]
    }

    /// Whether it has these bytes. The stub takes the shape from the record, so nothing else needs to match.
    pub fn equals(&self, written: &[u8]) -> bool {
        let [prefix, bytes] = self.parts();
        // A string that is shared with its batch needs no comparison, which would hold its slot for long.
        written.strip_prefix(prefix).is_some_and(|it| std::ptr::eq(it, bytes) || it == bytes)
    }
}

impl Stub {
    fn of(payload: &[u8]) -> Option<Stub> {
        let [COLD, was_read, shape, code, s0, s1, ref numbers @ ..] = *payload else {
            return None;
        };
        let ([offset, len, value_len], []) = numbers.as_chunks::<4>() else {
            unreachable!("a stub has a fixed size")
        };
        let [offset, len, value_len] = [offset, len, value_len].map(|it| u32::from_le_bytes(*it));
        let address = Address { segment: u16::from_le_bytes([s0, s1]), offset, len };
        Some(Stub { was_read: was_read != 0, shape, code, address, value_len })
    }

    fn write(self, payload: &mut [u8]) {
        let Address { segment, offset, len } = self.address;
        let [s0, s1] = segment.to_le_bytes();
        let (head, numbers) = payload.split_at_mut(6);
        head.copy_from_slice(&[COLD, self.was_read.into(), self.shape, self.code, s0, s1]);
        numbers.copy_from_slice([offset, len, self.value_len].map(u32::to_le_bytes).as_flattened());
    }

    pub fn moved_to(self, address: Address) -> Stub {
        Stub { address, ..self }
    }

    /// The type of the value.
    pub fn kind(self) -> Kind {
        match u32::from(self.shape) {
            FORM_JSON => Kind::Module,
            shape if shape & FORM_MASK == FORM_BOXED => head::kind(shape),
            _ => Kind::String,
        }
    }

    /// The name of the type of a boxed module value.
    pub fn module_name(self) -> Option<&'static str> {
        let is_module = u32::from(self.shape) == head::boxed_form(Kind::Module);
        TYPES.get(usize::from(self.code)).filter(|_| is_module).map(|row| row.name)
    }

    /// The code of a compressed value.
    fn compression(self) -> Option<u8> {
        Some(self.code).filter(|code| *code != PLAIN && self.module_name().is_none())
    }
}

impl<'a> RecordRef<'a> {
    /// Whether the value is on disk.
    #[inline]
    pub fn is_cold(self) -> bool {
        self.raw.meta() & FORM_MASK == FORM_ENCODED && self.payload_bytes().first() == Some(&COLD)
    }

    #[inline]
    pub(crate) fn stub(self) -> Option<Stub> {
        let is_encoded = self.raw.meta() & FORM_MASK == FORM_ENCODED;
        if is_encoded { Stub::of(self.payload_bytes()) } else { None }
    }

    /// Where the value is on disk. The address is valid for as long as this record lives.
    pub fn cold_address(self) -> Option<Address> {
        self.stub().map(|stub| stub.address)
    }

    /// The size of a cold value, uncompressed; 0 if the value is in memory.
    pub fn cold_bytes(self) -> usize {
        self.stub().map_or(0, |stub| stub.value_len as usize)
    }

    /// The length of a cold string, if the stub knows it.
    pub fn cold_text_len(self) -> Option<usize> {
        let is_text = |it: &Stub| it.kind() == Kind::String && u32::from(it.shape) != FORM_INT;
        self.stub().filter(is_text).map(|stub| stub.value_len as usize)
    }

    /// About the bytes that the value would take on disk. `None` if it is there already, or must stay in memory.
    pub(crate) fn flat_len(self) -> Option<usize> {
        match self.value() {
            Some(ValueRef::Module(module)) => Some(flat::module_len(module)),
            Some(ValueRef::Hash(hash)) if !hash.is_packed() => hash.flat_len(),
            _ => self.flat().map(|flat| flat.bytes.len()),
        }
    }

    /// The value as it would go to disk. That of a module type or an unpacked hash is a copy.
    pub(crate) fn flat(self) -> Option<Flat<'a>> {
        let (mut code, mut prefix) = (self.encoded().map_or(PLAIN, |it| it.code), None);
        let bytes = match self.value() {
            None if self.is_cold() => return None,
            None => self.payload_bytes().into(),
            Some(ValueRef::Text(text)) => text.as_slice().into(),
            Some(ValueRef::Module(module)) => {
                let (row, bytes) = flat::flatten_module(module)?;
                code = row;
                bytes
            }
            Some(value) => {
                let (count, bytes) = flat::flatten(value)?;
                prefix = Some(count);
                bytes
            }
        };
        let inline = self.raw.meta() & (FORM_MASK | RAW);
        let shape = self.value().map_or(inline, |value| head::boxed_form(value.kind()));
        Some(Flat { shape: u8::try_from(shape).ok()?, code, prefix, bytes })
    }

    /// The stub for this record, whose flat form was written to `address`.
    pub(crate) fn to_stub(self, flat: &Flat<'_>, address: Address) -> Record {
        let value_len = head::len32(self.encoded().map_or(flat.bytes.len(), |it| it.len));
        let Flat { shape, code, .. } = *flat;
        self.with_stub(Stub { was_read: false, shape, code, address, value_len })
    }

    /// A stub with the key, the deadline, the note and the bits of this record.
    pub(crate) fn with_stub(self, stub: Stub) -> Record {
        let form = if self.is_json() { FORM_JSON } else { FORM_ENCODED };
        let mut record = self.inline_twin(form, STUB_BYTES);
        stub.write(record.zeroed_payload());
        record.as_ref().retain_stub();
        record
    }

    /// The record that this stub stands for, given the value from its entry.
    pub(crate) fn thawed(self, stub: Stub, bytes: &Arc<Vec<u8>>) -> Result<Record, Unreadable> {
        let shape = u32::from(stub.shape);
        if shape & FORM_MASK != FORM_BOXED {
            let record = self.inline_twin(shape, bytes.len());
            record.raw.write_payload(bytes);
            record.as_ref().encoded().into_iter().for_each(|encoded| encoded.retain());
            return Ok(record);
        }
        let value = match head::kind(shape) {
            Kind::String if bytes.len() >= cold::SHARED_BYTES_MIN => Value::Text(Arc::clone(bytes)),
            Kind::String => Value::Text(Arc::new(bytes.to_vec())),
            Kind::Module => flat::inflate_module(stub.code, bytes).map_err(|reason| {
                debug_assert!(false, "a module type does not load what it saves: {reason:?}");
                Unreadable::Disk
            })?,
            kind => flat::inflate(kind, bytes, cold::source().hasher()),
        };
        let mut record = Record::noted_boxed(self.key(), value, self.deadline(), self.note());
        record.as_mut().copy_bits(self);
        Ok(record)
    }

    fn inline_twin(self, form: u32, payload_len: usize) -> Record {
        let form = form | self.note().map_or(0, |_| HAS_NOTE);
        let mut twin = Record::shell(form, self.key(), payload_len, self.deadline());
        twin.as_mut().copy_bits(self);
        twin
    }

    /// Counts a new stub.
    pub(super) fn retain_stub(self) {
        let Some(stub) = self.stub() else { return };
        cold::source().retain(stub.address, self.footprint());
        if let Some(code) = stub.compression() {
            larder_compression::retain(code, 0, 0);
        }
    }

    /// Counts a stub that ends.
    #[cold]
    pub(super) fn release_stub(self) {
        let Some(stub) = self.stub() else { return };
        cold::source().release(stub.address, self.footprint());
        if let Some(code) = stub.compression() {
            larder_compression::release(code, 0, 0);
        }
    }

    pub(crate) fn footprint(self) -> Footprint {
        Footprint { stub_bytes: self.shallow_size(), value_bytes: self.cold_bytes() }
    }
}

impl RecordMut<'_> {
    /// Takes over what a read can change: the eviction bits, the snapshot bits and the note.
    pub(crate) fn copy_bits(&mut self, from: RecordRef<'_>) {
        self.set_eviction_bits(from.eviction_bits());
        self.set_lanes(from.lanes());
        if let Some(note) = from.note() {
            self.overwrite_note(note);
        }
    }

    /// Sets the mark of a stub that says that its value was read.
    pub(crate) fn set_was_read(&mut self, was_read: bool) {
        if self.as_ref().stub().is_some_and(|stub| stub.was_read != was_read) {
            self.raw.write_payload(&[COLD, was_read.into()]);
        }
    }
}
