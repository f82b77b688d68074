//! Unions, intersections and differences of sets. All operands are lent at once, so nothing is copied but
//! what is stored.

use larder_protocol::reply::Reply;
use larder_store::value::Set;
use larder_store::{Deadline, EventClass, Text, Thresholds, Typed, Value};

use super::show;
use crate::algebra::Operands;
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::error::CommandError;
use crate::rules::How;
use crate::support::{at_least_one, bulk};

/// The sets at the keys; all keys are checked for their type.
fn operands<'r>(
    source: &'r mut impl Operands,
    keys: &[&[u8]],
) -> Result<Vec<Option<&'r Set>>, CommandError> {
    let set = |value| Set::of(value).ok_or(CommandError::WRONG_TYPE);
    source.values(keys)?.into_iter().map(|value| value.map(set).transpose()).collect()
}

/// Visits the members common to all sets until the visitor has enough.
fn meet<'r>(sets: &[Option<&'r Set>], mut visit: impl FnMut(Text<'r>) -> bool) {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<&Set>>>() else { return };
    // The smallest is walked; the next smallest most likely lack a member.
    sets.sort_by_key(|set| set.len());
    let Some((first, others)) = sets.split_first() else { return };
    // Only the first of them is sure to be asked for every member.
    let lookups = std::iter::once(first.len()).chain(std::iter::repeat(0));
    let others: Vec<_> = others.iter().zip(lookups).map(|(set, count)| set.probe(count)).collect();
    let mut common = first.iter().filter(|member| others.iter().all(|set| set.contains(*member)));
    common.all(&mut visit);
}

/// Visits the members of the first set that are in none of the others.
fn differ<'r>(sets: &[Option<&'r Set>], limits: &Thresholds, mut visit: impl FnMut(Text<'r>)) {
    let Some((Some(first), others)) = sets.split_first() else { return };
    let mut others: Vec<&Set> = others.iter().flatten().copied().collect();
    let mut united = Set::new();
    let all = others.iter().map(|set| set.len()).sum();
    if others.len() > 1 && first.len().saturating_mul(others.len()) / 2 > all {
        // Many sets with little in them: one question a member instead of one for each set.
        for set in others.drain(..) {
            set.iter().for_each(|member| insert(&mut united, member, limits));
        }
        others.push(&united);
    }
    // The largest most likely has a member.
    others.sort_by_key(|set| std::cmp::Reverse(set.len()));
    let lookups = std::iter::once(first.len()).chain(std::iter::repeat(0));
    let others: Vec<_> = others.iter().zip(lookups).map(|(set, count)| set.probe(count)).collect();
    first
        .iter()
        .filter(|member| !others.iter().any(|set| set.contains(*member)))
        .for_each(&mut visit);
}

fn answer(ctx: &mut Context<'_>, args: Args<'_>, how: How) -> Result<Outcome, CommandError> {
    list(&mut ctx.keys, args, how, &ctx.settings.thresholds, &mut ctx.reply)?;
    Ok(Outcome::Done)
}

/// Answers SUNION, SINTER or SDIFF.
pub(crate) fn list(
    source: &mut impl Operands,
    args: Args<'_>,
    how: How,
    limits: &Thresholds,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let sets = operands(source, args.from(1))?;
    if how == How::Union {
        show(reply, &unite(&sets, limits));
        return Ok(());
    }
    let mark = reply.defer();
    let mut count = 0;
    let mut tell = |member: Text<'_>| {
        bulk(reply, member);
        count += 1;
    };
    if how == How::Inter {
        meet(&sets, |member| {
            tell(member);
            true
        });
    } else {
        differ(&sets, limits, tell);
    }
    reply.close_set(mark, count);
    Ok(())
}

fn insert(set: &mut Set, member: Text<'_>, limits: &Thresholds) {
    member.with_bytes(|bytes| set.insert(bytes, limits));
}

fn unite(sets: &[Option<&Set>], limits: &Thresholds) -> Set {
    let largest = sets.iter().flatten().map(|set| set.len()).max();
    let mut result = Set::with_room(largest.unwrap_or(0), limits);
    for set in sets.iter().flatten() {
        set.iter().for_each(|member| insert(&mut result, member, limits));
    }
    result
}

fn combine(sets: &[Option<&Set>], how: How, limits: &Thresholds) -> Set {
    // The members are counted first, because a growing table hashes them again and again.
    let mut members = Vec::new();
    match how {
        How::Union => return unite(sets, limits),
        How::Inter => meet(sets, |member| {
            members.push(member);
            true
        }),
        How::Diff => differ(sets, limits, |member| members.push(member)),
    }
    let mut result = Set::with_room(members.len(), limits);
    members.into_iter().for_each(|member| insert(&mut result, member, limits));
    result
}

fn store(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    how: How,
    event: &'static str,
) -> Result<Outcome, CommandError> {
    let limits = &ctx.settings.thresholds;
    let result = combine(&operands(&mut ctx.keys, args.from(2))?, how, limits);
    let key = args.at(1);
    ctx.reply.count(result.len());
    if result.is_empty() {
        ctx.keys.delete(key);
    } else {
        ctx.keys.put(key, Value::Set(result), Deadline::None);
        ctx.keys.signal(key, EventClass::Set, event);
    }
    Ok(Outcome::Done)
}

pub(super) fn sinter(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    answer(ctx, args, How::Inter)
}

pub(super) fn sunion(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    answer(ctx, args, How::Union)
}

pub(super) fn sdiff(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    answer(ctx, args, How::Diff)
}

pub(super) fn sinterstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    store(ctx, args, How::Inter, "sinterstore")
}

pub(super) fn sunionstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    store(ctx, args, How::Union, "sunionstore")
}

pub(super) fn sdiffstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    store(ctx, args, How::Diff, "sdiffstore")
}

pub(super) fn sintercard(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    count(&mut ctx.keys, args, &mut ctx.reply)?;
    Ok(Outcome::Done)
}

/// Answers SINTERCARD.
pub(crate) fn count(
    source: &mut impl Operands,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let keys = at_least_one(args, 1, "ERR numkeys should be greater than 0")?;
    if keys > args.len() - 2 {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = 0;
    let mut at = keys + 2;
    while at < args.len() {
        if !args.is(at, "LIMIT") || at + 1 >= args.len() {
            return Err(CommandError::SYNTAX);
        }
        const NEGATIVE: CommandError = CommandError::text("ERR LIMIT can't be negative");
        let value = args.i64(at + 1).map_err(|_| NEGATIVE)?;
        limit = usize::try_from(value).map_err(|_| NEGATIVE)?;
        at += 2;
    }
    let sets = operands(source, args.span(2, keys))?;
    let mut common = 0;
    meet(&sets, |_| {
        common += 1;
        common != limit
    });
    reply.count(common);
    Ok(())
}
