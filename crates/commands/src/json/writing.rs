//! The JSON commands that set, merge and delete values of any type.

use std::borrow::Cow;
use std::collections::BTreeMap;

use larder_store::json::{Budget, Change, Edits, Match, Node, Parsed, Path, Type};
use larder_store::value::module::json::Document;
use larder_store::{Deadline, EventClass, Typed, WrongType};

use super::{Limits, NO_KEY, commit, no_match, parse_path, path_at, refusal, wrong_key};
use crate::error::ValkeyCode;
use crate::{Args, CommandError, Context, Outcome};

const NOT_AT_ROOT: CommandError =
    CommandError::data("ERR new objects must be created at the root").in_valkey(ValkeyCode::Syntax);

/// How a value is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    IfAbsent,
    IfPresent,
    Merge,
}

/// JSON.SET
pub(super) fn set(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let mode = options(args, Mode::Set, "json.set")?;
    write(ctx, args, mode, "json.set")
}

/// JSON.MERGE
pub(super) fn merge(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let mode = options(args, Mode::Merge, "json.merge")?;
    write(ctx, args, mode, "json.merge")
}

fn options(args: Args<'_>, mut mode: Mode, name: &str) -> Result<Mode, CommandError> {
    let mut at = 4;
    while at < args.len() {
        if mode == Mode::Set && args.is(at, "NX") {
            mode = Mode::IfAbsent;
        } else if mode == Mode::Set && args.is(at, "XX") {
            mode = Mode::IfPresent;
        } else if args.is(at, "FORMAT") {
            at += 1;
            args.get(at).ok_or_else(|| CommandError::arity(name))?;
            if !args.is(at, "JSON") && !args.is(at, "STRING") {
                return Err(CommandError::text("ERR wrong format"));
            }
        } else if args.is(at, "FPHA") {
            return Err(CommandError::text("ERR the option FPHA is not supported: leave it out"));
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 1;
    }
    Ok(mode)
}

/// Whether the key holds a document. This reads only the head of its record.
fn exists(ctx: &mut Context<'_>, key: &[u8]) -> Result<bool, CommandError> {
    match ctx.keys.stored_record(key) {
        Some(record) if !record.is_json() => Err(wrong_key(WrongType)),
        record => Ok(record.is_some()),
    }
}

fn write(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    mode: Mode,
    event: &'static str,
) -> Result<Outcome, CommandError> {
    let (key, path, limits) = (args.at(1), args.at(2), Limits::of(ctx));
    let is_present = exists(ctx, key)?;
    let value = limits.parse(args.at(3)).map_err(refusal)?;
    let is_written = match (is_present, mode, matches!(path, b"$" | b".")) {
        (false, Mode::IfPresent, _) | (true, Mode::IfAbsent, true) => false,
        (false, _, false) => return Err(NOT_AT_ROOT),
        (false, _, true) | (true, Mode::Set | Mode::IfPresent, true) => {
            ctx.keys.set_json(key, &value.text, Deadline::Keep);
            ctx.keys.signal(key, EventClass::Module, event);
            true
        }
        (true, ..) => {
            let root = ctx.keys.peek_json(key).map_err(wrong_key)?.ok_or(NO_KEY)?;
            let edits =
                plan(root, &parse_path(path)?, &value, mode, limits, &mut limits.base_budget())?;
            let is_written = edits.is_some();
            // A patch that changes nothing is reported like any other write.
            if let Some(edits) = edits {
                ctx.keys.edit_json(key, edits).map_err(wrong_key)?;
                ctx.keys.signal(key, EventClass::Module, event);
            }
            is_written
        }
    };
    if is_written {
        ctx.reply.ok()
    } else if mode == Mode::Set && ctx.speaks_valkey() {
        return Err(no_match(path, ""));
    } else {
        ctx.reply.null()
    }
    Ok(Outcome::Done)
}

/// The edits that write a value to all matches, or add it as a new member. `None` if the condition fails or the parent is missing.
fn plan<'v>(
    root: Node<'_>,
    path: &Path,
    value: &'v Parsed<'_>,
    mode: Mode,
    limits: Limits,
    budget: &mut Budget,
) -> Result<Option<Edits<'v>>, CommandError> {
    budget.grant(root);
    let mut edits = limits.edits(root);
    let matches = path.find(root, budget).map_err(refusal)?;
    let is_found = !matches.is_empty();
    match mode {
        Mode::Merge if is_found => edits.merge(matches, value, budget).map_err(refusal)?,
        Mode::Set | Mode::IfPresent if is_found => {
            for found in &matches {
                let change = Change::Replace(Cow::Borrowed(&value.text));
                edits.push_at(found, change, value.depth).map_err(refusal)?;
            }
        }
        Mode::IfPresent => return Ok(None),
        _ if !path.is_static() => return Err(CommandError::data("Err wrong static path")),
        _ if is_found => return Ok(None),
        _ if path.ends_with_index() => {
            return Err(CommandError::data("ERR array index out of range")
                .in_valkey(ValkeyCode::OutOfBoundaries));
        }
        _ => match path.addition(root, &value.text, budget).map_err(refusal)? {
            Some((parent, change)) => edits.push(&parent, change, value.depth).map_err(refusal)?,
            None => return Ok(None),
        },
    }
    Ok(Some(edits))
}

