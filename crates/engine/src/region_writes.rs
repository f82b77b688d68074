//! Write commands on a server that is a region. The handler runs unchanged, and what it did to keys that travel then becomes
//! deltas in the shadow database and in the journal.
//!
//! The journal holds each delta as `REGION.APPLY`. Replicas and the AOF replay it with the same merge, and links read this
//! region's own deltas there. Each command's row has its rule (`larder_commands::sharing`).
//!
//! An expiry is a write that removes only what its region holds. It waits until `have` has passed the deadline
//! (`Keyspace::guard_expiry`), because an extension may be on its way.

mod deltas;
mod rules;

use std::sync::atomic::Ordering;

use larder_commands::rules::Special;
use larder_commands::sharing::{Invalidates, Rule};
use larder_commands::{Access, CommandError, Context, Handler, Outcome, regions};
use larder_regions::{Kind, Malformed, Mode, Placeholder, State};
use larder_store::{DbIndex, ExpiryMode, Impact, View};
use smallvec::SmallVec;

use self::deltas::SharedWrite;
use crate::Engine;
use crate::record::{self, Copies, Unit};
use crate::regions::{Effect, KeyState};
use crate::request::Request;

const ON_REPLICA: CommandError =
    CommandError::text("READONLY Keys that travel between regions cannot be written on a replica.");
const NOT_PROPAGATED: CommandError =
    CommandError::text("ERR redis.set_repl cannot be used with keys that travel between regions");
const NO_ROOM: CommandError = CommandError::text(
    "OOM memory is full, and tombstones cannot be collected while a region is unreachable. Restore the link, raise 'maxmemory', or run `larder geo remove-region`.",
);

type Keys<'r> = SmallVec<[&'r [u8]; 2]>;

/// Deletes the shared keys of a write command that are due, and journals that before the command's own effects. A
/// command that ignores absent keys leaves a due key hidden instead, since another region may have extended its life.
#[inline(never)]
pub fn expire_due(
    engine: &Engine,
    keys: &mut View<'_>,
    unit: Option<&mut Unit<'_>>,
    request: &Request<'_>,
) {
    for key in &request.keys {
        if engine.regions.is_shared(keys.db(), key.name) {
            match (request.entry.command.rules.ignores_absent)(request.args) {
                // The look-up deletes the key once no extension can be on its way.
                true => _ = keys.contains(key.name),
                false => keys.expire_now(key.name),
            }
        }
    }
    match unit {
        _ if keys.events.gone.is_empty() => {}
        Some(unit) => unit.add_gone(keys),
        None => record::record_gone(engine.effect_log(), keys),
    }
}

/// Runs a client's write command. `unit` is the transaction or script that it is part of.
#[inline(never)]
pub fn run(
    engine: &Engine,
    context: &mut Context<'_>,
    unit: Option<&Unit<'_>>,
    request: &Request<'_>,
    handler: Handler,
) -> Result<Outcome, CommandError> {
    let (settings, command) = (&*engine.regions.settings, request.entry.command);
    rules::check_databases(settings, context.keys.db(), request)?;
    let (mut shared, mut invalidated, mut has_others) = (Keys::new(), Keys::new(), false);
    let invalidates = command.rules.invalidates;
    for key in request.keys.iter().filter(|key| key.access.has(Access::WRITE)) {
        let mode = settings.mode_of(key.name).filter(|_| context.keys.db() == DbIndex(0));
        has_others |= mode != Some(Mode::Shared);
        match (mode, invalidates) {
            (Some(Mode::Shared), _) => shared.push(key.name),
            (None, _) | (_, Invalidates::Never) => {}
            // What a writable replica changes stays on that replica.
            (_, Invalidates::IfRemoved)
                if !context.effects.are_wanted() || !is_live(&mut context.keys, key.name) => {}
            (Some(Mode::Invalidate), _) => invalidated.push(key.name),
        }
    }
    if shared.is_empty() && invalidated.is_empty() {
        return context.run(handler, request.args);
    }
    if !context.effects.are_wanted() {
        return Err(ON_REPLICA);
    }
    if unit.is_some_and(|unit| unit.copies != Copies::All) {
        return Err(NOT_PROPAGATED);
    }
    if invalidates == Invalidates::Always
        && engine.regions.refuses_tombstones.load(Ordering::Relaxed)
        && !request.keys.iter().any(|key| context.keys.contains(key.name))
    {
        return Err(NO_ROOM);
    }
    let before = context.keys.tally.changes();
    let outcome = if shared.is_empty() {
        context.run(handler, request.args)?
    } else {
        let rule = rules::rule_of(settings, &mut context.keys, request)?;
        write_shared(engine, context, (request, handler), (rule, &shared), has_others)?
    };
    invalidated
        .retain(|key| invalidates == Invalidates::Always || !is_live(&mut context.keys, key));
    if shared.is_empty() && !invalidated.is_empty() {
        // The command's own effects come first.
        let changes = context.keys.tally.changes() - before;
        context.effects.close(changes, request.args.all());
        context.effects.replace();
    }
    invalidated.into_iter().try_for_each(|key| invalidate(engine, context, request, key))?;
    Ok(outcome)
}

