//! Makes one reply of the replies to a request's parts.

use std::collections::BTreeSet;
use std::fmt;

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_commands::rules::Forwarding;
use larder_commands::{Args, Command, CommandError};
use larder_protocol::{Value, Version};
use smallvec::SmallVec;

use crate::combine::{self, Combine};
use crate::frame::{array, elements, error, integer, is_error, is_uncertain, unexpected};
use crate::gather::{self, Gather};
use crate::part::{Kind, Needs, Part, Target};
use crate::pops::{self, Pop};
use crate::refusal::Refusal;
use crate::rename::{Next, Rename};
use crate::request::{Merge, Request, Route};
use crate::split::Split;
use crate::topology::Topology;
use crate::{info, scan};

/// The error of CLIENT TRACKING for an unknown ID.
pub const NO_LISTENER: &str = "ERR The client ID you want redirect to does not exist";

/// The keys of an atomic request are in several slots.
pub const CROSS_SLOT: CommandError = CommandError::text(
    "CROSSSLOT Keys in request don't hash to the same slot. Use an unsharded database ('larder cluster database unshard'), \
     or give keys that are used together the same hash tag, as in {user:1}:name and {user:1}:cart",
);

/// The parts of a request, and how their replies are joined.
#[derive(Debug)]
pub struct Plan {
    /// Unless the plan runs alone, each part has a slot of its own, and they ascend by it.
    pub(crate) parts: SmallVec<[Part; 1]>,
    pub(crate) join: Join,
    /// It begins when all earlier requests of its client are answered, and later ones wait for its reply.
    pub is_alone: bool,
}

/// Makes the client's reply from the results of all parts.
pub type Combiner = Box<dyn FnOnce(Vec<Vec<u8>>) -> Vec<u8> + Send + Sync>;

/// What follows once a [`Gather`] has covered every slot.
pub enum Ending {
    /// The client's reply.
    Reply(Combiner),
    /// A further request, whose reply the client gets.
    Then(Box<Plan>),
}

impl fmt::Debug for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ending::Reply(_) => f.write_str("Reply"),
            Ending::Then(plan) => plan.fmt(f),
        }
    }
}

/// What follows a plan's reply.
pub enum Sequel {
    /// The client's reply.
    Reply(Vec<u8>),
    /// A further request.
    Plan(Box<Plan>),
}

type Decision = dyn FnOnce(Vec<u8>, &Topology) -> Sequel + Send + Sync;

/// Chooses the [`Sequel`] of a reply, which may be an error.
pub struct Continuation(Box<Decision>);

impl fmt::Debug for Continuation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Continuation")
    }
}

impl Plan {
    /// The same plan, whose reply decides what follows. It runs alone.
    #[must_use]
    pub fn and_then(
        self,
        decide: impl FnOnce(Vec<u8>, &Topology) -> Sequel + Send + Sync + 'static,
    ) -> Plan {
        self.continued(Continuation(Box::new(decide)))
    }

    fn continued(self, continuation: Continuation) -> Plan {
        Plan::alone(self.parts, Join::Continued(Box::new(self.join), continuation))
    }

    /// A request that must cover every slot exactly once. Its parts are `command` with these words.
    #[must_use]
    pub fn gather(
        command: &'static [u8],
        needs: Needs,
        words: Vec<Vec<u8>>,
        ending: Ending,
        (topology, is_unsharded): (&Topology, bool),
    ) -> Plan {
        let (gather, parts) = Gather::begin(command, needs, words, (topology, is_unsharded));
        Plan::alone(parts, Join::Gather(Box::new((gather, ending))))
    }

    /// Makes a search name its own TIMEOUT, in place of `forward-timeout`, if its deadline passes.
    pub fn note_own_timeout(&mut self) {
        if let Join::Gather(gathering) = &mut self.join {
            gathering.0.has_own_timeout = true;
        }
    }

