//! memcached's operations on items, which are strings with a note. They know none of memcached's protocols.
//!
//! These commands are internal: the memcached port makes them, and a node forwards them to the owner of a key. COMMAND does
//! not list them. Each stands for a Redis command, whose rights it needs and under whose name it is counted. None is journaled
//! as it is, so every copy of the data can replay what they did.

mod listing;
mod reading;
#[cfg(test)]
mod tests;
mod writing;

use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::hash::KeyHasher;
use larder_base::number;
use larder_base::time::Millis;
use larder_memcached::{Operation, Outcome as ItemOutcome, Status, Verb};
use larder_protocol::reply::Reply;
use larder_store::{EventClass, Impact, Note, Text};

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use crate::rules::{Rules, Special};
use crate::sharing::{ITEMS, Invalidates, Rule, Shared};
use crate::table::{Command, Flags, Group, KeySpec};

/// The name of the command that lists items.
pub const LIST: &str = "mc.list";

const READS: Flags = Flags::READONLY.or(Flags::FAST).or(Flags::NOSCRIPT);
const CHANGES: Flags = Flags::WRITE.or(Flags::FAST).or(Flags::NOSCRIPT);
const GROWS: Flags = CHANGES.or(Flags::DENYOOM);

/// A deletion without conditions needs neither flags nor a CAS value, so regions can merge it.
const DELETE: Rules = Rules::write(Shared::ByOptions(|args| {
    if is_plain_deletion(args) { Ok(Rule::Delete) } else { Err(ITEMS) }
}))
.invalidates(Invalidates::Always)
.uses_values(|args| !is_plain_deletion(args));

/// Only `cas` and `replace` look at the item that they overwrite.
const SET: Rules = Rules::ITEM.uses_values(|args| {
    Operation::parse(Verb::Set, args.at(2)).is_none_or(|it| writing::has_condition(&it))
});

macro_rules! row {
    ($verb:ident, $arity:literal, $flags:expr, $access:literal, $run:path, $rules:expr) => {
        Command {
            name: Verb::$verb.command(),
            arity: $arity,
            flags: $flags,
            keys: &[KeySpec::one(1, $access)],
            ..Command::data(Group::String, |ctx, args| run(ctx, args, Verb::$verb, $run), $rules)
        }
    };
}

/// The rows, each with the Redis command that it stands for. They take a key, the operation's parameters and perhaps a value.
pub const COMMANDS: &[(Command, &str)] = &[
    (row!(Get, 3, READS, "RO access", reading::get, Rules::READ), "get"),
    (row!(GetAndTouch, 3, CHANGES, "RW access update", reading::get, Rules::ITEM), "getex"),
    (row!(GetOrCreate, 3, GROWS, "RW access update", reading::get, Rules::ITEM), "set"),
    (row!(Touch, 3, CHANGES, "RW update", reading::get, Rules::ITEM), "expire"),
    (row!(Set, 4, CHANGES, "OW update", writing::set, SET), "set"),
    (row!(Append, 4, GROWS, "RW insert", writing::append, Rules::ITEM), "append"),
    (row!(Delete, 3, CHANGES, "RM delete", writing::delete, DELETE), "del"),
    (row!(Increment, 3, GROWS, "RW access update", writing::count, Rules::ITEM), "incrby"),
    (row!(Decrement, 3, GROWS, "RW access update", writing::count, Rules::ITEM), "decrby"),
    (
        Command {
            name: LIST,
            arity: 4,
            flags: READS.or(Flags::WHOLE_KEYSPACE).or(Flags::LOCKS_INCREMENTALLY),
            ..Command::data(Group::Generic, listing::list, Rules::LOCAL.and(Special::FindsKeys))
        },
        "scan",
    ),
];

/// One call of an internal command.
struct Call<'a> {
    operation: Operation,
    key: &'a [u8],
    value: &'a [u8],
}

#[inline]
fn run(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    verb: Verb,
    run: fn(&mut Context<'_>, &Call<'_>) -> Result<(), Status>,
) -> Result<Outcome, CommandError> {
    let operation = Operation::parse(verb, args.at(2)).ok_or(CommandError::SYNTAX)?;
    if verb == Verb::Set && ctx.lacks_memory {
        writing::refuse(ctx, &operation, args.at(1));
    } else if let Err(status) = run(ctx, &Call { operation, key: args.at(1), value: args.at(3) }) {
        answer(&mut ctx.reply, &ItemOutcome::of(status));
    }
    Ok(Outcome::Done)
}

/// Whether the arguments of `mc.delete` ask for a plain deletion, with no CAS value to compare and no item left behind.
fn is_plain_deletion(args: Args<'_>) -> bool {
    Operation::parse(Verb::Delete, args.at(2))
        .is_some_and(|operation| writing::only_deletes(&operation))
}

