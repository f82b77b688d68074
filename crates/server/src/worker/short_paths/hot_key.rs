//! Consecutive GETs of one key on one connection share one read, so that the workers do not fight for its slot.
//!
//! All of them had arrived before that read, so they may all take effect at its moment.

use larder_commands::Flags;
use larder_commands::omitted::OmittedValue;
use larder_protocol::reply::Reply;

use super::{Streak, run_gets};
use crate::client::session::Session;
use crate::dispatch::admission::OneKey;
use crate::worker::batch::Parsed;

/// Fewer equal requests are not worth leaving the usual loop for.
const EQUAL_MIN: usize = 4;
/// How many requests are searched for equal ones at a time.
const SEARCHED: usize = 64;

/// Like [`run_gets`], but it stops before or after a series of equal requests.
#[inline(never)]
pub(super) fn run(
    streak: &mut Streak<'_>,
    session: &mut Session,
    out: &mut Vec<u8>,
) -> Option<Box<OmittedValue>> {
    let (first, end, start) = (streak.next, streak.end, out.len());
    let ahead = streak.batch.requests.get(first..end.min(first + SEARCHED))?;
    let is_read = |parsed: &Parsed| parsed.entry.is_some_and(|entry| entry.has_fast_path);
    let is_series = |some: &[Parsed]| some.is_sorted_by(|one, next| one.at == next.at);
    let mut windows = ahead.windows(EQUAL_MIN).take_while(|some| some.last().is_some_and(is_read));
    let series = windows.position(is_series);
    streak.end = first + series.map_or(ahead.len(), |at| at.max(1));
    let large = run_gets(streak, session, out);
    streak.end = end;
    // With tracking, equal requests may differ in whether they are remembered.
    if series == Some(0) && streak.next > first && large.is_none() && session.tracker.is_none() {
        repeat(streak, session, out, start);
    }
    large
}

/// Gives the last reply, which begins at `start`, to the following requests that equal its request.
fn repeat(
    streak: &mut Streak<'_>,
    session: &mut Session,
    out: &mut Vec<u8>,
    start: usize,
) -> Option<()> {
    let (server, batch, now) = (streak.recorder.server, streak.batch, streak.recorder.now);
    let (mut room, mut next_room) = ([&b""[..]; 2], [&b""[..]; 2]);
    let answered = batch.requests.get(streak.next - 1)?;
    // CACHE.GET may answer differently each time.
    let (entry, at) =
        answered.of_one_key().filter(|(it, _)| !it.command.flags.has(Flags::WRITE))?;
    let key = streak.requests.args(answered, &mut room)?.at(1);
    let (first, value, mut may_go_on) =
        (streak.next, start..out.len(), out.len() <= streak.output_max);
    while may_go_on
        && let Some(parsed) = batch.requests.get(streak.next)
        && parsed.of_one_key().is_some_and(|(other, _)| std::ptr::eq(other.command, entry.command))
        && let Some(args) =
            streak.requests.args(parsed, &mut next_room).filter(|it| it.at(1) == key)
        && streak.pass.admits(server, session, OneKey { entry, args, at }, now)
    {
        let start = out.len();
        out.extend_from_within(value.clone());
        streak.recorder.stats.hits += 1;
        let (request, reply) = (OneKey { entry, args, at }, Reply::new(out, session.version));
        may_go_on = streak.finish(session, request, false, &reply, (start, 0));
    }
    let engine = &server.node.engine;
    engine.keyspace.fast_reads(&engine.settings, session.db, now).touch_again(
        at,
        key,
        streak.next - first,
    );
    Some(())
}
