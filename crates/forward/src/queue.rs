//! A client's pending replies, and the rules by which their parts are sent, repeated or given up.
//!
//! - Replies leave in the order of their requests, whichever node answers first.
//! - Parts for one slot are under way on only one link at a time, so they run in order.
//! - A refused part did not run. It is repeated until its deadline, unless a later part for the same key has run meanwhile.
//! - A write that was sent and not answered is never repeated (`loss`).
//! - A large reply to a read is passed on while it arrives (`pieces`).
//! - Invalidations do not wait long behind a reply (`overtaking`).
//! - Parts that wait for an owner keep their order with those of other clients (`order`).
//!
//! Commands and messages write into the client's output as they always do. [`Queue::hold_back`] moves what they wrote behind the
//! last pending reply, so the owner of the queue must call it before it sends any output.

mod absence;
mod answers;
mod blocking;
mod loss;
mod order;
mod overtaking;
mod pieces;

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::Slot;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use smallvec::SmallVec;

use self::absence::Silence;
use self::blocking::Interrupt;
pub use self::loss::Lost;
use self::order::Standing;
use self::overtaking::Copies;
pub use self::pieces::Broken;
use self::pieces::Passed;
use crate::frame::{HOME_IS_AWAY, TIMED_OUT, error};
use crate::join::{Join, Joined, Plan};
use crate::line::Member;
use crate::part::{Kind, LinkId, Part, Target, Watched};
use crate::plan::Scripts;
use crate::refusal::Refusal;
use crate::topology::Topology;
use crate::trunk::Unblock;

/// A client that holds this many bytes here runs no further requests. The number of its requests under way is also chosen so that
/// their replies take about this much.
const BYTES_WANTED: usize = 4 << 20;
/// The number of requests under way before any reply has shown its size, and at most.
const WINDOW_FIRST: usize = 16;
const WINDOW_MAX: usize = 256;

const ABANDONED: &str = "The key's owner has failed, and the connection is ending";
const GIVEN_UP: &str = "The write was delayed until its connection had ended, and has not run";

/// Names one part of one pending reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    place: u64,
    part: usize,
}

/// Where a part can go now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Over this link, which is ready and leads to this node.
    Link(LinkId, NodeId),
    /// Nowhere yet: the link is being set up, or is full.
    Later,
    /// Nowhere yet: the node has not accepted a connection so far.
    Connecting {
        /// That takes so long that overdue requests do not wait for it.
        is_slow: bool,
    },
    /// Nowhere: there is no such node, or it cannot be reached.
    Unreachable,
    /// The node cannot run it. The text is the client's error.
    Refused(String),
}

/// What carries a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// A plain connection.
    Connection,
    /// A stream of a trunk.
    Stream,
    /// A stream that [halts](crate::sequence) at a refusal.
    Sequence,
}

/// The links that a client can use.
pub trait Network {
    /// Finds the link for a part, to `redirect` or else to its target, and begins to open it if necessary.
    fn choose(&mut self, part: &Part, redirect: Option<NodeId>) -> Choice;

    /// Queues a part on a link that was just chosen.
    fn send(&mut self, link: LinkId, sending: Sending<'_>) -> Transport;

    /// Asks the owner to end the wait of the part that is under way on this stream.
    fn unblock(&mut self, link: LinkId, how: Unblock);

    /// Whether a slot has had no working owner for so long that no request should wait for one.
    fn is_hopeless(&self, slot: Slot) -> bool;

    /// Whether one shard has all keys of the client's database, so that its outage is like that of a lone server.
    fn has_one_shard(&self) -> bool {
        false
    }

    /// A node is late with its answer to a question for all nodes, which may be under way on `link`. Returns whether to go on
    /// without it.
    fn leaves_out(&mut self, _node: NodeId, _link: Option<LinkId>) -> bool {
        true
    }
}

/// A part on its way to a link.
#[derive(Clone, Copy)]
pub struct Sending<'p> {
    /// Its place in the queue.
    pub ticket: Ticket,
    /// The part.
    pub part: &'p Part,
    /// ASKING goes before it.
    pub asks: bool,
    /// When its request has taken too long.
    pub deadline: Millis,
}

