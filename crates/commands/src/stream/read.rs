//! XREAD and XREADGROUP: entries after an id, from several streams at once, with or without a consumer group.

use larder_store::value::stream::{Pending, Stream, StreamId};
use larder_store::view::Stored;
use larder_store::{Kind, ValueRef, WrongType};
use smallvec::SmallVec;

use super::claims::Claim;
use super::{CLASS, ids, write_entries, write_entry, write_id};
use crate::args::Args;
use crate::context::{Context, Outcome, Wait};
use crate::cost::{COUNTED_MAX, Operand};
use crate::error::CommandError;

/// The options before the keys.
#[derive(Default)]
struct Reading<'a> {
    /// Group and consumer.
    reader: Option<(&'a [u8], &'a [u8])>,
    /// Delivered entries are not added to the PEL.
    no_ack: bool,
    /// Pending entries that have been idle for so many milliseconds are delivered before new ones.
    claim: Option<i64>,
    /// Entries of one stream; `None` = all.
    count: Option<usize>,
    /// Whether it waits, and for how many milliseconds; 0 = for ever.
    block: Option<u64>,
    /// Position of the first key.
    keys_at: usize,
    /// Number of keys.
    keys: usize,
}

/// The position from which a stream is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum From {
    /// Behind this id: entries, or for a consumer what is pending for it.
    Behind(StreamId),
    /// What the group has not delivered yet.
    New,
}

