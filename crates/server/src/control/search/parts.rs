//! Answers the parts of a search that another node of the cluster sends for its client.
//!
//! A part is `step slots task index version word...`. `larder_forward::gather` defines the step and the slots. The version is that of
//! the index on the entry node, and the words are the client's arguments. `forwarding::search` sends the parts.

use std::any::Any;

use larder_base::Slot;
use larder_base::limits::MIB;
use larder_cluster::SlotSet;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags};
use larder_forward::gather::{Answer, Step};
use larder_search::Kind;

use super::definitions::delete_keys;
use super::queries::{no_such_index, result_bytes_max, run_local};
use super::{SEARCH, visible_summary};
use crate::cluster::judge::TRY_AGAIN;
use crate::control::all_slots::{answer_part, cover, read_part, reply};
use crate::dispatch::runner::{Call, ControlCommand};
use crate::search::INDEXED;
use crate::server::Server;
use crate::server::held_settings::indexes;

/// The command for a part that reads.
pub const PART: &[u8] = b"FT._PART";
/// The command for a part that deletes the keys of an index.
pub const PURGE: &[u8] = b"FT._PURGE";

/// The length of the run ID with which a node's summary begins.
const RUN_ID_BYTES: usize = 40;
/// The result of a part may take this much, however few slots it covers.
const RESULT_BYTES_MIN: usize = 8 * MIB;

const PART_ROW: Command = Command {
    name: "ft._part",
    arity: -7,
    flags: Flags::READONLY.or(Flags::NOSCRIPT).or(Flags::NO_MULTI),
    complexity: "That of the query.",
    summary: "Internal: runs another node's query on some slots.",
    usage: "step slots task index version word [word ...]",
    ..SEARCH.with(Rules::LOCAL.and(Special::Auxiliary))
};

/// The row and the function of [`PART`].
pub const READING: ControlCommand = ControlCommand::new(PART_ROW, answer);

/// The row and the function of [`PURGE`].
pub const PURGING: ControlCommand = ControlCommand::exclusive(
    Command {
        name: "ft._purge",
        flags: Flags::WRITE.or(Flags::NOSCRIPT).or(Flags::NO_MULTI),
        complexity: "O(N) where N is the number of keys in the index.",
        summary: "Internal: deletes this node's keys of an index that another node drops.",
        ..PART_ROW
    },
    answer,
);

/// What a part computes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// The partial result of a query.
    Query(Kind),
    /// The figures for FT.INFO.
    Summary,
    /// Nothing: it deletes the keys.
    Purge,
}

impl Task {
    const ALL: [Task; 5] = [
        Task::Query(Kind::TagValues),
        Task::Query(Kind::Search),
        Task::Query(Kind::Aggregate),
        Task::Summary,
        Task::Purge,
    ];

    /// Its argument in a part.
    pub const fn word(self) -> &'static [u8] {
        match self {
            Task::Query(Kind::Search) => b"SEARCH",
            Task::Query(Kind::Aggregate) => b"AGGREGATE",
            Task::Query(Kind::TagValues) => b"TAGVALS",
            Task::Summary => b"INFO",
            Task::Purge => b"PURGE",
        }
    }
}

/// A part between two of its turns.
struct Unfinished {
    slots: SlotSet,
    /// The state of its task.
    work: Option<Box<dyn Any + Send + Sync>>,
}

/// The node and the encoded figures in the result of [`Task::Summary`].
pub fn split_summary(result: &[u8]) -> (&[u8], &[u8]) {
    result.split_at(RUN_ID_BYTES.min(result.len()))
}

fn answer(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let (step, asked) = read_part(call, args)?;
    let is_exclusive = call.others.is_some();
    let is_task = |task: &Task| task.word() == args.at(3) && (*task == Task::Purge) == is_exclusive;
    let task = Task::ALL.into_iter().find(is_task).ok_or(CommandError::SYNTAX)?;
    // Work in several turns is judged before each, and starts over if its slots have changed.
    let coverage = match indexes::version(server, args.at(4)) < args.i64(5)?.unsigned_abs() {
        true => Err(TRY_AGAIN),
        false => cover(call, INDEXED, step, asked),
    };
    answer_part(call, coverage, |call, slots| resume(call, (step, task), args, slots))
}

