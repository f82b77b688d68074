//! Commands on the deadlines of a hash's fields. Knows no key's deadline.

use larder_base::time::Millis;
use larder_store::EventClass;
use larder_store::value::Hash;

use super::{expire_fields, expire_named};
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::deadline::Clock;
use crate::error::CommandError;
use crate::expire::Conditions;
use crate::support::bulk;

const FIELD_COUNT: CommandError = CommandError::text(
    "ERR numfields should be greater than 0 and match the provided number of fields",
);

const FIELDS_MISSING: CommandError =
    CommandError::text("ERR Mandatory argument FIELDS is missing or not at the right position");
/// The errors for a bad `numfields`: HEXPIRE and its related commands have one of their own.
const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";
const BAD_COUNT_OF_HEXPIRE: &str = "ERR Parameter `numFields` should be greater than 0";

/// Reads `FIELDS numfields field ...` from a position on, with the errors of Redis.
fn field_names<'b>(
    args: Args<'b>,
    at: usize,
    bad_count: &'static str,
) -> Result<&'b [&'b [u8]], CommandError> {
    if !args.is(at, "FIELDS") {
        return Err(FIELDS_MISSING);
    }
    let count =
        args.i64(at + 1).ok().filter(|count| *count > 0).ok_or(CommandError::text(bad_count))?;
    let named = args.from(at + 2);
    if usize::try_from(count) != Ok(named.len()) {
        return Err(CommandError::text(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(named)
}

/// The fields that directly follow the key. A key of another type is reported first.
fn fields_after_key<'b>(
    ctx: &mut Context<'_>,
    args: Args<'b>,
) -> Result<&'b [&'b [u8]], CommandError> {
    ctx.keys.peek::<Hash>(args.at(1))?;
    field_names(args, 2, BAD_COUNT)
}

/// The fields of HGETEX and HSETEX, with `width` arguments a field and the errors of Valkey.
fn fields<'b>(args: Args<'b>, at: usize, width: usize) -> Result<&'b [&'b [u8]], CommandError> {
    if !args.is(at, "FIELDS") {
        return Err(CommandError::SYNTAX);
    }
    let count = usize::try_from(args.i64(at + 1)?).map_err(|_| FIELD_COUNT)?;
    let named = args.from(at + 2);
    if count == 0 || count.checked_mul(width) != Some(named.len()) {
        return Err(FIELD_COUNT);
    }
    Ok(named)
}

/// A replayed request with its options moved before the fields, if some follow them. Redis 8 takes them in either place, and
/// propagates them where they were.
fn options_first<'b>(ctx: &Context<'_>, args: Args<'b>, width: usize) -> Option<Vec<&'b [u8]>> {
    if !ctx.keys.repeats() {
        return None;
    }
    let start = (2..args.len()).find(|at| args.is(*at, "FIELDS"))?;
    let count = usize::try_from(args.i64(start + 1).ok()?).ok()?;
    let (fields, options) =
        args.from(start).split_at_checked(count.checked_mul(width)?.checked_add(2)?)?;
    // Options that name FIELDS again would be moved for ever.
    let is_plain =
        !options.is_empty() && !options.iter().any(|it| it.eq_ignore_ascii_case(b"FIELDS"));
    is_plain.then(|| [args.span(0, start), options, fields].concat())
}

/// The deadline named by the argument at a position, which may have passed. What is repeated is not judged by its size.
///
/// # Errors
/// No integer, a negative one, or a moment beyond what Redis can hold: it keeps deadlines of fields in 46 bits, and
/// reads no file with a later one.
fn moment(
    ctx: &Context<'_>,
    args: Args<'_>,
    at: usize,
    clock: Clock,
    name: &str,
) -> Result<Millis, CommandError> {
    const LATEST: Millis = Millis((1 << 46) - 1);
    let value = args.i64(at)?;
    let fits = |when: &Millis| *when <= LATEST || !ctx.keys.deletes_due();
    let when = clock.moment(value, ctx.keys.now()).filter(fits);
    when.filter(|_| value >= 0).ok_or_else(|| CommandError::expire_time(name))
}

