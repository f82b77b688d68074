//! Commands on streams: adding, listing, deleting and trimming entries. XREAD and XREADGROUP are in `read`, XGROUP and XACK
//! in `groups`, the pending entries in `claims`, XDELEX and XACKDEL in `deletion`, XINFO in `info`,
//! and idempotent producers in `idempotence`.

mod claims;
mod deletion;
mod groups;
mod idempotence;
mod ids;
mod info;
mod read;
mod rows;
mod trimming;

use larder_protocol::reply::Reply;
use larder_store::EventClass;
use larder_store::ValueRef;
use larder_store::value::stream::{BLOCK_BYTES_MAX, Entry, Stream, StreamId};
use larder_store::view::Stored;

use self::idempotence::Message;
use self::ids::Wanted;
pub use self::rows::COMMANDS;
use self::trimming::Options;
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::cost::{self, COUNTED_MAX, Operand};
use crate::error::CommandError;
use crate::support::bulk;

const CLASS: EventClass = EventClass::Stream;

/// Writes an id as a string.
fn write_id(reply: &mut Reply<'_>, id: StreamId) {
    reply.bulk(&ids::text(id));
}

/// Writes an entry: its id, then names and values by turns.
fn write_entry(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    reply.array(2);
    write_id_and_fields(reply, entry);
}

/// Writes an entry for XREADGROUP with CLAIM, which adds how long it was idle and how often it was delivered before.
fn write_delivery(reply: &mut Reply<'_>, entry: &Entry<'_>, idle_ms: i64, deliveries: u64) {
    reply.array(4);
    write_id_and_fields(reply, entry);
    reply.integer(idle_ms);
    reply.integer(i64::try_from(deliveries).unwrap_or(i64::MAX));
}

fn write_id_and_fields(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    write_id(reply, entry.id);
    reply.array(entry.len().saturating_mul(2));
    for (name, value) in entry.fields() {
        bulk(reply, name);
        bulk(reply, value);
    }
}

/// Writes entries as an array, until the reply is too long to be sent.
fn write_entries<'a>(
    reply: &mut Reply<'_>,
    reply_max: usize,
    entries: impl Iterator<Item = Entry<'a>>,
) {
    let (mark, mut count) = (reply.defer(), 0);
    for entry in entries {
        write_entry(reply, &entry);
        count += 1;
        if reply.len() > reply_max {
            break;
        }
    }
    reply.close_array(mark, count);
}

/// The id that an entry gets; `None` if there is none left.
fn next_id(wanted: Wanted, last: StreamId, now: i64) -> Result<StreamId, CommandError> {
    const EXHAUSTED: CommandError = CommandError::data(
        "ERR The stream has exhausted the last possible ID, unable to add more items",
    );
    const SMALLER: CommandError = CommandError::data(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    );
    if last == StreamId::MAX {
        return Err(EXHAUSTED);
    }
    let id = match wanted {
        Wanted::Given(id) => id,
        Wanted::Within(ms) if ms == last.ms => {
            StreamId { ms, seq: last.seq.checked_add(1).ok_or(SMALLER)? }
        }
        Wanted::Within(ms) => StreamId { ms, seq: 0 },
        Wanted::Any => {
            let now = u64::try_from(now).unwrap_or(0);
            // The clock may have been set back.
            if now > last.ms {
                StreamId { ms: now, seq: 0 }
            } else {
                last.next().ok_or(EXHAUSTED)?
            }
        }
    };
    if id <= last { Err(SMALLER) } else { Ok(id) }
}

