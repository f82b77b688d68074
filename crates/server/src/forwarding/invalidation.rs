//! Plans a CACHE.INVALIDATE that needs other shards, and sums their counts. `control::invalidation` answers the parts.

use larder_commands::cache::selection::Selection;
use larder_commands::{Args, CommandError};
use larder_forward::join::{Ending, Plan};
use larder_forward::part::Needs;
use larder_forward::plan::Planner;

use super::Turn;
use crate::client::connection::Client;
use crate::control::invalidation::{CHECK, PART, admit};

/// The plan for a request.
///
/// # Errors
/// The client's reply.
pub fn plan(
    turn: Turn<'_>,
    planner: &Planner<'_>,
    client: &mut Client,
    args: Args<'_>,
) -> Result<Plan, CommandError> {
    // The request may have begun here, while this node had all slots.
    client.session.running.unfinished = None;
    let selection = admit(turn.server, client.view(), args.from(1), turn.now)?;
    let gather = |words: &[&[u8]], ending| {
        let words = words.iter().map(|word| word.to_vec()).collect();
        Plan::gather(
            PART,
            Needs::Invalidation,
            words,
            ending,
            (planner.topology, planner.is_unsharded),
        )
    };
    let deletion = gather(args.from(1), Ending::Reply(Box::new(sum)));
    // A first round finds a primary that lacks the command before any other deletes. It would double the cost of the usual
    // invalidation by tag.
    let checks_first = matches!(selection, Selection::Pattern(_))
        || turn.server.held_settings().unsupported_member().is_some();
    Ok(if checks_first { gather(&[CHECK], Ending::Then(Box::new(deletion))) } else { deletion })
}

fn sum(results: Vec<Vec<u8>>) -> Vec<u8> {
    let add =
        |sum: i64, count: Vec<u8>| sum.checked_add(i64::from_be_bytes(count.try_into().ok()?));
    match results.into_iter().try_fold(0, add) {
        Some(sum) => format!(":{sum}\r\n").into_bytes(),
        None => b"-ERR A primary sent an invalid count. Repeat the invalidation\r\n".to_vec(),
    }
}
