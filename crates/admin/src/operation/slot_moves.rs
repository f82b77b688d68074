//! Moves slots to another shard in batches: atomically where both nodes can, and otherwise key by key. It must never choose
//! which slots move.

use std::time::{Duration, Instant};

use larder_cluster::layout::Address;
use larder_cluster::{NodeId, SlotSet};

use super::failure::Failure;
use super::session::Session;
use super::{conditions, key_moves, room};
use crate::info::{Evicts, Info};
use crate::replies::{self, Migration};
use crate::survey::Survey;

/// An interruption or a failure costs at most one batch.
const ATOMIC_BATCH: usize = 1024;
/// A request for several keys of an open slot may get TRYAGAIN, so few slots are open at once.
const KEY_BY_KEY_BATCH: usize = 32;
/// Key-by-key batches between two surveys.
const BATCHES_PER_SURVEY: usize = 16;
/// Failures in a row after which the move is given up.
const ATTEMPTS: usize = 4;
const RETRY: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// Moves the slots to the shard of `to`, from whichever nodes own them now.
pub(super) fn move_slots(
    session: &mut Session,
    to: NodeId,
    slots: &SlotSet,
) -> Result<(), Failure> {
    let leaving = session.leaving.clone();
    let (mut failures, mut start) = (0, None);
    loop {
        session.wait_until(|survey| {
            let target = survey.layout.node(to).map_or(to, |node| node.primary().unwrap_or(to));
            conditions::silence(survey, target)
                .or_else(|| conditions::serving(survey))
                .or_else(|| conditions::ready(survey, target))
                .or_else(|| conditions::no_migration(survey))
                .or_else(|| conditions::slots_agreed(survey, &leaving))
                .or_else(|| {
                    conditions::in_sync(survey, &leaving, |node| node.primary() == Some(target))
                })
                .or_else(|| knows_epochs(survey, target, slots))
        })?;
        let to = session.primary_of(to)?;
        let rest = slots.difference(&session.node(to)?.slots);
        let source = session.layout().owners().find(|owner| owner.slots.intersects(&rest));
        let Some((from, batch)) = source.map(|owner| (owner.id, owner.slots.intersection(&rest)))
        else {
            return Ok(());
        };
        let (begun, at_first) = *start.get_or_insert((Instant::now(), rest.len() as u64));
        let mut progress = format!("{} of {} slots moved.", slots.len() - rest.len(), slots.len());
        let moved = at_first.saturating_sub(rest.len() as u64);
        if let Some(left @ 1..) = (begun.elapsed().as_secs() * rest.len() as u64).checked_div(moved)
        {
            progress += &format!(" About {left} s left.");
        }
        session.operator.progress(&progress);
        let earlier = imports_without_room(session, to);
        match move_some(session, from, to, &batch) {
            Ok(()) => failures = 0,
            // Each further try would cost the target all keys that it can evict.
            Err(_) if imports_without_room(session, to).iter().any(|it| !earlier.contains(it)) => {
                avoid_atomic_moves(session, to)?;
            }
            Err(failure) if failures + 1 == ATTEMPTS => return Err(failure),
            Err(failure) => {
                failures += 1;
                session.operator.note(&format!("{failure} Trying again."));
                std::thread::sleep(RETRY);
            }
        }
    }
}

/// The names of the atomic moves that a target has ended for lack of memory. Their source only sees the connection close.
fn imports_without_room(session: &mut Session, to: NodeId) -> Vec<String> {
    // A node that cannot be asked leaves the failure of the move as it is.
    let Ok(reply) = session.call(to, &["CLUSTER", "GETSLOTMIGRATIONS"]) else { return Vec::new() };
    let failed = Migration::list(&reply).into_iter().filter(|it| it.message.starts_with("OOM"));
    failed.map(|migration| migration.name).collect()
}

/// Goes on key by key where the target can then evict the keys that have arrived, and fails otherwise.
fn avoid_atomic_moves(session: &mut Session, to: NodeId) -> Result<(), Failure> {
    let survey = session.survey();
    let problem = format!(
        "Node {} has too little memory: what one atomic move brings does not fit at once.",
        survey.layout.name(to)
    );
    let evicts = survey.info(to).is_some_and(|info| info.evicts() != Evicts::Nothing);
    if !evicts || session.options.key_by_key || whole_slots_only(survey).is_some() {
        return Err(Failure::new(problem).advise(
            "Raise its maxmemory, and run the command again. It continues where it stopped.",
        ));
    }
    session.options.key_by_key = true;
    session.operator.note(&format!("{problem} The other slots move key by key."));
    Ok(())
}

/// Why the nodes refuse to move slots key by key, if they do.
pub(super) fn whole_slots_only(survey: &Survey) -> Option<&'static str> {
    if survey.layout.has_keepers() {
        return Some("With keepers, slots move whole.");
    }
    let mut infos = survey.layout.owners().filter_map(|node| survey.info(node.id));
    infos.any(Info::is_region).then_some("In a region, slots move whole.")
}

