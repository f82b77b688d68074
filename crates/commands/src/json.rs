//! The JSON commands of RedisJSON 2.8. This file holds what they share: errors, limits and paths as arguments.
//!
//! A JSONPath is answered with one element for each match. A legacy path is answered with one value: that of the first match
//! for a read, and that of the last for a write. The errors for missing keys and matches differ from command to command,
//! because clients depend on those of RedisJSON. Writes are propagated as they were sent.
//!
//! Valkey's dialect has the shapes of RESP2 in RESP3 too, its own error codes, and other replies for missing keys.

mod reading;
mod rows;
#[cfg(test)]
mod tests;
mod updating;
mod writing;

use larder_protocol::reply::Reply;
use larder_store::json::{self, Budget, Edits, Error, Node, Number, Parsed, Path};
use larder_store::value::module::json::NAME;
use larder_store::{EventClass, WrongType};

pub use self::rows::COMMANDS;
use crate::error::ValkeyCode;
use crate::{Args, CommandError, Context};

const NO_KEY: CommandError =
    CommandError::data("ERR could not perform this operation on a key that doesn't exist")
        .in_valkey(ValkeyCode::Nonexistent);

/// Whether a DUMP payload claims to hold a document.
pub fn is_payload(payload: &[u8]) -> bool {
    larder_persist::rdb::payload_module(payload).is_some_and(|name| name == NAME)
}

fn wrong_key(_: WrongType) -> CommandError {
    CommandError::data("Existing key has wrong Redis type").in_valkey(ValkeyCode::WrongType)
}

/// RedisJSON's own messages have no error code. Those about Larder's limits have one.
fn refusal(error: Error) -> CommandError {
    match error {
        Error::Encoding | Error::Syntax { .. } | Error::Path(_) => {
            CommandError::new(error.to_string()).in_valkey(valkey_code(&error))
        }
        Error::TooMuchWork
        | Error::TooDeep
        | Error::TooLarge
        | Error::TooMuchSpace
        | Error::Cbor => coded(error),
    }
}

fn coded(error: Error) -> CommandError {
    CommandError::new(format!("ERR {error}")).in_valkey(valkey_code(&error))
}

fn valkey_code(error: &Error) -> ValkeyCode {
    match error {
        Error::Syntax { reason: "recursion limit exceeded", .. } => ValkeyCode::Limit,
        Error::Encoding | Error::Syntax { .. } | Error::Path(_) | Error::Cbor => ValkeyCode::Syntax,
        Error::TooMuchWork | Error::TooDeep | Error::TooLarge | Error::TooMuchSpace => {
            ValkeyCode::Limit
        }
    }
}

/// The error for a legacy path without a suitable match. `or` continues the sentence.
fn no_match(path: &[u8], or: &str) -> CommandError {
    let path = String::from_utf8_lossy(path);
    CommandError::new(format!("ERR Path '{path}' does not exist{or}"))
        .of_data()
        .in_valkey(ValkeyCode::Nonexistent)
}

/// The same error, where the path has a match of another type.
fn mismatch(path: &[u8], or: &str) -> CommandError {
    no_match(path, or).in_valkey(ValkeyCode::WrongType)
}

fn wrong_value(expected: &str, found: &str) -> CommandError {
    CommandError::new(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
    .of_data()
}

/// The path at a position, or the root in the legacy syntax.
fn path_at<'b>(args: Args<'b>, index: usize) -> &'b [u8] {
    args.get(index).unwrap_or(b".")
}

fn parse_path(text: &[u8]) -> Result<Path, CommandError> {
    Path::parse(text).map_err(refusal)
}

fn integer_at(args: Args<'_>, index: usize) -> Result<i64, CommandError> {
    args.i64(index).map_err(|_| CommandError::text("Couldn't parse as integer"))
}

/// The position that an index means, where a negative one counts from the end and stops at 0.
fn position_of(index: i64, len: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { len.saturating_sub(distance) } else { distance }
}

/// Checks the value of the option FORMAT of a reply, for which only the default is offered.
fn check_reply_format(reply: &Reply<'_>, format: &[u8], default: &str) -> Result<(), CommandError> {
    if !reply.is_resp3() {
        return Err(CommandError::text("ERR FORMAT argument is not supported on RESP2"));
    }
    match format.eq_ignore_ascii_case(default.as_bytes()) {
        true => Ok(()),
        false => Err(CommandError::new(format!(
            "ERR wrong reply format: only FORMAT {default} is supported"
        ))),
    }
}

fn reply_number(reply: &mut Reply<'_>, number: Number) {
    match number {
        Number::Signed(value) => reply.integer(value),
        Number::Unsigned(_) | Number::Float(_) => reply.double(number.as_f64()),
    }
}

/// The limits of a write. A replayed write has none, because its primary has accepted it.
#[derive(Clone, Copy)]
struct Limits {
    is_replay: bool,
    size_max: usize,
}

impl Limits {
    fn of(ctx: &Context<'_>) -> Limits {
        let is_replay = ctx.keys.repeats();
        Limits { is_replay, size_max: if is_replay { usize::MAX } else { ctx.settings.text_max } }
    }

    fn parse(self, text: &[u8]) -> Result<Parsed<'_>, Error> {
        let parsed = if self.is_replay { json::parse_prefix(text) } else { json::parse(text) }?;
        if parsed.text.len() > self.size_max { Err(Error::TooLarge) } else { Ok(parsed) }
    }

    /// The budget before any document has added to it.
    fn base_budget(self) -> Budget {
        if self.is_replay { Budget::UNLIMITED } else { Budget::BASE }
    }

    fn budget(self, root: Node<'_>) -> Budget {
        let mut budget = self.base_budget();
        budget.grant(root);
        budget
    }

    fn edits<'a>(self, root: Node<'_>) -> Edits<'a> {
        Edits::new(self.size_max.saturating_sub(root.size()))
    }
}

/// Applies the edits, if there are any, and publishes the event.
fn commit(
    ctx: &mut Context<'_>,
    key: &[u8],
    edits: Edits<'_>,
    event: &'static str,
) -> Result<(), CommandError> {
    if !edits.is_empty() {
        ctx.keys.edit_json(key, edits).map_err(wrong_key)?;
        ctx.keys.signal(key, EventClass::Module, event);
    }
    Ok(())
}
