//! The JSON commands that change numbers, booleans, strings and arrays, and answer for each match.

use std::borrow::Cow;

use larder_protocol::reply::Reply;
use larder_store::json::{Change, Node, Number, Path, Type};

use super::{
    Limits, NO_KEY, check_reply_format, coded, commit, integer_at, mismatch, no_match, parse_path,
    path_at, position_of, refusal, reply_number, wrong_key, wrong_value,
};
use crate::error::ValkeyCode;
use crate::{Args, CommandError, Context, Outcome};

const NOT_AN_ARRAY: &str = " or not an array";

/// What a command does to a match of the right type, and what it answers for that match.
struct Update<'a> {
    change: Option<Change<'a>>,
    answer: Answer,
}

#[derive(Clone)]
enum Answer {
    Null,
    Count(usize),
    Text(Vec<u8>),
    Number(Number),
    Boolean(bool),
}

/// The request's key, path and event, and the depth of the values that it brings.
struct Target<'b> {
    key: &'b [u8],
    path: &'b [u8],
    event: &'static str,
    depth: usize,
}

impl<'b> Target<'b> {
    fn of(args: Args<'b>, event: &'static str) -> Target<'b> {
        Target { key: args.at(1), path: path_at(args, 2), event, depth: 0 }
    }

    /// Updates all matches, or none if there is an error. A match of another type has no answer.
    fn update<'a>(
        &self,
        ctx: &mut Context<'_>,
        update: &dyn Fn(Node<'_>) -> Result<Option<Update<'a>>, CommandError>,
    ) -> Result<Vec<Option<Answer>>, CommandError> {
        let limits = Limits::of(ctx);
        let root = ctx.keys.peek_json(self.key).map_err(wrong_key)?.ok_or(NO_KEY)?;
        let (mut edits, mut budget) = (limits.edits(root), limits.budget(root));
        let matches = parse_path(self.path)?.find(root, &mut budget).map_err(refusal)?;
        let mut answers = vec![None; matches.len()];
        let mut slots: Vec<_> = matches.into_iter().zip(&mut answers).collect();
        slots.sort_by(|(left, _), (right, _)| left.location.cmp(&right.location));
        for same in slots.chunk_by_mut(|(left, _), (right, _)| left.location == right.location) {
            // A value that is matched again is updated again. Its answer needs the text so far.
            let (is_repeated, mut text) = (same.len() > 1, None::<Vec<u8>>);
            for (found, slot) in same.iter_mut() {
                let value = text.as_deref().map_or(found.value, Node::of);
                let Some(Update { change, answer }) = update(value)? else { continue };
                **slot = Some(answer);
                let Some(change) = change else { continue };
                if is_repeated {
                    let changed = change.clone().applied_to(value);
                    budget.spend(changed.len()).map_err(refusal)?;
                    text = Some(changed);
                }
                edits.push_at(found, change, self.depth).map_err(refusal)?;
            }
        }
        drop(slots);
        commit(ctx, self.key, edits, self.event)?;
        Ok(answers)
    }

    /// Answers for all matches, or for a legacy path with the last suitable one. `or` names the type in the error.
    fn reply(
        &self,
        reply: &mut Reply<'_>,
        answers: Vec<Option<Answer>>,
        or: &str,
    ) -> Result<Outcome, CommandError> {
        if !Path::is_legacy_text(self.path) {
            reply_all(reply, answers);
            return Ok(Outcome::Done);
        }
        match self.last(answers, or)? {
            Answer::Boolean(value) => reply.bulk(if value { b"true" } else { b"false" }),
            answer => answer.write(reply),
        }
        Ok(Outcome::Done)
    }

    fn last(&self, answers: Vec<Option<Answer>>, or: &str) -> Result<Answer, CommandError> {
        let error = error_for(&answers);
        let last = answers.into_iter().flatten().next_back();
        last.ok_or_else(|| error(&Path::normalized(self.path), or))
    }
}

/// Makes the error of a legacy path, if none of these matches has an answer.
fn error_for(answers: &[Option<Answer>]) -> fn(&[u8], &str) -> CommandError {
    if answers.is_empty() { no_match } else { mismatch }
}

impl Answer {
    fn write(self, reply: &mut Reply<'_>) {
        match self {
            Answer::Null => reply.null(),
            Answer::Count(count) => reply.count(count),
            Answer::Text(text) => reply.bulk(&text),
            Answer::Number(number) => reply_number(reply, number),
            Answer::Boolean(value) => reply.count(value.into()),
        }
    }
}

fn reply_all(reply: &mut Reply<'_>, answers: Vec<Option<Answer>>) {
    reply.array(answers.len());
    answers.into_iter().for_each(|answer| answer.unwrap_or(Answer::Null).write(reply));
}

