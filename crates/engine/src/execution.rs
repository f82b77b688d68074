//! The one place that runs data commands: for clients, within EXEC, for clients whose wait for a key ends, and for what a log
//! or a primary repeats. The caller locks the slots, calls [`run`] once for each command, and ends with [`commit`]. It knows
//! no connection, no thread and no file.

use std::sync::Arc;

use larder_base::time::Millis;
use larder_commands::{Command, CommandError, Context, Effects, Flags, Outcome, Run};
use larder_store::keyspace::Located;
use larder_store::{DbIndex, ExpiryMode, View};
use smallvec::SmallVec;

use crate::Engine;
use crate::counts::Counts;
use crate::record::{self, Unit};
use crate::reporting::{self, Ready};
use crate::request::Request;
use crate::restrictions::Restriction;
use crate::tracking::Tracker;

/// Where the effects of a command are recorded.
pub enum Recording<'u, 'b> {
    /// In the journal, as a unit of their own.
    Alone,
    /// With those of other commands.
    Within(&'u mut Unit<'b>),
    /// The same of what was decided elsewhere: nothing is judged anew, and what is due stays until the source says that it
    /// goes.
    Received,
    /// By the caller, who repeats what was decided elsewhere.
    Repeated,
}

/// Runs one data command on slots that are locked, and records what it did. An error is written as the reply, too.
///
/// # Errors
/// What the command refused, or that it touched a key which it does not declare: nothing is stored under such a key.
#[inline]
pub fn run(
    engine: &Engine,
    context: &mut Context<'_>,
    request: &Request<'_>,
    recording: Recording<'_, '_>,
) -> Result<Outcome, CommandError> {
    let command = request.entry.command;
    let Run::Data(handler) = command.run else { return Err(misplaced(request)) };
    let start = context.reply.len();
    let before = record::changes(&context.keys);
    let own = matches!(recording, Recording::Alone | Recording::Within(_));
    context.keys.set_expiry_mode(match own {
        true => expiry_mode(engine, command),
        false => ExpiryMode::Keep,
    });
    let mut outcome = handler(context, request.args);
    let ok = matches!(outcome, Ok(Outcome::Done));
    if context.effects.are_wanted() {
        match recording {
            Recording::Alone | Recording::Received => {
                record::record(engine.effect_log(), context, request, before, ok);
            }
            Recording::Within(unit) => {
                unit.add_gone(&mut context.keys);
                let changes = record::changes(&context.keys).saturating_sub(before);
                unit.add(request, &mut context.effects, changes, ok);
                context.effects = Effects::new(true);
            }
            Recording::Repeated => {}
        }
    } else if own && engine.keyspace.is_passive() {
        engine.own_deadlines.note(&mut context.keys, request);
    }
    if context.keys.take_strayed() {
        outcome = Err(strayed(engine, request));
    }
    if let Err(fault) = &outcome {
        context.reply.truncate(start);
        context.reply.error_bytes(fault.as_bytes());
    }
    outcome
}

/// The slots that one request needs, in the exclusive section: others are locked only by a command that says so of itself.
pub fn view_for<'s>(
    engine: &'s Engine,
    db: DbIndex,
    request: &Request<'_>,
    now: Millis,
) -> View<'s> {
    let (keyspace, settings) = (&engine.keyspace, &engine.settings);
    if request.entry.command.flags.has(Flags::WHOLE_KEYSPACE) {
        return keyspace.view_all(settings, db, now);
    }
    let places: SmallVec<[Located; 4]> = request.keys.iter().map(|key| key.at).collect();
    keyspace.view(settings, db, &places, now)
}

/// Remembers for a client that caches what it reads which keys it was shown, after the command that `by` sent.
#[inline]
pub fn note_read(
    engine: &Engine,
    tracker: Option<&Arc<Tracker>>,
    keys: &mut View<'_>,
    request: &Request<'_>,
    ready: &mut Vec<Ready>,
) {
    if let Some(tracker) = tracker {
        // What has changed up to here (a key that was due went) is no news about what is read now: it would be forgotten again.
        reporting::report(engine, keys, tracker.id, ready);
        reporting::remember(engine, tracker, keys, request);
    }
}

/// Ends the work of a view: counts it, tells all who watch, cache or wait for its keys, and lets the slots go. `by` is the
/// client that caused it, 0 if none did.
#[inline]
pub fn commit(
    engine: &Engine,
    keys: &mut View<'_>,
    by: u64,
    counts: &mut (impl Counts + ?Sized),
    ready: &mut Vec<Ready>,
) {
    counts.count(&keys.tally);
    reporting::publish_changes(engine, keys, by, ready);
}

/// What becomes of what is due when a command meets it. While writes are held back nothing changes, not even by looking at
/// it, nor in a replica; but who writes into one begins with what it sees: nothing of what is due may live on in it.
#[inline]
pub fn expiry_mode(engine: &Engine, command: &Command) -> ExpiryMode {
    let stands_still = engine.keyspace.is_passive() || engine.restrictions.has(Restriction::Paused);
    match stands_still && !command.flags.has(Flags::WRITE) {
        true => ExpiryMode::Hide,
        false => ExpiryMode::Delete,
    }
}

#[cold]
fn misplaced(request: &Request<'_>) -> CommandError {
    CommandError::new(format!("ERR '{}' is not a data command", request.entry.command.name))
}

#[cold]
fn strayed(engine: &Engine, request: &Request<'_>) -> CommandError {
    let name = request.entry.command.name;
    engine.host.warn(&format!(
        "The command '{name}' touched a key that it does not declare; it was refused. This is a fault of Larder."
    ));
    CommandError::new(format!("ERR '{name}' touched a key that it does not declare"))
}
