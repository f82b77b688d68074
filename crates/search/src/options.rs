//! The arguments that say which rows and fields a query returns.

use crate::error::Error;
use crate::limits::{CURSOR_IDLE_MS_MAX, FIELDS_MAX, RESULTS_MAX};
use crate::words::{Words, bad};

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

/// The options of WITHCURSOR.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Paging {
    /// The rows of one reply.
    pub count: usize,
    pub idle_ms_max: i64,
}

impl Paging {
    pub fn parse(words: &mut Words<'_>) -> Result<Paging, Error> {
        let mut paging = Paging { count: 1000, idle_ms_max: CURSOR_IDLE_MS_MAX };
        while let Some(option) = ["COUNT", "MAXIDLE"].into_iter().find(|option| words.eat(option)) {
            match (option, words.count(option)?) {
                (_, 0) => return Err(bad(option, "Value is outside acceptable bounds")),
                ("COUNT", count) => paging.count = count,
                (_, idle_ms) => {
                    paging.idle_ms_max =
                        CURSOR_IDLE_MS_MAX.min(idle_ms.try_into().unwrap_or(i64::MAX))
                }
            }
        }
        Ok(paging)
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
