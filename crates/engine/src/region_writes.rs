//! Write commands on a server that is a region. The handler runs unchanged, and what it did to keys that travel then becomes
//! deltas in the shadow database and in the journal.
//!
//! The journal holds each delta as `REGION.APPLY`. Replicas and the AOF replay it with the same merge, and links read this
//! region's own deltas there. Each command's row has its rule (`larder_commands::sharing`).
//!
//! An expiry is a write that removes only what its region holds. It waits until `have` has passed the deadline
//! (`Keyspace::guard_expiry`), because an extension may be on its way. Until then the key is *hidden*: commands take it for absent,
//! and only a command that stores a value under it or deletes it ends it.

mod deltas;
mod rules;

use std::sync::atomic::Ordering;

use larder_commands::rules::Special;
use larder_commands::sharing::{Invalidates, Rule};
use larder_commands::{Access, CommandError, Context, Handler, Outcome, cache, dump, regions};
use larder_regions::{Kind, Malformed, Mode, Placeholder, State};
use larder_store::{ExpiryMode, Impact, RecordRef, View};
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

/// Deletes the shared keys that are due among those of the server's own deletion.
#[inline(never)]
pub fn expire_due(
    engine: &Engine,
    keys: &mut View<'_>,
    unit: Option<&mut Unit<'_>>,
    request: &Request<'_>,
) {
    for key in &request.keys {
        if engine.regions.is_shared(keys.db(), key.name) {
            keys.expire_now(key.name);
        }
    }
    record_expired(engine, keys, unit);
}

