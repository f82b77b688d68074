//! XGROUP and XACK: groups and their consumers.

use larder_persist::rdb::ProducerUpdate;
use larder_store::value::stream::{Group, Stream, StreamId};
use smallvec::SmallVec;

use super::rows::XGROUP;
use super::{changed, ids};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use crate::table::{Command, Run};

const KEY_NEEDED: CommandError = CommandError::data(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
     MKSTREAM option to create an empty stream automatically.",
);

/// Runs the subcommand that the second argument names.
pub(super) fn subcommand(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    name: &str,
    rows: &[Command],
) -> Result<Outcome, CommandError> {
    let Some(row) = rows.iter().find(|row| args.is(1, row.name)) else {
        let sub = String::from_utf8_lossy(args.at(1)).into_owned();
        let name = name.to_ascii_uppercase();
        return Err(CommandError::new(format!("ERR unknown subcommand '{sub}'. Try {name} HELP.")));
    };
    if !row.fits(args.len()) {
        return Err(CommandError::arity(&format!("{name}|{}", row.name)));
    }
    match row.run {
        Run::Data(handler) => handler(ctx, args),
        Run::Control => Err(CommandError::SYNTAX),
    }
}

/// The options of a subcommand are none that it has.
pub(super) fn bad_options(name: &str, args: Args<'_>) -> CommandError {
    let sub = String::from_utf8_lossy(args.at(1)).into_owned();
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP."
    ))
}

/// There is no group of that name.
pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let parts: [&[u8]; 5] =
        [b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"];
    CommandError::quoting(parts.concat()).of_data()
}

/// As ENTRIESREAD takes it.
pub(super) fn entries_read_text(read: Option<u64>) -> Vec<u8> {
    read.map_or_else(|| b"-1".to_vec(), |read| read.to_string().into_bytes())
}

pub(super) fn xgroup(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    subcommand(ctx, args, "xgroup", XGROUP)
}

/// What stands behind the names of CREATE and SETID.
struct Position {
    make_stream: bool,
    entries_read: Option<u64>,
}

impl Position {
    fn parse(args: Args<'_>, creates: bool) -> Result<Position, CommandError> {
        let (mut position, mut at) = (Position { make_stream: false, entries_read: None }, 5);
        while at < args.len() {
            if creates && args.is(at, "MKSTREAM") {
                position.make_stream = true;
            } else if args.is(at, "ENTRIESREAD") && at + 1 < args.len() {
                at += 1;
                let read = args.i64(at)?;
                if read < -1 {
                    return Err(CommandError::text(
                        "ERR value for ENTRIESREAD must be positive or -1",
                    ));
                }
                position.entries_read = u64::try_from(read).ok();
            } else {
                return Err(bad_options("XGROUP", args));
            }
            at += 1;
        }
        Ok(position)
    }
}

/// The id from which a group is to read: `$` is the last one.
fn group_id(text: &[u8], stream: Option<&Stream>) -> Result<StreamId, CommandError> {
    match text {
        b"$" => Ok(stream.map_or(StreamId::MIN, |stream| stream.counters().last_id)),
        _ => ids::parse(text, 0),
    }
}

pub(super) fn create(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, name) = (args.at(2), args.at(3));
    let position = Position::parse(args, true)?;
    let stream = ctx.keys.peek::<Stream>(key)?;
    if stream.is_none() && !position.make_stream {
        return Err(KEY_NEEDED);
    }
    if args.len() > 8 {
        return Err(bad_options("XGROUP", args));
    }
    let is_new = stream.is_none();
    let id = group_id(args.at(4), stream)?;
    let group = Group::new(name, id, position.entries_read);
    if !ctx.keys.write_or_create::<Stream>(key)?.quietly().add_group(group) {
        return Err(CommandError::data("BUSYGROUP Consumer Group name already exists"));
    }
    ctx.effects.replicate_as(args.all());
    ctx.reply.ok();
    if is_new {
        ctx.keys.signal(key, super::CLASS, "xgroup-create");
    } else {
        changed(ctx, key, "xgroup-create");
    }
    Ok(Outcome::Done)
}

pub(super) fn set_id(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, name) = (args.at(2), args.at(3));
    let position = Position::parse(args, false)?;
    let stream = ctx.keys.peek::<Stream>(key)?.ok_or(KEY_NEEDED)?;
    stream.group(name).ok_or_else(|| no_group(key, name))?;
    if args.len() > 7 {
        return Err(bad_options("XGROUP", args));
    }
    let id = match args.at(4) {
        // Here alone the ends of a range may stand for ids.
        b"-" => StreamId::MIN,
        b"+" => StreamId::MAX,
        text => group_id(text, Some(stream))?,
    };
    if let Some(group) =
        ctx.keys.write_quietly::<Stream>(key)?.and_then(|stream| stream.group_mut(name))
    {
        (group.last_id, group.entries_read) = (id, position.entries_read);
    }
    ctx.effects.replicate_as(args.all());
    ctx.reply.ok();
    changed(ctx, key, "xgroup-setid");
    Ok(Outcome::Done)
}

