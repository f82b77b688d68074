//! CACHE.MARK, and the part of it that another node asks for. It deletes as CACHE.INVALIDATE does, and then moves the marks. Neither
//! the marks nor their deletions go to other regions, because each region has a follower of its own.

use std::sync::Arc;
use std::time::Duration;

use larder_base::SlotSet;
use larder_base::time::Millis;
use larder_commands::cache::selection::Selection;
use larder_commands::{Args, CommandError};
use larder_forward::gather::{Answer, Step};
use larder_marks::request::{Move, Request, Task};
use larder_marks::{Advance, Need, Outcome};
use larder_store::keyspace::tags::Plan;

use super::mark_result::MarkResult;
use super::sweep::{Sweep, Tally};
use super::{PART_TIME, all_slots, note_deleted, rights};
use crate::client::view::ClientView;
use crate::dispatch::runner::Call;
use crate::durability::marks::{self, sources};
use crate::server::Server;

/// The command for a part.
pub const PART: &[u8] = b"CACHE._MARK";

/// A request between two turns.
struct Progress {
    advance: Advance,
    /// The slots that are not finished.
    left: SlotSet,
    outcome: Outcome,
    running: Option<(Plan, Arc<Tally>, Sweep)>,
}

/// Reads a client's arguments, and checks that it may invalidate the source.
///
/// # Errors
/// The client's reply.
pub fn admit<'b>(
    server: &Server,
    client: ClientView<'_>,
    words: &'b [&'b [u8]],
    now: Millis,
) -> Result<Request<'b>, CommandError> {
    let request = Request::parse(words).map_err(CommandError::text)?;
    let pattern = [request.source, b"/*"].concat();
    rights::check_as(b"cache.mark", server, client, words, Selection::Pattern(&pattern), now)?;
    Ok(request)
}

pub(super) fn mark(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let earlier = call.session.running.take_unfinished::<Progress>();
    if all_slots::has_all_keys(call, call.session.db, args)?
        && let Some((_, result)) = run(call, args.from(1), earlier, SlotSet::all(), None)?
    {
        result.write(&mut call.reply());
    }
    Ok(())
}

pub(super) fn part(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (step, asked) = all_slots::read_part(call, args)?;
    let coverage = all_slots::cover(call, call.session.db, step, asked);
    all_slots::answer_part(call, coverage, |call, served| {
        let earlier = call.session.running.take_unfinished::<Progress>();
        match run(call, args.from(3), earlier, served, Some(step))? {
            Some((slots, result)) => {
                all_slots::reply(call, &Answer::Covers(slots, &result.encode()))
            }
            None => Ok(()),
        }
    })
}

/// Runs one turn. Returns the finished slots and their result, unless the request is to be dispatched again.
fn run(
    call: &mut Call<'_, '_, '_>,
    words: &[&[u8]],
    earlier: Option<Progress>,
    served: SlotSet,
    step: Option<Step>,
) -> Result<Option<(SlotSet, MarkResult)>, CommandError> {
    let server = call.runner.server;
    let db = call.session.db;
    let now = call.runner.now;
    let Request { source, task } = admit(server, call.client(), words, now)?;
    let (sources, bound_ms) = (sources(&server.node), sources(&server.node).bound_ms());
    let result = match task {
        Task::Advance(request) => {
            let done = advance(call, (source, &request), earlier, &served, step)?;
            return Ok(done.map(|(slots, outcome)| (slots, MarkResult::Moved(outcome, bound_ms))));
        }
        Task::Forget => {
            let removals =
                sources.removals(&SlotSet::all(), |its, name| its == db && name == source);
            sources.apply(&removals, |it| marks::journal(&server.node, it));
            MarkResult::Forgotten
        }
        Task::Report => {
            let found = sources.list().into_iter().find(|it| it.db == db && it.name == source);
            let may_read = |key: &[u8]| rights::may_read(server, call.client(), key);
            MarkResult::report(server, found.as_ref(), (&served, now), may_read)
        }
    };
    Ok(Some((served, result)))
}

fn advance(
    call: &mut Call<'_, '_, '_>,
    (source, request): (&[u8], &Move<'_>),
    earlier: Option<Progress>,
    served: &SlotSet,
    step: Option<Step>,
) -> Result<Option<(SlotSet, Outcome)>, CommandError> {
    let node = &call.runner.server.node;
    let (sources, place) = (sources(node), (call.session.db, source));
    // Slots can leave between two turns, and the work then begins again.
    let earlier = earlier.filter(|it| it.left.difference(served).is_empty());
    let Progress { advance, mut left, mut outcome, mut running } = earlier.unwrap_or_else(|| {
        let advance = request.advance(call.runner.now.get().max(0).cast_unsigned());
        Progress {
            outcome: Outcome::reaching(advance.to),
            advance,
            left: served.clone(),
            running: None,
        }
    });
    // A slot that moves key by key has its keys on two nodes. Both delete, and neither moves its mark.
    let is_migrating = step.is_some_and(|it| it != Step::Owned);
    loop {
        let (mut plan, tally, sweep) = running.take().unwrap_or_else(|| {
            let mut plan = sources.plan(place, &left, &advance);
            if is_migrating {
                (plan.slots, plan.need) = (left.clone(), Need::Tags);
            }
            let tags = [request.tags, &plan.need.further_tags(source, &advance)].concat();
            let (sweep, tally) =
                Sweep::begin(call, Selection::Tags(&tags), &[], plan.slots.clone()).counting();
            (plan, tally, sweep)
        });
        let limit = if step == Some(Step::Owned) { PART_TIME } else { Duration::MAX };
        let Some((finished, deleted)) = sweep.resume(call, limit)? else {
            running = call.session.running.take_unfinished::<Sweep>().map(|it| (plan, tally, it));
            call.session.running.unfinished =
                Some(Box::new(Progress { advance, left, outcome, running }));
            return Ok(None);
        };
        plan.slots = finished;
        if !is_migrating {
            outcome =
                outcome.and(sources.commit(place, &plan, &advance, |it| marks::journal(node, it)));
        }
        if deleted > 0 {
            sources.count(place, &tally.of(&node.engine.keyspace, request.tags));
        }
        left = left.difference(&plan.slots);
        note_deleted(call, deleted, left.is_empty());
        // The entry node asks again for the slots that an answer leaves out.
        if left.is_empty() || step.is_some() {
            return Ok(Some((plan.slots, outcome)));
        }
    }
}