/// Stores and journals the expiries so far. They come before the command's own effects, and its deltas build on them.
fn record_expired(engine: &Engine, keys: &mut View<'_>, unit: Option<&mut Unit<'_>>) {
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
    unit: Option<&mut Unit<'_>>,
    request: &Request<'_>,
    handler: Handler,
) -> Result<Outcome, CommandError> {
    let (settings, command) = (&*engine.regions.settings, request.entry.command);
    rules::check_databases(settings, context.keys.db(), request)?;
    let (mut shared, mut invalidated, mut has_others) = (Keys::new(), Keys::new(), false);
    let invalidates = match command.rules.invalidates {
        Invalidates::AfterWriteThrough if cache::ends_write_through(request.args) => {
            Invalidates::Always
        }
        Invalidates::AfterWriteThrough => Invalidates::IfRemoved,
        fixed => fixed,
    };
    for key in request.keys.iter().filter(|key| key.access.has(Access::WRITE)) {
        let mode = settings.mode_at(context.keys.db().0, key.name);
        has_others |= mode != Some(Mode::Shared);
        // The libraries set the key in a script. A deletion and a restore must stay possible.
        if unit.is_some()
            && invalidates != Invalidates::Always
            && settings.is_sole_queue(context.keys.db().0, key.name)
        {
            return Err(rules::sole_queue());
        }
        match (mode, invalidates) {
            (Some(Mode::Shared), _) => shared.push(key.name),
            (None | Some(Mode::Local), _) | (_, Invalidates::Never) => {}
            // What a writable replica changes stays on that replica.
            (_, Invalidates::IfRemoved)
                if !context.effects.are_wanted() || !is_live(&mut context.keys, key.name) => {}
            (Some(Mode::Invalidate), _) => invalidated.push(key.name),
        }
    }
    if shared.is_empty() && invalidated.is_empty() {
        return run_plainly(engine, context, request, handler);
    }
    if !context.effects.are_wanted() {
        return Err(ON_REPLICA);
    }
    if unit.as_ref().is_some_and(|unit| unit.copies != Copies::All) {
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
        run_plainly(engine, context, request, handler)?
    } else {
        let rule = rules::rule_of(&mut context.keys, request)?;
        let hidden = find_hidden(&mut context.keys, rule, &shared);
        let mut write = Write { engine, unit, request, handler, has_others, hidden };
        record_expired(engine, &mut context.keys, write.unit.as_deref_mut());
        write.run(context, rule, &shared)?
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

/// Runs a handler. Replicas see the keys that are hidden here, so if it has met one, they get its results and do not repeat it.
fn run_plainly(
    engine: &Engine,
    context: &mut Context<'_>,
    request: &Request<'_>,
    handler: Handler,
) -> Result<Outcome, CommandError> {
    context.keys.take_met_hidden();
    let outcome = context.run(handler, request.args)?;
    if context.keys.take_met_hidden()
        && context.keys.impact() >= Impact::Quiet
        && context.effects.are_wanted()
    {
        context.effects.clear();
        context.effects.replace();
        let mode = context.keys.expiry_mode();
        context.keys.set_expiry_mode(ExpiryMode::Keep);
        let db = context.keys.db();
        let written = request.keys.iter().filter(|key| key.access.has(Access::WRITE));
        let result = written
            .filter(|key| !engine.regions.is_shared(db, key.name))
            .try_for_each(|key| dump::replicate_value(context, key.name));
        context.keys.set_expiry_mode(mode);
        result?;
    }
    Ok(outcome)
}

/// The hidden ones among the shared keys that a command writes. A deletion ends them, since no extension would outlive it.
fn find_hidden<'r>(keys: &mut View<'_>, rule: Rule, shared: &[&'r [u8]]) -> Keys<'r> {
    let mut hidden = Keys::new();
    for key in shared {
        keys.take_met_hidden();
        if keys.contains(key) || !keys.take_met_hidden() {
            continue;
        }
        let mode = keys.expiry_mode();
        keys.set_expiry_mode(ExpiryMode::Keep);
        let is_string =
            keys.stored_record(key).map(RecordRef::kind) == Some(larder_store::Kind::String);
        keys.set_expiry_mode(mode);
        match rule {
            Rule::Delete => keys.expire_now(key),
            Rule::DeleteString if is_string => keys.expire_now(key),
            _ => hidden.push(*key),
        }
    }
    hidden
}

/// A command that writes shared keys.
struct Write<'w, 'u, 'r> {
    engine: &'w Engine,
    unit: Option<&'w mut Unit<'u>>,
    request: &'w Request<'r>,
    handler: Handler,
    /// It writes other keys too.
    has_others: bool,
    /// Its shared keys that are hidden. After the handler, those that it has left so.
    hidden: Keys<'r>,
}

impl<'r> Write<'_, '_, 'r> {
    /// Runs the handler, and records what it did to the `shared` keys.
    fn run(
        &mut self,
        context: &mut Context<'_>,
        rule: Rule,
        shared: &[&'r [u8]],
    ) -> Result<Outcome, CommandError> {
        let engine = self.engine;
        if let Rule::Replace = rule {
            let (outcome, has_changed) = self.run_handler(context)?;
            let mut result = Ok(outcome);
            // The handler has changed them all, so an error for one key does not excuse the others.
            for key in shared.iter().filter(|key| has_changed && !self.hidden.contains(key)) {
                if let Err(error) = deltas::record_replacement(engine, context, key) {
                    result = Err(damaged(error));
                }
            }
            result
        } else if let (Rule::DatedCount, [key]) = (rule, shared) {
            let before = context.keys.deadline(key).flatten();
            let count = self.prepare(context, Rule::Count(Kind::String), shared)?;
            let (outcome, has_changed) = self.run_handler(context)?;
            // An expiry time in the past has deleted the key.
            let after = context.keys.deadline(key);
            let is_counted = has_changed && after.is_some();
            count.finish(engine, context, is_counted, &self.hidden).map_err(damaged)?;
            let date = self.prepare(context, Rule::Date, shared)?;
            let is_dated = has_changed && after != Some(before);
            date.finish(engine, context, is_dated, &self.hidden).map_err(damaged)?;
            Ok(outcome)
        } else {
            let write = self.prepare(context, rule, shared)?;
            let (outcome, has_changed) = self.run_handler(context)?;
            write.finish(engine, context, has_changed, &self.hidden).map_err(damaged)?;
            Ok(outcome)
        }
    }

    fn prepare(
        &self,
        context: &mut Context<'_>,
        rule: Rule,
        shared: &[&'r [u8]],
    ) -> Result<SharedWrite<'r>, CommandError> {
        SharedWrite::prepare(self.engine, context, self.request.args, rule, shared, &self.hidden)
            .map_err(damaged)
    }

    /// Also returns whether the handler has changed any key.
    fn run_handler(&mut self, context: &mut Context<'_>) -> Result<(Outcome, bool), CommandError> {
        let before = context.keys.tally.changes();
        let outcome = run_plainly(self.engine, context, self.request, self.handler)?;
        let changes = context.keys.tally.changes() - before;
        if self.has_others {
            // The command's own effects come first.
            context.effects.close(changes, self.request.args.all());
        } else {
            context.effects.clear();
        }
        context.effects.replace();
        let has_changed = context.keys.impact() >= Impact::Quiet;
        self.hidden.retain(|key| context.keys.events.gone.iter().all(|gone| *gone.key != **key));
        record_expired(self.engine, &mut context.keys, self.unit.as_deref_mut());
        Ok((outcome, has_changed))
    }
}

fn invalidate(
    engine: &Engine,
    context: &mut Context<'_>,
    request: &Request<'_>,
    key: &[u8],
) -> Result<(), CommandError> {
    let (db, now) = (context.keys.db(), context.keys.now());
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
    Effect::OwnIn(db, &delta).requests(key, |words| context.effects.replicate_as(words));
    state.record_own(known, delta);
    Ok(())
}

fn damaged(_: Malformed) -> CommandError {
    CommandError::text("ERR malformed region data for this key")
}
