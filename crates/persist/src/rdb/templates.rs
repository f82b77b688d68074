//! The compact hashes of Redis 8.10, which hold only values. Their field names stand in a template: a file lists its templates before
//! the keys, and a payload begins with its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::input::AnyInput;
use super::packed::Listpack;
use super::{Error, Reason, code};

type Names = Arc<[Vec<u8>]>;

/// How a payload writes its names.
const NAMES_IN_LISTPACK: u64 = 0;
const NAMES_ONE_BY_ONE: u64 = 1;

/// The templates of a file by their numbers.
#[derive(Default)]
pub(super) struct Templates(BTreeMap<u64, Names>);

/// A compact hash that is being read.
pub(super) struct CompactHash {
    /// The fields, in the order of their values.
    pub names: Names,
    /// The values, if they have come in one listpack.
    packed: Option<std::vec::IntoIter<Vec<u8>>>,
}

/// Whether this type of Redis's line is a compact hash.
pub(super) fn is_compact(kind: u8) -> bool {
    matches!(
        kind,
        code::REDIS_COMPACT_LISTPACK
            | code::REDIS_COMPACT_LISTPACK_BY_NUMBER
            | code::REDIS_COMPACT_ARRAY
            | code::REDIS_COMPACT_ARRAY_BY_NUMBER
    )
}

impl Templates {
    /// Reads one template, which follows its opcode.
    pub fn read_one(&mut self, input: &mut AnyInput<'_>) -> Result<(), Error> {
        let number = input.length()?;
        match self.0.insert(number, counted_names(input)?) {
            Some(_) => Err(invalid(input, "two templates of hashes with one number")),
            None => Ok(()),
        }
    }

    /// Reads a hash of this type up to its first value.
    pub fn begin(&self, input: &mut AnyInput<'_>, kind: u8) -> Result<CompactHash, Error> {
        let (names, packed) = match kind {
            code::REDIS_COMPACT_ARRAY => (own_names(input)?, None),
            code::REDIS_COMPACT_ARRAY_BY_NUMBER => {
                let number = input.length()?;
                (self.names(input, Some(number))?, None)
            }
            _ => {
                let own = (kind == code::REDIS_COMPACT_LISTPACK).then(|| own_names(input));
                let own = own.transpose()?;
                // The listpack begins with the template's number, which means nothing in a payload.
                let mut values = listpack(input)?.into_iter();
                let number = values.next().and_then(|it| larder_base::number::parse_u64(&it));
                (own.map_or_else(|| self.names(input, number), Ok)?, Some(values))
            }
        };
        if packed.as_ref().is_some_and(|values| values.len() != names.len()) {
            return Err(invalid(input, "a hash with another number of values than of fields"));
        }
        Ok(CompactHash { names, packed })
    }

    fn names(&self, input: &AnyInput<'_>, number: Option<u64>) -> Result<Names, Error> {
        let names = number.and_then(|number| self.0.get(&number));
        names.cloned().ok_or_else(|| invalid(input, "a hash whose template is missing"))
    }
}

impl CompactHash {
    /// The value of the next field. It must be called once for each name.
    pub fn next_value(&mut self, input: &mut AnyInput<'_>) -> Result<Vec<u8>, Error> {
        match &mut self.packed {
            Some(values) => values.next().ok_or_else(|| input.error(Reason::Truncated)),
            None => Ok(input.text()?.into_bytes()),
        }
    }
}

fn own_names(input: &mut AnyInput<'_>) -> Result<Names, Error> {
    match input.length()? {
        NAMES_IN_LISTPACK => Ok(listpack(input)?.into()),
        NAMES_ONE_BY_ONE => counted_names(input),
        _ => Err(invalid(input, "an unknown form of a hash's template")),
    }
}

fn counted_names(input: &mut AnyInput<'_>) -> Result<Names, Error> {
    (0..input.length()?).map(|_| Ok(input.text()?.into_bytes())).collect()
}

fn listpack(input: &mut AnyInput<'_>) -> Result<Vec<Vec<u8>>, Error> {
    let (offset, bytes) = (input.offset(), input.text()?.into_bytes());
    let fail = |wrong| Error { offset, reason: Reason::Invalid(wrong) };
    let (mut listpack, mut all) = (Listpack::new(&bytes).map_err(fail)?, Vec::new());
    while let Some(element) = listpack.next().map_err(fail)? {
        all.push(element.to_vec());
    }
    Ok(all)
}

fn invalid(input: &AnyInput<'_>, wrong: &'static str) -> Error {
    input.error(Reason::Invalid(wrong))
}
