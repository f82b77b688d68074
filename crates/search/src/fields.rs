//! The fields of a result's row, and the memory that they take.

use crate::error::Error;
use crate::value::Value;

/// The names and values of a row.
pub(crate) type Fields = Vec<(Vec<u8>, Value)>;

pub(crate) fn size_of_fields(fields: &Fields) -> usize {
    fields.iter().map(|(name, value)| size_of::<Vec<u8>>() + name.len() + value.size()).sum()
}

/// The value of a row's field, which is null if the row lacks it.
pub(crate) fn get<'f>(fields: &'f Fields, name: &[u8]) -> &'f Value {
    fields.iter().find(|(it, _)| it == name).map_or(&Value::Null, |(_, value)| value)
}

pub(crate) fn too_large(bytes_max: usize) -> Error {
    Error::new(format!(
        "ERR The result takes more than {bytes_max} bytes. Narrow the query, or ask for fewer results or fields"
    ))
}
