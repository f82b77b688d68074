//! Idempotent producers: the options IDMP and IDMPAUTO of XADD, XCFGSET and XIDMPRECORD. Replicas and the AOF get a plain XADD,
//! and a [`ProducerUpdate`] that servers without this feature ignore.

use std::ops::{Range, RangeInclusive};

use larder_base::time::Millis;
use larder_persist::rdb::ProducerUpdate;
use larder_store::value::stream::{Name, ProducerTotals, Sent, Stream, StreamId};
use twox_hash::XxHash3_128;

use super::ids::{self, Wanted};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;

const SECONDS: RangeInclusive<u64> = 1..=86_400;
const MESSAGES: RangeInclusive<u64> = 1..=10_000;

/// The positions of `IDMP producer token` or `IDMPAUTO producer`, if one of them begins here.
pub(super) fn parse_option(
    args: Args<'_>,
    at: usize,
    is_second: bool,
) -> Result<Option<Range<usize>>, CommandError> {
    let is_here = |(name, words): &(&str, usize)| args.is(at, name) && at + words <= args.len();
    let Some((name, words)) = [("IDMP", 3), ("IDMPAUTO", 2)].into_iter().find(is_here) else {
        return Ok(None);
    };
    let wrong = match args.span(at + 1, words - 1) {
        _ if is_second => "IDMP/IDMPAUTO specified multiple times".to_owned(),
        [[], ..] => format!("{name} requires a non-empty producer ID"),
        [_, []] => format!("{name} requires a non-empty idempotent ID"),
        _ => return Ok(Some(at..at + words)),
    };
    Err(CommandError::new(format!("ERR syntax error, {wrong}")))
}

/// The message of an idempotent XADD.
pub(super) struct Message {
    producer: Name,
    token: Name,
}

impl Message {
    /// `option` is what [`parse_option`] has found.
    pub fn of(args: Args<'_>, option: Range<usize>, fields: &[&[u8]]) -> Message {
        let token = match option.len() {
            3 => Name::new(args.at(option.start + 2)),
            _ => Name::new(&content_token(fields)),
        };
        Message { producer: Name::new(args.at(option.start + 1)), token }
    }

    /// The entry that this message became earlier, if it is a duplicate.
    pub fn earlier(
        &self,
        ctx: &mut Context<'_>,
        key: &[u8],
        wanted: Wanted,
    ) -> Result<Option<StreamId>, CommandError> {
        let (now, repeats) = (ctx.keys.now(), ctx.keys.repeats());
        let Some(stream) = ctx.keys.peek::<Stream>(key)? else { return Ok(None) };
        if repeats {
            // Redis propagates a duplicate with its `*`, and a new message with its id. The retention here must not decide again.
            return Ok((wanted == Wanted::Any).then_some(stream.counters().last_id));
        }
        let (producer, token) = (self.producer.as_bytes(), self.token.as_bytes());
        Ok(stream.producers().and_then(|producers| producers.find(producer, token, now)))
    }

    /// Remembers the entry that it became.
    pub fn record(
        self,
        ctx: &mut Context<'_>,
        key: &[u8],
        id: StreamId,
    ) -> Result<(), CommandError> {
        let mut totals = totals_of(ctx, key)?;
        totals.added = totals.added.saturating_add(1);
        let messages = vec![Sent { id, producer: self.producer, token: self.token }];
        update(ctx, key, ProducerUpdate { totals, messages })
    }
}

/// The idempotent ID of IDMPAUTO: a hash of the pairs in any order. It equals the ID in Redis's files, so that a message is
/// recognised across a failover from Redis.
fn content_token(fields: &[&[u8]]) -> [u8; 16] {
    let halves = |hash: u128| {
        let [low, high] = [hash & u128::from(u64::MAX), hash >> 64];
        [low, high].map(|half| u64::try_from(half).unwrap_or_default())
    };
    let (mut sums, mut parity) = ([0u64; 2], 0);
    for [name, value] in fields.as_chunks::<2>().0 {
        let hash =
            XxHash3_128::oneshot(&[name, &(name.len() as u64).to_le_bytes()[..], value].concat());
        parity ^= hash;
        sums.iter_mut().zip(halves(hash)).for_each(|(sum, half)| *sum = sum.wrapping_add(half));
    }
    let ([low_sum, high_sum], [low, high]) = (sums, halves(parity));
    (u128::from(high_sum ^ low.rotate_left(1)) << 64 | u128::from(low_sum ^ high.rotate_left(1)))
        .to_le_bytes()
}

