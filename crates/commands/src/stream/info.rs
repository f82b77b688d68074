//! XINFO: what a stream, its groups and their consumers are like.

use larder_base::time::Millis;
use larder_protocol::reply::Reply;
use larder_store::value::stream::{Consumer, Group, RELEASED, Stream, StreamId};

use super::groups::{bad_options, no_group, subcommand, write_help};
use super::rows::XINFO;
use super::{write_entries, write_entry, write_id};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

pub(super) fn xinfo(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    subcommand(ctx, args, "xinfo", XINFO)
}

fn number(reply: &mut Reply<'_>, name: &str, value: u64) {
    reply.bulk(name.as_bytes());
    reply.integer(i64::try_from(value).unwrap_or(i64::MAX));
}

fn id(reply: &mut Reply<'_>, name: &str, value: StreamId) {
    reply.bulk(name.as_bytes());
    write_id(reply, value);
}

/// Opens the map of either form of XINFO STREAM, which has `more` pairs behind those written here. The fields of Redis 8.6 appear
/// only for a stream with idempotent producers, so that other replies stay those of Redis 7.4.
fn write_head(reply: &mut Reply<'_>, stream: &Stream, more: usize, now: Millis) {
    reply.map(7 + more + stream.producers().map_or(0, |_| 6));
    let (counters, (blocks, nodes)) = (stream.counters(), stream.shape());
    number(reply, "length", stream.len());
    number(reply, "radix-tree-keys", blocks as u64);
    number(reply, "radix-tree-nodes", nodes as u64);
    id(reply, "last-generated-id", counters.last_id);
    id(reply, "max-deleted-entry-id", counters.max_deleted_id);
    number(reply, "entries-added", counters.entries_added);
    id(reply, "recorded-first-entry-id", stream.first_id());
    if let Some(producers) = stream.producers() {
        let (totals, (names, messages)) = (producers.totals(), producers.tracked(now));
        number(reply, "idmp-duration", totals.retention.seconds);
        number(reply, "idmp-maxsize", totals.retention.messages);
        number(reply, "pids-tracked", names as u64);
        number(reply, "iids-tracked", messages as u64);
        number(reply, "iids-added", totals.added);
        number(reply, "iids-duplicates", totals.duplicates);
    }
}

pub(super) fn stream(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let now = ctx.keys.now();
    let stream = ctx.keys.read::<Stream>(args.at(2))?.ok_or(CommandError::NO_SUCH_KEY)?;
    let reply = &mut ctx.reply;
    if args.len() > 3 {
        /// Entries, and pending ones of each group and consumer, if no count is named.
        const USUAL: usize = 10;
        let count = match args.len() {
            4 if args.is(3, "FULL") => USUAL,
            6 if args.is(3, "FULL") && args.is(4, "COUNT") => match usize::try_from(args.i64(5)?) {
                Ok(0) => usize::MAX,
                Ok(count) => count,
                Err(_) => USUAL,
            },
            _ => return Err(bad_options("XINFO", args)),
        };
        write_head(reply, stream, 2, now);
        write_full(reply, ctx.reply_max, stream, count);
        return Ok(Outcome::Done);
    }
    write_head(reply, stream, 3, now);
    number(reply, "groups", stream.groups_len() as u64);
    let ends = stream.ends();
    for (name, end) in
        [("first-entry", ends.map(|ends| ends.0)), ("last-entry", ends.map(|ends| ends.1))]
    {
        reply.bulk(name.as_bytes());
        match end.and_then(|id| stream.get(id)) {
            Some(entry) => write_entry(reply, &entry),
            None => reply.null(),
        }
    }
    Ok(Outcome::Done)
}

