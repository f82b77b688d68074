//! What the commands share that need the keys of every slot: searches and invalidations. `larder_forward::gather` is the other end.

use larder_base::glob;
use larder_base::slot::{Slot, hash_tag};
use larder_cluster::SlotSet;
use larder_commands::{Args, CommandError};
use larder_forward::gather::{Answer, Step};
use larder_store::DbIndex;

use crate::client::codec;
use crate::client::rejection::Rejection;
use crate::client::session::Via;
use crate::cluster::coverage::Coverage;
use crate::dispatch::databases;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::Call;

/// Whether this node's keys are all that a request needs. If not, the request is forwarded.
///
/// # Errors
/// The request cannot wait for other nodes.
pub(super) fn has_all_keys(
    call: &mut Call<'_, '_, '_>,
    db: DbIndex,
    args: Args<'_>,
) -> Result<bool, CommandError> {
    if is_whole(call, db) {
        return Ok(true);
    }
    if call.in_exec || call.session.via == Via::Link {
        return Err(not_nested(args, "needs the keys of other nodes"));
    }
    call.retry = Some(Retry::Forward);
    Ok(false)
}

/// Whether this node serves all keys of a database.
pub(super) fn is_whole(call: &Call<'_, '_, '_>, db: DbIndex) -> bool {
    let server = call.runner.server;
    !server.cluster.is_on()
        || databases::is_whole_here(server, db, call.session.port)
            && server.cluster.is_before_deadline(call.runner.now)
}

pub(super) fn not_nested(args: Args<'_>, reason: &str) -> CommandError {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    CommandError::new(format!(
        "ERR {name} {reason}, so it cannot run in a transaction or a script. Send it by itself"
    ))
}

/// The one slot in which all keys lie that fit a pattern, if there is one.
pub(super) fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let tag = hash_tag(pattern);
    let is_whole = tag.len() == pattern.len();
    let before = pattern.split(|byte| *byte == b'{').next().filter(|_| !is_whole);
    let fixed = glob::is_literal(tag) && before.is_none_or(glob::is_literal);
    fixed.then(|| Slot::of_key(pattern))
}

/// The step and the slots of a part.
///
/// # Errors
/// They are malformed, or the sender is not a node.
pub(super) fn read_part(
    call: &Call<'_, '_, '_>,
    args: Args<'_>,
) -> Result<(Step, SlotSet), CommandError> {
    if call.session.via != Via::Link {
        return Err(CommandError::text(
            "ERR Only the nodes of a cluster send each other this command",
        ));
    }
    Step::parse(args.at(1)).zip(SlotSet::from_bitmap(args.at(2))).ok_or(CommandError::SYNTAX)
}

/// Decides for which of the asked slots of a database this node answers.
pub(super) fn cover(
    call: &Call<'_, '_, '_>,
    db: DbIndex,
    step: Step,
    asked: SlotSet,
) -> Result<Coverage, Rejection> {
    let (server, now) = (call.runner.server, call.runner.now);
    if !server.node.engine.keyspace.is_unsharded(db) {
        return server.cluster.cover(step, asked, now);
    }
    // The other steps concern a migration, in which these keys take no part.
    if step != Step::Owned {
        return Ok(Coverage::Outdated);
    }
    server
        .cluster
        .cover(step, [Slot::HOME].into_iter().collect(), now)
        .map(|_| Coverage::Slots(asked))
}

/// Runs one turn of a part. `work` gets the slots that this node may cover now, and replies if it has finished.
pub(super) fn answer_part(
    call: &mut Call<'_, '_, '_>,
    coverage: Result<Coverage, Rejection>,
    work: impl FnOnce(&mut Call<'_, '_, '_>, SlotSet) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    // The count means nothing on another node, or after a restart.
    let stamp = |count: u64| format!("{}:{count}", server.run_id).into_bytes();
    let result = match coverage {
        Ok(Coverage::Slots(slots)) => work(call, slots),
        Ok(Coverage::Migrating(transfer, count)) => {
            reply(call, &Answer::Migrating(transfer, &stamp(count)))
        }
        Ok(Coverage::Stamp(count)) => reply(call, &Answer::Stamp(&stamp(count))),
        Ok(Coverage::Outdated) => reply(call, &Answer::Outdated),
        Err(rejection) => Err(codec::error_of(rejection, &call.session.remote)),
    };
    if call.retry.is_none() {
        call.session.running.unfinished = None;
    }
    result
}

pub(super) fn reply(call: &mut Call<'_, '_, '_>, answer: &Answer<'_>) -> Result<(), CommandError> {
    answer.write(&mut call.reply());
    Ok(())
}
