//! XPENDING, XCLAIM, XAUTOCLAIM and XNACK: the pending entries of a group, and their transfer to another consumer.

use larder_base::number;
use larder_base::time::Millis;
use larder_store::value::stream::{Pending, RELEASED, Stream, StreamId};
use std::collections::BinaryHeap;

use super::{CLASS, ids, write_entry, write_id};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::effects::Effects;
use crate::error::CommandError;

// ---- XPENDING ----

/// `[IDLE min-idle] start end count [consumer]`
struct Listing<'a> {
    min_idle: i64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Listing<'a> {
    fn parse(args: Args<'a>) -> Result<Listing<'a>, CommandError> {
        let (mut min_idle, mut at) = (0, 3);
        if args.is(3, "IDLE") {
            min_idle = args.i64(4)?;
            if args.len() < 8 {
                return Err(CommandError::SYNTAX);
            }
            at = 5;
        }
        let count = usize::try_from(args.i64(at + 2)?).unwrap_or(0);
        let (start, end) = (ids::start(args.at(at))?, ids::end(args.at(at + 1))?);
        Ok(Listing { min_idle, start, end, count, consumer: args.get(at + 3) })
    }
}

pub(super) fn xpending(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, name) = (args.at(1), args.at(2));
    if args.len() != 3 && !(6..=9).contains(&args.len()) {
        return Err(CommandError::SYNTAX);
    }
    let listing = if args.len() > 3 { Some(Listing::parse(args)?) } else { None };
    let now = ctx.keys.now();
    let group = ctx.keys.read::<Stream>(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| Claim { key, group: name, consumer: b"" }.no_group())?;
    let reply = &mut ctx.reply;
    let Some(listing) = listing else {
        reply.array(4);
        reply.count(group.pending());
        let Some((first, last)) = group.pending_ends() else {
            reply.null();
            reply.null();
            reply.null_array();
            return Ok(Outcome::Done);
        };
        write_id(reply, first);
        write_id(reply, last);
        let (mark, mut busy) = (reply.defer(), 0);
        for consumer in group.real_consumers().filter(|consumer| consumer.pending() > 0) {
            busy += 1;
            reply.array(2);
            reply.bulk(consumer.name().as_bytes());
            reply.bulk(number::decimal(consumer.pending() as u64).as_bytes());
        }
        reply.close_array(mark, busy);
        return Ok(Outcome::Done);
    };
    let idle = |pending: &Pending| now.0.saturating_sub(pending.delivered.0).max(0);
    let all: Box<dyn Iterator<Item = &Pending>> = match listing.consumer {
        None => Box::new(group.pending_from(listing.start)),
        Some(name) => {
            let ids = group.consumer(name).into_iter();
            let ids = ids.flat_map(|consumer| consumer.pending_from(listing.start));
            Box::new(ids.filter_map(|id| group.pending_at(id)))
        }
    };
    let all = all.take_while(|pending| pending.id <= listing.end);
    let shown = all.filter(|pending| pending.is_released() || idle(pending) >= listing.min_idle);
    let (mark, mut count) = (reply.defer(), 0);
    for pending in shown.take(listing.count) {
        reply.array(4);
        write_id(reply, pending.id);
        reply.bulk(pending.owner());
        reply.integer(if pending.is_released() { -1 } else { idle(pending) });
        reply.integer(i64::try_from(pending.count).unwrap_or(i64::MAX));
        count += 1;
    }
    reply.close_array(mark, count);
    Ok(Outcome::Done)
}

// ---- claiming ----

/// The target of a transfer.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub key: &'a [u8],
    pub group: &'a [u8],
    pub consumer: &'a [u8],
}

