//! Unions, intersections and differences of sorted sets and sets. All operands are lent at once, so
//! nothing is copied but the result.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use larder_base::number;
use larder_protocol::reply::Reply;
use larder_store::value::{Set, SortedSet};
use larder_store::{Text, Thresholds, Typed, ValueRef};

use super::pair;
use super::ranges::store;
use crate::algebra::Operands;
use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::effects::Effects;
use crate::error::CommandError;
use crate::rules::How;
use crate::support::bulk;

/// How the scores of one member are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the operands that have the member.
    Count,
}

impl Aggregate {
    /// What a member with this score contributes, before it is weighted.
    fn share(self, score: f64) -> f64 {
        if self == Aggregate::Count { 1.0 } else { score }
    }

    fn join(self, a: f64, b: f64) -> f64 {
        match self {
            // Opposite infinities cancel out.
            Aggregate::Sum | Aggregate::Count => {
                Some(a + b).filter(|sum| !sum.is_nan()).unwrap_or(0.0)
            }
            // As Redis compares them: of two zeros, or beside NaN, the first stays.
            Aggregate::Min => {
                if b < a {
                    b
                } else {
                    a
                }
            }
            Aggregate::Max => {
                if b > a {
                    b
                } else {
                    a
                }
            }
        }
    }
}

/// An operand: a sorted set, or a set whose members all have score 1.
enum Source<'a> {
    Sorted(&'a SortedSet),
    Plain(&'a Set),
}

impl<'a> Source<'a> {
    fn of(value: ValueRef<'a>) -> Option<Source<'a>> {
        SortedSet::of(value).map(Source::Sorted).or_else(|| Set::of(value).map(Source::Plain))
    }

    fn len(&self) -> usize {
        match self {
            Source::Sorted(sorted) => sorted.len(),
            Source::Plain(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Sorted(sorted) => sorted.score(member),
            Source::Plain(set) => set.contains(member).then_some(1.0),
        }
    }

    /// Visits the members until the visitor has enough.
    fn until(&self, mut visit: impl FnMut(Text<'a>, f64) -> bool) {
        // The value only says where `all` ended.
        let _ = match *self {
            Source::Sorted(sorted) => sorted.iter().all(|(member, score)| visit(member, score)),
            Source::Plain(set) => set.iter().all(|member| visit(member, 1.0)),
        };
    }

    fn for_each(&self, mut visit: impl FnMut(Text<'a>, f64)) {
        self.until(|member, score| {
            visit(member, score);
            true
        });
    }
}

/// An operand and the weight of its scores.
type Weighted<'r> = (Source<'r>, f64);

/// The keys of `numkeys key ...` from a position on.
fn keys_of<'a>(args: Args<'a>, at: usize, name: &str) -> Result<&'a [&'a [u8]], CommandError> {
    let number = args.i64(at)?;
    if number < 1 {
        return Err(CommandError::new(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        )));
    }
    let number = usize::try_from(number).unwrap_or(usize::MAX);
    if number > args.len() - at - 1 {
        return Err(CommandError::SYNTAX);
    }
    Ok(args.span(at + 1, number))
}

/// The operands at the keys; `None` where there is no key.
fn operands<'r>(
    values: &'r mut impl Operands,
    keys: &[&[u8]],
) -> Result<Vec<Option<Source<'r>>>, CommandError> {
    let source = |value| Source::of(value).ok_or(CommandError::WRONG_TYPE);
    values.values(keys)?.into_iter().map(|value| value.map(source).transpose()).collect()
}

/// What follows the keys.
struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

/// What a command allows beside its keys.
#[derive(Clone, Copy)]
struct Allowed {
    weights: bool,
    scores: bool,
    limit: bool,
}