pub(super) fn destroy(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, name) = (args.at(2), args.at(3));
    if ctx.keys.peek::<Stream>(key)?.ok_or(KEY_NEEDED)?.group(name).is_none() {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    if let Some(gone) =
        ctx.keys.write_quietly::<Stream>(key)?.and_then(|stream| stream.take_group(name))
    {
        ctx.keys.discard_part(larder_store::Value::Stream(gone));
    }
    ctx.effects.replicate_as(args.all());
    ctx.reply.integer(1);
    changed(ctx, key, "xgroup-destroy");
    // Consumers that wait for new entries are told.
    ctx.keys.wake(key);
    Ok(Outcome::Done)
}

pub(super) fn create_consumer(
    ctx: &mut Context<'_>,
    args: Args<'_>,
) -> Result<Outcome, CommandError> {
    let (key, name, now) = (args.at(2), args.at(3), ctx.keys.now());
    let stream = ctx.keys.peek::<Stream>(key)?.ok_or(KEY_NEEDED)?;
    let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
    if group.consumer(args.at(4)).is_some() {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    if let Some(group) =
        ctx.keys.write_quietly::<Stream>(key)?.and_then(|stream| stream.group_mut(name))
    {
        group.add_consumer(args.at(4), now);
    }
    ctx.effects.replicate_as(args.all());
    ctx.reply.integer(1);
    changed(ctx, key, "xgroup-createconsumer");
    Ok(Outcome::Done)
}

pub(super) fn delete_consumer(
    ctx: &mut Context<'_>,
    args: Args<'_>,
) -> Result<Outcome, CommandError> {
    let (key, name) = (args.at(2), args.at(3));
    let stream = ctx.keys.peek::<Stream>(key)?.ok_or(KEY_NEEDED)?;
    let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
    if group.consumer(args.at(4)).is_none() {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    let group = ctx.keys.write_quietly::<Stream>(key)?.and_then(|stream| stream.group_mut(name));
    let pending = group.and_then(|group| group.remove_consumer(args.at(4))).unwrap_or(0);
    ctx.effects.replicate_as(args.all());
    ctx.reply.count(pending);
    changed(ctx, key, "xgroup-delconsumer");
    Ok(Outcome::Done)
}

pub(super) fn help(ctx: &mut Context<'_>, _: Args<'_>) -> Result<Outcome, CommandError> {
    const LINES: &[&str] = &[
        "XGROUP <subcommand> <key> <group> [<argument> ...]. The subcommands:",
        "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <entries-read>]",
        "    Adds a group that reads entries after an id; MKSTREAM makes the stream if there is none.",
        "CREATECONSUMER <key> <group> <consumer>",
        "    Adds a consumer to a group.",
        "DELCONSUMER <key> <group> <consumer>",
        "    Removes a consumer with its pending entries.",
        "DESTROY <key> <group>",
        "    Removes a group.",
        "SETID <key> <group> <id|$> [ENTRIESREAD <entries-read>]",
        "    Makes a group read on after another id.",
        "HELP",
        "    This text.",
    ];
    write_help(ctx, LINES);
    Ok(Outcome::Done)
}

pub(super) fn write_help(ctx: &mut Context<'_>, lines: &[&str]) {
    ctx.reply.array(lines.len());
    for line in lines {
        ctx.reply.simple(line);
    }
}

pub(super) fn xack(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, name) = (args.at(1), args.at(2));
    if ctx.keys.repeats() && ProducerUpdate::is_in_command(name, args.from(3)) {
        return super::idempotence::replay(ctx, key, name);
    }
    let stream = ctx.keys.peek::<Stream>(key)?;
    if stream.and_then(|stream| stream.group(name)).is_none() {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    let ids = args.from(3).iter().map(|text| ids::parse(text, 0));
    let ids = ids.collect::<Result<SmallVec<[StreamId; 4]>, CommandError>>()?;
    let group = ctx.keys.write_quietly::<Stream>(key)?.and_then(|stream| stream.group_mut(name));
    let done = group.map_or(0, |group| ids.iter().filter(|id| group.acknowledge(**id)).count());
    ctx.reply.count(done);
    super::count_changes(ctx, key, done as u64);
    Ok(Outcome::Done)
}