impl Claim<'_> {
    /// There is no such key, or no such group.
    fn no_group(&self) -> CommandError {
        let (key, group) = (self.key, self.group);
        let parts: [&[u8]; 5] =
            [b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"];
        CommandError::quoting(parts.concat()).of_data()
    }

    /// Records that the consumer asked for entries, and creates the consumer if it is new. Monitoring tools tell a live
    /// consumer from a dead one by this, also while there is nothing to deliver.
    pub fn note_attempt(&self, ctx: &mut Context<'_>) -> Result<(), CommandError> {
        let (Claim { key, group: name, consumer }, now) = (*self, ctx.keys.now());
        let group =
            ctx.keys.write_quietly::<Stream>(key)?.and_then(|stream| stream.group_mut(name));
        let group = group.ok_or_else(|| self.no_group())?;
        if group.hear(consumer, now).is_none() {
            group.add_consumer(consumer, now);
            ctx.effects.replicate_as(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
            super::changed(ctx, key, "xgroup-createconsumer");
        }
        Ok(())
    }

    /// The pending entries that have been idle for so long and still exist.
    pub fn idle<'s>(
        &self,
        stream: &'s Stream,
        now: Millis,
        min_idle: i64,
    ) -> impl Iterator<Item = &'s Pending> + use<'s> {
        let all = stream
            .group(self.group)
            .into_iter()
            .flat_map(|group| group.pending_from(StreamId::MIN));
        all.filter(move |it| it.is_released() || now.since(it.delivered).max(0) >= min_idle)
            .filter(|it| stream.get(it.id).is_some())
    }

    /// Claims and writes up to `count` of those, the longest idle first. Returns their number.
    pub fn take_idle(
        self,
        ctx: &mut Context<'_>,
        min_idle: i64,
        count: usize,
    ) -> Result<usize, CommandError> {
        let now = ctx.keys.now();
        let stream = ctx.keys.write_quietly::<Stream>(self.key)?.ok_or_else(|| self.no_group())?;
        let mut oldest = BinaryHeap::new();
        for pending in self.idle(stream, now, min_idle) {
            oldest.push((pending.delivered, pending.id, pending.count));
            if oldest.len() > count {
                oldest.pop();
            }
        }
        let (mut claiming, taken) = (Claiming::of(self, now, 0), oldest.len());
        for (delivered, id, deliveries) in oldest.into_sorted_vec() {
            claiming.take(stream, &mut ctx.effects, id, &ids::text(id));
            let Some(entry) = stream.get(id) else {
                unreachable!("only existing entries were chosen")
            };
            super::write_delivery(&mut ctx.reply, &entry, now.since(delivered).max(0), deliveries);
        }
        claiming.finish(ctx).map(|_| taken)
    }

    /// Replicates that an entry is pending for this consumer. `last`: the last id that the group has delivered.
    pub fn repeat(
        &self,
        effects: &mut Effects,
        id: &[u8],
        delivered: Millis,
        count: u64,
        last: StreamId,
    ) {
        let (time, count) = (number::decimal_i64(delivered.0), number::decimal(count));
        effects.replicate_as(&[
            b"XCLAIM",
            self.key,
            self.group,
            self.consumer,
            b"0",
            id,
            b"TIME",
            time.as_bytes(),
            b"RETRYCOUNT",
            count.as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            &ids::text(last),
        ]);
    }
}

/// A transfer of pending entries: its options and its result so far.
struct Claiming<'a> {
    claim: Claim<'a>,
    now: Millis,
    min_idle: i64,
    /// When they count as delivered.
    delivered: Millis,
    /// How often they count as delivered; `None` = once more.
    count: Option<u64>,
    just_id: bool,
    /// Also what is not pending.
    force: bool,
    /// The consumer was added for it.
    made_consumer: bool,
    /// Changes so far.
    changes: u64,
}

/// What became of one entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claimed {
    /// It is the consumer's.
    Taken,
    /// It is there no longer, and not pending any more.
    Deleted,
    /// It stays as it is.
    Left,
}

