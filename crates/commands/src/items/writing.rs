//! The operations that change an item. Each answers its success itself, and returns any other status.

use larder_base::number;
use larder_memcached::{
    ITEM_OVERHEAD_BYTES, Operation, Options, Outcome, Status, Verb, deadline, parse_unsigned,
};
use larder_store::{EventClass, Note};

use super::{Call, Found, answer, find, new_note, redate, remove, store, ttl_s};
use crate::context::Context;
use crate::dump::replicate_item;

pub(super) fn set(ctx: &mut Context<'_>, call: &Call<'_>) -> Result<(), Status> {
    let Call { operation, key, value } = call;
    let options = operation.options;
    let mut when = deadline(operation.exptime.unwrap_or(0), ctx.keys.now());
    let mut marks = 0;
    if options.has(Options::ADD) {
        if ctx.keys.contains(key) {
            return Err(Status::NotStored);
        }
    } else if let Some(cas) = operation.compare {
        let found = find(ctx, key, true).ok_or(Status::Missing)?;
        if cas < found.note.cas && options.has(Options::INVALIDATE) {
            // The value was computed before an invalidation: it is kept, but does not end that.
            (when, marks) = (found.deadline, Note::STALE | found.note.marks & Note::CLAIMED);
        } else if cas != found.note.cas {
            return Err(Status::Changed);
        }
    } else if options.has(Options::REPLACE) {
        find(ctx, key, false).ok_or(Status::NotStored)?;
    }
    let note = new_note(ctx, operation, operation.flags, marks);
    store(ctx, key, value, note, when, "set");
    if when.is_some_and(|when| when > ctx.keys.now()) {
        ctx.keys.notify(key, EventClass::Generic, "expire");
    }
    answer_stored(ctx, note, value.len());
    Ok(())
}

/// Answers a store for which there is no memory. Applications ignore a failed `set`, so it deletes the value that it was to replace.
#[cold]
pub(super) fn refuse(ctx: &mut Context<'_>, operation: &Operation, key: &[u8]) {
    if !has_condition(operation) && !operation.options.has(Options::ADD) {
        remove(ctx, key);
    }
    // A handler that has changed a key cannot return an error.
    ctx.reply.raw(b"-OOM command not allowed when used memory > 'maxmemory'.\r\n");
}

pub(super) fn has_condition(operation: &Operation) -> bool {
    operation.compare.is_some() || operation.options.has(Options::REPLACE)
}

pub(super) fn append(ctx: &mut Context<'_>, call: &Call<'_>) -> Result<(), Status> {
    let Call { operation, key, value } = call;
    let Some(found) = find_unchanged(ctx, call)? else {
        let exptime =
            operation.create.filter(|_| !ctx.keys.contains(key)).ok_or(Status::NotStored)?;
        let note = new_note(ctx, operation, operation.flags, 0);
        store(ctx, key, value, note, deadline(exptime, ctx.keys.now()), "append");
        answer_stored(ctx, note, value.len());
        return Ok(());
    };
    let size = found.size + value.len();
    let overhead = ITEM_OVERHEAD_BYTES + key.len() + if found.note.flags == 0 { 0 } else { 4 };
    if (size + overhead) as u64 > operation.size_max || size > ctx.settings.text_max {
        return Err(Status::NotStored);
    }
    let prepends = operation.options.has(Options::PREPEND);
    let edit = |text: &mut Vec<u8>| {
        text.extend_from_slice(value);
        if prepends {
            text.rotate_right(value.len());
        }
    };
    ctx.keys.edit_string(key, edit).map_err(|_| Status::NotStored)?;
    let note = new_note(ctx, operation, found.note.flags, found.note.marks & Note::EVICTABLE);
    ctx.keys.set_note(key, note);
    ctx.keys.signal(key, EventClass::String, "append");
    if prepends || note.has(Note::DICTATED) {
        replicate_item(ctx, key);
    } else {
        // APPEND keeps the flags and clears the marks, too.
        ctx.effects.replicate_as(&[b"APPEND", key, value]);
    }
    answer_stored(ctx, note, size);
    Ok(())
}