/// Goes on with a part for some of the slots that it may cover, and replies if it has finished.
fn resume(
    call: &mut Call<'_, '_, '_>,
    (step, task): (Step, Task),
    args: Args<'_>,
    mut slots: SlotSet,
) -> Result<(), CommandError> {
    if let Some(earlier) = call.session.running.take_unfinished::<Unfinished>() {
        call.session.running.unfinished = earlier.work;
        if step == Step::Owned && task != Task::Purge {
            slots = remaining(&earlier.slots, slots);
        }
    }
    if let Some(result) = compute(call, task, args, &slots)? {
        return reply(call, &Answer::Covers(slots, &result));
    }
    let work = call.session.running.unfinished.take();
    call.session.running.unfinished = Some(Box::new(Unfinished { slots, work }));
    Ok(())
}

/// The slots that a query goes on with, if it began with `begun` and this node now serves `served`.
///
/// A query starts over when one of its slots leaves, and a tool that moves keys takes the next slot a few milliseconds later. So the
/// query also gives up the neighbours of a lost slot, for which the entry node asks again. Otherwise it could not end before the
/// resharding does.
fn remaining(begun: &SlotSet, served: SlotSet) -> SlotSet {
    let Some(lost) = begun.difference(&served).iter().next() else { return begun.clone() };
    let mut left: Vec<Slot> = begun.intersection(&served).iter().collect();
    left.sort_by_key(|slot| slot.get().abs_diff(lost.get()));
    let given_up = left.len() / 8;
    if left.is_empty() { served } else { left.into_iter().skip(given_up).collect() }
}

/// The entry node holds the results of all shards at once, so each gets its slots' share of one node's limit.
fn within_share(
    server: &Server,
    slots: &SlotSet,
    result: Vec<u8>,
) -> Result<Vec<u8>, CommandError> {
    let limit = (result_bytes_max(server) / Slot::COUNT * slots.len()).max(RESULT_BYTES_MIN);
    if result.len() <= limit {
        return Ok(result);
    }
    Err(CommandError::new(format!(
        "ERR The result of one shard takes more than {limit} bytes. Narrow the query, or ask for fewer results or fields"
    )))
}

/// Works for one turn. `None` if that was not enough.
fn compute(
    call: &mut Call<'_, '_, '_>,
    task: Task,
    args: Args<'_>,
    slots: &SlotSet,
) -> Result<Option<Vec<u8>>, CommandError> {
    let (server, name, words) = (call.runner.server, args.at(4), args.from(6));
    let dialect = call.dialect();
    let index =
        || server.search.find(name).ok_or_else(|| no_such_index(Kind::Search, args.at(6), dialect));
    Ok(match task {
        Task::Query(kind) => {
            let done = run_local(call, kind, name, words, Some(slots))?;
            done.map(|(_, partial)| within_share(server, slots, partial.encode())).transpose()?
        }
        Task::Summary => {
            let summary = visible_summary(call, &*index()?, args.at(6));
            Some(
                [
                    format!("{:RUN_ID_BYTES$.RUN_ID_BYTES$}", server.run_id).into_bytes(),
                    summary.encode(),
                ]
                .concat(),
            )
        }
        Task::Purge => delete_keys(call, &index()?)?.then(Vec::new),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_gives_up_the_neighbours_of_a_lost_slot_and_takes_no_new_one() {
        let range = SlotSet::of_range;
        assert_eq!(remaining(&range(0..=80), range(0..=99)), range(0..=80));
        assert_eq!(remaining(&range(0..=80), range(1..=80)), range(11..=80));
        assert_eq!(remaining(&range(0..=80), range(0..=79)), range(0..=69));
        assert_eq!(remaining(&range(0..=1), range(1..=9)), range(1..=1));
        assert_eq!(remaining(&range(0..=1), range(5..=9)), range(5..=9));
    }
}
