//! The values of module types in Redis's format: a 64-bit id, fields that each begin with a tag, and an end tag. The id has
//! nine characters of 6 bits, and 10 bits for the encoding version. What the fields mean is the business of each type.

use std::io::BufRead;

use larder_base::modules;
use larder_store::Value;
use larder_store::value::module::{Fields, Invalid, ModuleId, TYPES};

use super::input::Input;
use super::{Error, Reason};

/// The tags of fields.
pub(super) mod tag {
    pub const END: u64 = 0;
    pub const SIGNED: u64 = 1;
    pub const UNSIGNED: u64 = 2;
    pub const FLOAT: u64 = 3;
    pub const DOUBLE: u64 = 4;
    pub const STRING: u64 = 5;
}

/// What the refusal of an unknown module calls its value.
pub(super) const UNKNOWN: &str = "a value of a module";

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NAME_LEN: u32 = 9;
const LETTER_BITS: u32 = 6;
const VERSION_BITS: u32 = 10;

/// The number that stands for an id in a file; `None` if the format cannot hold the name or the version.
pub(super) fn number_of(id: ModuleId) -> Option<u64> {
    if id.name.len() != NAME_LEN as usize || id.version >> VERSION_BITS != 0 {
        return None;
    }
    let name = id.name.bytes().try_fold(0, |name: u64, letter| {
        Some(name << LETTER_BITS | ALPHABET.iter().position(|it| *it == letter)? as u64)
    })?;
    Some(name << VERSION_BITS | u64::from(id.version))
}

fn name_in(number: u64) -> String {
    let letters = (0..NAME_LEN).rev().filter_map(|place| {
        let [letter, ..] = (number >> (VERSION_BITS + LETTER_BITS * place)).to_le_bytes();
        ALPHABET.get(usize::from(letter) % ALPHABET.len()).copied().map(char::from)
    });
    letters.collect()
}

fn version_in(number: u64) -> u16 {
    let [low, high, ..] = number.to_le_bytes();
    u16::from_le_bytes([low, high]) % (1 << VERSION_BITS)
}

/// The name of the module whose value a DUMP payload holds, if it holds one.
pub fn payload_module(payload: &[u8]) -> Option<String> {
    let mut input = Input::new(payload.strip_prefix(&[super::code::MODULE_2])?);
    input.length().ok().map(name_in)
}

/// Reads a value of one of the store's module types.
pub(super) fn value<R: BufRead + ?Sized>(input: &mut Input<R>) -> Result<Value, Error> {
    let offset = input.offset();
    let number = input.length()?;
    let (name, version) = (name_in(number), version_in(number));
    let Some(row) = TYPES.iter().find(|row| row.name == name && row.versions.contains(&version))
    else {
        let is_known = TYPES.iter().any(|row| row.name == name);
        let mut missing = modules::MISSING.iter().filter_map(|missing| missing.value);
        let what = match missing.find(|(known, _)| *known == name) {
            Some((_, what)) => what,
            None if is_known => "this encoding version of a module's value",
            None => UNKNOWN,
        };
        return Err(Error { offset, reason: Reason::Unsupported(what) });
    };
    let mut fields = FieldReader { input, failure: None };
    let loaded = (row.load)(ModuleId { name: row.name, version }, &mut fields)
        .and_then(|module| fields.read(tag::END, |_| Ok(module)));
    match (fields.failure, loaded) {
        (Some(error), _) => Err(error),
        (None, Err(Invalid(wrong))) => Err(Error { offset, reason: Reason::Invalid(wrong) }),
        (None, Ok(module)) => {
            modules::note_use(row.name);
            Ok(Value::Module(module))
        }
    }
}

/// Skips the data that a module has saved apart from keys, and returns the module's name.
pub(super) fn skip_aux<R: BufRead + ?Sized>(input: &mut Input<R>) -> Result<String, Error> {
    let name = name_in(input.length()?);
    loop {
        let offset = input.offset();
        match input.length()? {
            tag::END => return Ok(name),
            tag::SIGNED | tag::UNSIGNED => drop(input.length()?),
            tag::FLOAT => input.skip(4)?,
            tag::DOUBLE => input.skip(8)?,
            tag::STRING => drop(input.text()?),
            _ => return Err(Error { offset, reason: Reason::Invalid("unknown data of a module") }),
        }
    }
}

/// Hands the fields of one value to its type.
struct FieldReader<'i, R: ?Sized> {
    input: &'i mut Input<R>,
    /// The first error. It is kept here because callers tell a truncated file from a damaged one, and types need not.
    failure: Option<Error>,
}

impl<R: BufRead + ?Sized> FieldReader<'_, R> {
    fn read<T>(
        &mut self,
        wanted: u64,
        body: impl FnOnce(&mut Input<R>) -> Result<T, Error>,
    ) -> Result<T, Invalid> {
        const UNEXPECTED: &str = "an unexpected field in a module's value";
        let offset = self.input.offset();
        let field = self.input.length().and_then(|tag| match tag == wanted {
            true => body(self.input),
            false => Err(Error { offset, reason: Reason::Invalid(UNEXPECTED) }),
        });
        field.map_err(|error| {
            self.failure.get_or_insert(error);
            Invalid(UNEXPECTED)
        })
    }
}

impl<R: BufRead + ?Sized> Fields for FieldReader<'_, R> {
    fn unsigned(&mut self) -> Result<u64, Invalid> {
        self.read(tag::UNSIGNED, Input::length)
    }

    fn double(&mut self) -> Result<f64, Invalid> {
        self.read(tag::DOUBLE, |input| input.array().map(f64::from_le_bytes))
    }

    fn string(&mut self) -> Result<Vec<u8>, Invalid> {
        self.read(tag::STRING, |input| Ok(input.text()?.into_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_those_of_redis() {
        let number = 0x45e2_5238_df91_2c03;
        assert_eq!(number_of(ModuleId { name: "ReJSON-RL", version: 3 }), Some(number));
        assert_eq!((name_in(number).as_str(), version_in(number)), ("ReJSON-RL", 3));
        for (name, version) in [("short", 1), ("no.letter", 1), ("ReJSON-RL", 1024)] {
            assert_eq!(number_of(ModuleId { name, version }), None);
        }
    }

    #[test]
    fn the_format_can_hold_the_ids_of_all_types() {
        for row in TYPES {
            let id = ModuleId { name: row.name, version: *row.versions.end() };
            assert!(number_of(id).is_some(), "{id:?}");
        }
    }
}