impl<'a> Claiming<'a> {
    fn of(claim: Claim<'a>, now: Millis, min_idle: i64) -> Claiming<'a> {
        Claiming {
            claim,
            now,
            min_idle,
            delivered: now,
            count: None,
            just_id: false,
            force: false,
            made_consumer: false,
            changes: 0,
        }
    }

    /// Claims one entry; `text` is its id as a copy is told it.
    fn take(
        &mut self,
        stream: &mut Stream,
        effects: &mut Effects,
        id: StreamId,
        text: &[u8],
    ) -> Claimed {
        let is_there = stream.get(id).is_some();
        let Some(group) = stream.group_mut(self.claim.group) else { return Claimed::Left };
        let pending = group.pending_at(id).cloned();
        // XNACK releases deleted entries too, and this claim may be its replay.
        if !is_there && self.claim.consumer != RELEASED {
            let Some(pending) = pending else { return Claimed::Left };
            if pending.is_released() {
                effects.replicate_as(&[b"XACK", self.claim.key, self.claim.group, text]);
            } else {
                // A replica that claims a deleted entry drops it from the PEL, too.
                let claim = Claim { consumer: pending.consumer.as_bytes(), ..self.claim };
                claim.repeat(effects, text, pending.delivered, pending.count, group.last_id);
            }
            group.acknowledge(id);
            self.changes += 1;
            return Claimed::Deleted;
        }
        let before = match pending {
            Some(pending) => {
                let idle = self.now.0.saturating_sub(pending.delivered.0);
                if self.min_idle > 0 && idle < self.min_idle && !pending.is_released() {
                    return Claimed::Left;
                }
                pending.count
            }
            None if self.force => 1,
            None => return Claimed::Left,
        };
        let count =
            self.count.unwrap_or(if self.just_id { before } else { Pending::next_count(before) });
        self.made_consumer |= group.add_consumer(self.claim.consumer, self.now);
        let Some(consumer) = group.hear(self.claim.consumer, self.now) else {
            return Claimed::Left;
        };
        group.set_active(self.claim.consumer, Some(self.now));
        group.assign(Pending { id, delivered: self.delivered, count, consumer });
        self.claim.repeat(effects, text, self.delivered, count, group.last_id);
        self.changes += 1;
        Claimed::Taken
    }

    /// Reports what was done.
    fn finish(&self, ctx: &mut Context<'_>) -> Result<Outcome, CommandError> {
        super::count_changes(ctx, self.claim.key, self.changes);
        if self.made_consumer {
            ctx.keys.notify(self.claim.key, CLASS, "xgroup-createconsumer");
        }
        self.claim.note_attempt(ctx)?;
        Ok(Outcome::Done)
    }
}

/// The shortest time that an entry must have been pending.
fn min_idle(args: Args<'_>, name: &str) -> Result<i64, CommandError> {
    let wrong = |_| CommandError::new(format!("ERR Invalid min-idle-time argument for {name}"));
    args.i64(4).map_err(wrong).map(|idle| idle.max(0))
}

/// Reads the options of XCLAIM from a position on; returns its `LASTID`.
fn claim_options(
    args: Args<'_>,
    mut at: usize,
    claiming: &mut Claiming<'_>,
) -> Result<Option<StreamId>, CommandError> {
    let (mut last_id, mut delivered) = (None, None);
    let number = |at: usize, name: &str| {
        let wrong = |_| CommandError::new(format!("ERR Invalid {name} option argument for XCLAIM"));
        args.i64(at).map_err(wrong)
    };
    while at < args.len() {
        let more = at + 1 < args.len();
        if args.is(at, "FORCE") {
            claiming.force = true;
        } else if args.is(at, "JUSTID") {
            claiming.just_id = true;
        } else if args.is(at, "IDLE") && more {
            at += 1;
            delivered = Some(claiming.now.0.saturating_sub(number(at, "IDLE")?));
        } else if args.is(at, "TIME") && more {
            at += 1;
            delivered = Some(number(at, "TIME")?);
        } else if args.is(at, "RETRYCOUNT") && more {
            at += 1;
            claiming.count = u64::try_from(number(at, "RETRYCOUNT")?).ok();
        } else if args.is(at, "LASTID") && more {
            at += 1;
            last_id = Some(ids::parse(args.at(at), 0)?);
        } else {
            let parts: [&[u8]; 3] = [b"ERR Unrecognized XCLAIM option '", args.at(at), b"'"];
            return Err(CommandError::quoting(parts.concat()));
        }
        at += 1;
    }
    // Neither before all time nor in the future.
    let delivered = delivered.filter(|when| (0..=claiming.now.0).contains(when));
    claiming.delivered = delivered.map_or(claiming.now, Millis);
    Ok(last_id)
}

pub(super) fn xclaim(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let claim = Claim { key: args.at(1), group: args.at(2), consumer: args.at(3) };
    check_group(ctx, claim)?;
    let now = ctx.keys.now();
    let mut claiming = Claiming::of(claim, now, min_idle(args, "XCLAIM")?);
    let wanted = args.from(5).iter().map_while(|text| Some((ids::parse(text, 0).ok()?, *text)));
    let wanted: Vec<(StreamId, &[u8])> = wanted.collect();
    let last_id = claim_options(args, 5 + wanted.len(), &mut claiming)?;
    let stream = ctx.keys.write_quietly::<Stream>(claim.key)?.ok_or_else(|| claim.no_group())?;
    let mut moved = None;
    if let Some(group) = stream.group_mut(claim.group)
        && let Some(last_id) = last_id.filter(|id| *id > group.last_id)
    {
        group.last_id = last_id;
        moved = Some((last_id, group.entries_read));
    }
    let (mark, mut count) = (ctx.reply.defer(), 0);
    for (id, text) in wanted {
        if claiming.take(stream, &mut ctx.effects, id, text) != Claimed::Taken {
            continue;
        }
        count += 1;
        match stream.get(id).filter(|_| !claiming.just_id) {
            Some(entry) => write_entry(&mut ctx.reply, &entry),
            None => write_id(&mut ctx.reply, id),
        }
    }
    ctx.reply.close_array(mark, count);
    if let Some((last_id, read)) = moved.filter(|_| claiming.changes == 0) {
        let (last, read) = (ids::text(last_id), super::groups::entries_read_text(read));
        let Claim { key, group, .. } = claim;
        ctx.effects.replicate_as(&[b"XGROUP", b"SETID", key, group, &last, b"ENTRIESREAD", &read]);
        claiming.changes += 1;
    }
    claiming.finish(ctx)
}

pub(super) fn xautoclaim(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    /// So many pending entries are looked at for each that is wanted.
    const ATTEMPTS: usize = 10;
    const COUNT_MAX: i64 = i64::MAX / 16;
    let claim = Claim { key: args.at(1), group: args.at(2), consumer: args.at(3) };
    let mut claiming = Claiming::of(claim, ctx.keys.now(), min_idle(args, "XAUTOCLAIM")?);
    let start = ids::start(args.at(5))?;
    let (mut count, mut at) = (100, 6);
    while at < args.len() {
        if args.is(at, "COUNT") && at + 1 < args.len() {
            at += 1;
            let given = args.i64(at).ok().filter(|count| (1..=COUNT_MAX).contains(count));
            let given = given.and_then(|count| usize::try_from(count).ok());
            count = given.ok_or(CommandError::text("ERR COUNT must be > 0"))?;
        } else if args.is(at, "JUSTID") {
            claiming.just_id = true;
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    check_group(ctx, claim)?;
    let stream = ctx.keys.write_quietly::<Stream>(claim.key)?.ok_or_else(|| claim.no_group())?;
    let next = |stream: &Stream, from: Option<StreamId>| {
        stream.group(claim.group)?.pending_from(from?).next().map(|pending| pending.id)
    };
    let (mut taken, mut deleted) = (Vec::new(), Vec::new());
    let (mut at, mut attempts) = (next(stream, Some(start)), count.saturating_mul(ATTEMPTS));
    while let Some(id) = at
        && attempts > 0
        && count > taken.len() + deleted.len()
    {
        attempts -= 1;
        match claiming.take(stream, &mut ctx.effects, id, &ids::text(id)) {
            Claimed::Taken => taken.push(id),
            Claimed::Deleted => deleted.push(id),
            Claimed::Left => {}
        }
        at = next(stream, id.next());
    }
    let reply = &mut ctx.reply;
    reply.array(3);
    write_id(reply, at.unwrap_or(StreamId::MIN));
    reply.array(taken.len());
    for id in taken {
        match stream.get(id).filter(|_| !claiming.just_id) {
            Some(entry) => write_entry(reply, &entry),
            None => write_id(reply, id),
        }
    }
    reply.array(deleted.len());
    deleted.into_iter().for_each(|id| write_id(reply, id));
    claiming.finish(ctx)
}

fn check_group(ctx: &mut Context<'_>, claim: Claim<'_>) -> Result<(), CommandError> {
    let stream = ctx.keys.peek::<Stream>(claim.key)?;
    let group = stream.and_then(|stream| stream.group(claim.group));
    group.map(|_| ()).ok_or_else(|| claim.no_group())
}

// ---- XNACK ----

/// What becomes of an entry's delivery count.
#[derive(Clone, Copy)]
enum Count {
    /// SILENT: the last delivery does not count.
    Lower,
    /// FAIL
    Keep,
    /// FATAL or RETRYCOUNT
    Set(u64),
}

struct Releasing {
    count: Count,
    /// Entries of the stream that are not pending are released too.
    force: bool,
    ids: Vec<StreamId>,
}

impl Releasing {
    fn parse(args: Args<'_>) -> Result<Releasing, CommandError> {
        let mut count = match () {
            () if args.is(3, "SILENT") => Count::Lower,
            () if args.is(3, "FAIL") => Count::Keep,
            () if args.is(3, "FATAL") => Count::Set(i64::MAX.cast_unsigned()),
            () => return Err(CommandError::text("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut force, mut named, mut at) = (false, None, 4);
        while at < args.len() {
            let more = at + 1 < args.len();
            if args.is(at, "IDS") && more {
                let len = args.i64(at + 1).ok().and_then(|len| usize::try_from(len).ok());
                let len = len
                    .filter(|len| *len > 0)
                    .ok_or(CommandError::text("ERR numids must be a positive integer"))?;
                let given = args.from(at + 2).get(..len);
                named = Some(
                    given.ok_or(CommandError::text("ERR number of IDs doesn't match numids"))?,
                );
                at += 1 + len;
            } else if args.is(at, "RETRYCOUNT") && more {
                at += 1;
                count = Count::Set(u64::try_from(args.i64(at)?).map_err(|_| {
                    CommandError::text("ERR Invalid RETRYCOUNT value, must be >= 0")
                })?);
            } else if args.is(at, "FORCE") {
                force = true;
            } else {
                let parts: [&[u8]; 3] = [b"ERR Unrecognized XNACK option '", args.at(at), b"'"];
                return Err(CommandError::quoting(parts.concat()));
            }
            at += 1;
        }
        let named = named.ok_or(CommandError::text("ERR syntax error, expected IDS keyword"))?;
        let ids = named.iter().map(|text| ids::parse(text, 0)).collect::<Result<_, _>>()?;
        Ok(Releasing { count, force, ids })
    }
}

/// Gives pending entries back to their group. Replicas and the AOF get XCLAIM for the consumer [`RELEASED`].
pub(super) fn xnack(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let claim = Claim { key: args.at(1), group: args.at(2), consumer: RELEASED };
    check_group(ctx, claim)?;
    let (options, now) = (Releasing::parse(args)?, ctx.keys.now());
    let stream = ctx.keys.write_quietly::<Stream>(claim.key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    let mut released = 0;
    for id in options.ids {
        let is_forced = options.force && stream.get(id).is_some();
        let Some(group) = stream.group_mut(claim.group) else { break };
        let before = group.pending_at(id).map(|pending| pending.count);
        let Some(before) = before.or(is_forced.then_some(0)) else { continue };
        let count = match options.count {
            Count::Lower => before.saturating_sub(1),
            Count::Keep => before,
            Count::Set(count) => count,
        };
        group.release(id, count, now);
        claim.repeat(&mut ctx.effects, &ids::text(id), Millis(0), count, group.last_id);
        released += 1;
    }
    ctx.reply.count(released);
    super::count_changes(ctx, claim.key, released as u64);
    Ok(Outcome::Done)
}