/// The target must take an epoch above that of each source, or a source's last heartbeat could win a slot back.
fn knows_epochs(survey: &Survey, target: NodeId, slots: &SlotSet) -> Option<String> {
    let view = survey.state(target)?;
    let mut sources = survey.layout.owners().filter(|owner| owner.slots.intersects(slots));
    let source = sources.find(|owner| {
        let own = survey.state(owner.id).and_then(|state| state.myself());
        view.line(owner.id).map(|line| line.config_epoch) != own.map(|line| line.config_epoch)
    })?;
    let target = survey.layout.name(target);
    Some(format!("Node {target} does not know the epoch of {}.", source.address))
}

fn move_some(
    session: &mut Session,
    from: NodeId,
    to: NodeId,
    slots: &SlotSet,
) -> Result<(), Failure> {
    copy_functions(session, from, to)?;
    let survey = session.survey();
    let open =
        survey.layout.moves.iter().find(|open| !open.is_atomic && open.slots.intersects(slots));
    if let Some(open) = open.cloned() {
        if open.to != to {
            let failure = Failure::new("Some of the slots are already moving to another node.");
            return Err(failure.advise("Run the command again; it closes open slots first."));
        }
        return key_moves::move_slots(session, from, to, &open.slots.intersection(slots));
    }
    let is_able = |id| survey.state(id).is_some_and(|state| state.moves_whole_slots);
    let most = ATOMIC_BATCH.min(
        session.node(from)?.slots.len() - usize::from(moves_last_slot_by_key(survey, from, to)),
    );
    if is_able(from) && is_able(to) && !session.options.key_by_key && most > 0 {
        let batch = room::batch(session, to, slots.iter().take(most).collect())?;
        return move_atomically(session, from, to, &batch);
    }
    let slots: Vec<_> = slots.iter().take(KEY_BY_KEY_BATCH * BATCHES_PER_SURVEY).collect();
    slots.chunks(KEY_BY_KEY_BATCH).try_for_each(|batch| {
        key_moves::move_slots(session, from, to, &batch.iter().copied().collect())
    })
}

/// A Larder target announces an atomic move only after the source has released the slots. A Valkey source that has none left says
/// before then that it is a replica, and other nodes answer `CLUSTERDOWN` in between.
fn moves_last_slot_by_key(survey: &Survey, from: NodeId, to: NodeId) -> bool {
    let is_larder = |id| survey.info(id).map(|info| !info.text("larder_version").is_empty());
    (is_larder(from), is_larder(to)) == (Some(false), Some(true))
        && whole_slots_only(survey).is_none()
}

fn move_atomically(
    session: &mut Session,
    from: NodeId,
    to: NodeId,
    slots: &SlotSet,
) -> Result<(), Failure> {
    let (source, target) = (session.node(from)?.address.clone(), session.layout().name(to));
    let earlier = migrations(session, &source)?;
    let mut words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).to_vec();
    words.extend(
        slots.ranges().flat_map(|range| [range.start().to_string(), range.end().to_string()]),
    );
    words.extend(["NODE".to_owned(), to.to_string()]);
    session.pool.call(&source, &words)?;
    // The nodes end a migration that stalls, so this wait needs no limit of its own.
    let ended = loop {
        let mut all = migrations(session, &source)?.into_iter();
        match all.find(|it| it.slots == *slots && earlier.iter().all(|old| old.name != it.name)) {
            Some(migration) if migration.is_running() => std::thread::sleep(POLL),
            Some(migration) if migration.state != "success" => break migration,
            // A node that keeps no log of migrations forgets one as soon as it ends.
            _ => return Ok(()),
        }
    };
    let reason = if ended.message.is_empty() { &ended.state } else { &ended.message };
    let reason = reason.trim_end_matches('.');
    let is_refused = reason.contains("AUTH") || reason.contains("NOPERM");
    if is_refused && whole_slots_only(session.survey()).is_none() {
        session.options.key_by_key = true;
        session.operator.note(&format!(
            "Node {target} refuses the masteruser or masterauth of {source} ({reason}), so slots move key by key."
        ));
        return Ok(());
    }
    Err(Failure::new(format!(
        "The move from {source} to {target} failed, and its slots stay: {reason}."
    ))
    .advise("The logs of both nodes tell more. Once the cause is removed, the command continues where it stopped."))
}

fn migrations(session: &mut Session, node: &Address) -> Result<Vec<Migration>, Failure> {
    Ok(Migration::list(&session.pool.call(node, &["CLUSTER", "GETSLOTMIGRATIONS"])?))
}

/// Gives the target the function libraries that it lacks. Redis and Valkey move none along with slots.
pub(super) fn copy_functions(
    session: &mut Session,
    from: NodeId,
    to: NodeId,
) -> Result<(), Failure> {
    let wanted = session.call(from, &["FUNCTION", "LIST", "WITHCODE"])?;
    let present = session.call(to, &["FUNCTION", "LIST"])?;
    let name = |library| replies::field_text(library, "library_name");
    for library in replies::items(&wanted) {
        if replies::items(&present).iter().all(|other| name(other) != name(library)) {
            let code = replies::field(library, "library_code").and_then(|code| code.as_bytes());
            session.call(
                to,
                &[b"FUNCTION".as_slice(), b"LOAD", b"REPLACE", code.unwrap_or_default()],
            )?;
        }
    }
    Ok(())
}
