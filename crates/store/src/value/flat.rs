//! Packed collections as plain bytes, for the storage tier. The bytes are the collection's own, so they are valid only in
//! this process. It knows no record and no file.

use super::packed::Blob;
use super::{Hash, Kind, List, Set, SortedSet, Value, ValueRef};

const FORM_SHIFT: u32 = 28;

/// The count and the form of a packed collection, and its bytes. `None` for other values, and for a hash whose fields have
/// deadlines, because expiry must find those without the disk.
pub(crate) fn flatten(value: ValueRef<'_>) -> Option<([u8; 4], &[u8])> {
    let blob = match value {
        ValueRef::List(list) => list.blob(),
        ValueRef::Set(set) => set.blob(),
        ValueRef::Hash(hash) => hash.blob().filter(|_| hash.earliest_expiry().is_none()),
        ValueRef::SortedSet(sorted) => sorted.blob(),
        ValueRef::Text(_) | ValueRef::Stream(_) | ValueRef::Module(_) => None,
    }?;
    let word = u32::try_from(blob.count()).ok()? | blob.form() << FORM_SHIFT;
    Some((word.to_le_bytes(), blob.bytes()))
}

/// The inverse of [`flatten`], for bytes whose checksum was verified.
pub(crate) fn inflate(kind: Kind, bytes: &[u8]) -> Value {
    let Some((word, bytes)) = bytes.split_first_chunk() else {
        unreachable!("a packed collection was written with its count")
    };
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
