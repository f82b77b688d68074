//! REGION.INVALIDATE: deletes a key in the other regions only. The handler checks the arguments, and the engine sends the
//! invalidation if the key has an `invalidate` prefix.

use larder_base::time::Millis;

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::deadline::Clock;
use crate::error::CommandError;
use crate::rules::{Rules, Special};
use crate::sharing::Invalidates;
use crate::table::{Command, Flags, Group, KeySpec};

/// The command is Larder's own, and `since` is its version.
pub const COMMANDS: &[Command] = &[Command {
    name: "region.invalidate",
    arity: -2,
    flags: Flags::WRITE.or(Flags::FAST),
    keys: &[KeySpec::one(1, "RW update")],
    since: "0.1.0",
    summary: "Deletes a key in the other regions, or replaces it there with a short-lived string.",
    usage: "key [value milliseconds]",
    ..Command::data(
        Group::String,
        invalidate,
        Rules::REPLACE
            .invalidates(Invalidates::Always)
            .and(Special::Placeholder)
            .stands_for(&["del", "set"]),
    )
}];

/// The string that a request leaves in the other regions, and its expiry time.
///
/// # Errors
/// The arguments are wrong.
pub fn placeholder(args: Args<'_>, now: Millis) -> Result<Option<(&[u8], Millis)>, CommandError> {
    match args.len() {
        2 => Ok(None),
        4 => Ok(Some((args.at(2), Clock::Millis.positive(args, 3, now, "region.invalidate")?))),
        _ => Err(CommandError::SYNTAX),
    }
}

fn invalidate(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    placeholder(args, ctx.keys.now())?;
    ctx.reply.ok();
    Ok(Outcome::Done)
}