    /// A request for a search cursor, which one of the nodes that `may_hold` it has. It is never repeated, because that would skip rows.
    pub fn of_cursor(
        words: &[&[u8]],
        may_hold: impl Fn(&NodeId) -> bool,
        topology: &Topology,
    ) -> Option<Plan> {
        let ask =
            |node: &NodeId| Part { writes: true, ..Part::of_words(Target::Node(*node), words) };
        let plan =
            Plan::alone(topology.nodes.iter().filter(|node| may_hold(node)).map(ask), Join::Cursor);
        (!plan.parts.is_empty()).then_some(plan)
    }

    /// A plan that runs alone.
    pub fn alone(parts: impl IntoIterator<Item = Part>, join: Join) -> Plan {
        Plan { parts: parts.into_iter().collect(), join, is_alone: true }
    }

    /// Delays the reply to a change of subscriptions until these parts are answered. Only further such changes may follow it.
    pub fn confirming(parts: Vec<Part>) -> Plan {
        Plan { is_alone: false, ..Plan::alone(parts, Join::Nothing) }
    }

    /// Has OK inserted into the reply to EXEC at these ascending positions, for commands that were not sent.
    pub fn answer_ok_at(&mut self, positions: Vec<usize>) {
        if !positions.is_empty() {
            let others = std::mem::replace(&mut self.join, Join::Nothing);
            self.join = Join::WithOks(Box::new(others), positions);
        }
    }

    /// Adds parts whose replies the plan only waits for.
    pub fn wait_for(&mut self, parts: Vec<Part>) {
        self.parts.extend(parts);
    }

    /// A pipelined plan that keeps its order with all other requests of its client.
    pub(crate) fn spanning(part: Part, join: Join) -> Plan {
        Plan { is_alone: false, ..Plan::alone([Part { spans_slots: true, ..part }], join) }
    }

    /// Keeps the parts that run scripts from nodes that would let a script see only their own shard.
    pub fn require_whole_scripts(&mut self) {
        for part in self.parts.iter_mut().filter(|part| part.kind == Kind::Script) {
            part.needs =
                Needs::Forwarding("to run a script that may call a command for all shards");
        }
    }
}

/// Plans a request with keys of several slots as one part for each slot or key.
#[derive(Clone, Copy)]
pub struct Splitter {
    pub(crate) row: &'static Command,
    pub(crate) version: Version,
    pub(crate) caching: Option<bool>,
}

impl fmt::Debug for Splitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row.name)
    }
}

impl Splitter {
    /// Whether a request can be split.
    pub(crate) fn applies(self, request: &Request<'_>) -> bool {
        matches!(self.row.rules.forwarding, Forwarding::Combine(_) | Forwarding::PopsFirst)
            || matches!(request.route(), Route::Split(_))
    }

    pub(crate) fn plan(self, request: &Request<'_>) -> Result<Plan, CommandError> {
        match (self.row.rules.forwarding, request.route()) {
            (Forwarding::Combine(algebra), _) => {
                let (parts, combine) = Combine::begin(algebra, request, self.version, self.caching);
                Ok(Plan::alone(parts, Join::Combine(Box::new(combine))))
            }
            (Forwarding::PopsFirst, _) => {
                let (parts, pop) = pops::begin(request)?;
                Ok(Plan::alone(parts, Join::Pop(Box::new(pop))))
            }
            (_, Route::Split(merge)) => {
                let split = Split::of(request)?;
                let parts =
                    split.parts(request).map(|it| Part { caching: self.caching, ..it }).collect();
                Ok(Plan { parts, join: Join::Split(merge, split.order), is_alone: false })
            }
            _ => Err(CROSS_SLOT),
        }
    }

    /// The same for a request that was sent as a whole.
    pub(crate) fn plan_encoded(self, request: &[u8]) -> Result<Plan, CommandError> {
        let Ok(Some((Value::Array(values), _))) = larder_protocol::parse(request) else {
            return Err(CROSS_SLOT);
        };
        let words: Vec<&[u8]> = values.iter().filter_map(Value::as_bytes).collect();
        self.plan(&Request::new(self.row, Args::new(&words), false))
    }
}

