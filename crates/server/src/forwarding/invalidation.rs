//! Plans a CACHE.INVALIDATE, CACHE.CHANGED or CACHE.MARK that needs other shards. `control::invalidation` answers the parts.

use larder_commands::cache::changed::Change;
use larder_commands::cache::selection::Selection;
use larder_commands::{Args, CommandError};
use larder_forward::frame::is_error;
use larder_forward::join::{Ending, Plan, Sequel};
use larder_forward::part::Needs;
use larder_forward::plan::Planner;
use larder_forward::request::Request;
use larder_forward::topology::Topology;
use larder_protocol::Value;

use super::Turn;
use crate::client::connection::Client;
use crate::control::invalidation::{
    CHECK, INQUIRE, MarkResult, PART, PASSES, SPARE, UNNESTED, admit, mark,
};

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

/// The plan for CACHE.MARK.
///
/// # Errors
/// The client's reply.
pub fn plan_mark(
    turn: Turn<'_>,
    planner: &Planner<'_>,
    client: &mut Client,
    args: Args<'_>,
) -> Result<Plan, CommandError> {
    client.session.running.unfinished = None;
    mark::admit(turn.server, client.view(), args.from(1), turn.now)?;
    let words = args.from(1).iter().map(|word| word.to_vec()).collect();
    let (ending, shards) =
        (Ending::Reply(Box::new(MarkResult::combine)), (planner.topology, planner.is_unsharded));
    Ok(Plan::gather(mark::PART, Needs::Invalidation, words, ending, shards))
}

/// The plan for CACHE.CHANGED. The key's owner says whether the other shards are needed.
///
/// # Errors
/// The client's reply.
pub fn plan_change(
    planner: &Planner<'_>,
    client: &mut Client,
    request: &Request<'_>,
) -> Result<Plan, CommandError> {
    client.session.running.unfinished = None;
    let change = Change::parse(request.args)?;
    let words = change.words.iter().map(|word| word.to_vec()).collect();
    let spared = change.keeps_key.then(|| change.key.to_vec());
    let is_unsharded = planner.is_unsharded;
    Ok(planner.request(request)?.and_then(move |reply, topology| {
        let Ok(Some((Value::Array(fields), _))) = larder_protocol::parse(&reply) else {
            return Sequel::Reply(reply);
        };
        let [Value::Integer(deleted), doubt] = fields.as_slice() else {
            return Sequel::Reply(reply);
        };
        let doubt = doubt.as_bytes().unwrap_or_default().to_vec();
        let reply = format!(":{deleted}\r\n").into_bytes();
        Broadcast { words, spared, is_unsharded, doubt, reply }.invalidate(PASSES, topology)
    }))
}

/// The steps of a CACHE.CHANGED after that on the key's owner.
struct Broadcast {
    words: Vec<Vec<u8>>,
    spared: Option<Vec<u8>>,
    is_unsharded: bool,
    /// The ID of the doubt that the owner wants resolved, or empty.
    doubt: Vec<u8>,
    /// The client's reply after a success.
    reply: Vec<u8>,
}

impl Broadcast {
    fn ask_all(
        self,
        words: Vec<Vec<u8>>,
        topology: &Topology,
        next: impl FnOnce(Broadcast, Vec<u8>, &Topology) -> Sequel + Send + Sync + 'static,
    ) -> Sequel {
        let (ending, shards) = (Ending::Reply(Box::new(sum)), (topology, self.is_unsharded));
        let plan = Plan::gather(PART, Needs::Invalidation, words, ending, shards);
        Sequel::Plan(Box::new(plan.and_then(|reply, topology| next(self, reply, topology))))
    }

    fn invalidate(self, passes: usize, topology: &Topology) -> Sequel {
        if passes == 0 {
            return self.inquire(topology);
        }
        let spared = self.spared.iter().flat_map(|key| [SPARE.to_vec(), key.clone()]);
        let words = spared.chain(self.words.iter().cloned()).collect();
        self.ask_all(words, topology, move |this, reply, topology| match is_error(&reply) {
            // A primary of release 0.8 cannot spare a key. Deleting it only costs a load.
            true if this.spared.is_some() && reply.starts_with(b"-ERR") => {
                Broadcast { spared: None, ..this }.invalidate(passes, topology)
            }
            true => Sequel::Reply(reply),
            false => this.invalidate(passes - 1, topology),
        })
    }

    /// The invalidation has succeeded, so a failure only leaves the owner in doubt.
    fn inquire(self, topology: &Topology) -> Sequel {
        if self.doubt.is_empty() {
            return Sequel::Reply(self.reply);
        }
        self.ask_all(vec![INQUIRE.to_vec()], topology, |this, count, topology| {
            if count != b":0\r\n" {
                return Sequel::Reply(this.reply);
            }
            let words = vec![UNNESTED.to_vec(), this.doubt.clone()];
            this.ask_all(words, topology, |this, _, _| Sequel::Reply(this.reply))
        })
    }
}

fn sum(results: Vec<Vec<u8>>) -> Vec<u8> {
    let add =
        |sum: i64, count: Vec<u8>| sum.checked_add(i64::from_be_bytes(count.try_into().ok()?));
    match results.into_iter().try_fold(0, add) {
        Some(sum) => format!(":{sum}\r\n").into_bytes(),
        None => b"-ERR A primary sent an invalid count. Repeat the invalidation\r\n".to_vec(),
    }
}