impl<'a> Reading<'a> {
    fn parse(args: Args<'a>, grouped: bool) -> Result<Reading<'a>, CommandError> {
        let (mut reading, mut at) = (Reading::default(), 1);
        while at < args.len() {
            let more = args.len() - 1 - at;
            if args.is(at, "BLOCK") && more > 0 {
                let ms = args.i64(at + 1).map_err(|_| {
                    CommandError::text("ERR timeout is not an integer or out of range")
                })?;
                let ms =
                    u64::try_from(ms).map_err(|_| CommandError::text("ERR timeout is negative"))?;
                reading.block = Some(ms);
                at += 1;
            } else if args.is(at, "COUNT") && more > 0 {
                reading.count = usize::try_from(args.i64(at + 1)?).ok().filter(|count| *count > 0);
                at += 1;
            } else if args.is(at, "STREAMS") && more > 0 {
                if !more.is_multiple_of(2) {
                    let (name, special) =
                        if grouped { ("xreadgroup", '>') } else { ("xread", '$') };
                    return Err(CommandError::new(format!(
                        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{special}' must be \
                         specified."
                    )));
                }
                (reading.keys_at, reading.keys) = (at + 1, more / 2);
                break;
            } else if args.is(at, "GROUP") && more > 1 {
                if !grouped {
                    return Err(CommandError::text(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                reading.reader = Some((args.at(at + 1), args.at(at + 2)));
                at += 2;
            } else if args.is(at, "CLAIM") && more > 0 {
                reading.claim = Some(min_idle(args, at + 1, grouped)?);
                at += 1;
            } else if args.is(at, "NOACK") {
                if !grouped {
                    return Err(CommandError::text(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                reading.no_ack = true;
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        if reading.keys == 0 {
            return Err(CommandError::SYNTAX);
        }
        if grouped && reading.reader.is_none() {
            return Err(CommandError::text("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(reading)
    }

    /// Where to read a stream from, once it is looked at: the key is the `number`th.
    fn from(
        &self,
        ctx: &mut Context<'_>,
        args: Args<'a>,
        number: usize,
    ) -> Result<From, CommandError> {
        let key = args.at(self.keys_at + number);
        let text = args.at(self.keys_at + self.keys + number);
        let stream = ctx.keys.read::<Stream>(key)?;
        if let Some((group, _)) = self.reader
            && stream.and_then(|stream| stream.group(group)).is_none()
        {
            let parts: [&[u8]; 5] = [
                b"NOGROUP No such key '",
                key,
                b"' or consumer group '",
                group,
                b"' in XREADGROUP with GROUP option",
            ];
            return Err(CommandError::quoting(parts.concat()).of_data());
        }
        match (text, self.reader.is_some()) {
            ([sign @ (b'$' | b'+')], true) => Err(CommandError::new(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of \
                 this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID \
                 would just return an empty result set.",
                char::from(*sign)
            ))),
            (b"$", false) => {
                let last = stream.map_or(StreamId::MIN, |stream| stream.counters().last_id);
                Ok(From::Behind(last))
            }
            (b"+", false) => {
                let before_last =
                    stream.and_then(Stream::ends).and_then(|(_, last)| last.previous());
                Ok(From::Behind(before_last.unwrap_or(StreamId::MIN)))
            }
            (b">", true) => Ok(From::New),
            (b">", false) => Err(CommandError::text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
                 <consumer> option.",
            )),
            _ => ids::parse(text, 0).map(From::Behind),
        }
    }

    /// Whether there is something to answer for a key that was named so many times before: each time takes its share of what is new.
    fn has_any(&self, ctx: &mut Context<'_>, key: &[u8], from: From, before: usize) -> bool {
        let now = ctx.keys.now();
        let Ok(Some(stream)) = ctx.keys.peek::<Stream>(key) else { return false };
        if let (Some(min_idle), Some((group, consumer)), 0) = (self.claim, self.reader, before)
            && (Claim { key, group, consumer }).idle(stream, now, min_idle).next().is_some()
        {
            return true;
        }
        let taken = before.saturating_mul(self.count.unwrap_or(0));
        let behind = match (from, self.reader) {
            // The history of a consumer is answered, and be it empty.
            (From::Behind(_), Some(_)) => return true,
            (From::Behind(id), None) => Some(id),
            (From::New, _) if before > 0 && self.count.is_none() => return false,
            (From::New, reader) => {
                reader.and_then(|(group, _)| stream.group(group)).map(|group| group.last_id)
            }
        };
        behind.and_then(StreamId::next).is_some_and(|start| match taken {
            // The last entry is found at once.
            0 => stream.range_back(start, StreamId::MAX).next().is_some(),
            _ => stream.range(start, StreamId::MAX).nth(taken).is_some(),
        })
    }
}

/// The argument of CLAIM.
fn min_idle(args: Args<'_>, at: usize, grouped: bool) -> Result<i64, CommandError> {
    Err(CommandError::text(match args.i64(at) {
        _ if !grouped => {
            "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."
        }
        Ok(ms @ 0..) => return Ok(ms),
        Ok(_) => "ERR min-idle-time must be a positive integer",
        Err(_) => "ERR min-idle-time is not an integer or out of range",
    }))
}

/// About how many entries a request reads from one of its streams.
pub(super) fn selected<const GROUPED: bool>(args: Args<'_>, value: Operand<'_>) -> usize {
    let (Ok(reading), Stored::Value(ValueRef::Stream(stream))) =
        (Reading::parse(args, GROUPED), value.stored)
    else {
        return 0;
    };
    let claimed = reading.claim.and(reading.reader).and_then(|(group, _)| stream.group(group));
    let pending = claimed.map_or(0, |group| group.pending());
    if let Some(count @ ..COUNTED_MAX) = reading.count {
        return pending + count;
    }
    let start = match (args.at(reading.keys_at + reading.keys + value.index), reading.reader) {
        (b">", Some((group, _))) => stream.group(group).map(|group| group.last_id),
        (id, _) => ids::parse(id, 0).ok(),
    };
    pending + start.map_or(0, |start| super::count_between(value, start, StreamId::MAX))
}

pub(super) fn xread(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let reading = Reading::parse(args, false)?;
    run(ctx, args, &reading)
}

pub(super) fn xreadgroup(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let reading = Reading::parse(args, true)?;
    run(ctx, args, &reading)
}

fn run(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    reading: &Reading<'_>,
) -> Result<Outcome, CommandError> {
    // A value of another type does not wake XREAD. A consumer learns that its group is gone.
    if reading.reader.is_none()
        && ctx.ready.is_some_and(|ready| !matches!(ctx.keys.peek::<Stream>(ready), Ok(Some(_))))
    {
        return Ok(wait(ctx, args, reading, &[]));
    }
    let mut found: SmallVec<[(&[u8], From); 1]> = SmallVec::new();
    let mut all: SmallVec<[(usize, From); 1]> = SmallVec::with_capacity(reading.keys);
    for number in 0..reading.keys {
        all.push((number, reading.from(ctx, args, number)?));
    }
    for (number, from) in &all {
        let key = args.at(reading.keys_at + number);
        let is_new = |from: &From| matches!(from, From::New);
        let same = found.iter().filter(|(other, from)| *other == key && is_new(from));
        let before = if is_new(from) { same.count() } else { 0 };
        if reading.has_any(ctx, key, *from, before) {
            found.push((key, *from));
        } else if let Some((group, consumer)) = reading.reader {
            Claim { key, group, consumer }.note_attempt(ctx)?;
        }
    }
    if found.is_empty() {
        return Ok(wait(ctx, args, reading, &all));
    }
    // RESP3 has the name of a stream and its entries side by side, RESP2 a pair in an array.
    if ctx.reply.is_resp3() {
        ctx.reply.map(found.len());
    } else {
        ctx.reply.array(found.len());
    }
    for (key, from) in found {
        if !ctx.reply.is_resp3() {
            ctx.reply.array(2);
        }
        ctx.reply.bulk(key);
        match (reading.reader, from) {
            (Some(reader), From::New) => deliver(ctx, key, reader, reading)?,
            (Some(reader), From::Behind(id)) => history(ctx, key, reader, id, reading)?,
            (None, From::Behind(id)) => {
                let count = reading.count.unwrap_or(usize::MAX);
                let start = id.next().unwrap_or(StreamId::MAX);
                if let Some(stream) = ctx.keys.peek::<Stream>(key)? {
                    let entries = stream.range(start, StreamId::MAX).take(count);
                    write_entries(&mut ctx.reply, ctx.reply_max, entries);
                }
            }
            // `>` was refused.
            (None, From::New) => ctx.reply.array(0),
        }
    }
    Ok(Outcome::Done)
}

/// Nothing to read: blocks the client if it asked for that. `$` keeps the meaning that it had at this moment.
fn wait(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    reading: &Reading<'_>,
    all: &[(usize, From)],
) -> Outcome {
    let (Some(ms), true) = (reading.block, ctx.may_block) else {
        ctx.reply.null_array();
        return Outcome::Done;
    };
    let ids_at = reading.keys_at + reading.keys;
    let mut resolved = None;
    if args.from(ids_at).iter().any(|id| *id == b"$") {
        let mut words: Vec<Vec<u8>> = args.all().iter().map(|word| word.to_vec()).collect();
        for (number, from) in all {
            if let (From::Behind(id), Some(place)) = (from, words.get_mut(ids_at + number))
                && place == b"$"
            {
                *place = ids::text(*id);
            }
        }
        resolved = Some(words);
    }
    Outcome::Wait(Wait {
        keys: (reading.keys_at..ids_at).collect(),
        wants: Kind::Stream,
        timeout_ms: Some(ms).filter(|ms| *ms > 0),
        args: resolved,
        // Consumers of one group find the same entries only if they claim alike.
        group: reading
            .reader
            .map(|(group, _)| [group, &reading.claim.unwrap_or(-1).to_be_bytes()].concat()),
        starts_over: false,
    })
}

/// Replies with entries that the group has not delivered yet, and adds them to the PEL.
fn deliver(
    ctx: &mut Context<'_>,
    key: &[u8],
    (name, consumer): (&[u8], &[u8]),
    reading: &Reading<'_>,
) -> Result<(), CommandError> {
    let (now, mark, count) =
        (ctx.keys.now(), ctx.reply.defer(), reading.count.unwrap_or(usize::MAX));
    let claim = Claim { key, group: name, consumer };
    let claimed = reading.claim.map_or(Ok(0), |min_idle| claim.take_idle(ctx, min_idle, count))?;
    let stream = ctx.keys.write_quietly::<Stream>(key)?.ok_or(WrongType)?;
    let (last, place) =
        stream.group(name).map_or((StreamId::MAX, None), |group| (group.last_id, group.place));
    let mut delivered = SmallVec::<[StreamId; 4]>::new();
    let mut entries = stream.range_behind(last, place);
    for entry in entries.by_ref().take(count - claimed) {
        match reading.claim {
            Some(_) => super::write_delivery(&mut ctx.reply, &entry, 0, 0),
            None => write_entry(&mut ctx.reply, &entry),
        }
        delivered.push(entry.id);
    }
    let place = delivered.last().and_then(|last| entries.place(*last));
    drop(entries);
    ctx.reply.close_array(mark, claimed + delivered.len());
    if delivered.is_empty() {
        return Ok(());
    }
    let read = stream.entries_read_after(name, &delivered);
    let Some(group) = stream.group_mut(name) else { return Ok(()) };
    let is_new = group.add_consumer(consumer, now);
    let Some(owner) = group.hear(consumer, now) else { return Ok(()) };
    group.entries_read = read;
    group.last_id = delivered.last().copied().unwrap_or(group.last_id);
    group.place = place.or(group.place);
    if !reading.no_ack {
        group.set_active(consumer, Some(now));
        for id in &delivered {
            group.assign(Pending { id: *id, delivered: now, count: 1, consumer: owner.clone() });
        }
    }
    if ctx.effects.are_wanted() {
        let last = ids::text(group.last_id);
        let read = super::groups::entries_read_text(read);
        if reading.no_ack && is_new {
            ctx.effects.replicate_as(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
        }
        if !reading.no_ack {
            for id in &delivered {
                claim.repeat(&mut ctx.effects, &ids::text(*id), now, 1, *id);
            }
        }
        ctx.effects.replicate_as(&[b"XGROUP", b"SETID", key, name, &last, b"ENTRIESREAD", &read]);
    }
    super::count_changes(ctx, key, delivered.len() as u64);
    if is_new {
        ctx.keys.notify(key, CLASS, "xgroup-createconsumer");
    }
    Ok(())
}

/// Replies with the consumer's own pending entries, which counts as another delivery. Deleted entries have no fields.
fn history(
    ctx: &mut Context<'_>,
    key: &[u8],
    (name, consumer): (&[u8], &[u8]),
    behind: StreamId,
    reading: &Reading<'_>,
) -> Result<(), CommandError> {
    Claim { key, group: name, consumer }.note_attempt(ctx)?;
    let now = ctx.keys.now();
    let stream = ctx.keys.write_quietly::<Stream>(key)?.ok_or(WrongType)?;
    let Some(group) = stream.group(name) else { return Ok(()) };
    let count = reading.count.unwrap_or(usize::MAX);
    let pending: Vec<StreamId> = match (group.consumer(consumer), behind.next()) {
        (Some(consumer), Some(start)) => consumer.pending_from(start).take(count).collect(),
        _ => Vec::new(),
    };
    ctx.reply.array(pending.len());
    for id in pending {
        match stream.get(id) {
            Some(entry) => write_entry(&mut ctx.reply, &entry),
            None => {
                ctx.reply.array(2);
                write_id(&mut ctx.reply, id);
                ctx.reply.null_array();
                continue;
            }
        }
        if let Some(group) = stream.group_mut(name)
            && let Some(count) = group.pending_at(id).map(|pending| pending.count)
        {
            group.redeliver(id, now, Pending::next_count(count));
        }
    }
    Ok(())
}