fn xadd(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, limits) = (args.at(1), &ctx.settings.thresholds);
    let options = Options::parse(args, true, ctx.keys.repeats(), limits.stream_entries)?;
    let wanted = match args.get(options.end) {
        Some(text) => ids::wanted(text)?,
        None => return Err(CommandError::arity("xadd")),
    };
    let fields = args.from(options.end + 1);
    if fields.len() < 2 || !fields.len().is_multiple_of(2) {
        return Err(CommandError::arity("xadd"));
    }
    if wanted == Wanted::Given(StreamId::MIN) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let stream = ctx.keys.peek::<Stream>(key)?;
    if stream.is_none() && options.no_stream {
        ctx.reply.null();
        return Ok(Outcome::Done);
    }
    let last = stream.map_or(StreamId::MIN, |stream| stream.counters().last_id);
    let message = options.idempotence.clone().map(|option| Message::of(args, option, fields));
    if let Some(message) = &message
        && let Some(id) = message.earlier(ctx, key, wanted)?
    {
        idempotence::count_duplicate(ctx, key)?;
        write_id(&mut ctx.reply, id);
        return Ok(Outcome::Done);
    }
    let now = ctx.keys.now();
    let id = next_id(wanted, last, now.0)?;
    if fields.iter().map(|text| text.len()).sum::<usize>() > BLOCK_BYTES_MAX {
        return Err(CommandError::text("ERR Elements are too large to be stored"));
    }
    let mut stream = ctx.keys.write_or_create::<Stream>(key)?;
    stream.add(id, fields, limits);
    idempotence::prune(&mut stream, id, now);
    let text = ctx.effects.are_wanted().then(|| ids::text(id));
    let mut words = text.as_ref().map_or_else(Vec::new, |_| args.all().to_vec());
    if let (Some(place), Some(text)) = (words.get_mut(options.end), &text)
        && !matches!(wanted, Wanted::Given(_))
    {
        *place = text;
    }
    let trimmed = options.trim(&mut stream, key, words, &mut ctx.effects);
    if let Some(message) = message {
        message.record(ctx, key, id)?;
    }
    write_id(&mut ctx.reply, id);
    ctx.keys.signal(key, CLASS, "xadd");
    if trimmed > 0 {
        ctx.keys.notify(key, CLASS, "xtrim");
    }
    Ok(Outcome::Done)
}

fn xlen(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let len = ctx.keys.read::<Stream>(args.at(1))?.map_or(0, Stream::len);
    ctx.reply.integer(i64::try_from(len).unwrap_or(i64::MAX));
    Ok(Outcome::Done)
}

fn xrange(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    range(ctx, args, false)
}

fn xrevrange(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    range(ctx, args, true)
}