fn write_full(reply: &mut Reply<'_>, reply_max: usize, stream: &Stream, count: usize) {
    reply.bulk(b"entries");
    write_entries(reply, reply_max, stream.range(StreamId::MIN, StreamId::MAX).take(count));
    reply.bulk(b"groups");
    reply.array(stream.groups_len());
    for group in stream.groups() {
        let released = group.consumer(RELEASED).map(Consumer::pending);
        reply.map(7 + usize::from(released.is_some()));
        reply.bulk(b"name");
        reply.bulk(group.name().as_bytes());
        write_progress(reply, stream, group);
        number(reply, "pel-count", group.pending() as u64);
        if let Some(released) = released {
            number(reply, "nacked-count", released as u64);
        }
        reply.bulk(b"pending");
        reply.array(group.pending().min(count));
        for pending in group.pending_from(StreamId::MIN).take(count) {
            reply.array(4);
            write_id(reply, pending.id);
            reply.bulk(pending.owner());
            reply.integer(pending.delivered.0);
            reply.integer(i64::try_from(pending.count).unwrap_or(i64::MAX));
        }
        reply.bulk(b"consumers");
        reply.array(group.real_consumers_len());
        for consumer in group.real_consumers() {
            reply.map(5);
            reply.bulk(b"name");
            reply.bulk(consumer.name().as_bytes());
            reply.bulk(b"seen-time");
            reply.integer(consumer.seen.0);
            reply.bulk(b"active-time");
            reply.integer(consumer.active.map_or(-1, |active| active.0));
            number(reply, "pel-count", consumer.pending() as u64);
            reply.bulk(b"pending");
            let (mark, mut shown) = (reply.defer(), 0);
            let pending = consumer.pending_from(StreamId::MIN).take(count);
            for pending in pending.filter_map(|id| group.pending_at(id)) {
                reply.array(3);
                write_id(reply, pending.id);
                reply.integer(pending.delivered.0);
                reply.integer(i64::try_from(pending.count).unwrap_or(i64::MAX));
                shown += 1;
            }
            reply.close_array(mark, shown);
        }
    }
}

/// How far a group is: three pairs.
fn write_progress(reply: &mut Reply<'_>, stream: &Stream, group: &Group) {
    id(reply, "last-delivered-id", group.last_id);
    let read = group.entries_read.and_then(|read| i64::try_from(read).ok());
    for (name, value) in [("entries-read", read), ("lag", stream.lag(group))] {
        reply.bulk(name.as_bytes());
        match value {
            Some(value) => reply.integer(value),
            None => reply.null(),
        }
    }
}

pub(super) fn groups(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let stream = ctx.keys.read::<Stream>(args.at(2))?.ok_or(CommandError::NO_SUCH_KEY)?;
    let reply = &mut ctx.reply;
    reply.array(stream.groups_len());
    for group in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(group.name().as_bytes());
        number(reply, "consumers", group.real_consumers_len() as u64);
        number(reply, "pending", group.pending() as u64);
        write_progress(reply, stream, group);
    }
    Ok(Outcome::Done)
}

pub(super) fn consumers(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, name, now) = (args.at(2), args.at(3), ctx.keys.now());
    let stream = ctx.keys.read::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
    let reply = &mut ctx.reply;
    reply.array(group.real_consumers_len());
    for consumer in group.real_consumers() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(consumer.name().as_bytes());
        number(reply, "pending", consumer.pending() as u64);
        reply.bulk(b"idle");
        reply.integer(now.0.saturating_sub(consumer.seen.0).max(0));
        reply.bulk(b"inactive");
        reply.integer(consumer.active.map_or(-1, |active| now.0.saturating_sub(active.0).max(0)));
    }
    Ok(Outcome::Done)
}

pub(super) fn help(ctx: &mut Context<'_>, _: Args<'_>) -> Result<Outcome, CommandError> {
    const LINES: &[&str] = &[
        "XINFO <subcommand> <key> [<argument> ...]. The subcommands:",
        "CONSUMERS <key> <group>",
        "    The consumers of a group.",
        "GROUPS <key>",
        "    The groups of a stream.",
        "STREAM <key> [FULL [COUNT <count>]]",
        "    A stream's length, ids and ends; FULL shows entries, groups and what is pending.",
        "HELP",
        "    This text.",
    ];
    write_help(ctx, LINES);
    Ok(Outcome::Done)
}