fn replace<'a>(text: impl Into<Cow<'a, [u8]>>, answer: Answer) -> Update<'a> {
    Update { change: Some(Change::Replace(text.into())), answer }
}

/// JSON.NUMINCRBY
pub(super) fn numincrby(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let integers = |value: i64, by| Some(value.overflowing_add(by));
    calculate(ctx, args, "json.numincrby", integers, |value, by| value + by)
}

/// JSON.NUMMULTBY
pub(super) fn nummultby(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let integers = |value: i64, by| Some(value.overflowing_mul(by));
    calculate(ctx, args, "json.nummultby", integers, |value, by| value * by)
}

/// JSON.NUMPOWBY
pub(super) fn numpowby(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let integers = |value: i64, by| Some(value.overflowing_pow(u32::try_from(by).ok()?));
    calculate(ctx, args, "json.numpowby", integers, f64::powf)
}

/// `integers` gives the wrapped result and whether it overflowed, or `None` if the result needs a double.
fn calculate(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    event: &'static str,
    integers: fn(i64, i64) -> Option<(i64, bool)>,
    floats: fn(f64, f64) -> f64,
) -> Result<Outcome, CommandError> {
    let (target, limits) = (Target::of(args, event), Limits::of(ctx));
    let operand = limits.parse(args.at(3)).map_err(coded);
    let operand =
        operand.and_then(|it| it.node().as_number().ok_or(CommandError::text("bad input number")));
    let answers = target.update(ctx, &|value| {
        let Some(value) = value.as_number() else { return Ok(None) };
        let operand = operand.clone()?;
        let exact = match (value, operand) {
            (Number::Signed(value), Number::Signed(operand)) => integers(value, operand),
            _ => None,
        };
        let result = match exact {
            // Only a Redis primary propagates an overflow, and it has stored the wrapped result.
            Some((_, true)) if !limits.is_replay => return Err(CommandError::OVERFLOW),
            Some((result, _)) => Number::Signed(result),
            None => Number::float(floats(value.as_f64(), operand.as_f64()))
                .ok_or(CommandError::data("ERR result is not a number"))?,
        };
        let mut text = Vec::new();
        result.write(&mut text);
        Ok(Some(replace(text, Answer::Number(result))))
    })?;
    let is_valkey = ctx.speaks_valkey();
    if ctx.reply.is_resp3() && !is_valkey {
        reply_all(&mut ctx.reply, answers);
        return Ok(Outcome::Done);
    }
    let mut text = Vec::new();
    let write = |answer, text: &mut Vec<u8>| match answer {
        Some(Answer::Number(number)) => {
            number.write(text);
            // Valkey answers a whole number without a fraction.
            if is_valkey && text.ends_with(b".0") {
                text.truncate(text.len() - 2);
            }
        }
        _ => text.extend(b"null"),
    };
    if Path::is_legacy_text(target.path) {
        write(Some(target.last(answers, " or does not contains a number")?), &mut text);
    } else {
        text.push(b'[');
        for answer in answers {
            text.extend((text.len() > 1).then_some(b','));
            write(answer, &mut text);
        }
        text.push(b']');
    }
    ctx.reply.bulk(&text);
    Ok(Outcome::Done)
}

/// JSON.TOGGLE
pub(super) fn toggle(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let target = Target::of(args, "json.toggle");
    let answers = target.update(ctx, &|value| {
        Ok(value.as_bool().map(|was| {
            let text: &[u8] = if was { b"false" } else { b"true" };
            replace(text, Answer::Boolean(!was))
        }))
    })?;
    target.reply(&mut ctx.reply, answers, " or not a bool")
}

/// JSON.STRAPPEND
pub(super) fn strappend(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (path, suffix) = args.get(3).map_or((&b"."[..], args.at(2)), |it| (args.at(2), it));
    let target = Target { path, ..Target::of(args, "json.strappend") };
    let suffix = Limits::of(ctx).parse(suffix).map_err(coded);
    let answers = target.update(ctx, &|value| {
        let Some(string) = value.as_str() else { return Ok(None) };
        let suffix = suffix.as_ref().map_err(CommandError::clone)?;
        let Some(added) = suffix.node().as_str() else {
            return Err(wrong_value("string", &String::from_utf8_lossy(&suffix.text)));
        };
        // The two quotes between the strings go.
        let mut text = value.text().into_owned();
        text.pop();
        text.extend(suffix.text.iter().skip(1));
        Ok(Some(replace(text, Answer::Count(string.len() + added.len()))))
    })?;
    target.reply(&mut ctx.reply, answers, " or not a string")
}

/// Updates the matches that are arrays. `update` gets each with its length.
fn update_arrays<'a>(
    ctx: &mut Context<'_>,
    target: &Target<'_>,
    update: &dyn Fn(Node<'_>, usize) -> Result<Update<'a>, CommandError>,
) -> Result<Vec<Option<Answer>>, CommandError> {
    target.update(ctx, &|it| (it.kind() == Type::Array).then(|| update(it, it.len())).transpose())
}

