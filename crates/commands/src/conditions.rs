//! The conditions of EXEC, as Valkey 9.2 has them. A transaction runs only if all of them hold.

use larder_store::{Unreadable, View};

use crate::args::Args;
use crate::error::CommandError;

const MALFORMED: CommandError = CommandError::text("ERR invalid check condition syntax");

/// One condition on a key.
#[derive(Clone, Copy)]
pub struct Condition<'a> {
    /// The position of the key among the arguments.
    pub at: usize,
    /// The key.
    pub key: &'a [u8],
    /// The string that the key is compared with. Without one, only the key's existence counts.
    value: Option<&'a [u8]>,
    /// IFNE or NX.
    is_negated: bool,
}

/// The conditions among the arguments of EXEC. An error is the last item.
pub fn parse<'a>(args: Args<'a>) -> impl Iterator<Item = Result<Condition<'a>, CommandError>> {
    let mut next = 1;
    std::iter::from_fn(move || {
        let word = Some(next).filter(|at| *at < args.len())?;
        let compares = args.is(word, "IFEQ") || args.is(word, "IFNE");
        next += if compares { 3 } else { 2 };
        if next > args.len() || !(compares || args.is(word, "NX") || args.is(word, "XX")) {
            next = args.len();
            return Some(Err(MALFORMED));
        }
        Some(Ok(Condition {
            at: word + 1,
            key: args.at(word + 1),
            value: compares.then(|| args.at(word + 2)),
            is_negated: args.is(word, "IFNE") || args.is(word, "NX"),
        }))
    })
}

/// Checks the syntax of all conditions.
///
/// # Errors
/// One of them is malformed.
pub fn check(args: Args<'_>) -> Result<(), CommandError> {
    parse(args).try_for_each(|condition| condition.map(drop))
}

/// Whether all conditions hold, on a view that has their slots.
///
/// # Errors
/// A key that is to be compared holds no string, or cannot be read.
pub fn hold(args: Args<'_>, view: &mut View<'_>) -> Result<bool, CommandError> {
    for condition in parse(args) {
        let Condition { key, value, is_negated, .. } = condition?;
        let matches = match (view.contains(key), value) {
            (true, Some(value)) => {
                let record = view.record(key).ok_or(Unreadable::Disk)?;
                record.text_value().ok_or(CommandError::WRONG_TYPE)?.is(value)
            }
            (exists, _) => exists,
        };
        if matches == is_negated {
            return Ok(false);
        }
    }
    Ok(true)
}
