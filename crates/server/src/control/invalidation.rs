//! CACHE.INVALIDATE, CACHE.CHANGED, and the part of them that another node asks for. `forwarding::invalidation` sends the parts.
//!
//! A part is `step slots word...`, where the words are the client's arguments, [`CHECK`] or a step of an inquiry. Its result is
//! a count in eight bytes. All these commands are writes, so their replies also wait for the deletions of an overlapping invalidation.

mod changed;
pub mod mark;
mod mark_result;
mod rights;
mod sweep;

use std::time::Duration;

use larder_base::number;
use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_commands::cache::changed::CHANGED;
use larder_commands::cache::selection::Selection;
use larder_commands::rules::{Forwarding, Route, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_diagnostics::timeline::Event;
use larder_forward::gather::{Answer, Step};
use larder_store::key_history::MASS_KEYS_MIN;

pub use self::changed::PASSES;
pub use self::mark_result::MarkResult;
use self::sweep::Sweep;
use super::all_slots;
use crate::client::view::ClientView;
use crate::dispatch::runner::{Call, ControlCommand};
use crate::regions::invalidations;
use crate::server::Server;
use crate::telemetry::change_log;

/// The command for a part.
pub const PART: &[u8] = b"CACHE._PART";
/// The only word of a part that deletes nothing, and shows that the node knows the command.
pub const CHECK: &[u8] = b"CHECK";
/// The only word of a part that counts 0 if the node has no tagged entry, and then refuses its running loads with tags.
pub const INQUIRE: &[u8] = b"INQUIRE";
/// With the ID of a doubt, the words of a part that tells its node that all shards have counted 0.
pub const UNNESTED: &[u8] = b"UNNESTED";
/// With a key that must stay, this may precede the tags of a part.
pub const SPARE: &[u8] = b"SPARE";

/// A part then answers with the slots that it has finished, so that `forward-timeout` does not limit the size of a database.
const PART_TIME: Duration = Duration::from_millis(250);

const DELETES: Draft = Command {
    flags: Flags::WRITE.or(Flags::NOSCRIPT).or(Flags::NO_MULTI),
    since: "0.4.0",
    complexity: "O(N) where N is the number of entries with the tags, or of all keys for a pattern.",
    ..Command::control(Group::Generic)
};

/// The rows and their functions.
pub const COMMANDS: &[ControlCommand] = &[
    ControlCommand::new(CHANGED, changed::changed),
    ControlCommand::new(
        Command {
            name: "cache.invalidate",
            arity: -3,
            summary: "Deletes the keys that match a pattern, or the entries with a tag, on all shards.",
            usage: "<MATCH pattern [KEEPSHARED] | TAGS tag [tag ...]>",
            ..DELETES.with(
                Rules::at(Route::EverySlot)
                    .forwarding(Forwarding::Invalidate)
                    .stands_for(&["unlink"]),
            )
        },
        invalidate,
    ),
    ControlCommand::new(
        Command {
            name: "cache._part",
            arity: -4,
            summary: "Internal: runs another node's invalidation on some slots.",
            usage: "step slots word [word ...]",
            ..DELETES.with(Rules::LOCAL.and(Special::Auxiliary).stands_for(&["unlink"]))
        },
        part,
    ),
    ControlCommand::new(
        Command {
            name: "cache.mark",
            arity: -3,
            since: "0.9.0",
            summary: "Invalidates the tags of a database's commits on all shards, and records how far its follower has come.",
            usage: "source-name <REPORT | FORGET | HISTORY id OLDEST position FROM position TO position AT unix-time-milliseconds <KNOWN count [name [name ...]] | SAME digest> TAGS count [tag [tag ...]]>",
            ..DELETES.with(
                Rules::at(Route::EverySlot).forwarding(Forwarding::Mark).stands_for(&["unlink"]),
            )
        },
        mark::mark,
    ),
    ControlCommand::new(
        Command {
            name: "cache._mark",
            arity: -5,
            since: "0.9.0",
            summary: "Internal: runs another node's CACHE.MARK on some slots.",
            usage: "step slots source word [word ...]",
            ..DELETES.with(Rules::LOCAL.and(Special::Auxiliary).stands_for(&["unlink"]))
        },
        mark::part,
    ),
];

/// Reads a client's arguments, and checks that it may invalidate those keys on this node.
///
/// # Errors
/// The client's reply.
pub fn admit<'b>(
    server: &Server,
    client: ClientView<'_>,
    words: &'b [&'b [u8]],
    now: Millis,
) -> Result<Selection<'b>, CommandError> {
    let selection = Selection::parse(words)?;
    rights::check(server, client, words, selection, now)?;
    invalidations::check(&server.node, client.session.db, selection).map(|()| selection)
}