/// What the entry node knows, for refusals that name a node or a script.
pub trait Directory: Scripts {
    /// The member of the cluster that clients reach at this address.
    fn node_at(&self, host: &[u8], port: u16) -> Option<NodeId>;
}

/// What a reply did to its part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answered {
    /// It is done, or was given up before.
    Done,
    /// It is done, and the link watches keys from now on.
    Watches(Watched),
    /// It is done, but ASKING has cancelled its CLIENT CACHING, so its keys may not be tracked.
    Untracked,
    /// It was refused, and will be sent again.
    Repeats,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// To be sent from this moment on.
    Unsent(Millis),
    /// Sent on this link at this moment.
    Sent(LinkId, Millis),
    /// The part's bytes are its reply.
    Done,
}

/// A part, and how far it has come.
struct Progress {
    part: Part,
    state: State,
    /// When it was first tried.
    begun: Option<Millis>,
    silence: Silence,
    deadline: Millis,
    /// How often it was refused or its link was lost.
    failures: u32,
    /// It has failed, or found no node. Until then it only waits for other parts, which have their own deadlines.
    is_delayed: bool,
    /// It is unsent although its node can be reached, so it may be waiting for later parts.
    is_queued: bool,
    /// The link that it was last sent on is a stream.
    is_on_stream: bool,
    /// If it is refused, nothing that was sent behind it runs.
    halts: bool,
    /// It was sent behind such a part, and did not run.
    was_skipped: bool,
    /// The owner has said that its next reply is no refusal.
    is_final: bool,
    /// The node that it was redirected to, or else sent to.
    node: Option<NodeId>,
    is_redirected: bool,
    asks: bool,
    /// The last refusal, which the client gets if the part is given up.
    refusal: Option<Box<[u8]>>,
    standing: Standing,
}

/// One pending reply.
struct Place {
    parts: SmallVec<[Progress; 1]>,
    /// The number of parts that are not done.
    open: usize,
    join: Join,
    /// Later requests wait for its reply.
    is_alone: bool,
    /// Its number in the line.
    arrival: u64,
    /// Whether the client wants the reply (CLIENT REPLY).
    is_wanted: bool,
    /// The client does not wait for the reply, so leaving does not mean that it has given the request up.
    is_quiet: bool,
    /// The output that follows the reply.
    after: Vec<u8>,
    /// When the timeout of a blocking request is over.
    until: Option<Millis>,
    interrupt: Option<Interrupt>,
}

/// The pending replies of one client.
#[derive(Default)]
pub struct Queue {
    places: VecDeque<Place>,
    /// The number of the first place.
    first: u64,
    /// The length of the client's output that stands before the first place.
    ordered: usize,
    /// The bytes of all requests, replies and held output.
    bytes: usize,
    /// The number of parts that wait to be sent.
    unsent: usize,
    /// How many places there may be; 0 before the first reply.
    window: usize,
    /// The outcome of a write is unknown: nothing from there on is sent.
    is_cut_off: bool,
    /// The length of the largest reply so far.
    largest: usize,
    /// See [`Queue::take_abandoned`].
    abandoned: Vec<LinkId>,
    /// See [`Queue::share_line`].
    member: Option<Arc<Member>>,
    /// See [`Queue::note_ending`].
    is_ending: bool,
    /// See [`Queue::give_up`].
    is_given_up: bool,
    /// A write of the client's current pipeline has run, or may have.
    has_written: bool,
    /// The last refusal concerned a whole slot. The requests that were skipped behind it would have met it too.
    lacks_owner: bool,
    /// See [`Queue::is_timed`].
    is_timed: bool,
    /// The scripts that have run over each link since the queue was last empty. An older proof may precede a SCRIPT FLUSH.
    loaded: Vec<(LinkId, u32)>,
    /// The blocked request that is being [recalled](Queue::recall), or was once the queue is empty.
    recalled: Vec<u8>,
    /// The invalidations that may overtake the pending replies, in their order.
    copies: Vec<Copies>,
    /// See [`Queue::pass_pieces`].
    passed: Option<Passed>,
}

