//! CACHE.CHANGED on the owner of its key. A node that has all keys also deletes the outer values. Otherwise the entry node does that,
//! because a forwarded request cannot gather: the owner answers a link with an array of the count and the ID of its doubt.

use std::time::Duration;

use larder_base::{Slot, SlotSet};
use larder_commands::cache::changed::Change;
use larder_commands::cache::selection::Selection;
use larder_commands::{Args, CommandError};

use super::sweep::{Purpose, Sweep, unlink};
use super::{admit, note_deleted, rights};
use crate::client::session::Via;
use crate::control::all_slots;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::Call;
use crate::regions::invalidations;

/// A load that begins during the first pass may read an outer value that the pass has yet to delete.
pub const PASSES: usize = 2;

/// A request whose key is dealt with, and whose outer values are not.
struct Progress {
    deleted: i64,
    finished_passes: usize,
    sweep: Option<Sweep>,
}

pub(super) fn changed(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let change = Change::parse(args)?;
    let is_whole = all_slots::is_whole(call, call.session.db);
    let progress = match call.session.running.take_unfinished::<Progress>() {
        Some(progress) => progress,
        None => {
            let (deleted, has_outer_values) = change_key(call, &change, is_whole)?;
            if call.retry.is_some() {
                return Ok(());
            }
            if !has_outer_values {
                call.reply().integer(deleted);
                return Ok(());
            }
            Progress { deleted, finished_passes: 0, sweep: None }
        }
    };
    if is_whole {
        return sweep(call, &change, progress);
    }
    leave_to_entry_node(call, progress.deleted);
    Ok(())
}

/// Returns the number of deleted keys, and whether values may have been built from the key.
fn change_key(
    call: &mut Call<'_, '_, '_>,
    change: &Change<'_>,
    is_whole: bool,
) -> Result<(i64, bool), CommandError> {
    let (server, db) = (call.runner.server, call.session.db);
    let (now, selection) = (call.runner.now, Selection::Tags(change.tags()));
    rights::check(server, call.client(), &change.words, selection, now)?;
    let tags = server.node.engine.keyspace.tags();
    let can_finish = is_whole || call.session.via == Via::Link;
    let mut has_outer_values = false;
    // A loader notes its read under the same lock, so it either shows here or finds the change.
    let deleted = unlink(call, Slot::of_key(change.key).get(), Purpose::Named, |_| {
        tags.invalidate(db, change.tags(), now);
        has_outer_values = tags.nesting().has_parts(db)
            || invalidations::travels(&server.node, db, selection)
            || if is_whole { tags.index_bytes() > 0 } else { tags.nesting().is_in_doubt(db) };
        if !has_outer_values && !is_whole {
            tags.nesting().note_local_change(now);
        }
        // A request that must be forwarded runs again, and counts its key then.
        let is_spared = change.keeps_key || has_outer_values && !can_finish;
        if is_spared { Vec::new() } else { vec![change.key.to_vec()] }
    })?;
    Ok((deleted, has_outer_values))
}

fn sweep(
    call: &mut Call<'_, '_, '_>,
    change: &Change<'_>,
    mut progress: Progress,
) -> Result<(), CommandError> {
    let (server, now) = (call.runner.server, call.runner.now);
    let selection = admit(server, call.client(), &change.words, now)?;
    while progress.finished_passes < PASSES {
        let spared = change.keeps_key.then_some(change.key);
        let begin = || Sweep::begin(call, selection, &change.words, SlotSet::all()).sparing(spared);
        let sweep = progress.sweep.take().unwrap_or_else(begin);
        let Some((slots, deleted)) = sweep.resume(call, Duration::MAX)? else {
            progress.sweep = call.session.running.take_unfinished::<Sweep>();
            call.session.running.unfinished = Some(Box::new(progress));
            return Ok(());
        };
        invalidations::record(&server.node, call.session.db, selection, &slots, now);
        note_deleted(call, deleted, true);
        progress.finished_passes += 1;
    }
    call.reply().integer(progress.deleted);
    Ok(())
}

fn leave_to_entry_node(call: &mut Call<'_, '_, '_>, deleted: i64) {
    if call.session.via != Via::Link {
        call.retry = Some(Retry::Forward);
        return;
    }
    let (engine, db) = (&call.runner.server.node.engine, call.session.db);
    let tags = engine.keyspace.tags();
    let is_hopeless =
        engine.regions.is_on() || engine.import_guards.has_members() || tags.has_entries(db);
    let doubt = if is_hopeless { None } else { tags.nesting().begin_inquiry(db, call.runner.now) };
    let mut reply = call.reply();
    reply.array(2);
    reply.integer(deleted);
    reply.bulk(doubt.map(|id| id.to_string()).unwrap_or_default().as_bytes());
}
