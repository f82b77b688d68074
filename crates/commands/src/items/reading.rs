//! Reading an item, which may also set its expiration time, create it, or choose the reader to recompute it.

use larder_base::time::Millis;
use larder_memcached::{Facts, Operation, Options, Outcome, Status, Verb, deadline};
use larder_store::{Impact, Note, Text};

use super::{Call, Found, answer, find, new_note, redate, store, ttl_s};
use crate::context::Context;

pub(super) fn get(ctx: &mut Context<'_>, call: &Call<'_>) -> Result<(), Status> {
    let Call { operation, key, .. } = call;
    let (options, now) = (operation.options, ctx.keys.now());
    let found = find(ctx, key, options.has(Options::CAS) || operation.compare.is_some());
    let no_touch = ctx.keys.no_touch;
    ctx.keys.no_touch |= options.has(Options::NO_TRACE);
    ctx.keys.fetch(key);
    ctx.keys.no_touch = no_touch;
    let Some(found) = found else { return create(ctx, call) };
    // The verb decides which rights were checked, so it also limits what the parameters may ask for.
    let new_deadline = match operation.exptime.filter(|_| operation.verb != Verb::Get) {
        Some(exptime) => deadline(exptime, now),
        None => found.deadline,
    };
    let compared = if options.has(Options::TOUCH_FIRST) { new_deadline } else { found.deadline };
    let facts = facts(operation, &found, compared, now);
    if facts.has(Facts::WON) {
        // Copies are not told: after a failover, one more reader wins.
        let note = ctx.keys.record(key).and_then(|record| record.note()).unwrap_or_default();
        let claimed = Note { marks: note.marks | Note::CLAIMED, ..note };
        ctx.keys.set_note_with_impact(key, claimed, Impact::Quiet);
    }
    let outcome = Outcome {
        status: Status::Done,
        facts,
        flags: found.note.flags,
        cas: found.note.cas,
        size: found.size as u64,
        idle_s: ctx.keys.idle_ms(found.eviction_bits) / 1000,
        old_ttl_s: ttl_s(found.deadline, now),
        ttl_s: ttl_s(new_deadline, now),
        value: b"",
    };
    let shows_value = options.has(Options::VALUE)
        && operation.verb != Verb::Touch
        && !facts.has(Facts::UNCHANGED);
    let text = shows_value.then(|| ctx.keys.record(key)?.text_value()).flatten();
    let reply = &mut ctx.reply;
    text.unwrap_or(Text::Bytes(b""))
        .with_bytes(|value| answer(reply, &Outcome { value, ..outcome }));
    if operation.verb != Verb::Get {
        redate(ctx, key, found.deadline, new_deadline);
    }
    Ok(())
}

fn facts(operation: &Operation, found: &Found, expires: Option<Millis>, now: Millis) -> Facts {
    let note = found.note;
    let facts = Facts::default()
        .with(Facts::FETCHED, note.has(Note::FETCHED))
        .with(Facts::UNCHANGED, operation.compare == Some(note.cas));
    if !operation.options.has(Options::MAY_WIN) {
        return facts;
    }
    let limit = operation.recache.and_then(|exptime| deadline(exptime, now));
    let expires_soon = expires.is_some() && ttl_s(expires, now) < ttl_s(limit, now);
    facts
        .with(Facts::STALE, note.has(Note::STALE))
        .with(Facts::LOST, note.has(Note::CLAIMED))
        .with(Facts::WON, !note.has(Note::CLAIMED) && (note.has(Note::STALE) || expires_soon))
}

/// On a miss, `mg N` leaves an empty item, so that only this reader computes the value.
fn create(ctx: &mut Context<'_>, Call { operation, key, .. }: &Call<'_>) -> Result<(), Status> {
    let exptime =
        operation.create.filter(|_| operation.verb == Verb::GetOrCreate && !ctx.keys.contains(key));
    let now = ctx.keys.now();
    let when = deadline(exptime.ok_or(Status::Missing)?, now);
    let fetched = if operation.options.has(Options::NO_TRACE) { 0 } else { Note::FETCHED };
    let note = new_note(ctx, operation, 0, Note::CLAIMED | fetched);
    store(ctx, key, b"", note, when, "set");
    let outcome = Outcome {
        facts: Facts::WON,
        cas: note.cas,
        old_ttl_s: -1,
        ttl_s: ttl_s(when, now),
        ..Outcome::of(Status::Created)
    };
    answer(&mut ctx.reply, &outcome);
    Ok(())
}
