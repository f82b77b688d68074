//! The arguments that FT.SEARCH and the pipeline of FT.AGGREGATE both have.

use crate::error::Error;
use crate::limits::{FIELDS_MAX, RESULTS_MAX};
use crate::words::Words;

/// The offset and the count of LIMIT.
pub(crate) fn limit(words: &mut Words<'_>) -> Result<(usize, usize), Error> {
    let (Ok(offset), Ok(count)) = (words.count("LIMIT"), words.count("LIMIT")) else {
        return Err(Error::new("LIMIT needs two numeric arguments"));
    };
    match offset.saturating_add(count) {
        ..=RESULTS_MAX => Ok((offset, count)),
        _ => Err(Error::new(format!("LIMIT exceeds maximum of {RESULTS_MAX}"))),
    }
}

/// A field, a path or a distance, and its name in the results.
pub(crate) type Named = (Vec<u8>, Vec<u8>);

/// The list of RETURN or LOAD: fields, each with an optional `AS name`.
pub(crate) fn named_fields(mut list: Words<'_>) -> Result<Vec<Named>, Error> {
    let mut fields = Vec::new();
    while let Some(source) = list.next() {
        let source = source.strip_prefix(b"@").unwrap_or(source);
        let name = if list.eat("AS") { list.value("AS")? } else { source };
        if fields.len() == FIELDS_MAX {
            return Err(too_many_fields());
        }
        fields.push((source.to_vec(), name.to_vec()));
    }
    Ok(fields)
}

pub(crate) fn too_many_fields() -> Error {
    Error::new(format!("ERR A query is limited to {FIELDS_MAX} fields"))
}