fn expire(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    clock: Clock,
    name: &str,
) -> Result<Outcome, CommandError> {
    if let Some(words) = options_first(ctx, args, 1) {
        return expire(ctx, Args::new(&words), clock, name);
    }
    let limits = &ctx.settings.thresholds;
    let key = args.at(1);
    let now = ctx.keys.gone_by();
    ctx.keys.peek::<Hash>(key)?;
    if args.i64(2)? < 0 {
        return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
    }
    let when = moment(ctx, args, 2, clock, name)?;
    let until = (3..args.len()).find(|at| args.is(*at, "FIELDS")).ok_or(FIELDS_MISSING)?;
    let words = args.span(3, until.saturating_sub(3));
    // To Redis a second condition is a mistake, to Valkey 9 none is: here, one that was given already.
    let is_repeated =
        |(at, word): (usize, &&[u8])| words.iter().take(at).any(|it| it.eq_ignore_ascii_case(word));
    if words.iter().enumerate().any(is_repeated) {
        return Err(FIELDS_MISSING);
    }
    let conditions = Conditions::parse(words).map_err(|_| FIELDS_MISSING)?;
    let named = field_names(args, until, BAD_COUNT_OF_HEXPIRE)?;
    expire_fields(ctx, key)?;
    ctx.reply.array(named.len());
    let Some(mut hash) = ctx.keys.write_hash(key)? else {
        named.iter().for_each(|_| ctx.reply.integer(-2));
        return Ok(Outcome::Done);
    };
    let (mut dated, mut deleted): (Vec<&[u8]>, Vec<&[u8]>) = (Vec::new(), Vec::new());
    for field in named {
        let answer = match hash.deadline(field, now) {
            None => -2,
            Some(old) if !conditions.hold(old, when) => 0,
            Some(_) if when <= now => {
                if hash.remove(field, now) {
                    deleted.push(field);
                }
                2
            }
            Some(_) => {
                hash.set_deadline(field, Some(when), now, limits);
                dated.push(field);
                1
            }
        };
        ctx.reply.integer(answer);
    }
    drop(hash);
    let (changed, removed) = (!dated.is_empty(), !deleted.is_empty());
    finish(ctx, key, changed.then_some("hexpire"), removed.then_some("hexpired"));
    ctx.keys.tally.expired_members += deleted.len() as u64;
    repeat_dated(ctx, key, Some(when), &dated);
    repeat_removed(ctx, key, &deleted);
    Ok(Outcome::Done)
}

/// Reports what happened to a hash, and removes it if nothing is left.
fn finish(
    ctx: &mut Context<'_>,
    key: &[u8],
    changed: Option<&'static str>,
    removed: Option<&'static str>,
) {
    if changed.is_some() {
        ctx.keys.note_members(key);
    }
    match (changed, removed) {
        (Some(first), second) => {
            ctx.keys.signal(key, EventClass::Hash, first);
            if let Some(second) = second {
                ctx.keys.notify(key, EventClass::Hash, second);
            }
        }
        (None, Some(only)) => ctx.keys.signal(key, EventClass::Hash, only),
        (None, None) => return,
    }
    if removed.is_some() {
        ctx.keys.remove_if_empty(key);
    }
}

/// A copy gives these fields this deadline, or takes theirs.
fn repeat_dated(ctx: &mut Context<'_>, key: &[u8], when: Option<Millis>, fields: &[&[u8]]) {
    if fields.is_empty() || !ctx.effects.are_wanted() {
        return;
    }
    let count = fields.len().to_string();
    let text = when.map(|when| when.get().to_string());
    let mut words: Vec<&[u8]> = match &text {
        Some(text) => vec![b"HPEXPIREAT", key, text.as_bytes()],
        None => vec![b"HPERSIST", key],
    };
    words.extend([&b"FIELDS"[..], count.as_bytes()]);
    words.extend(fields);
    ctx.effects.replicate_as(&words);
}

/// A copy deletes these fields.
fn repeat_removed(ctx: &mut Context<'_>, key: &[u8], fields: &[&[u8]]) {
    if !fields.is_empty() && ctx.effects.are_wanted() {
        let mut words: Vec<&[u8]> = vec![b"HDEL", key];
        words.extend(fields);
        ctx.effects.replicate_as(&words);
    }
}

pub(super) fn hexpire(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    expire(ctx, args, Clock::Seconds, "hexpire")
}

pub(super) fn hpexpire(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    expire(ctx, args, Clock::Millis, "hpexpire")
}

pub(super) fn hexpireat(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    expire(ctx, args, Clock::UnixSeconds, "hexpireat")
}

pub(super) fn hpexpireat(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    expire(ctx, args, Clock::UnixMillis, "hpexpireat")
}