/// How the replies of a plan's parts become the client's reply.
#[derive(Debug)]
pub enum Join {
    /// There is one part, and its reply is passed on.
    Only,
    /// The client gets no reply. The plan only delays what follows it.
    Nothing,
    /// The replies of several nodes, with a random number for [`Merge::AnyValue`].
    All(Merge, u64),
    /// The replies of other nodes, after this one of the entry node.
    WithOwn(Merge, Vec<u8>),
    /// The count of receivers. It includes the entry node's own, of which there are so many, unless their report is missing.
    AtLeast(usize),
    /// OK if some node has found the client that invalidations are redirected to.
    Listener,
    /// The lists of clients of other nodes, after this one of the entry node.
    Clients(Version, Vec<u8>),
    /// The replies of a split request, with the position of each key's part.
    Split(Merge, Vec<usize>),
    /// The reply to keys of several slots from the only shard. If the cluster has grown meanwhile, the request is split.
    OrSplit(Splitter),
    /// The reply is dropped, and this plan follows.
    Instead(Box<Plan>),
    /// The reply to EXEC after WATCH. A refusal aborts the transaction like a changed key.
    Watched(Version),
    /// The replies of a transaction that was split by slot.
    Transaction(Vec<SplitCommand>),
    /// The reply to EXEC, which lacks an OK at each of these positions.
    WithOks(Box<Join>, Vec<usize>),
    /// The reply to SCAN, which began in this slot.
    Scan(Slot),
    /// The same in an unsharded database, where one node has all slots.
    HomeScan,
    /// One step of a RENAME across slots.
    Rename(Box<Rename>),
    /// The operands of SINTER or a related command.
    Combine(Box<Combine>),
    /// One step of a BLPOP or BRPOP across slots.
    Pop(Box<Pop>),
    /// One round of a request that must cover every slot.
    Gather(Box<(Gather, Ending)>),
    /// A step whose reply decides what follows.
    Continued(Box<Join>, Continuation),
    /// The replies of the nodes that may hold a search cursor.
    Cursor,
    /// The keyspace sections of the other primaries.
    Info {
        /// The entry node's reply of INFO, into which they are summed.
        own: Vec<u8>,
        /// Whether its own keys count: it is a primary.
        counts_own: bool,
        /// The client's protocol version.
        version: Version,
    },
}

/// One command of a transaction that was split by slot.
#[derive(Debug)]
pub struct SplitCommand {
    /// For each of its commands: the part, and the position in that part's transaction.
    pub(crate) places: Vec<(usize, usize)>,
    /// How their replies are joined, if the command itself was split.
    pub(crate) split: Option<(Merge, Vec<usize>)>,
}

/// The result of a join.
#[expect(clippy::large_enum_variant, reason = "it is only returned, never stored")]
pub(crate) enum Joined {
    /// The client's reply.
    Reply(Vec<u8>),
    /// The request has a further step.
    Then(Plan),
    /// The client gets nothing.
    Nothing,
}

impl Join {
    /// Whether the next round gets a new deadline.
    pub(crate) fn renews_deadline(&self) -> bool {
        match self {
            Join::Gather(state) => state.0.renews_deadline(),
            Join::Continued(step, _) => step.renews_deadline(),
            _ => false,
        }
    }

