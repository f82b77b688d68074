//! Leases and versions of cached entries: each command looks at the head of the entry that is there, and decides. `larder-client` does
//! the same by scripts where a server lacks these commands, and both may work on the same keys at the same time.
//! Knows of an entry no more than its head.

use larder_base::time::Millis;
use larder_store::{Deadline, EventClass, Text};

use crate::args::Args;
use crate::cache::ticket::Ticket;
use crate::cache_entry::{HEAD, Head, LEASE_AT, LOADING, NEVER, VERSION_AT};
use crate::context::{Context, Outcome};
use crate::deadline::Clock;
use crate::error::CommandError;
use crate::rules::Rules;
use crate::sharing::Invalidates;
use crate::string::store;
use crate::table::{Command, Flags, Group, KeySpec};

pub(crate) const ENTRY: &[KeySpec] = &[KeySpec::one(1, "RW access update")];
const GROW_FAST: Flags = Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST);

/// The commands on leases. They are Larder's own, and `since` is its version.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "lease.renew",
        arity: 5,
        // Allowed when memory is used up: it adds nothing, and may delete.
        flags: Flags::WRITE.or(Flags::FAST),
        keys: ENTRY,
        since: "0.1.0",
        summary: "Renews or releases the lease that a token holds.",
        usage: "key token lease milliseconds",
        ..Command::data(
            Group::String,
            renew,
            Rules::LEASE.invalidates(Invalidates::Never).stands_for(&["set"]),
        )
    },
    Command {
        name: "lease.set",
        arity: -4,
        flags: GROW_FAST,
        keys: ENTRY,
        since: "0.1.0",
        summary: "Stores an entry, unless a newer version exists or the lease was lost.",
        usage: "key entry milliseconds [TOKEN token [TICKET ticket [AGE milliseconds] [HOLDOFF milliseconds]] | NEWER]",
        ..Command::data(Group::String, set, Rules::LEASE.stands_for(&["set"]))
    },
    Command {
        name: "lease.take",
        arity: 6,
        flags: GROW_FAST,
        keys: ENTRY,
        since: "0.1.0",
        summary: "Takes the lease of an entry, unless another client holds it. A missing entry is created.",
        usage: "key entry milliseconds unix-time-milliseconds fresh-until",
        ..Command::data(Group::String, take, Rules::LEASE.stands_for(&["get", "set"]))
    },
];

const NO_ENTRY: CommandError = CommandError::text("ERR value is not an entry of a cache");
const NO_TOKEN: CommandError = CommandError::text("ERR a token has 8 bytes, and a lease 16");

/// What a command did, as it answers it.
#[derive(Clone, Copy)]
enum Done {
    Yes = 1,
    No = 0,
    /// The key holds something else than an entry.
    Foreign = -1,
}

/// What a key holds.
enum Found {
    Nothing,
    Entry(Head),
    Foreign,
}

fn find(ctx: &mut Context<'_>, key: &[u8]) -> Result<Found, CommandError> {
    Ok(match ctx.keys.read_string(key)? {
        None | Some(Text::Bytes(b"")) => Found::Nothing,
        Some(Text::Bytes(text)) => Head::read(text).map_or(Found::Foreign, Found::Entry),
        Some(Text::Int(_)) => Found::Foreign,
    })
}

fn token(bytes: &[u8]) -> Result<u64, CommandError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| NO_TOKEN)
}

fn answer(ctx: &mut Context<'_>, done: Done) -> Outcome {
    ctx.reply.integer(done as i64);
    Outcome::Done
}

/// Writes a lease in place, and lets the key live until `when` at least.
pub(crate) fn write_lease(
    ctx: &mut Context<'_>,
    key: &[u8],
    lease: &[u8],
    when: Millis,
) -> Result<(), CommandError> {
    ctx.keys.edit_string(key, |entry| {
        if let Some(place) = entry.get_mut(LEASE_AT..VERSION_AT) {
            place.copy_from_slice(lease);
        }
    })?;
    ctx.keys.signal(key, EventClass::String, "setrange");
    ctx.effects.replicate_as(&[b"SETRANGE", key, b"4", lease]);
    if matches!(ctx.keys.deadline(key), Some(Some(old)) if old < when) {
        ctx.keys.set_deadline(key, Some(when));
        ctx.keys.signal(key, EventClass::Generic, "expire");
        if ctx.effects.are_wanted() {
            ctx.effects.replicate_as(&[b"PEXPIREAT", key, when.get().to_string().as_bytes()]);
        }
    }
    Ok(())
}