/// The reply is one string: the head of the outcome, then the value.
fn answer(reply: &mut Reply<'_>, outcome: &ItemOutcome<'_>) {
    let len = number::decimal((ItemOutcome::HEAD_BYTES + outcome.value.len()) as u64);
    for part in [b"$", len.as_bytes(), b"\r\n", &outcome.head(), outcome.value, b"\r\n"] {
        reply.raw(part);
    }
}

/// The CAS value of a string. One that no memcached client has stored last gets a hash of its content, so reading it changes
/// nothing. The hash is above every counted value, and below 2^63 for clients that parse a signed number.
#[inline]
pub fn cas_of(hasher: &KeyHasher, text: Text<'_>, note: Note) -> u64 {
    if note.cas != 0 || note.has(Note::DICTATED) {
        return note.cas;
    }
    1 << 62 | (text.with_bytes(|bytes| hasher.hash(bytes)) >> 2 ^ u64::from(note.flags))
}

/// The note of an item that is stored now.
fn new_note(ctx: &Context<'_>, operation: &Operation, flags: u32, marks: u8) -> Note {
    /// Follows the clock, so a restart or another node does not hand out the same values again. They stay below 2^53, where
    /// JavaScript's numbers are exact.
    static NEXT_CAS: AtomicU64 = AtomicU64::new(0);
    let marks = marks & !Note::DICTATED;
    if let Some(cas) = operation.dictate {
        return Note { cas, flags, marks: marks | Note::DICTATED };
    }
    let least = ctx.keys.now().get().max(1).cast_unsigned() << 10;
    if NEXT_CAS.load(Ordering::Relaxed) < least {
        NEXT_CAS.fetch_max(least, Ordering::Relaxed);
    }
    Note { cas: NEXT_CAS.fetch_add(1, Ordering::Relaxed), flags, marks }
}

/// Whole seconds to live, rounded up; -1 = for ever.
fn ttl_s(deadline: Option<Millis>, now: Millis) -> i64 {
    deadline.map_or(-1, |when| when.since(now).max(0).saturating_add(999) / 1000)
}

/// Stores an item and reports it. One that has expired already only removes the old value.
fn store(
    ctx: &mut Context<'_>,
    key: &[u8],
    value: &[u8],
    note: Note,
    when: Option<Millis>,
    event: &'static str,
) {
    if when.is_some_and(|when| when <= ctx.keys.now()) {
        remove(ctx, key);
        return;
    }
    ctx.keys.set_item(key, value, if when.is_none() { lasting(ctx, note) } else { note }, when);
    ctx.keys.signal(key, EventClass::String, event);
    crate::dump::replicate_item(ctx, key);
}

/// The note of an item without an expiry.
fn lasting(ctx: &Context<'_>, note: Note) -> Note {
    let evictable = if ctx.settings.evicts_items() { Note::EVICTABLE } else { 0 };
    Note { marks: note.marks | evictable, ..note }
}

/// Deletes a key of any type, exactly as DEL does.
fn remove(ctx: &mut Context<'_>, key: &[u8]) -> bool {
    let is_removed = ctx.keys.delete(key);
    if is_removed {
        ctx.effects.replicate_as(&[b"DEL", key]);
    }
    is_removed
}

/// Gives an existing item another deadline, and reports it.
fn redate(ctx: &mut Context<'_>, key: &[u8], old: Option<Millis>, new: Option<Millis>) {
    match new {
        Some(when) if when <= ctx.keys.now() => drop(remove(ctx, key)),
        _ if new == old => {}
        Some(when) => {
            ctx.keys.set_deadline(key, new);
            ctx.keys.signal(key, EventClass::Generic, "expire");
            ctx.effects.replicate_as(&[
                b"PEXPIREAT",
                key,
                number::decimal_i64(when.get()).as_bytes(),
            ]);
        }
        None => {
            ctx.keys.set_deadline(key, None);
            ctx.keys.signal(key, EventClass::Generic, "persist");
            ctx.effects.replicate_as(&[b"PERSIST", key]);
            let note = ctx.keys.record(key).and_then(|record| record.note());
            if let Some(note) = note.filter(|note| lasting(ctx, *note) != *note) {
                ctx.keys.set_note_with_impact(key, lasting(ctx, note), Impact::Quiet);
                crate::dump::replicate_item(ctx, key);
            }
        }
    }
}

/// An item as an operation finds it.
#[derive(Clone, Copy)]
struct Found {
    /// Its CAS value is complete if the operation compares or shows it.
    note: Note,
    deadline: Option<Millis>,
    size: usize,
    eviction_bits: u32,
}

/// The item at a key. A key of another type is no item.
fn find(ctx: &mut Context<'_>, key: &[u8], wants_cas: bool) -> Option<Found> {
    let hasher = ctx.keys.keyspace().hasher();
    let record = ctx.keys.record(key)?;
    let (text, mut note) = (record.text_value()?, record.note().unwrap_or_default());
    if wants_cas {
        note.cas = cas_of(hasher, text, note);
    }
    Some(Found {
        note,
        deadline: record.deadline(),
        size: text.len(),
        eviction_bits: record.eviction_bits(),
    })
}