/// Whether clients see the key. A key that is due is not deleted, because that would be journaled before the write that
/// stored it.
fn is_live(keys: &mut View<'_>, key: &[u8]) -> bool {
    let (mode, now) = (keys.expiry_mode(), keys.now());
    keys.set_expiry_mode(ExpiryMode::Keep);
    let deadline = keys.deadline(key);
    keys.set_expiry_mode(mode);
    deadline.is_some_and(|deadline| deadline.is_none_or(|deadline| deadline > now))
}

/// Runs the handler, and records what it did to the `shared` keys. With `has_others` it writes other keys too.
fn write_shared(
    engine: &Engine,
    context: &mut Context<'_>,
    (request, handler): (&Request<'_>, Handler),
    (rule, shared): (Rule, &[&[u8]]),
    has_others: bool,
) -> Result<Outcome, CommandError> {
    let run_handler = |context: &mut Context<'_>| {
        let before = context.keys.tally.changes();
        let outcome = context.run(handler, request.args)?;
        let changes = context.keys.tally.changes() - before;
        if has_others {
            // The command's own effects come first.
            context.effects.close(changes, request.args.all());
        } else {
            context.effects.clear();
        }
        context.effects.replace();
        Ok::<_, CommandError>((outcome, context.keys.impact() >= Impact::Quiet))
    };
    if let Rule::Replace = rule {
        let (outcome, has_changed) = run_handler(context)?;
        let mut result = Ok(outcome);
        // The handler has changed them all, so an error for one key does not excuse the others.
        for key in shared.iter().filter(|_| has_changed) {
            if let Err(error) = deltas::record_replacement(engine, context, key) {
                result = Err(damaged(error));
            }
        }
        result
    } else if let (Rule::DatedCount, [key]) = (rule, shared) {
        let prepare = |context: &mut Context<'_>, rule| {
            SharedWrite::prepare(engine, context, request.args, rule, [*key]).map_err(damaged)
        };
        let before = context.keys.deadline(key).flatten();
        let count = prepare(context, Rule::Count(Kind::String))?;
        let (outcome, has_changed) = run_handler(context)?;
        // An expiry time in the past has deleted the key.
        let after = context.keys.deadline(key);
        count.finish(engine, context, has_changed && after.is_some()).map_err(damaged)?;
        let is_dated = has_changed && after != Some(before);
        prepare(context, Rule::Date)?.finish(engine, context, is_dated).map_err(damaged)?;
        Ok(outcome)
    } else {
        let write =
            SharedWrite::prepare(engine, context, request.args, rule, shared.iter().copied())
                .map_err(damaged)?;
        let (outcome, has_changed) = run_handler(context)?;
        write.finish(engine, context, has_changed).map_err(damaged)?;
        Ok(outcome)
    }
}

fn invalidate(
    engine: &Engine,
    context: &mut Context<'_>,
    request: &Request<'_>,
    key: &[u8],
) -> Result<(), CommandError> {
    let now = context.keys.now();
    let placeholder = match request.entry.command.rules.has(Special::Placeholder) {
        true => regions::placeholder(request.args, now)?,
        false => None,
    };
    let placeholder = placeholder.map(|(value, deadline)| Placeholder { value, deadline });
    // A tombstone is a change that save points wait for.
    context.keys.tally.dirty += 1;
    let mut state = KeyState::lock(&mut context.keys, key, Mode::Invalidate);
    let known = state.read().map_err(damaged)?;
    let delta = State::invalidation(engine.regions.stamp(now, &known.head), placeholder);
    Effect::Own(&delta).requests(key, |words| context.effects.replicate_as(words));
    state.record_own(known, delta);
    Ok(())
}

fn damaged(_: Malformed) -> CommandError {
    CommandError::text("ERR malformed region data for this key")
}