    /// Joins the replies of all parts; that of a skipped part is empty. `node` gave the first one.
    pub(crate) fn of(self, replies: &[&[u8]], node: Option<NodeId>, topology: &Topology) -> Joined {
        let first = replies.first().copied().unwrap_or_default();
        Joined::Reply(match self {
            Join::Nothing => return Joined::Nothing,
            Join::Gather(mut state) => match state.0.after(replies, topology) {
                gather::Next::Failed(reply) => reply,
                gather::Next::Send(parts) => {
                    return Joined::Then(Plan::alone(parts, Join::Gather(state)));
                }
                gather::Next::Covered(results) => match state.1 {
                    Ending::Reply(combine) => combine(results),
                    Ending::Then(plan) => return Joined::Then(*plan),
                },
            },
            Join::Continued(step, next) => {
                return next.after(step.of(replies, node, topology), topology);
            }
            Join::Pop(mut pop) => match pop.after(replies) {
                pops::Next::Reply(reply) => reply,
                pops::Next::Send(parts) => return Joined::Then(Plan::alone(parts, Join::Pop(pop))),
            },
            Join::Rename(mut rename) => match rename.after(first) {
                Next::Reply(reply) => reply,
                Next::Send(part) => {
                    return Joined::Then(Plan::alone([*part], Join::Rename(rename)));
                }
            },
            Join::Combine(mut combine) => match combine.after(replies) {
                combine::Next::Reply(reply) => reply,
                combine::Next::Read(parts) => {
                    return Joined::Then(Plan::alone(parts, Join::Combine(combine)));
                }
            },
            Join::Instead(split) => {
                return Joined::Then(Plan { is_alone: true, ..*split });
            }
            Join::Watched(version) => match Refusal::of(first, false) {
                Some(Refusal::Redirect { .. } | Refusal::Later) => null_array(version),
                Some(Refusal::CrossSlot | Refusal::NoScript) | None => first.to_vec(),
            },
            Join::Only | Join::OrSplit(_) => first.to_vec(),
            Join::All(merge, random) => {
                let given: Vec<&[u8]> =
                    replies.iter().copied().filter(|one| !one.is_empty()).collect();
                merged(merge, &given, random)
            }
            Join::WithOwn(merge, own) => merged(merge, &with_own(&own, replies), 0),
            Join::AtLeast(own) => match integer(first).and_then(|it| usize::try_from(it).ok()) {
                Some(count) if count < own => format!(":{own}\r\n").into_bytes(),
                _ => first.to_vec(),
            },
            Join::Clients(version, own) => joined_lists(&with_own(&own, replies), version),
            Join::Listener => replies
                .iter()
                .find(|reply| **reply == b"+OK\r\n")
                .map_or_else(|| error(NO_LISTENER), |reply| reply.to_vec()),
            Join::Cursor => {
                match replies.iter().filter(|one| !one.is_empty()).min_by_key(|one| is_error(one)) {
                    Some(reply) => reply.to_vec(),
                    None => error(
                        "Cursor not found: the node that holds it cannot be reached. Run the query again",
                    ),
                }
            }
            Join::Split(merge, order) => of_split(merge, &order, replies),
            Join::Transaction(commands) => of_transaction(&commands, replies),
            Join::WithOks(others, positions) => match others.of(replies, node, topology) {
                Joined::Reply(reply) => with_oks(&reply, &positions).unwrap_or(reply),
                other => return other,
            },
            Join::Scan(slot) => match node.filter(|_| !is_error(first)) {
                Some(node) => scan::reply(first, slot, node, topology).unwrap_or_else(unexpected),
                None => first.to_vec(),
            },
            Join::HomeScan => match node.filter(|_| !is_error(first)) {
                Some(node) => scan::home_reply(first, node).unwrap_or_else(unexpected),
                None => first.to_vec(),
            },
            Join::Info { own, counts_own, version } => {
                let mut counted = replies.to_vec();
                counted.extend(counts_own.then_some(own.as_slice()));
                info::with_keyspace(&own, &counted, version)
            }
        })
    }
}

impl Continuation {
    fn after(self, step: Joined, topology: &Topology) -> Joined {
        match step {
            Joined::Reply(reply) => match self.0(reply, topology) {
                Sequel::Reply(reply) => Joined::Reply(reply),
                Sequel::Plan(plan) => Joined::Then(Plan { is_alone: true, ..*plan }),
            },
            Joined::Then(plan) => Joined::Then(plan.continued(self)),
            Joined::Nothing => Joined::Nothing,
        }
    }
}