impl Queue {
    /// Whether no reply is pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Whether the client's next request must wait, whatever it is.
    pub fn is_full(&self) -> bool {
        self.places.len() >= self.window() && !self.may_exceed_window()
            || self.bytes >= BYTES_WANTED
            || self.places.front().is_some_and(|place| place.is_alone)
    }

    /// A request gets its position in the line only when it is taken in. So while the client waits there, the window counts
    /// only the reads, whose replies may be large.
    fn may_exceed_window(&self) -> bool {
        let reads = |place: &&Place| place.open > 0 && place.parts.iter().any(|it| !it.part.writes);
        self.is_in_line()
            && self.places.len() < WINDOW_MAX
            && self.places.iter().filter(reads).count() < self.window()
    }

    fn window(&self) -> usize {
        if self.window == 0 { WINDOW_FIRST } else { self.window }
    }

    /// Whether the first reply may depend on what arrives over this link. If not, the link can be held back.
    pub fn awaits(&self, link: LinkId) -> bool {
        let depends = |progress: &Progress| {
            progress.link() == Some(link) || progress.is_unsent() && progress.is_queued
        };
        self.places.front().is_none_or(|place| match self.next_needed_part() {
            Some(needed) => place.parts.get(needed).is_some_and(depends),
            None => place.parts.iter().any(depends),
        })
    }

    /// Whether a request for this slot has yet to run elsewhere.
    pub fn is_busy_with(&self, slot: Slot) -> bool {
        self.places
            .iter()
            .any(|place| place.is_alone || place.unfinished(Some(slot)).next().is_some())
    }

    /// Whether all pending requests publish a message.
    pub fn only_publishes(&self) -> bool {
        self.places.iter().flat_map(|place| &place.parts).all(|it| it.part.kind == Kind::Message)
    }

    /// Whether [`Queue::advance`] has something to do as time passes.
    pub fn waits(&self) -> bool {
        let is_timed = |place: &Place| {
            place.interrupt.is_some() || place.parts.last().is_some_and(Progress::is_for_node)
        };
        self.unsent > 0 || self.is_in_line() || self.places.front().is_some_and(is_timed)
    }

    /// Whether the last [`Queue::advance`] has left a part that only time will move on. Other parts wait for an event: their turn,
    /// a link or a new owner.
    pub fn is_timed(&self) -> bool {
        self.is_timed
    }

    /// Whether the pending replies only wait until other nodes have confirmed subscriptions.
    pub fn only_confirms(&self) -> bool {
        let confirms = |place: &Place| !place.is_alone && matches!(place.join, Join::Nothing);
        self.places.front().is_some_and(confirms)
    }

    /// The bytes that the queue keeps while it is empty.
    pub fn kept_bytes(&self) -> usize {
        self.places.capacity().min(WINDOW_FIRST) * size_of::<Place>()
    }

    /// The bytes that the queue holds.
    pub fn memory(&self) -> usize {
        self.bytes + self.copied_bytes() + self.places.capacity() * size_of::<Place>()
    }

    /// The bytes of the first reply's finished parts.
    pub fn gathered(&self) -> usize {
        let parts = self.places.front().into_iter().flat_map(|place| &place.parts);
        parts.filter(|it| it.state == State::Done).map(|it| it.part.bytes.len()).sum()
    }

    /// The bytes that wait behind the first reply.
    pub fn backlog(&self) -> usize {
        match (self.places.len(), self.places.front()) {
            (1, Some(only)) => only.after.len(),
            _ => self.bytes,
        }
    }

    /// The length of the largest reply that the client has had.
    pub fn largest_reply(&self) -> usize {
        self.largest
    }