fn range(ctx: &mut Context<'_>, args: Args<'_>, reverse: bool) -> Result<Outcome, CommandError> {
    let (first, last) = if reverse { (3, 2) } else { (2, 3) };
    let (start, end) = (ids::start(args.at(first))?, ids::end(args.at(last))?);
    let (mut count, mut at) = (None, 4);
    while at < args.len() {
        if !args.is(at, "COUNT") || at + 1 == args.len() {
            return Err(CommandError::SYNTAX);
        }
        count = Some(usize::try_from(args.i64(at + 1)?).unwrap_or(0));
        at += 2;
    }
    let Some(stream) = ctx.keys.read::<Stream>(args.at(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    if count == Some(0) {
        ctx.reply.null_array();
        return Ok(Outcome::Done);
    }
    let (reply, count) = (&mut ctx.reply, count.unwrap_or(usize::MAX));
    if reverse {
        write_entries(reply, ctx.reply_max, stream.range_back(start, end).take(count));
    } else {
        write_entries(reply, ctx.reply_max, stream.range(start, end).take(count));
    }
    Ok(Outcome::Done)
}

/// About how many entries lie between the IDs at two positions of a request.
fn selected<const FIRST: usize, const LAST: usize>(args: Args<'_>, value: Operand<'_>) -> usize {
    match (cost::count_option(args), ids::start(args.at(FIRST)), ids::end(args.at(LAST))) {
        (count @ 1..COUNTED_MAX, ..) => count,
        (_, Ok(start), Ok(end)) => count_between(value, start, end),
        _ => 0,
    }
}

fn count_between(value: Operand<'_>, start: StreamId, end: StreamId) -> usize {
    let Stored::Value(ValueRef::Stream(stream)) = value.stored else { return 0 };
    // Readers usually follow the end of a stream, which is found at once.
    match stream.range_back(start, end).take(COUNTED_MAX).count() {
        COUNTED_MAX => value.size(),
        count => count,
    }
}

fn xdel(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    if ctx.keys.peek::<Stream>(key)?.is_none() {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    let wanted = args.from(2).iter().map(|text| ids::parse(text, 0));
    let wanted = wanted.collect::<Result<Vec<StreamId>, CommandError>>()?;
    let stream = ctx.keys.write::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    let deleted = stream.count_changes(wanted, |stream, id| {
        let is_deleted = stream.delete(id);
        if is_deleted {
            stream.note_deleted(id);
        }
        is_deleted
    });
    ctx.reply.count(deleted);
    if deleted > 0 {
        ctx.keys.signal_members(key, CLASS, "xdel", deleted);
    }
    Ok(Outcome::Done)
}

fn xtrim(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    let block_entries = ctx.settings.thresholds.stream_entries;
    let options = Options::parse(args, false, ctx.keys.repeats(), block_entries)?;
    if options.trimming.is_none() {
        return Err(CommandError::text(
            "ERR syntax error, XTRIM must be called with a trimming strategy",
        ));
    }
    if ctx.keys.peek::<Stream>(key)?.is_none() {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    let Some(mut stream) = ctx.keys.write::<Stream>(key)? else { return Ok(Outcome::Done) };
    let trimmed = options.trim(&mut stream, key, args.all().to_vec(), &mut ctx.effects);
    let trimmed = usize::try_from(trimmed).unwrap_or(usize::MAX);
    stream.unchanged_if(trimmed == 0);
    ctx.reply.count(trimmed);
    if trimmed > 0 {
        ctx.keys.signal_members(key, CLASS, "xtrim", trimmed);
    }
    Ok(Outcome::Done)
}

fn xsetid(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, last_id) = (args.at(1), ids::parse(args.at(2), 0)?);
    let (mut added, mut max_deleted, mut at) = (None, None, 3);
    while at < args.len() {
        let more = at + 1 < args.len();
        if args.is(at, "ENTRIESADDED") && more {
            let count = u64::try_from(args.i64(at + 1)?);
            added =
                Some(count.map_err(|_| CommandError::text("ERR entries_added must be positive"))?);
        } else if args.is(at, "MAXDELETEDID") && more {
            let id = ids::parse(args.at(at + 1), 0)?;
            if last_id < id {
                return Err(CommandError::text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
            max_deleted = Some(id);
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 2;
    }
    let repeats = ctx.keys.repeats();
    let stream = ctx.keys.peek::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    // Older primaries accept this, and their replicas must follow.
    if !repeats && last_id < stream.counters().max_deleted_id {
        return Err(CommandError::data(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.ends().is_some_and(|(_, last)| last_id < last) {
        return Err(CommandError::data(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if added.is_some_and(|added| added < stream.len()) {
        return Err(CommandError::data(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    if let Some(stream) = ctx.keys.write_quietly::<Stream>(key)? {
        let mut counters = stream.counters();
        counters.last_id = last_id;
        counters.entries_added = added.unwrap_or(counters.entries_added);
        counters.max_deleted_id =
            max_deleted.filter(|id| *id != StreamId::MIN).unwrap_or(counters.max_deleted_id);
        stream.set_counters(counters);
    }
    ctx.reply.ok();
    changed(ctx, key, "xsetid");
    Ok(Outcome::Done)
}

/// Counts and notifies a change that leaves the entries as they are.
fn changed(ctx: &mut Context<'_>, key: &[u8], event: &'static str) {
    count_changes(ctx, key, 1);
    ctx.keys.notify(key, CLASS, event);
}

/// Counts so many changes of a stream's groups or counters. Watchers and caches learn of any, as on Valkey 9.2.
fn count_changes(ctx: &mut Context<'_>, key: &[u8], count: u64) {
    if count > 0 {
        ctx.keys.tally.dirty += count;
        ctx.keys.touch_readers(key);
    }
}

#[cfg(test)]
mod tests;