/// The reply to a transaction that a watched key has aborted.
pub(crate) fn null_array(version: Version) -> Vec<u8> {
    if version == Version::Resp3 { b"_\r\n".to_vec() } else { b"*-1\r\n".to_vec() }
}

/// `None` if the transaction has not run.
fn with_oks(reply: &[u8], positions: &[usize]) -> Option<Vec<u8>> {
    let (mut others, mut all) = (elements(reply)?.into_iter(), Vec::new());
    for position in positions {
        all.extend(others.by_ref().take(position - all.len()));
        all.push(&b"+OK\r\n"[..]);
    }
    all.extend(others);
    Some(array(&all))
}

fn joined_lists(replies: &[&[u8]], version: Version) -> Vec<u8> {
    let (mut text, mut out) = (Vec::new(), Vec::new());
    for reply in replies {
        match crate::frame::string(reply) {
            Some(lines) => text.extend_from_slice(lines),
            None if is_error(reply) => return reply.to_vec(),
            None => return unexpected(),
        }
    }
    larder_protocol::Reply::new(&mut out, version).verbatim(&text);
    out
}

fn with_own<'r>(own: &'r [u8], replies: &[&'r [u8]]) -> Vec<&'r [u8]> {
    std::iter::once(own).chain(replies.iter().copied()).filter(|one| !one.is_empty()).collect()
}

fn merged(merge: Merge, replies: &[&[u8]], random: u64) -> Vec<u8> {
    // The refusal of one part must not hide that another one may have run.
    let failed = replies.iter().filter(|reply| is_error(reply)).min_by_key(|it| !is_uncertain(it));
    let joined = match (merge, failed) {
        (Merge::OneSucceeded, _) => {
            // A node with an unkillable script has more to say than the idle ones.
            let rank = |reply: &&&[u8]| (is_error(reply), reply.starts_with(b"-NOTBUSY"));
            replies.iter().min_by_key(rank).map(|reply| reply.to_vec())
        }
        (_, Some(failed)) => Some(failed.to_vec()),
        // Without other nodes, a setting is spread to none of them.
        (Merge::AllSucceeded, None) => {
            Some(replies.first().copied().unwrap_or(b"+OK\r\n").to_vec())
        }
        (_, None) if replies.is_empty() => Some(error("CLUSTERDOWN No node could be reached")),
        (Merge::Sum, None) => sum(0, replies),
        (Merge::Distinct, None) => distinct(replies).map(|names| array(&names)),
        (Merge::CountDistinct, None) => {
            let (counts, lists): (Vec<&[u8]>, Vec<&[u8]>) =
                replies.iter().partition(|reply| integer(reply).is_some());
            distinct(&lists).and_then(|names| sum(i64::try_from(names.len()).ok()?, &counts))
        }
        (Merge::SumByName, None) => sum_by_name(replies),
        (Merge::Min, None) => {
            least(replies).map(<[u8]>::to_vec).or_else(|| least_of_arrays(replies))
        }
        (Merge::Elements | Merge::Replies, None) => {
            arrays(replies).map(|arrays| array(&arrays.concat()))
        }
        (Merge::AnyValue, None) => {
            let is_value = |reply: &&&[u8]| !matches!(**reply, b"_\r\n" | b"$-1\r\n");
            let values: Vec<_> = replies.iter().filter(is_value).collect();
            let at =
                random.checked_rem(values.len() as u64).and_then(|at| usize::try_from(at).ok());
            at.and_then(|at| values.get(at).copied())
                .or(replies.first())
                .map(|reply| reply.to_vec())
        }
    };
    joined.unwrap_or_else(unexpected)
}

fn arrays<'r>(replies: &[&'r [u8]]) -> Option<Vec<Vec<&'r [u8]>>> {
    replies.iter().map(|reply| elements(reply)).collect()
}