impl Options {
    /// Reads what follows `number` keys from a position on.
    fn parse(
        args: Args<'_>,
        mut next: usize,
        number: usize,
        allowed: Allowed,
    ) -> Result<Options, CommandError> {
        let mut options = Options {
            weights: vec![1.0; number],
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        while next < args.len() {
            let left = args.len() - next;
            if allowed.weights && args.is(next, "WEIGHTS") && left > number {
                for (index, weight) in options.weights.iter_mut().enumerate() {
                    *weight = number::parse_f64(args.at(next + 1 + index))
                        .ok_or(CommandError::text("ERR weight value is not a float"))?;
                }
                next += 1 + number;
            } else if allowed.weights && args.is(next, "AGGREGATE") && left > 1 {
                options.aggregate = match args.at(next + 1).to_ascii_uppercase().as_slice() {
                    b"SUM" => Aggregate::Sum,
                    b"MIN" => Aggregate::Min,
                    b"MAX" => Aggregate::Max,
                    b"COUNT" => Aggregate::Count,
                    _ => return Err(CommandError::SYNTAX),
                };
                next += 2;
            } else if allowed.scores && args.is(next, "WITHSCORES") {
                options.with_scores = true;
                next += 1;
            } else if allowed.limit && args.is(next, "LIMIT") && left > 1 {
                const NEGATIVE: CommandError = CommandError::text("ERR LIMIT can't be negative");
                let value = args.i64(next + 1).map_err(|_| NEGATIVE)?;
                options.limit = usize::try_from(value).map_err(|_| NEGATIVE)?;
                next += 2;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }
}

/// The smallest operand first: least to walk, and sums in the order that Redis forms them.
fn by_size<'r>(sources: Vec<Option<Source<'r>>>, weights: &[f64]) -> Vec<Option<Weighted<'r>>> {
    let pair = |(source, weight): (Option<Source<'r>>, &f64)| Some((source?, *weight));
    let mut sources: Vec<_> = sources.into_iter().zip(weights).map(pair).collect();
    sources.sort_by_key(|source| source.as_ref().map_or(0, |(source, _)| source.len()));
    sources
}

fn product(score: f64, weight: f64) -> f64 {
    Some(score * weight).filter(|product| !product.is_nan()).unwrap_or(0.0)
}

/// Distinct members, borrowed from the operands, with their scores.
type Members<'r> = Vec<(Text<'r>, f64)>;

#[expect(clippy::indexing_slicing, reason = "the table holds positions in `members`")]
fn unite<'r>(
    sources: &[Option<Weighted<'r>>],
    aggregate: Aggregate,
    limits: &Thresholds,
) -> Members<'r> {
    // The two largest operands have at most twice the members of the result.
    let room = sources.iter().flatten().rev().take(2).map(|(source, _)| source.len()).sum();
    let mut members = Members::with_capacity(room);
    let mut positions = HashTable::<usize>::with_capacity(room);
    let hash = |member: Text<'_>| member.with_bytes(|bytes| limits.hasher.hash(bytes));
    for (source, weight) in sources.iter().flatten() {
        source.for_each(|member, score| {
            let score = product(aggregate.share(score), *weight);
            let is_same = |at: &usize| member.with_bytes(|bytes| members[*at].0.is(bytes));
            match positions.entry(hash(member), is_same, |at| hash(members[*at].0)) {
                Entry::Occupied(at) => {
                    let known = &mut members[*at.get()].1;
                    *known = aggregate.join(*known, score);
                }
                Entry::Vacant(place) => {
                    place.insert(members.len());
                    members.push((member, score));
                }
            }
        });
    }
    members
}

/// Sorts by score and then by bytes. The stable sort profits from the runs that the operands' own order leaves.
fn sort(members: &mut Members<'_>) {
    members.sort_by(|(one, a), (other, b)| {
        // A negative zero equals zero.
        (a + 0.0).total_cmp(&(b + 0.0)).then_with(|| other.with_bytes(|bytes| one.cmp_bytes(bytes)))
    });
}

/// Visits the members that all operands have, until the visitor has enough.
fn meet<'r>(
    sources: Vec<Option<Weighted<'r>>>,
    aggregate: Aggregate,
    mut visit: impl FnMut(Text<'r>, f64) -> bool,
) {
    let Some(sources) = sources.into_iter().collect::<Option<Vec<Weighted<'_>>>>() else { return };
    let Some(((first, weight), others)) = sources.split_first() else { return };
    first.until(|member, score| {
        member.with_bytes(|bytes| {
            let own = product(aggregate.share(score), *weight);
            let joined = others.iter().try_fold(own, |sum, (other, weight)| {
                // Here Redis lets infinity times zero into the sum, where it makes zero.
                Some(aggregate.join(sum, aggregate.share(other.score(bytes)?) * *weight))
            });
            joined.is_none_or(|score| visit(member, score))
        })
    });
}

/// Visits the members of the first operand that none of the others has.
fn differ<'r>(
    sources: &[Option<Source<'r>>],
    limits: &Thresholds,
    mut visit: impl FnMut(Text<'r>, f64),
) {
    let Some((Some(first), others)) = sources.split_first() else { return };
    let others = || others.iter().flatten();
    let (count, all) = (others().count(), others().map(Source::len).sum());
    // Many operands with little in them: one question a member instead of one for each of them.
    let united = (count > 1 && first.len().saturating_mul(count) / 2 > all).then(|| {
        let mut united = Set::new();
        for other in others() {
            other.for_each(|member, _| {
                member.with_bytes(|bytes| united.insert(bytes, limits));
            });
        }
        united
    });
    first.for_each(|member, score| {
        member.with_bytes(|bytes| {
            let is_known = match &united {
                Some(united) => united.contains(bytes),
                None => others().any(|other| other.score(bytes).is_some()),
            };
            if !is_known {
                visit(member, score);
            }
        });
    });
}

fn combine<'r>(
    sources: Vec<Option<Source<'r>>>,
    options: &Options,
    how: How,
    limits: &Thresholds,
) -> Members<'r> {
    let mut result = Members::new();
    match how {
        How::Diff => differ(&sources, limits, |member, score| {
            result.push((member, score));
        }),
        How::Inter => {
            meet(by_size(sources, &options.weights), options.aggregate, |member, score| {
                result.push((member, score));
                true
            });
        }
        How::Union => {
            return unite(&by_size(sources, &options.weights), options.aggregate, limits);
        }
    }
    result
}