/// The values as the entries of an array, and their greatest depth.
fn elements(ctx: &Context<'_>, values: &[&[u8]]) -> Result<(Vec<u8>, usize), CommandError> {
    let (mut text, mut depth) = (Vec::new(), 0);
    for value in values {
        let value = Limits::of(ctx).parse(value).map_err(refusal)?;
        text.extend((!text.is_empty()).then_some(b','));
        text.extend_from_slice(&value.text);
        depth = depth.max(value.depth);
    }
    Ok((text, depth))
}

/// JSON.ARRAPPEND
pub(super) fn arrappend(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (values, (text, depth)) = (args.from(3), elements(ctx, args.from(3))?);
    let target = Target { depth, ..Target::of(args, "json.arrappend") };
    let answers = update_arrays(ctx, &target, &|_, len| {
        let change = Some(Change::append(Cow::Borrowed(&text)));
        Ok(Update { change, answer: Answer::Count(len + values.len()) })
    })?;
    // This one error quotes a legacy path as it was written.
    let error = error_for(&answers);
    target
        .reply(&mut ctx.reply, answers, NOT_AN_ARRAY)
        .map_err(|_| error(target.path, NOT_AN_ARRAY))
}

/// JSON.ARRINSERT
pub(super) fn arrinsert(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let index = integer_at(args, 3)?;
    let (values, (text, depth)) = (args.from(4), elements(ctx, args.from(4))?);
    let target = Target { depth, ..Target::of(args, "json.arrinsert") };
    let answers = update_arrays(ctx, &target, &|_, len| {
        if index.unsigned_abs() > len as u64 {
            return Err(CommandError::data("ERR index out of bounds")
                .in_valkey(ValkeyCode::OutOfBoundaries));
        }
        let at = position_of(index, len);
        let change = Some(Change::Splice(at..at, Cow::Borrowed(&text)));
        Ok(Update { change, answer: Answer::Count(len + values.len()) })
    })?;
    target.reply(&mut ctx.reply, answers, NOT_AN_ARRAY)
}

/// JSON.ARRTRIM. An end before the array means its first element.
pub(super) fn arrtrim(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (start, stop) = (integer_at(args, 3)?, integer_at(args, 4)?);
    let target = Target::of(args, "json.arrtrim");
    let answers = update_arrays(ctx, &target, &|_, len| {
        let end = position_of(stop, len).saturating_add(1).min(len);
        let kept = position_of(start, len).min(end)..end;
        Ok(Update { answer: Answer::Count(kept.len()), change: Some(Change::Keep(kept)) })
    })?;
    target.reply(&mut ctx.reply, answers, NOT_AN_ARRAY)
}

/// JSON.ARRPOP. As in RedisJSON, an index that is no integer means the last element.
pub(super) fn arrpop(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let has_format = args.is(2, "FORMAT") && args.len() > 3;
    // A replay has no client whose protocol could matter.
    if has_format && !ctx.keys.repeats() {
        check_reply_format(&ctx.reply, args.at(3), "STRINGS")?;
    }
    let at = if has_format { 4 } else { 2 };
    let target = Target { path: path_at(args, at), ..Target::of(args, "json.arrpop") };
    let index = args.i64(at + 1).unwrap_or(-1);
    let answers = update_arrays(ctx, &target, &|array, len| {
        let at = position_of(index, len).min(len.saturating_sub(1));
        Ok(match array.child(at) {
            Some(element) => Update {
                change: Some(Change::Splice(at..at + 1, Cow::Borrowed(b""))),
                answer: Answer::Text(element.text().into_owned()),
            },
            None => Update { change: None, answer: Answer::Null },
        })
    })?;
    // A replica of Redis would refuse the option.
    if has_format && answers.iter().any(|it| matches!(it, Some(Answer::Text(_)))) {
        ctx.effects.replicate_as(&[args.span(0, 2), args.from(4)].concat());
    }
    target.reply(&mut ctx.reply, answers, NOT_AN_ARRAY)
}

#[cfg(test)]
mod tests {
    use crate::testing::CommandHarness;

    #[test]
    fn repeated_matches_within_each_other_all_change() {
        CommandHarness::new().script(&[
            ("JSON.SET k $ [[[]]]", "+OK"),
            ("JSON.ARRAPPEND k $..[0,0] 1", "*4 :2 :3 :1 :2"),
            ("JSON.GET k", "$13 [[[1,1],1,1]]"),
            ("JSON.NUMINCRBY k $[0][1,1] 2", "$5 [3,5]"),
            ("JSON.ARRPOP k $[0,0]", "*2 $1 1 $1 5"),
            ("JSON.GET k", "$9 [[[1,1]]]"),
        ]);
    }
}