/// Answers for each field: -2 = no such field, -1 = no deadline, or what `show` makes of it.
fn tell(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    show: impl Fn(Millis, Millis) -> i64,
) -> Result<Outcome, CommandError> {
    let named = fields_after_key(ctx, args)?;
    expire_fields(ctx, args.at(1))?;
    let now = ctx.keys.now();
    let hash = ctx.keys.read::<Hash>(args.at(1))?;
    ctx.reply.array(named.len());
    for field in named {
        ctx.reply.integer(match hash.and_then(|hash| hash.deadline(field, now)) {
            None => -2,
            Some(None) => -1,
            Some(Some(when)) => show(when, now),
        });
    }
    Ok(Outcome::Done)
}

/// Milliseconds as seconds. For fields, unlike for keys, Redis rounds up.
fn rounded(ms: i64) -> i64 {
    ms.saturating_add(999) / 1000
}

pub(super) fn httl(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    tell(ctx, args, |when, now| rounded(when.since(now)))
}

pub(super) fn hpttl(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    tell(ctx, args, |when, now| when.since(now))
}

pub(super) fn hexpiretime(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    tell(ctx, args, |when, _| rounded(when.get()))
}

pub(super) fn hpexpiretime(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    tell(ctx, args, |when, _| when.get())
}

pub(super) fn hpersist(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let limits = &ctx.settings.thresholds;
    let now = ctx.keys.gone_by();
    let named = fields_after_key(ctx, args)?;
    let key = args.at(1);
    expire_named(ctx, key, named.iter().copied())?;
    let mut hash = ctx.keys.write_hash(key)?;
    ctx.reply.array(named.len());
    let mut changed = false;
    for field in named {
        ctx.reply.integer(match hash.as_ref().and_then(|hash| hash.deadline(field, now)) {
            None => -2,
            Some(None) => -1,
            Some(Some(_)) => {
                if let Some(hash) = hash.as_mut() {
                    hash.set_deadline(field, None, now, limits);
                }
                changed = true;
                1
            }
        });
    }
    drop(hash);
    finish(ctx, key, changed.then_some("hpersist"), None);
    Ok(Outcome::Done)
}

pub(super) fn hgetdel(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let now = ctx.keys.gone_by();
    let named = fields_after_key(ctx, args)?;
    let key = args.at(1);
    expire_named(ctx, key, named.iter().copied())?;
    let mut hash = ctx.keys.write_hash(key)?;
    ctx.reply.array(named.len());
    let mut removed: Vec<&[u8]> = Vec::new();
    for field in named {
        match hash.as_ref().and_then(|hash| hash.get(field, now)) {
            Some(value) => bulk(&mut ctx.reply, value),
            None => ctx.reply.null(),
        }
        if hash.as_mut().is_some_and(|hash| hash.remove(field, now)) {
            removed.push(field);
        }
    }
    hash.iter_mut().for_each(|hash| hash.unchanged_if(removed.is_empty()));
    drop(hash);
    finish(ctx, key, None, (!removed.is_empty()).then_some("hdel"));
    repeat_removed(ctx, key, &removed);
    Ok(Outcome::Done)
}

pub(super) fn hgetex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let limits = &ctx.settings.thresholds;
    let (key, now) = (args.at(1), ctx.keys.gone_by());
    let (mut at, mut wanted) = (2, None);
    if args.is(2, "PERSIST") {
        wanted = Some(None);
        at = 3;
    } else if let Some(clock) = Clock::option(args, 2) {
        wanted = Some(Some(moment(ctx, args, 3, clock, "hgetex")?));
        at = 4;
    }
    let named = fields(args, at, 1)?;
    expire_fields(ctx, key)?;
    let mut hash = ctx.keys.write_hash(key)?;
    ctx.reply.array(named.len());
    let (mut changed, mut removed) = (None, None);
    let mut touched: Vec<&[u8]> = Vec::new();
    for field in named {
        match hash.as_ref().and_then(|hash| hash.get(field, now)) {
            Some(value) => bulk(&mut ctx.reply, value),
            None => {
                ctx.reply.null();
                continue;
            }
        }
        let (Some(hash), Some(wanted)) = (hash.as_mut(), wanted) else { continue };
        match wanted {
            Some(when) if when <= now => {
                hash.remove(field, now);
                removed = Some("hexpired");
                touched.push(field);
            }
            Some(when) => {
                hash.set_deadline(field, Some(when), now, limits);
                changed = Some("hexpire");
                touched.push(field);
            }
            None if hash.deadline(field, now).flatten().is_some() => {
                hash.set_deadline(field, None, now, limits);
                changed = Some("hpersist");
                touched.push(field);
            }
            None => {}
        }
    }
    drop(hash);
    finish(ctx, key, changed, removed);
    if removed.is_some() {
        ctx.keys.tally.expired_members += touched.len() as u64;
        repeat_removed(ctx, key, &touched);
    } else {
        repeat_dated(ctx, key, wanted.flatten(), &touched);
    }
    Ok(Outcome::Done)
}