/// Counts a message that was not added again.
pub(super) fn count_duplicate(ctx: &mut Context<'_>, key: &[u8]) -> Result<(), CommandError> {
    let mut totals = totals_of(ctx, key)?;
    totals.duplicates = totals.duplicates.saturating_add(1);
    update(ctx, key, ProducerUpdate { totals, messages: Vec::new() })
}

/// Frees old messages when an entry is added. The time in its id is the clock, so that replicas free the same messages.
#[inline]
pub(super) fn prune(stream: &mut Stream, added: StreamId, now: Millis) {
    if stream.producers().is_some() {
        stream.producers_mut().prune(i64::try_from(added.ms).map_or(now, |ms| now.min(Millis(ms))));
    }
}

fn totals_of(ctx: &mut Context<'_>, key: &[u8]) -> Result<ProducerTotals, CommandError> {
    let retention = ctx.settings.thresholds.stream_retention;
    let stream = ctx.keys.peek::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    let first = ProducerTotals { retention, ..ProducerTotals::default() };
    Ok(stream.producers().map_or(first, |producers| producers.totals()))
}

/// Every change of a stream's producers goes through here.
fn update(ctx: &mut Context<'_>, key: &[u8], update: ProducerUpdate) -> Result<(), CommandError> {
    let stream = ctx.keys.write_quietly::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    if ctx.effects.are_wanted() {
        update.with_command(key, |words| ctx.effects.replicate_as(words));
    }
    update.apply(stream);
    ctx.keys.tally.dirty += 1;
    Ok(())
}

/// Replays an update that a journal holds in the form of XACK.
pub(super) fn replay(
    ctx: &mut Context<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<Outcome, CommandError> {
    const UNREADABLE: CommandError =
        CommandError::text("ERR the stream's producers are damaged, or of a newer version");
    update(ctx, key, ProducerUpdate::decode(bytes).ok_or(UNREADABLE)?)?;
    ctx.reply.integer(0);
    Ok(Outcome::Done)
}

pub(super) fn xcfgset(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    let before = totals_of(ctx, key)?;
    if args.len() == 2 {
        return Err(CommandError::text("ERR At least one parameter must be specified"));
    }
    let (mut seconds, mut messages) = (None, None);
    for at in (2..args.len()).step_by(2) {
        let (name, setting, range, unit) = match () {
            () if at + 1 == args.len() => return Err(CommandError::SYNTAX),
            () if args.is(at, "IDMP-DURATION") => {
                ("IDMP-DURATION", &mut seconds, SECONDS, "seconds")
            }
            () if args.is(at, "IDMP-MAXSIZE") => {
                ("IDMP-MAXSIZE", &mut messages, MESSAGES, "entries")
            }
            () => return Err(CommandError::SYNTAX),
        };
        if setting.is_some() {
            return Err(CommandError::new(format!("ERR {name} specified multiple times")));
        }
        *setting = u64::try_from(args.i64(at + 1)?).ok().filter(|value| range.contains(value));
        if setting.is_none() {
            let (least, greatest) = range.into_inner();
            return Err(CommandError::new(format!(
                "ERR {name} must be between {least} and {greatest} {unit}"
            )));
        }
    }
    let mut totals = before;
    totals.retention.seconds = seconds.unwrap_or(before.retention.seconds);
    totals.retention.messages = messages.unwrap_or(before.retention.messages);
    // Settings that equal the options are stored too: a replica may have other options.
    update(ctx, key, ProducerUpdate { totals, messages: Vec::new() })?;
    ctx.reply.ok();
    Ok(Outcome::Done)
}

pub(super) fn xidmprecord(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, producer, token) = (args.at(1), args.at(2), args.at(3));
    let (id, now, repeats) = (ids::parse(args.at(4), 0)?, ctx.keys.now(), ctx.keys.repeats());
    if producer.is_empty() {
        return Err(CommandError::text("ERR producer ID must be non-empty"));
    }
    if token.is_empty() {
        return Err(CommandError::text("ERR idempotent ID must be non-empty"));
    }
    let stream = ctx.keys.peek::<Stream>(key)?.ok_or(CommandError::NO_SUCH_KEY)?;
    // A rewritten AOF of Redis also names messages whose entries are deleted.
    if !repeats && stream.get(id).is_none() {
        return Err(CommandError::data("ERR No such message in stream"));
    }
    match stream.producers().and_then(|producers| producers.find(producer, token, now)) {
        Some(known) if known == id => {}
        Some(_) if !repeats => {
            return Err(CommandError::data(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        Some(_) | None => {
            Message { producer: Name::new(producer), token: Name::new(token) }
                .record(ctx, key, id)?;
        }
    }
    ctx.reply.ok();
    Ok(Outcome::Done)
}