    /// Adds a pending reply behind all output so far. Its parts are given up at `deadline`.
    pub fn push(&mut self, plan: Plan, is_wanted: bool, out: &mut Vec<u8>, deadline: Millis) {
        assert!(self.is_empty() || !plan.is_alone, "such a plan waits for an empty queue");
        self.hold_back(out);
        self.ordered = out.len();
        let place = self.place_of(plan, is_wanted, deadline);
        self.places.push_back(place);
    }

    /// The client expects no reply to the request that was added last, unless it fails.
    pub fn note_quiet(&mut self) {
        if let Some(last) = self.places.back_mut() {
            last.is_quiet = true;
        }
    }

    /// The connection is ending. Requests whose owner has failed no longer wait for another one, unless they are quiet: the
    /// application has given them up, and may since have written newer values through any node.
    pub fn note_ending(&mut self) {
        self.is_ending = true;
    }

    /// Adds a pending reply to an empty queue, before the output from `start` on.
    pub fn push_before(&mut self, plan: Plan, start: usize, deadline: Millis) {
        assert!(self.is_empty(), "only the output of the last command can be delayed");
        self.ordered = start;
        let place = self.place_of(plan, true, deadline);
        self.places.push_back(place);
    }

    fn place_of(&mut self, plan: Plan, is_wanted: bool, deadline: Millis) -> Place {
        let Plan { parts, join, is_alone } = plan;
        if self.places.capacity() == 0 {
            // The clients of a pool never need more.
            self.places.reserve_exact(1);
        }
        self.unsent += parts.len();
        self.bytes += parts.iter().map(|part| part.bytes.len()).sum::<usize>();
        let arrival = self.member.as_ref().map_or(0, |member| member.line.next_arrival());
        let begin = |part: Part| Progress {
            asks: matches!(part.target, Target::Watched(Watched { asks: true, .. })),
            is_delayed: part.pause_ms > 0,
            part,
            state: State::Unsent(Millis(0)),
            begun: None,
            silence: Silence::default(),
            deadline,
            failures: 0,
            is_queued: false,
            is_on_stream: false,
            halts: false,
            was_skipped: false,
            is_final: false,
            node: None,
            is_redirected: false,
            refusal: None,
            standing: Standing::new(arrival),
        };
        let open = parts.len();
        let parts = parts.into_iter().map(begin).collect();
        Place {
            parts,
            open,
            join,
            is_alone,
            arrival,
            is_wanted,
            is_quiet: !is_wanted,
            after: Vec::new(),
            until: None,
            interrupt: None,
        }
    }

    /// Moves the output that was written since the last pending reply was added behind that reply.
    pub fn hold_back(&mut self, out: &mut Vec<u8>) {
        let Some(last) = self.places.back_mut() else { return };
        let held = out.get(self.ordered..).filter(|_| !self.is_cut_off).unwrap_or_default();
        let len = held.len();
        last.after.extend_from_slice(held);
        self.bytes += len;
        out.truncate(self.ordered);
        self.pass_pushes(out);
        self.copy_invalidations(len);
    }

    /// The output has been sent or dropped, apart from `left` bytes. Nothing was written since [`Queue::hold_back`].
    #[inline]
    pub fn note_output(&mut self, left: usize) {
        self.ordered = left;
    }

    /// Sends the parts that may be sent now, and gives up those whose time is over. Returns how many it gave up.
    pub fn advance(&mut self, network: &mut dyn Network, now: Millis) -> u64 {
        let mut given_up = 0;
        if !self.waits() {
            return given_up;
        }
        self.is_timed = self.places.front().is_some_and(|place| place.interrupt.is_some());
        self.pass_interrupt(network);
        for at in 0..self.places.len() {
            let mut steps = 0..;
            while let Some(part) = steps.next().and_then(|it| self.places.get(at)?.nth_to_send(it))
            {
                let ticket = Ticket { place: self.first + at as u64, part };
                if let Some(reply) = self.try_part(ticket, network, now) {
                    given_up += u64::from(!reply.is_empty());
                    self.finish(ticket, &reply);
                }
                self.is_timed |= self.progress(ticket).is_some_and(|it| it.is_timed(now));
            }
        }
        given_up
    }