fn sum(start: i64, replies: &[&[u8]]) -> Option<Vec<u8>> {
    let add = |sum: i64, reply: &&[u8]| sum.checked_add(integer(reply)?);
    replies.iter().try_fold(start, add).map(|sum| format!(":{sum}\r\n").into_bytes())
}

fn distinct<'r>(replies: &[&'r [u8]]) -> Option<Vec<&'r [u8]>> {
    let names: BTreeSet<&[u8]> = arrays(replies)?.into_iter().flatten().collect();
    Some(names.into_iter().collect())
}

fn sum_by_name(replies: &[&[u8]]) -> Option<Vec<u8>> {
    let arrays = arrays(replies)?;
    let element = |(at, first): (usize, &&[u8])| {
        if at % 2 == 0 {
            return Some(first.to_vec());
        }
        let counts: Option<Vec<_>> = arrays.iter().map(|array| array.get(at).copied()).collect();
        sum(0, &counts?)
    };
    let all: Option<Vec<_>> = arrays.first()?.iter().enumerate().map(element).collect();
    Some(array(&all?))
}

fn least<'r>(replies: &[&'r [u8]]) -> Option<&'r [u8]> {
    let values: Option<Vec<_>> =
        replies.iter().map(|reply| Some((integer(reply)?, *reply))).collect();
    Some(values?.into_iter().min()?.1)
}

fn least_of_arrays(replies: &[&[u8]]) -> Option<Vec<u8>> {
    let arrays = arrays(replies)?;
    let column = |at: usize| {
        let values: Option<Vec<_>> = arrays.iter().map(|array| array.get(at).copied()).collect();
        least(&values?)
    };
    let columns: Option<Vec<_>> = (0..arrays.first()?.len()).map(column).collect();
    Some(array(&columns?))
}

fn of_split(merge: Merge, order: &[usize], replies: &[&[u8]]) -> Vec<u8> {
    if !merge.is_by_key() || replies.iter().any(|reply| is_error(reply) && !merge.spreads(reply)) {
        return merged(merge, replies, 0);
    }
    let mut rests: Vec<_> = replies.iter().map(|it| elements(it).map(Vec::into_iter)).collect();
    let next = |part: &usize| match replies.get(*part).filter(|reply| is_error(reply)) {
        Some(error) => Some(*error),
        None => rests.get_mut(*part)?.as_mut()?.next(),
    };
    let in_order: Option<Vec<_>> = order.iter().map(next).collect();
    in_order.map_or_else(unexpected, |values| array(&values))
}

/// If the transaction of one slot fails while others ran, EXEC fails as a whole. Some clients ignore the errors within its reply.
fn of_transaction(commands: &[SplitCommand], replies: &[&[u8]]) -> Vec<u8> {
    if replies.iter().all(|reply| is_error(reply)) {
        return merged(Merge::AllSucceeded, replies, 0);
    }
    if let Some(cause) = replies.iter().find_map(|reply| reply.strip_prefix(b"-")) {
        const PARTIAL: &[u8] =
            b"-UNCERTAIN The transaction was split by slot, and has run only in part, because of: ";
        return [PARTIAL, cause].concat();
    }
    let results: Vec<_> = replies.iter().map(|reply| elements(reply)).collect();
    let result = |(part, at): &(usize, usize)| results.get(*part)?.as_ref()?.get(*at).copied();
    let reply = |command: &SplitCommand| {
        let replies: Vec<&[u8]> = command.places.iter().map(result).collect::<Option<_>>()?;
        match &command.split {
            Some((merge, order)) => Some(of_split(*merge, order, &replies)),
            None => Some(replies.first()?.to_vec()),
        }
    };
    let all: Option<Vec<_>> = commands.iter().map(reply).collect();
    all.map_or_else(unexpected, |all| array(&all))
}