fn invalidate(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let earlier = call.session.running.take_unfinished::<Sweep>();
    if !all_slots::has_all_keys(call, call.session.db, args)? {
        return Ok(());
    }
    let selection = admit(call.runner.server, call.client(), args.from(1), call.runner.now)?;
    let sweep =
        earlier.unwrap_or_else(|| Sweep::begin(call, selection, args.from(1), SlotSet::all()));
    if let Some((slots, deleted)) = sweep.resume(call, Duration::MAX)? {
        invalidations::record(
            &call.runner.server.node,
            call.session.db,
            selection,
            &slots,
            call.runner.now,
        );
        note_deleted(call, deleted, true);
        call.reply().integer(deleted);
    }
    Ok(())
}

/// Tells the log and the timeline of a large invalidation once it is complete on this node.
fn note_deleted(call: &mut Call<'_, '_, '_>, deleted: i64, is_complete: bool) {
    let keys = std::mem::take(&mut call.session.totals.invalidated) + deleted.unsigned_abs();
    if !is_complete {
        call.session.totals.invalidated = keys;
    } else if keys >= MASS_KEYS_MIN {
        change_log::record(&change_log::actor(call.session), &format!("invalidated {keys} keys"));
        let event = Event::invalidation(call.session.db.0, keys);
        call.runner.server.note_event(event.by(change_log::cause(call.session)));
    }
}

fn part(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let (step, asked) = all_slots::read_part(call, args)?;
    // Slots can leave between any two turns. The entry node asks their new owner for those that the answer leaves out.
    let coverage = all_slots::cover(call, call.session.db, step, asked);
    all_slots::answer_part(call, coverage, |call, served| {
        let (tags, db) = (server.node.engine.keyspace.tags(), call.session.db);
        let (spared, words) = match args.from(3) {
            [CHECK, ..] => return all_slots::reply(call, &Answer::Covers(served, b"")),
            [INQUIRE] => {
                let count = i64::from(!tags.confirm_untagged(db));
                return all_slots::reply(call, &Answer::Covers(served, &count.to_be_bytes()));
            }
            [UNNESTED, id] => {
                tags.nesting().end_doubt(db, number::parse_u64(id).ok_or(CommandError::SYNTAX)?);
                return all_slots::reply(call, &Answer::Covers(served, &0_i64.to_be_bytes()));
            }
            [SPARE, key, words @ ..] => (Some(*key), words),
            words => (None, words),
        };
        let selection = admit(server, call.client(), words, call.runner.now)?;
        let earlier = call.session.running.take_unfinished::<Sweep>();
        let earlier = earlier.and_then(|sweep| sweep.within(&served));
        let wanted = served.len();
        let sweep =
            earlier.unwrap_or_else(|| Sweep::begin(call, selection, words, served).sparing(spared));
        // The two ends of a migration must each cover all that they are asked for.
        let limit = if step == Step::Owned { PART_TIME } else { Duration::MAX };
        let Some((slots, deleted)) = sweep.resume(call, limit)? else { return Ok(()) };
        invalidations::record(&server.node, call.session.db, selection, &slots, call.runner.now);
        note_deleted(call, deleted, slots.len() == wanted);
        all_slots::reply(call, &Answer::Covers(slots, &deleted.to_be_bytes()))
    })
}