    /// Returns the reply of a part that is given up.
    fn try_part(
        &mut self,
        ticket: Ticket,
        network: &mut dyn Network,
        now: Millis,
    ) -> Option<Vec<u8>> {
        let progress = self.progress_mut(ticket)?;
        progress.begun.get_or_insert(now);
        progress.standing.review(now);
        if progress.is_for_node() && self.is_absent(ticket, network, now)? {
            return Some(self.progress(ticket)?.failure());
        }
        let is_abandoned = (self.is_ending || self.is_given_up)
            && !self.places.get(self.position(ticket)?)?.is_quiet;
        let progress = self.progress(ticket)?;
        match progress.state {
            State::Unsent(_)
                if progress.is_overdue(network, now) && !self.is_advancing(progress, now) =>
            {
                return Some(progress.timeout(network));
            }
            State::Unsent(_) if is_abandoned && progress.standing.has_lost_owner => {
                return Some(outage(network, ABANDONED));
            }
            State::Unsent(_) if is_abandoned && self.is_given_up && progress.part.writes => {
                return Some(outage(network, GIVEN_UP));
            }
            State::Unsent(_) if progress.part.pause_ms > 0 => {
                let progress = self.progress_mut(ticket)?;
                let pause = std::mem::take(&mut progress.part.pause_ms);
                progress.state = State::Unsent(now.saturating_add(pause));
                return None;
            }
            State::Unsent(from) if now >= from => {}
            State::Unsent(_) | State::Sent(..) | State::Done => return None,
        }
        if progress.part.timeout.is_some() {
            self.keep_timeout(ticket, now);
        }
        let progress = self.progress(ticket)?;
        let redirect = progress.node.filter(|_| progress.is_redirected);
        let choice = network.choose(&progress.part, redirect);
        let has_turn =
            matches!(choice, Choice::Link(..) | Choice::Later) && self.has_turn(ticket, now);
        let progress = self.progress(ticket)?;
        match choice {
            Choice::Link(link, node) if has_turn && self.is_in_turn(ticket, progress, link) => {
                let Progress { part, asks, deadline, .. } = progress;
                let sending = Sending { ticket, part, asks: *asks, deadline: *deadline };
                let transport = network.send(link, sending);
                self.unsent -= 1;
                let progress = self.progress_mut(ticket)?;
                (progress.state, progress.node) = (State::Sent(link, now), Some(node));
                progress.is_on_stream = transport != Transport::Connection;
                // The refusal that ends a wait halts nothing.
                progress.halts =
                    transport == Transport::Sequence && progress.part.kind != Kind::Blocking;
                progress.standing.note_sent(&progress.part);
            }
            Choice::Link(..) | Choice::Later => self.progress_mut(ticket)?.is_queued = true,
            Choice::Refused(text) => return Some(error(&text)),
            Choice::Unreachable if progress.part.slot().is_none() => {
                return Some(progress.failure());
            }
            Choice::Connecting { is_slow: false } => {
                self.await_owner(ticket, now);
                self.progress_mut(ticket)?.is_queued = true;
            }
            Choice::Unreachable | Choice::Connecting { is_slow: true } => {
                self.await_owner(ticket, now);
                let progress = self.progress_mut(ticket)?;
                progress.standing.has_lost_owner |= choice == Choice::Unreachable;
                (progress.is_redirected, progress.asks) = (false, false);
                (progress.is_delayed, progress.is_queued) = (true, false);
                return progress.is_overdue(network, now).then(|| progress.timeout(network));
            }
        }
        None
    }

