//! The fields of a result's row, and the memory that they take.

use std::sync::Arc;

use crate::error::Error;
use crate::value::Value;

/// The names and values of a row. Rows share the names that their request loads.
pub(crate) type Fields = Vec<(Arc<[u8]>, Value)>;

pub(crate) fn size_of_fields(fields: &Fields) -> usize {
    fields.iter().map(|(name, value)| size_of::<Vec<u8>>() + name.len() + value.size()).sum()
}

/// The value of a row's field. A field that is absent differs from one that is null.
pub(crate) fn get<'f>(fields: &'f Fields, name: &[u8]) -> Option<&'f Value> {
    fields.iter().find(|(it, _)| **it == *name).map(|(_, value)| value)
}

/// Gives a row's field a value, or removes it.
pub(crate) fn set(fields: &mut Fields, name: &[u8], value: Option<Value>) {
    match (fields.iter_mut().find(|(it, _)| **it == *name), value) {
        (Some((_, old)), Some(value)) => *old = value,
        (None, Some(value)) => fields.push((name.into(), value)),
        (_, None) => fields.retain(|(it, _)| **it != *name),
    }
}

pub(crate) fn check_size(bytes: usize, bytes_max: usize) -> Result<(), Error> {
    if bytes > bytes_max { Err(too_large(bytes_max)) } else { Ok(()) }
}

pub(crate) fn too_large(bytes_max: usize) -> Error {
    Error::new(format!(
        "ERR The result takes more than {bytes_max} bytes. Narrow the query, or ask for fewer results or fields"
    ))
}
