//! Write commands on a server that is a region. The handler runs unchanged, and what it did to keys that travel then becomes
//! deltas in the shadow database and in the journal.

use std::sync::atomic::Ordering;

use larder_commands::{CommandError, Context, Handler, Outcome, regions};
use larder_regions::{Malformed, Mode, Placeholder, State};
use larder_store::DbIndex;
use smallvec::SmallVec;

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

/// When a command invalidates its keys in the other regions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Invalidates {
    /// Even if the key is absent here, since another region may hold it.
    Always,
    /// If it has removed the key here.
    IfRemoved,
    Never,
}

impl Invalidates {
    fn of(command: &str) -> Invalidates {
        match command {
            "del" | "unlink" | "getdel" | "mc.delete" | "region.invalidate" => Invalidates::Always,
            "delex" | "delifeq" | "expire" | "expireat" | "pexpire" | "pexpireat" | "getex"
            | "rename" | "renamenx" | "move" => Invalidates::IfRemoved,
            _ => Invalidates::Never,
        }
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
    let (settings, rule) = (&*engine.regions.settings, Invalidates::of(request.entry.command.name));
    let mut invalidated: SmallVec<[&[u8]; 2]> = SmallVec::new();
    if context.keys.db() == DbIndex(0) && rule != Invalidates::Never {
        let names = request.keys.iter().map(|key| key.name);
        invalidated.extend(names.filter(|key| settings.mode_of(key) == Some(Mode::Invalidate)));
    }
    if rule == Invalidates::IfRemoved {
        invalidated.retain(|key| context.keys.contains(key));
    }
    if invalidated.is_empty() {
        return handler(context, request.args);
    }
    if !context.effects.are_wanted() {
        return Err(ON_REPLICA);
    }
    if unit.is_some_and(|unit| unit.copies != Copies::All) {
        return Err(NOT_PROPAGATED);
    }
    if engine.regions.refuses_tombstones.load(Ordering::Relaxed)
        && !invalidated.iter().any(|key| context.keys.contains(key))
    {
        return Err(NO_ROOM);
    }
    let before = record::changes(&context.keys);
    let outcome = handler(context, request.args)?;
    // The command's own effects come first.
    let changes = record::changes(&context.keys).saturating_sub(before);
    context.effects.close(changes, request.args.all());
    context.effects.replace();
    for key in invalidated {
        if rule == Invalidates::Always || !context.keys.contains(key) {
            invalidate(engine, context, request, key)?;
        }
    }
    Ok(outcome)
}

fn invalidate(
    engine: &Engine,
    context: &mut Context<'_>,
    request: &Request<'_>,
    key: &[u8],
) -> Result<(), CommandError> {
    let now = context.keys.now();
    let placeholder = match request.entry.command.name {
        "region.invalidate" => regions::placeholder(request.args, now)?,
        _ => None,
    };
    let placeholder = placeholder.map(|(value, deadline)| Placeholder { value, deadline });
    // A tombstone is a change that save points wait for.
    context.keys.tally.dirty += 1;
    let mut state = KeyState::lock(&mut context.keys, key);
    let stamp = engine.regions.stamp(now, &state.head().map_err(damaged)?);
    let delta = State::invalidation(stamp, placeholder);
    Effect::Own(&delta).requests(key, |words| context.effects.replicate_as(words));
    state.record_own(delta).map_err(damaged)
}

fn damaged(_: Malformed) -> CommandError {
    CommandError::text("ERR the region data of this key is damaged")
}