pub(super) fn only_deletes(operation: &Operation) -> bool {
    let leaves_item =
        [Options::INVALIDATE, Options::EMPTY].into_iter().any(|it| operation.options.has(it));
    operation.compare.is_none() && !leaves_item
}

pub(super) fn delete(ctx: &mut Context<'_>, call: &Call<'_>) -> Result<(), Status> {
    let Call { operation, key, .. } = call;
    let (invalidates, empties) =
        (operation.options.has(Options::INVALIDATE), operation.options.has(Options::EMPTY));
    if only_deletes(operation) {
        remove(ctx, key).then_some(()).ok_or(Status::Missing)?;
    } else {
        let found = find_unchanged(ctx, call)?.ok_or(Status::Missing)?;
        let exptime = operation.exptime.filter(|_| invalidates);
        let when = exptime.map_or(found.deadline, |exptime| deadline(exptime, ctx.keys.now()));
        let stale = if invalidates { Note::STALE } else { 0 };
        if empties {
            let note = new_note(ctx, operation, operation.flags, stale);
            store(ctx, key, b"", note, when, "set");
        } else if invalidates {
            let note = new_note(
                ctx,
                operation,
                found.note.flags,
                stale | found.note.marks & (Note::FETCHED | Note::EVICTABLE),
            );
            ctx.keys.set_note(key, note);
            ctx.keys.signal(key, EventClass::String, "set");
            replicate_item(ctx, key);
            redate(ctx, key, found.deadline, when);
        } else {
            remove(ctx, key);
        }
    }
    answer(&mut ctx.reply, &Outcome::of(Status::Done));
    Ok(())
}

/// Counters are unsigned. An increment wraps, and a decrement stops at 0.
pub(super) fn count(ctx: &mut Context<'_>, call: &Call<'_>) -> Result<(), Status> {
    let Call { operation, key, .. } = call;
    let now = ctx.keys.now();
    // memcached refuses an empty value before it compares the CAS value.
    if operation.compare.is_some() && find(ctx, key, false).is_some_and(|found| found.size == 0) {
        return Err(Status::NotNumeric);
    }
    let found = find_unchanged(ctx, call)?;
    let (status, count, when) = match found {
        Some(found) => {
            let text = ctx.keys.record(key).and_then(|record| record.text_value());
            let old =
                text.and_then(|text| text.with_bytes(parse_unsigned)).ok_or(Status::NotNumeric)?;
            let count = match operation.verb {
                Verb::Decrement => old.saturating_sub(operation.delta),
                _ => old.wrapping_add(operation.delta),
            };
            (
                Status::Done,
                count,
                operation.exptime.map_or(found.deadline, |time| deadline(time, now)),
            )
        }
        None => match operation.create {
            Some(_) if ctx.keys.contains(key) => return Err(Status::NotStored),
            Some(exptime) => (Status::Created, operation.initial, deadline(exptime, now)),
            None => return Err(Status::Missing),
        },
    };
    let count = number::decimal(count);
    let value = count.as_bytes();
    // As in memcached, a counter keeps its marks unless it grows longer.
    let marks = found.filter(|found| value.len() <= found.size).map_or(0, |found| found.note.marks);
    let note = new_note(ctx, operation, found.map_or(0, |found| found.note.flags), marks);
    store(ctx, key, value, note, when, "incrby");
    let old_ttl_s = ttl_s(found.and_then(|found| found.deadline), now);
    answer(
        &mut ctx.reply,
        &Outcome {
            cas: note.cas,
            old_ttl_s,
            ttl_s: ttl_s(when, now),
            value,
            ..Outcome::of(status)
        },
    );
    Ok(())
}

/// The item, if it has the CAS value that the operation asks for.
fn find_unchanged(ctx: &mut Context<'_>, call: &Call<'_>) -> Result<Option<Found>, Status> {
    let compare = call.operation.compare;
    match find(ctx, call.key, compare.is_some()) {
        Some(found) if compare.is_some_and(|cas| cas != found.note.cas) => Err(Status::Changed),
        found => Ok(found),
    }
}

fn answer_stored(ctx: &mut Context<'_>, note: Note, size: usize) {
    answer(
        &mut ctx.reply,
        &Outcome { cas: note.cas, size: size as u64, ..Outcome::of(Status::Done) },
    );
}