/// Deletes an entry that holds nothing but a lease.
pub(crate) fn remove_entry(ctx: &mut Context<'_>, key: &[u8]) {
    ctx.keys.delete(key);
    ctx.effects.replicate_as(&[b"DEL", key]);
}

fn take(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, entry) = (args.at(1), args.at(2));
    let when = Clock::Millis.positive(args, 3, ctx.keys.now(), "lease.take")?;
    let now = u64::try_from(args.i64(4)?).map_err(|_| CommandError::NOT_POSITIVE)?;
    let seen = token(args.at(5))?;
    Head::read(entry).ok_or(NO_ENTRY)?;
    let lease = entry.get(LEASE_AT..VERSION_AT).ok_or(NO_ENTRY)?;
    let done = match find(ctx, key)? {
        Found::Foreign => Done::Foreign,
        Found::Nothing => {
            store(ctx, key, entry, Deadline::At(when));
            Done::Yes
        }
        Found::Entry(head) if head.lease_until <= now && head.fresh_until == seen => {
            write_lease(ctx, key, lease, when)?;
            Done::Yes
        }
        Found::Entry(_) => Done::No,
    };
    Ok(answer(ctx, done))
}

fn set(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, entry) = (args.at(1), args.at(2));
    let when = Clock::Millis.positive(args, 3, ctx.keys.now(), "lease.set")?;
    let (holder, newer) = match args.len() {
        4 => (None, false),
        5 if args.is(4, "NEWER") => (None, true),
        6.. if args.is(4, "TOKEN") => (Some(token(args.at(5))?), false),
        _ => return Err(CommandError::SYNTAX),
    };
    let ticket = Ticket::parse(args, 6)?;
    let written = Head::read(entry).ok_or(NO_ENTRY)?;
    let new = written.version;
    let old = match find(ctx, key)? {
        Found::Foreign => return Ok(answer(ctx, Done::Foreign)),
        Found::Nothing => None,
        Found::Entry(head) => Some(head),
    };
    let is_lost = holder.is_some() && old.as_ref().map(|head| head.token) != holder;
    let old = old.map_or(0, |head| head.version);
    let is_late = new != 0 && old != 0 && (new < old || newer && new == old);
    if is_lost || is_late {
        return Ok(answer(ctx, Done::No));
    }
    let Some(end) = ticket.map_or(Some(NEVER), |it| it.judge(ctx, key, entry)) else {
        return Ok(answer(ctx, Done::No));
    };
    let head = Head {
        // What comes without a version is as new as what was there.
        version: if new == 0 { old } else { new },
        fresh_until: if end < NEVER { written.fresh_until.min(end) } else { written.fresh_until },
        // An early refresh would only bring another value that ends at the same time.
        load_ms: if end < written.fresh_until.min(NEVER) { 0 } else { written.load_ms },
        until: written.until.min(end),
        ..written
    };
    let deadline =
        Deadline::At(if end < NEVER { when.min(Millis(end.cast_signed())) } else { when });
    if head == written {
        store(ctx, key, entry, deadline);
    } else {
        store(ctx, key, &head.with_body(entry.get(HEAD..).unwrap_or_default()), deadline);
    }
    Ok(answer(ctx, Done::Yes))
}

fn renew(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, holder, lease) = (args.at(1), token(args.at(2))?, args.at(3));
    if lease.len() != VERSION_AT - LEASE_AT {
        return Err(NO_TOKEN);
    }
    let millis = args.i64(4)?;
    let when = Clock::Millis.moment(millis, ctx.keys.now()).filter(|_| millis >= 0);
    let when = when.ok_or_else(|| CommandError::expire_time("lease.renew"))?;
    let done = match find(ctx, key)? {
        Found::Foreign => Done::Foreign,
        Found::Entry(head) if head.token == holder => {
            if millis == 0 && head.kind == LOADING {
                remove_entry(ctx, key);
            } else {
                write_lease(ctx, key, lease, when)?;
            }
            Done::Yes
        }
        Found::Nothing | Found::Entry(_) => Done::No,
    };
    Ok(answer(ctx, done))
}

#[cfg(test)]
mod tests;