fn answer(ctx: &mut Context<'_>, args: Args<'_>, how: How) -> Result<Outcome, CommandError> {
    list(&mut ctx.keys, args, how, &ctx.settings.thresholds, &mut ctx.reply)?;
    Ok(Outcome::Done)
}

/// Answers ZUNION, ZINTER or ZDIFF.
pub(crate) fn list(
    values: &mut impl Operands,
    args: Args<'_>,
    how: How,
    limits: &Thresholds,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let name = match how {
        How::Union => "zunion",
        How::Inter => "zinter",
        How::Diff => "zdiff",
    };
    let allowed = Allowed { weights: how != How::Diff, scores: true, limit: false };
    let keys = keys_of(args, 1, name)?;
    let sources = operands(values, keys)?;
    let options = Options::parse(args, 2 + keys.len(), keys.len(), allowed)?;
    let mut result = combine(sources, &options, how, limits);
    sort(&mut result);
    let nested = reply.is_resp3();
    let flat = options.with_scores && !nested;
    reply.array(if flat { result.len() * 2 } else { result.len() });
    for (member, score) in result {
        if options.with_scores {
            pair(reply, member, score, nested);
        } else {
            bulk(reply, member);
        }
    }
    Ok(())
}

fn keep(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    how: How,
    name: &'static str,
) -> Result<Outcome, CommandError> {
    let allowed = Allowed { weights: how != How::Diff, scores: false, limit: false };
    let keys = keys_of(args, 2, name)?;
    let sources = operands(&mut ctx.keys, keys)?;
    let options = Options::parse(args, 3 + keys.len(), keys.len(), allowed)?;
    let limits = &ctx.settings.thresholds;
    let result = build(combine(sources, &options, how, limits), limits);
    if options.aggregate == Aggregate::Count && ctx.effects.are_wanted() {
        replicate_result(&mut ctx.effects, args.at(1), &result);
    }
    store(ctx, args.at(1), result, name);
    Ok(Outcome::Done)
}

/// Propagates the result itself, because only Redis 8.8 and later know AGGREGATE COUNT.
fn replicate_result(effects: &mut Effects, key: &[u8], result: &SortedSet) {
    const MEMBERS_PER_COMMAND: usize = 512;
    if result.is_empty() {
        return effects.replicate_as_if_changed(&[b"DEL", key]);
    }
    effects.replicate_as(&[b"DEL", key]);
    let mut members = result.iter().peekable();
    while members.peek().is_some() {
        let mut words = vec![b"ZADD".to_vec(), key.to_vec()];
        for (member, score) in members.by_ref().take(MEMBERS_PER_COMMAND) {
            let mut digits = Vec::new();
            number::write_f64(&mut digits, score);
            words.extend([digits, member.to_vec()]);
        }
        effects.replicate_as(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
}

/// A result in the form that its size asks for. A big one is big from the start, because only that form keeps negative zeros.
fn build(mut members: Members<'_>, limits: &Thresholds) -> SortedSet {
    let fits = |(member, _): &(Text<'_>, f64)| member.len() <= limits.zset_value;
    if members.len() > limits.zset_entries || !members.iter().all(fits) {
        return SortedSet::of_distinct(members, &Thresholds { zset_entries: 0, ..*limits });
    }
    sort(&mut members);
    SortedSet::of_distinct(members, limits)
}

pub(super) fn zunion(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    answer(ctx, args, How::Union)
}

pub(super) fn zinter(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    answer(ctx, args, How::Inter)
}

pub(super) fn zdiff(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    answer(ctx, args, How::Diff)
}

pub(super) fn zunionstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    keep(ctx, args, How::Union, "zunionstore")
}

pub(super) fn zinterstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    keep(ctx, args, How::Inter, "zinterstore")
}

pub(super) fn zdiffstore(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    keep(ctx, args, How::Diff, "zdiffstore")
}

pub(super) fn zintercard(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    count(&mut ctx.keys, args, &mut ctx.reply)?;
    Ok(Outcome::Done)
}

/// Answers ZINTERCARD.
pub(crate) fn count(
    values: &mut impl Operands,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let allowed = Allowed { weights: false, scores: false, limit: true };
    let keys = keys_of(args, 1, "zintercard")?;
    let sources = operands(values, keys)?;
    let options = Options::parse(args, 2 + keys.len(), keys.len(), allowed)?;
    let mut common = 0;
    meet(by_size(sources, &options.weights), options.aggregate, |_, _| {
        common += 1;
        common != options.limit
    });
    reply.count(common);
    Ok(())
}