/// What becomes of the deadlines of fields that HSETEX sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewDeadline {
    Drop,
    Keep,
    At(Millis),
}

pub(super) fn hsetex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    if let Some(words) = options_first(ctx, args, 2) {
        return hsetex(ctx, Args::new(&words));
    }
    let limits = &ctx.settings.thresholds;
    let (key, now) = (args.at(1), ctx.keys.gone_by());
    let (mut at, mut when) = (2, NewDeadline::Drop);
    // Whether the hash has to exist, and whether its fields have to.
    let (mut hash_there, mut fields_there) = (None, None);
    while at < args.len() && !args.is(at, "FIELDS") {
        if let Some(clock) = Clock::option(args, at).filter(|_| when == NewDeadline::Drop) {
            when = NewDeadline::At(moment(ctx, args, at + 1, clock, "hsetex")?);
            at += 1;
        } else if args.is(at, "KEEPTTL") && when == NewDeadline::Drop {
            when = NewDeadline::Keep;
        } else if (args.is(at, "NX") || args.is(at, "XX")) && hash_there.is_none() {
            hash_there = Some(args.is(at, "XX"));
        } else if (args.is(at, "FNX") || args.is(at, "FXX")) && fields_there.is_none() {
            fields_there = Some(args.is(at, "FXX"));
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    let pairs = fields(args, at, 2)?;
    expire_named(ctx, key, pairs.iter().step_by(2).copied())?;
    let hash = ctx.keys.peek::<Hash>(key)?;
    let exists = |field: &[u8]| hash.is_some_and(|hash| hash.get(field, now).is_some());
    let all = |there| pairs.iter().step_by(2).all(|field| exists(field) == there);
    if hash_there.is_some_and(|there| hash.is_some() != there)
        || fields_there.is_some_and(|there| !all(there))
    {
        ctx.reply.integer(0);
        return Ok(Outcome::Done);
    }
    let mut hash = ctx.keys.write_or_create_hash(key)?;
    for pair in pairs.chunks_exact(2) {
        let [field, value] = pair else { continue };
        let old = hash.deadline(field, now).flatten();
        hash.set(field, value, now, limits);
        match when {
            NewDeadline::At(when) if when <= now => {
                hash.remove(field, now);
            }
            NewDeadline::At(when) => {
                hash.set_deadline(field, Some(when), now, limits);
            }
            NewDeadline::Keep if old.is_some() => {
                hash.set_deadline(field, old, now, limits);
            }
            NewDeadline::Keep | NewDeadline::Drop => {}
        }
    }
    drop(hash);
    ctx.keys.note_members(key);
    ctx.keys.signal(key, EventClass::Hash, "hset");
    if let NewDeadline::At(when) = when {
        ctx.keys.notify(key, EventClass::Hash, "hexpire");
        if when <= now {
            ctx.keys.tally.expired_members += pairs.len() as u64 / 2;
            ctx.keys.notify(key, EventClass::Hash, "hexpired");
            ctx.keys.remove_if_empty(key);
        }
    }
    repeat_set(ctx, key, pairs, when);
    ctx.reply.integer(1);
    Ok(Outcome::Done)
}

/// What a copy does of an HSETEX whose conditions held, in words that Redis 7.4 knows: HSET takes the deadlines, which
/// are given anew.
fn repeat_set(ctx: &mut Context<'_>, key: &[u8], pairs: &[&[u8]], when: NewDeadline) {
    if !ctx.effects.are_wanted() {
        return;
    }
    let now = ctx.keys.gone_by();
    let fields: Vec<&[u8]> = pairs.iter().step_by(2).copied().collect();
    if matches!(when, NewDeadline::At(when) if when <= now) {
        return repeat_removed(ctx, key, &fields);
    }
    ctx.effects.replicate_as(&[&[&b"HSET"[..], key], pairs].concat());
    if when == NewDeadline::Drop {
        return;
    }
    let hash = ctx.keys.peek::<Hash>(key).ok().flatten();
    let deadline = |field: &[u8]| hash?.deadline(field, now).flatten();
    let dated = fields.iter().filter_map(|field| Some((deadline(field)?, *field)));
    let dated: Vec<(Millis, &[u8])> = dated.collect();
    for same in dated.chunk_by(|(one, _), (next, _)| one == next) {
        let when = same.first().map(|(when, _)| *when);
        let fields: Vec<&[u8]> = same.iter().map(|(_, field)| *field).collect();
        repeat_dated(ctx, key, when, &fields);
    }
}