    /// The client can no longer read. Unless one of its pending requests writes, none needs to run, and their streams are closed.
    pub fn abandon_reads(&mut self) {
        let only_reads =
            |place: &Place| !place.is_alone && place.parts.iter().all(|one| !one.part.writes);
        if !self.places.iter().all(only_reads) {
            return;
        }
        let mut unfinished = Vec::new();
        for (place, number) in self.places.iter().zip(self.first..) {
            let parts = place.parts.iter().enumerate();
            for (part, progress) in parts.filter(|(_, one)| one.state != State::Done) {
                self.abandoned.extend(progress.link().filter(|_| progress.is_on_stream));
                unfinished.push(Ticket { place: number, part });
            }
        }
        for ticket in unfinished {
            self.finish(ticket, &error("ERR The client has left"));
        }
    }

    /// The next link whose parts were given up. Closing it cancels them.
    pub fn take_abandoned(&mut self) -> Option<LinkId> {
        self.abandoned.pop()
    }

    /// Moves the replies that are due to the output, each through `write`. Returns true if a request has a further step. That keeps
    /// the request's deadline, unless the request blocks or is an invalidation that has advanced: it then gets `renewed`.
    pub fn release(
        &mut self,
        out: &mut Vec<u8>,
        topology: &Topology,
        renewed: Millis,
        write: &mut dyn FnMut(&[u8], &mut Vec<u8>),
    ) -> bool {
        self.hold_back(out);
        while let Some(place) = self.places.pop_front_if(|place| place.open == 0) {
            self.first += 1;
            self.bytes -= place.bytes();
            let deadline = match place.parts.first() {
                Some(first) if first.part.timeout.is_none() => first.deadline,
                _ => renewed,
            };
            let Place { mut parts, join, is_wanted, after, until, interrupt, .. } = place;
            let joined = match (join, parts.as_mut_slice()) {
                (Join::Only | Join::OrSplit(_), [only]) => {
                    Joined::Reply(std::mem::take(&mut only.part.bytes))
                }
                (join, parts) => {
                    let replies: Vec<&[u8]> = parts.iter().map(|one| &*one.part.bytes).collect();
                    join.of(&replies, parts.first().and_then(|one| one.node), topology)
                }
            };
            if let Joined::Reply(reply) = &joined
                && self.ends_recall(reply)
            {
                out.extend_from_slice(&after);
                continue;
            }
            match joined {
                Joined::Reply(reply) if is_wanted => write(&reply, out),
                Joined::Reply(_) | Joined::Nothing => {}
                Joined::Then(plan) => {
                    assert!(place.is_alone, "later requests wait for all steps");
                    self.bytes += after.len();
                    let deadline = if plan.join.renews_deadline() { renewed } else { deadline };
                    let mut next = self.place_of(plan, is_wanted, deadline);
                    if self.is_empty() {
                        self.renumber_copies();
                    } else {
                        // A pipelined request is being split. It keeps its position here and in the line.
                        self.first -= 1;
                        next.arrival = place.arrival;
                        next.parts
                            .iter_mut()
                            .for_each(|it| it.standing = Standing::new(place.arrival));
                    }
                    let is_quiet = place.is_quiet;
                    self.places.push_front(Place {
                        after,
                        until,
                        interrupt,
                        is_quiet,
                        is_alone: true,
                        ..next
                    });
                    self.ordered = out.len();
                    self.drop_copies();
                    return true;
                }
            }
            out.extend_from_slice(&after);
        }
        self.ordered = out.len();
        self.drop_copies();
        if self.is_empty() {
            self.places.shrink_to(WINDOW_FIRST);
            self.loaded.clear();
        }
        false
    }

    fn finish(&mut self, ticket: Ticket, reply: &[u8]) {
        let place = self.position(ticket).and_then(|at| self.places.get_mut(at));
        let Some(Place { parts, open, .. }) = place else {
            unreachable!("the part was just found")
        };
        let Some(progress) = parts.get_mut(ticket.part) else {
            unreachable!("and so was its place")
        };
        self.unsent -= usize::from(progress.is_unsent());
        self.bytes = self.bytes + reply.len() - progress.part.bytes.len();
        progress.part.bytes.clear();
        progress.part.bytes.extend_from_slice(reply);
        progress.state = State::Done;
        progress.standing = Standing::default();
        *open -= 1;
        if self.places.front().is_some_and(Place::is_race) {
            self.end_race();
        }
    }

