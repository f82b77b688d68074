//! Packed collections and values of module types as plain bytes, for the storage tier. The bytes are valid only in this
//! process. It knows no record and no file.
//!
//! A packed collection keeps its own bytes, and a JSON document is its text. Any other module value is its encoding version and its
//! saved fields: numbers take eight bytes, and a string follows its length.

use std::borrow::Cow;

use larder_base::hash::KeyHasher;

use super::module::json::{self, Document};
use super::module::{Field, Fields, Invalid, Module, ModuleId, TYPES};
use super::packed::Blob;
use super::{Hash, Kind, List, Set, SortedSet, Thresholds, Typed, Value, ValueRef};

const FORM_SHIFT: u32 = 28;
/// Takes the place of the count and the form for a hash that is not packed. No packed collection has so many elements.
const UNPACKED_HASH: [u8; 4] = [u8::MAX; 4];

/// The count and the form of a hash or a packed collection, and its bytes. `None` for other values, and for a hash whose
/// fields have deadlines, because expiry must find those without the disk.
pub(crate) fn flatten(value: ValueRef<'_>) -> Option<([u8; 4], Cow<'_, [u8]>)> {
    let blob = match value {
        ValueRef::List(list) => list.blob(),
        ValueRef::Set(set) => set.blob(),
        ValueRef::Hash(hash) if !hash.is_packed() => {
            return Some((UNPACKED_HASH, hash.to_flat()?.into()));
        }
        ValueRef::Hash(hash) => hash.blob().filter(|_| hash.earliest_expiry().is_none()),
        ValueRef::SortedSet(sorted) => sorted.blob(),
        ValueRef::Text(_) | ValueRef::Stream(_) | ValueRef::Module(_) => None,
    }?;
    let word = u32::try_from(blob.count()).ok()? | blob.form() << FORM_SHIFT;
    Some((word.to_le_bytes(), blob.bytes().into()))
}

/// The inverse of [`flatten`], for bytes whose checksum was verified.
pub(crate) fn inflate(kind: Kind, bytes: &[u8], hasher: KeyHasher) -> Value {
    let Some((word, bytes)) = bytes.split_first_chunk() else {
        unreachable!("a packed collection was written with its count")
    };
    if *word == UNPACKED_HASH {
        return Value::Hash(Hash::from_flat(
            bytes,
            &Thresholds { hasher, ..Thresholds::default() },
        ));
    }
    let (word, mut blob) = (u32::from_le_bytes(*word), Blob::of(bytes));
    blob.set_count((word & ((1 << FORM_SHIFT) - 1)) as usize, word >> FORM_SHIFT);
    match kind {
        Kind::List => Value::List(List::from_blob(blob)),
        Kind::Set => Value::Set(Set::from_blob(blob)),
        Kind::Hash => Value::Hash(Hash::from_blob(blob)),
        Kind::SortedSet => Value::SortedSet(SortedSet::from_blob(blob)),
        Kind::String | Kind::Stream | Kind::Module => unreachable!("{kind:?} is never packed"),
    }
}

/// About the length of the result of [`flatten_module`], without the work of that.
pub(crate) fn module_len(module: &Module) -> usize {
    Document::of(ValueRef::Module(module))
        .map_or_else(|| module.memory_owned(usize::MAX), |document| document.root().size())
}

/// The position of a value's type in [`TYPES`], and its bytes.
pub(crate) fn flatten_module(module: &Module) -> Option<(u8, Cow<'_, [u8]>)> {
    let ModuleId { name, version } = module.get().id();
    let row = u8::try_from(TYPES.iter().position(|row| row.name == name)?).ok()?;
    if let Some(document) = Document::of(ValueRef::Module(module)) {
        return Some((row, document.root().text()));
    }
    let mut bytes = Vec::with_capacity(module_len(module));
    bytes.extend_from_slice(&version.to_le_bytes());
    let mut put = |word: u64, pieces: &[&[u8]]| {
        bytes.extend_from_slice(&word.to_le_bytes());
        pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
    };
    module.get().save(&mut |field| match field {
        Field::Unsigned(number) => put(number, &[]),
        Field::Double(number) => put(number.to_bits(), &[]),
        Field::String(text) => put(text.len() as u64, &[text]),
        Field::Pieces(pieces) => put(pieces.iter().map(|it| it.len() as u64).sum(), pieces),
    });
    Some((row, Cow::Owned(bytes)))
}

/// The inverse of [`flatten_module`].
///
/// # Errors
/// If the type does not load what it has saved.
pub(crate) fn inflate_module(row: u8, bytes: &[u8]) -> Result<Value, Invalid> {
    let row = TYPES.get(usize::from(row)).ok_or(Invalid("an unknown type"))?;
    if row.name == json::NAME {
        return Ok(Document::new(bytes).wrap());
    }
    let (version, fields) = bytes.split_first_chunk().ok_or(CUT_SHORT)?;
    let id = ModuleId { name: row.name, version: u16::from_le_bytes(*version) };
    (row.load)(id, &mut FlatFields(fields)).map(Value::Module)
}

const CUT_SHORT: Invalid = Invalid("a field is missing");

/// The fields that are yet to be read.
struct FlatFields<'a>(&'a [u8]);

impl Fields for FlatFields<'_> {
    fn unsigned(&mut self) -> Result<u64, Invalid> {
        let (word, rest) = self.0.split_first_chunk().ok_or(CUT_SHORT)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*word))
    }

    fn double(&mut self) -> Result<f64, Invalid> {
        self.unsigned().map(f64::from_bits)
    }

    fn string(&mut self) -> Result<Vec<u8>, Invalid> {
        let len = usize::try_from(self.unsigned()?).map_err(|_| CUT_SHORT)?;
        self.0.split_off(..len).map(<[u8]>::to_vec).ok_or(CUT_SHORT)
    }
}