/// JSON.MSET. Each triple is checked against the documents as they were before the command, and one whose parent is missing
/// there is skipped. The writes go to copies, so that an error changes nothing.
pub(super) fn mset(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (triples, []) = args.from(1).as_chunks::<3>() else {
        return Err(CommandError::arity("json.mset"));
    };
    let limits = Limits::of(ctx);
    let budget = &mut limits.base_budget();
    let mut copies = BTreeMap::<&[u8], Document>::new();
    let mut written = Vec::new();
    for [key, path, value] in triples.iter().copied() {
        let is_present = exists(ctx, key)?;
        if matches!(path, b"$" | b".") {
            copies.insert(key, Document::new(&limits.parse(value).map_err(refusal)?.text));
            written.push(key);
            continue;
        }
        let record = ctx.keys.record(key).filter(|_| is_present).ok_or(NOT_AT_ROOT)?;
        let root = record.json().ok_or_else(|| wrong_key(WrongType))?;
        let (path, value) = (parse_path(path)?, limits.parse(value).map_err(refusal)?);
        if plan(root, &path, &value, Mode::Set, limits, budget)?.is_none() {
            continue;
        }
        let copy = copies.entry(key).or_insert_with(|| {
            record.get::<Document>().cloned().unwrap_or_else(|| Document::new(&root.text()))
        });
        match plan(copy.root(), &path, &value, Mode::Set, limits, budget) {
            Ok(Some(edits)) => {
                copy.apply(edits);
                written.push(key);
            }
            Err(error) if !error.is_of_data() => return Err(error),
            // An earlier triple has removed what this one matched.
            Ok(None) | Err(_) => {}
        }
    }
    copies.into_iter().for_each(|(key, copy)| ctx.keys.put(key, copy.wrap(), Deadline::Keep));
    written.into_iter().for_each(|key| ctx.keys.signal(key, EventClass::Module, "json.mset"));
    ctx.reply.ok();
    Ok(Outcome::Done)
}

/// JSON.DEL and JSON.FORGET
pub(super) fn del(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let (key, path) = (args.at(1), path_at(args, 2));
    let count = if !exists(ctx, key)? {
        0
    } else if matches!(path, b"$" | b".") {
        ctx.keys.remove(key);
        ctx.keys.signal(key, EventClass::Module, "json.del");
        1
    } else {
        change_outermost(ctx, args, "json.del", |_| Some(Change::Remove))?
    };
    ctx.reply.count(count);
    Ok(Outcome::Done)
}

/// JSON.CLEAR
pub(super) fn clear(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let count = change_outermost(ctx, args, "json.clear", |value| {
        let cleared: &[u8] = match value.kind() {
            Type::Array if !value.is_empty() => b"[]",
            Type::Object if !value.is_empty() => b"{}",
            Type::Integer | Type::Number if value.as_f64() != Some(0.0) => b"0",
            _ => return None,
        };
        Some(Change::Replace(cleared.into()))
    })?;
    ctx.reply.count(count);
    Ok(Outcome::Done)
}

/// Changes the matches that lie within no other changed match, and counts them.
fn change_outermost(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    event: &'static str,
    change_of: fn(Node<'_>) -> Option<Change<'static>>,
) -> Result<usize, CommandError> {
    let (key, limits) = (args.at(1), Limits::of(ctx));
    let root = ctx.keys.peek_json(key).map_err(wrong_key)?.ok_or(NO_KEY)?;
    let path = parse_path(path_at(args, 2))?;
    let mut matches = path.find(root, &mut limits.budget(root)).map_err(refusal)?;
    matches.sort_by(|left, right| left.location.cmp(&right.location));
    // These changes only shrink a document, so they are allowed at any size.
    let (mut edits, mut count, mut outer) = (Edits::new(usize::MAX), 0, None);
    for Match { location, value, .. } in &matches {
        if outer.is_none_or(|outer: &[u32]| !location.starts_with(outer))
            && let Some(change) = change_of(*value)
            // A filter can match a root that is a scalar, which has no parent to leave.
            && !(location.is_empty() && matches!(change, Change::Remove))
        {
            edits.push(location, change, 0).map_err(refusal)?;
            (count, outer) = (count + 1, Some(location.as_slice()));
        }
    }
    drop(matches);
    commit(ctx, key, edits, event)?;
    Ok(count)
}
