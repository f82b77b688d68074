//! The internal commands with which a forwarding node runs BLPOP and BRPOP on lists of several slots.
//!
//! COMMAND does not list them. Each needs the rights of the command that it stands for, and is counted under that name. All
//! take one key and the client's timeout.

use larder_store::value::{End, List};
use larder_store::{Kind, Typed};

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::cost::Cost;
use crate::error::CommandError;
use crate::pops::take_first;
use crate::rules::Rules;
use crate::support::{timeout, wait};
use crate::table::{Command, Flags, Group, KeySpec};

/// Follows the name of the public command: pops as that does, but answers null instead of waiting.
pub const TAKE: &str = ".take";
/// Follows the name of the public command: waits until the list has an element, and answers OK without taking it.
pub const WAIT: &str = ".wait";

const TAKING: Command = Command {
    arity: 3,
    flags: Flags::WRITE.or(Flags::NOSCRIPT),
    keys: &[KeySpec::one(1, "RW access delete")],
    ..Command::data(Group::List, |ctx, args| take(ctx, args, End::Front), Rules::SEQUENCE)
};

const WAITING: Command = Command {
    arity: 3,
    flags: Flags::READONLY.or(Flags::BLOCKING).or(Flags::NOSCRIPT),
    keys: &[KeySpec::one(1, "RO access")],
    ..Command::data(Group::List, await_element, Rules::READ)
};

/// The rows, each with the command that it stands for.
pub const COMMANDS: &[(Command, &str)] = &[
    (Command { name: "blpop.take", cost: Some(Cost::ARGUMENTS), ..TAKING }, "blpop"),
    (
        Command {
            name: "brpop.take",
            run: crate::Run::Data(take_last),
            cost: Some(Cost::ARGUMENTS),
            ..TAKING
        },
        "brpop",
    ),
    (Command { name: "blpop.wait", cost: Some(Cost::ARGUMENTS), ..WAITING }, "blpop"),
    (Command { name: "brpop.wait", cost: Some(Cost::ARGUMENTS), ..WAITING }, "brpop"),
];

fn take_last(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    take(ctx, args, End::Back)
}

fn take(ctx: &mut Context<'_>, args: Args<'_>, end: End) -> Result<Outcome, CommandError> {
    timeout(args, 2)?;
    if !take_first::<List>(ctx, args.span(1, 1), end, None)? {
        ctx.reply.null_array();
    }
    Ok(Outcome::Done)
}

fn await_element(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let timeout_ms = timeout(args, 2)?;
    // A value of another type does not wake a blocked client.
    if !matches!(ctx.keys.peek::<List>(args.at(1)), Ok(Some(list)) if !Typed::is_empty(list)) {
        return Ok(wait(ctx, 1..2, Kind::List, timeout_ms));
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}