    fn position(&self, ticket: Ticket) -> Option<usize> {
        usize::try_from(ticket.place.checked_sub(self.first)?).ok()
    }

    fn progress(&self, ticket: Ticket) -> Option<&Progress> {
        self.places.get(self.position(ticket)?)?.parts.get(ticket.part)
    }

    fn progress_mut(&mut self, ticket: Ticket) -> Option<&mut Progress> {
        let at = self.position(ticket)?;
        self.places.get_mut(at)?.parts.get_mut(ticket.part)
    }
}

impl Place {
    /// The parts of a split read leave in the order of its keys, in which their replies can be passed on.
    fn nth_to_send(&self, step: usize) -> Option<usize> {
        match self.read_order() {
            Some(order) => order.get(step).copied(),
            None => (step < self.parts.len()).then_some(step),
        }
    }

    /// The open parts that concern one slot or any, with their positions.
    fn unfinished(&self, slot: Option<Slot>) -> impl Iterator<Item = (usize, &Progress)> {
        let positions =
            match slot.is_none() || self.parts.first().is_some_and(|it| it.part.spans_slots) {
                true => 0..self.parts.len(),
                false => self
                    .parts
                    .binary_search_by_key(&slot, |it| it.part.slot())
                    .map_or(0..0, |at| at..at + 1),
            };
        positions
            .filter_map(|at| Some((at, self.parts.get(at)?)))
            .filter(|(_, it)| it.state != State::Done)
    }

    fn bytes(&self) -> usize {
        self.after.len()
            + self.parts.iter().map(|progress| progress.part.bytes.len()).sum::<usize>()
    }
}

/// The error for a request that has not run because its owner is away.
fn outage(network: &dyn Network, reason: &str) -> Vec<u8> {
    let code = if network.has_one_shard() { "LOADING" } else { "CLUSTERDOWN" };
    error(&format!("{code} {reason}"))
}

impl Progress {
    fn is_unsent(&self) -> bool {
        matches!(self.state, State::Unsent(_))
    }

    fn is_for_node(&self) -> bool {
        matches!(self.part.target, Target::Node(_))
    }

    fn is_timed(&self, now: Millis) -> bool {
        self.is_for_node()
            || self.standing.has_turn()
            || matches!(self.state, State::Unsent(from) if from > now)
    }

    /// The link that it is under way on.
    fn link(&self) -> Option<LinkId> {
        match self.state {
            State::Sent(link, _) => Some(link),
            State::Unsent(_) | State::Done => None,
        }
    }

    /// Whether an unsent part is given up.
    fn is_overdue(&self, network: &dyn Network, now: Millis) -> bool {
        let Some(slot) = self.part.slot() else { return now >= self.deadline };
        self.is_delayed
            && (now >= self.deadline || !self.is_redirected && network.is_hopeless(slot))
    }

    /// The reply of a part that is given up. It did not run, or it only reads.
    fn failure(&self) -> Vec<u8> {
        self.refusal_or(TIMED_OUT)
    }

    /// The same for one that has found no owner in time.
    fn timeout(&self, network: &dyn Network) -> Vec<u8> {
        match self.part.slot().is_some() && network.has_one_shard() {
            true => error(HOME_IS_AWAY),
            false => self.failure(),
        }
    }

    fn refusal_or(&self, text: &str) -> Vec<u8> {
        if let Target::Node(node) = self.part.target {
            return absence::reply(self.part.absence, node);
        }
        match &self.refusal {
            // The client would not understand a redirect.
            Some(refusal)
                if matches!(
                    Refusal::of(refusal, false),
                    Some(Refusal::Later | Refusal::NoScript)
                ) =>
            {
                refusal.to_vec()
            }
            Some(_) | None => error(text),
        }
    }
}
