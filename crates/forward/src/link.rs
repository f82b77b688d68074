//! The state of one session on another node: its handshake, the bytes that wait to leave, and which reply belongs to which
//! part. It knows neither the socket nor the stream of a trunk that carries it.

use std::collections::VecDeque;
use std::sync::Arc;

use larder_base::modules::Dialect;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_protocol::token::Framer;
use larder_protocol::{Value, encode_command};

use crate::buffer::Buffer;
use crate::frame::{self, is_error};
use crate::part::{Kind, Needs, Part};
use crate::queue::{Ticket, Transport};
use crate::refusal::Refusal;
use crate::scan;
use crate::sequence::{SKIPPED, Sender, Sequencing};
use crate::subscriptions::{Change, Subscriptions, Wanted};
use crate::trunk::{BLOCKED_AS, FINAL, STANDS_BY, STREAM_KEPT_BYTES};

/// A link with more unsent bytes takes no further parts.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// An empty buffer of a connection keeps this much room.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The state that a link's session must have on the other node. Clients with equal profiles can share a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Profile {
    /// The user that the link acts as; `None` keeps the link's own.
    pub user: Option<Vec<u8>>,
    /// The database.
    pub db: u8,
    /// RESP3 instead of RESP2.
    pub is_resp3: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// The dialect of search and JSON.
    pub dialect: Dialect,
    /// The client uses the reader port.
    pub is_reader: bool,
    /// The options of CLIENT TRACKING ON, if the client tracks keys.
    pub tracking: Option<Vec<Vec<u8>>>,
}

/// How links log in.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// The user.
    pub user: Vec<u8>,
    /// The password; empty if there is none.
    pub password: Vec<u8>,
}

/// Why a link is of no more use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The node sent something that is no reply to a request.
    #[error("the node broke the protocol")]
    Protocol,
    /// The node refused the handshake. The text is an error for clients.
    #[error("{0}")]
    Refused(String),
    /// The node is starting and takes no login yet, so it counts as unreachable.
    #[error("{0}")]
    Loading(String),
    /// The node does not make the connection a trunk. A plain link may work, or finds out what is wrong.
    #[error("the node accepts no trunk")]
    NoTrunk,
    /// A halted stream has skipped a change of its session, which nothing would repeat.
    #[error("the node skipped a change of the session")]
    Skipped,
}

/// What arrived on a link.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'b> {
    /// The handshake is complete.
    Ready,
    /// The reply to a part of the client with this token.
    Reply(u64, Ticket, &'b [u8]),
    /// The reply to this part, which follows, is no refusal whatever it says.
    Final(u64, Ticket),
    /// This part has blocked. If it is sent again, it must be as this encoded request.
    Blocked(u64, Ticket, &'b [u8]),
    /// A push.
    Push(&'b [u8]),
}

/// A command of the handshake.
#[derive(Clone, Copy, Debug)]
enum Step {
    Auth,
    Hello,
    /// `is_own_user`: the link is logged in as the wanted user already.
    Forwarding {
        is_own_user: bool,
    },
    /// CLIENT FORWARDING with STREAMS.
    Streams,
    /// No command: a stream waits until its trunk is ready.
    Trunk,
    /// In RESP2, only a node that knows CLIENT FORWARDING pushes invalidations.
    Tracking {
        is_resp3: bool,
    },
    /// A node that lacks or refuses it keeps its own dialect.
    Dialect,
    Other,
}

/// Commands whose replies have yet to come.
struct Flight {
    /// The client and its part; `None` if the reply is dropped.
    ticket: Option<(u64, Ticket)>,
    replies_left: usize,
    blocks: bool,
    /// Its request has a time limit of its own, which no sign of life extends.
    is_timed: bool,
    /// It changes the session, so the link is of no use if it fails.
    adapts: bool,
}

/// One session on another node.
pub struct Link {
    node: NodeId,
    handshake: VecDeque<Step>,
    /// The node has accepted CLIENT FORWARDING.
    forwards: bool,
    has_slot_cursors: bool,
    /// It is a stream of a trunk.
    is_stream: bool,
    output: Buffer,
    /// The beginning of a reply.
    input: Vec<u8>,
    framer: Framer,
    flights: VecDeque<Flight>,
    /// Why a queued command of the first flight's transaction was refused.
    refusal: Option<Vec<u8>>,
    /// When the node last sent something, or was first expected to.
    active: Millis,
    subscriptions: Wanted,
    sequence: Sequencing,
    /// The number of flights that adapt the session.
    adapting: usize,
}

impl Link {
    /// A link over a connection of its own, whose handshake waits to be sent.
    pub fn new(node: NodeId, login: &Login, profile: &Profile, now: Millis) -> Link {
        let mut link = Link::empty(node, now);
        link.log_in(login, profile);
        if let Some(user) = &profile.user {
            let step = Step::Forwarding { is_own_user: *user == login.user };
            link.add_step(step, &[b"CLIENT", b"FORWARDING", user]);
        }
        link.set_up(profile);
        link
    }

    /// The handshake of a trunk. Its streams begin with the user and the protocol version of `profile`.
    pub fn trunk(node: NodeId, login: &Login, profile: &Profile, now: Millis) -> Link {
        let mut link = Link::empty(node, now);
        link.log_in(login, profile);
        let user = profile.user.as_ref().unwrap_or(&login.user);
        link.add_step(Step::Streams, &[b"CLIENT", b"FORWARDING", user, b"STREAMS"]);
        link
    }

    /// A link over a stream. It sends nothing before [`Link::attach`].
    pub fn stream(node: NodeId, profile: &Profile, now: Millis) -> Link {
        let mut link = Link::empty(node, now);
        (link.is_stream, link.forwards, link.has_slot_cursors) = (true, true, true);
        link.handshake.push_back(Step::Trunk);
        link.set_up(profile);
        link
    }

    fn empty(node: NodeId, now: Millis) -> Link {
        Link {
            node,
            handshake: VecDeque::new(),
            forwards: false,
            has_slot_cursors: false,
            is_stream: false,
            output: Buffer::default(),
            input: Vec::new(),
            framer: Framer::default(),
            flights: VecDeque::new(),
            refusal: None,
            active: now,
            subscriptions: Wanted::default(),
            sequence: Sequencing::default(),
            adapting: 0,
        }
    }

    fn add_step(&mut self, step: Step, words: &[&[u8]]) {
        self.handshake.push_back(step);
        encode_command(self.output.end(), words);
    }

    fn log_in(&mut self, login: &Login, profile: &Profile) {
        if !login.password.is_empty() {
            self.add_step(Step::Auth, &[b"AUTH", &login.user, &login.password]);
        }
        self.add_step(Step::Hello, &[b"HELLO", if profile.is_resp3 { b"3" } else { b"2" }]);
    }

    fn set_up(&mut self, profile: &Profile) {
        if profile.db != 0 {
            self.add_step(Step::Other, &[b"SELECT", profile.db.to_string().as_bytes()]);
        }
        if profile.is_reader {
            self.add_step(Step::Other, &[b"READONLY"]);
        }
        if profile.no_touch {
            self.add_step(Step::Other, &[b"CLIENT", b"NO-TOUCH", b"ON"]);
        }
        if profile.dialect != Dialect::Redis {
            self.add_step(Step::Dialect, &dialect_request(profile.dialect));
        }
        if let Some(options) = &profile.tracking {
            self.add_step(
                Step::Tracking { is_resp3: profile.is_resp3 },
                &tracking_request(options),
            );
        }
    }

    /// Changes the session of a ready stream to another profile of the same user. Unlike a new stream, it keeps its watched and
    /// tracked keys.
    pub fn adapt(&mut self, old: &Profile, new: &Profile, now: Millis) {
        let mut change = |words: &[&[u8]]| {
            self.adapting += 1;
            self.expect(
                Flight {
                    ticket: None,
                    replies_left: 1,
                    blocks: false,
                    is_timed: false,
                    adapts: true,
                },
                now,
            );
            encode_command(self.output.end(), words);
        };
        if old.is_resp3 != new.is_resp3 {
            change(&[b"HELLO", if new.is_resp3 { b"3" } else { b"2" }]);
        }
        if old.db != new.db {
            change(&[b"SELECT", new.db.to_string().as_bytes()]);
        }
        if old.no_touch != new.no_touch {
            change(&[b"CLIENT", b"NO-TOUCH", if new.no_touch { b"ON" } else { b"OFF" }]);
        }
        if old.tracking != new.tracking {
            change(&[b"CLIENT", b"TRACKING", b"OFF"]);
            if let Some(options) = &new.tracking {
                change(&tracking_request(options));
            }
        }
        if old.dialect != new.dialect {
            self.tell(&dialect_request(new.dialect), now);
        }
    }

    /// Whether the node has confirmed the handshake and all later changes of the session.
    pub fn is_set_up(&self) -> bool {
        self.is_ready() && self.adapting == 0
    }

    /// The node can run the requests of this stream [in sequence](crate::sequence).
    pub fn offer_sequence(&mut self) {
        self.sequence.is_offered = true;
    }

    /// Says whether it should. That takes effect once no reply is under way.
    pub fn want_sequence(&mut self, is_wanted: bool) {
        self.sequence.is_wanted = is_wanted;
    }

    /// Names the client of a stream. The node is told once no reply is under way.
    #[inline]
    pub fn set_sender(&mut self, sender: &Arc<Sender>) {
        if self.is_stream {
            self.sequence.set_sender(sender);
        }
    }

    /// What carries the parts that are under way.
    pub fn transport(&self) -> Transport {
        match (self.sequence.is_on, self.is_stream) {
            (true, _) => Transport::Sequence,
            (false, true) => Transport::Stream,
            (false, false) => Transport::Connection,
        }
    }

    /// The trunk of a stream is ready.
    pub fn attach(&mut self) {
        assert!(matches!(self.handshake.pop_front(), Some(Step::Trunk)), "a stream has one trunk");
        self.begin_if_ready();
    }

    fn begin_if_ready(&mut self) {
        if self.is_ready() {
            let names = self.subscriptions.on(self.is_stream);
            Subscriptions::default().change_to(names, self.output.end());
        }
    }

    /// Replaces a stream that was never attached by `plain`, which gets its subscriptions.
    pub fn replace_by(&mut self, plain: Link) {
        self.subscriptions = std::mem::replace(self, plain).subscriptions;
    }

    /// Whether it is a stream of a trunk.
    pub fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// Whether replies are under way.
    pub fn is_busy(&self) -> bool {
        !self.flights.is_empty()
    }

    /// Whether the next reply may take any time.
    pub fn blocks(&self) -> bool {
        self.flights.front().is_some_and(|flight| flight.blocks)
    }

    /// The bytes of the reply that has begun to arrive.
    pub fn partial_bytes(&self) -> usize {
        self.input.len()
    }

    /// Moves the elements that have arrived of this part's reply to `out`, and returns whether there were any. The reply's first
    /// byte stays, so that its rest is never taken for an error or a push. With `has_begun`, that byte is not passed on again.
    pub fn take_elements(
        &mut self,
        ticket: (u64, Ticket),
        has_begun: bool,
        out: &mut Vec<u8>,
    ) -> bool {
        let is_its_reply = |it: &Flight| it.ticket == Some(ticket) && it.replies_left == 1;
        if !self.flights.front().is_some_and(is_its_reply)
            || !matches!(self.input.first(), Some(b'*' | b'%' | b'~'))
        {
            return false;
        }
        let Some(end) = self.framer.forget_after(1) else { return false };
        out.extend(self.input.first().filter(|_| !has_begun));
        out.extend(self.input.drain(1..end));
        true
    }

    /// The node could send nothing until now, so its silence so far does not count.
    pub fn excuse_silence(&mut self, now: Millis) {
        self.active = now;
    }

    /// The node has answered a ping behind the requests of this stream, so it has them and is working. As on a lone server,
    /// they may then take any time. Giving up would close a client whose script goes on to run.
    pub fn note_pong(&mut self, now: Millis) {
        if self.is_ready() && self.flights.front().is_some_and(|flight| !flight.is_timed) {
            self.active = now;
        }
    }

    /// About the bytes that it takes on the heap while it is idle. Requests and replies are charged to their clients.
    pub fn memory(&self) -> usize {
        self.output.capacity().min(self.kept_bytes())
            + self.input.capacity().min(self.kept_bytes())
            + self.flights.capacity() * size_of::<Flight>()
            + self.subscriptions.present.memory()
    }

    fn kept_bytes(&self) -> usize {
        if self.is_stream { STREAM_KEPT_BYTES } else { KEPT_BYTES_MAX }
    }

    /// Whether the handshake is complete. No part is sent before, so a failed connection attempt leaves nothing in doubt.
    pub fn is_ready(&self) -> bool {
        self.handshake.is_empty()
    }

    /// Whether the link takes a further part now.
    pub fn has_room(&self) -> bool {
        self.is_set_up()
            && self.unsent().len() < UNSENT_BYTES_MAX
            && !(self.sequence.has_halted && self.is_busy())
    }

    /// Checks that the node of a ready link can run a part.
    ///
    /// # Errors
    /// The error for the client.
    pub fn check(&self, needs: Needs) -> Result<(), String> {
        match needs {
            Needs::Forwarding(reason) if !self.forwards => Err(self.lacks_forwarding(reason)),
            Needs::SlotCursors if !self.has_slot_cursors => Err(format!(
                "ERR SCAN cannot be forwarded to node {}, which is older than Redis 7.4. Scan each primary on its usual port",
                self.node
            )),
            Needs::Streams(purpose) if !self.is_stream => Err(format!(
                "CROSSSLOT Node {} must run Larder and accept CLIENT FORWARDING to {purpose}. Replace it, or give the keys \
                 the same hash tag",
                self.node
            )),
            Needs::Invalidation if !self.is_stream => Err(format!(
                "MIXED Node {} is Redis or Valkey, which lack CACHE.INVALIDATE. Replace it, or move its slots away",
                self.node
            )),
            Needs::Search if !self.is_stream => Err(format!(
                "ERR Node {} is Redis or Valkey, so its slots cannot be searched. Replace it, or move its slots away",
                self.node
            )),
            Needs::Nothing
            | Needs::Forwarding(_)
            | Needs::Streams(_)
            | Needs::SlotCursors
            | Needs::Invalidation
            | Needs::Search => Ok(()),
        }
    }

    fn lacks_forwarding(&self, reason: &str) -> String {
        format!(
            "ERR Node {} does not accept CLIENT FORWARDING, which is needed {reason}. Use that node's usual port",
            self.node
        )
    }

    /// Queues a part of the client with this token; `asks` puts ASKING before it. The node's silence counts from `since`.
    pub fn send(&mut self, ticket: (u64, Ticket), part: &Part, asks: bool, since: Millis) {
        let replies_left = usize::from(part.caching.is_some()) + usize::from(asks) + part.commands;
        let blocks = part.kind == Kind::Blocking;
        let is_timed = part.needs == Needs::Search;
        self.expect(
            Flight { ticket: Some(ticket), replies_left, blocks, is_timed, adapts: false },
            since,
        );
        if let Some(caches) = part.caching {
            let answer = if caches { "YES" } else { "NO" };
            encode_command(self.output.end(), &["CLIENT", "CACHING", answer]);
        }
        if asks {
            encode_command(self.output.end(), &["ASKING"]);
        }
        self.output.end().extend_from_slice(match &part.kind {
            Kind::Scan { tag, restart } if *tag != scan::tag_of(self.node) => restart,
            _ => &part.bytes,
        });
    }

    /// Queues a command, and drops its reply.
    pub fn tell(&mut self, words: &[&[u8]], now: Millis) {
        self.expect(
            Flight { ticket: None, replies_left: 1, blocks: false, is_timed: false, adapts: false },
            now,
        );
        encode_command(self.output.end(), words);
    }

    /// Queues PING if the link has had nothing to do for so long, and drops its reply.
    pub fn probe_after(&mut self, idle_ms: i64, now: Millis) -> bool {
        let is_due =
            self.is_ready() && self.flights.is_empty() && now.since(self.active) >= idle_ms;
        if is_due {
            self.tell(&[b"PING"], now);
        }
        is_due
    }

    /// Begins a flight, whose commands are queued next.
    fn expect(&mut self, flight: Flight, now: Millis) {
        if self.flights.is_empty() {
            self.sequence.resume(self.output.end());
            self.active = now;
        }
        self.flights.push_back(flight);
    }

    /// Changes the subscriptions of a RESP3 link, now or after its handshake. Returns whether they differed.
    pub fn subscribe(&mut self, wanted: Wanted) -> bool {
        let before = std::mem::replace(&mut self.subscriptions, wanted);
        let (old, new) = (before.on(self.is_stream), self.subscriptions.on(self.is_stream));
        if self.is_ready() {
            old.change_to(new, self.output.end());
        }
        old != new
    }

    /// Replaces the link's pointer to all subscriptions of its client, and sends nothing. The set can be changed in place only
    /// while no link points to it.
    pub fn share_subscriptions(
        &mut self,
        all: Option<Arc<Subscriptions>>,
    ) -> Option<Arc<Subscriptions>> {
        std::mem::replace(&mut self.subscriptions.all, all)
    }

    /// Passes on a change of that set. `is_present`: its messages originate on this link's node now.
    pub fn change_subscription(&mut self, change: Change<'_>, is_present: bool) {
        let is_own = (is_present || !change.is_added) && self.subscriptions.present.apply(change);
        if self.is_ready() && (is_own || self.is_stream) {
            change.encode(self.output.end());
        }
    }

    /// Whether it is of use only if its node can stand by.
    pub fn is_for_standby(&self) -> bool {
        self.subscriptions.present.is_empty() && self.subscriptions.all.is_some()
    }

    /// Whether the node has yet to answer on the connection that carries the link.
    pub fn is_connecting(&self) -> bool {
        matches!(self.handshake.front(), Some(Step::Trunk | Step::Auth | Step::Hello))
    }

    /// The bytes that wait to be sent.
    pub fn unsent(&self) -> &[u8] {
        self.output.bytes()
    }

    /// So many of them have been sent.
    pub fn note_sent(&mut self, count: usize) {
        self.output.consume(count, self.kept_bytes());
    }

    /// For how many milliseconds the node has owed a reply without sending anything.
    pub fn silent_for(&self, now: Millis) -> i64 {
        let owes = !self.is_ready() || self.is_busy() && !self.blocks();
        if owes { now.since(self.active) } else { 0 }
    }

    /// For how many milliseconds the link has had nothing to do.
    pub fn idle_for(&self, now: Millis) -> i64 {
        if self.flights.is_empty() && self.subscriptions.all.is_none() {
            now.since(self.active)
        } else {
            0
        }
    }

    /// Ends the link, and returns the parts that were not answered. The node may have run any of them.
    pub fn into_unanswered(self) -> impl Iterator<Item = (u64, Ticket)> {
        self.flights.into_iter().filter_map(|flight| flight.ticket)
    }

    /// Takes bytes from the node, and reports what they complete.
    ///
    /// # Errors
    /// The link must be closed.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        now: Millis,
        report: &mut dyn FnMut(Event<'_>),
    ) -> Result<(), LinkError> {
        self.active = now;
        let mut input = std::mem::take(&mut self.input);
        if input.is_empty() {
            let used = self.take_replies(bytes, report)?;
            input.extend_from_slice(bytes.get(used..).unwrap_or_default());
        } else {
            input.extend_from_slice(bytes);
            let used = self.take_replies(&input, report)?;
            if used > 0 {
                input.drain(..used);
                input.shrink_to(self.kept_bytes());
            }
        }
        self.input = input;
        Ok(())
    }

    /// Returns the length of the whole replies in `input`.
    fn take_replies(
        &mut self,
        input: &[u8],
        report: &mut dyn FnMut(Event<'_>),
    ) -> Result<usize, LinkError> {
        let mut rest = input;
        while let Some(len) = self.framer.next(rest).map_err(|_| LinkError::Protocol)? {
            let reply;
            (reply, rest) = rest.split_at(len);
            if reply.first() == Some(&b'>') {
                report(self.notice(reply).unwrap_or(Event::Push(reply)));
            } else if let Some(step) = self.handshake.pop_front() {
                self.shake(step, reply).inspect_err(|_| self.handshake.push_front(step))?;
                if self.is_ready() {
                    self.begin_if_ready();
                    report(Event::Ready);
                }
            } else {
                self.take_reply(reply, report)?;
            }
        }
        Ok(input.len() - rest.len())
    }

    /// What a push of a stream says about the part that is answered next.
    fn notice<'b>(&self, push: &'b [u8]) -> Option<Event<'b>> {
        let (token, ticket) = self.flights.front().filter(|_| self.is_stream)?.ticket?;
        if push == FINAL {
            return Some(Event::Final(token, ticket));
        }
        Some(Event::Blocked(token, ticket, push.strip_prefix(BLOCKED_AS)?))
    }

    fn take_reply(
        &mut self,
        reply: &[u8],
        report: &mut dyn FnMut(Event<'_>),
    ) -> Result<(), LinkError> {
        let flight = self.flights.front_mut().ok_or(LinkError::Protocol)?;
        flight.replies_left -= 1;
        if is_error(reply) {
            self.sequence.note_error(reply);
            if flight.ticket.is_none() && reply == SKIPPED {
                return Err(LinkError::Skipped);
            }
        }
        if flight.adapts {
            self.shake(Step::Other, reply)?;
            self.flights.pop_front();
            self.adapting -= 1;
            report(Event::Ready);
            return Ok(());
        }
        if flight.replies_left > 0 {
            if self.refusal.is_none() && reply.starts_with(b"-") && reply != SKIPPED {
                self.refusal = Some(match Refusal::of(reply, false) {
                    Some(_) => reply.to_vec(),
                    None => crate::transaction::aborted_by(reply),
                });
            }
            return Ok(());
        }
        // Only these replies prove that no command of the transaction ran.
        let refusal =
            self.refusal.take().filter(|_| reply.starts_with(b"-EXECABORT ") || reply == SKIPPED);
        if let Some((token, ticket)) = self.flights.pop_front().and_then(|flight| flight.ticket) {
            report(Event::Reply(token, ticket, refusal.as_deref().unwrap_or(reply)));
        }
        Ok(())
    }

    fn shake(&mut self, step: Step, reply: &[u8]) -> Result<(), LinkError> {
        let cure = match step {
            Step::Tracking { is_resp3: false } if !self.forwards => {
                return Err(LinkError::Refused(self.lacks_forwarding("to track keys in RESP2")));
            }
            Step::Trunk => return Err(LinkError::Protocol),
            Step::Streams if !is_error(reply) && text_of(reply) != STANDS_BY => {
                return Err(LinkError::NoTrunk);
            }
            _ if !is_error(reply) => {
                self.forwards |= matches!(step, Step::Forwarding { .. });
                self.has_slot_cursors |= matches!(step, Step::Hello) && has_slot_cursors(reply);
                return Ok(());
            }
            // As on a lone server, the client learns of the script and can kill it.
            _ if reply.starts_with(b"-BUSY ") => return Err(LinkError::Refused(text_of(reply))),
            Step::Auth | Step::Hello if reply.starts_with(b"-LOADING ") => {
                return Err(LinkError::Loading(text_of(reply)));
            }
            Step::Streams => return Err(LinkError::NoTrunk),
            Step::Dialect => return Ok(()),
            // Redis and Valkey lack the command. The link then keeps its own user.
            Step::Forwarding { .. } if reply.starts_with(b"-ERR ") => return Ok(()),
            Step::Forwarding { is_own_user: true } => return Ok(()),
            Step::Forwarding { .. } => {
                "On every node, masteruser needs +client|forwarding and the client's user must exist"
            }
            Step::Auth | Step::Hello => "Check masteruser and masterauth",
            Step::Tracking { .. } | Step::Other => "Give all nodes the same users and databases",
        };
        let (node, text) = (self.node, text_of(reply));
        let text = text.trim_end_matches('.');
        Err(LinkError::Refused(format!(
            "ERR Node {node} refuses forwarded requests: {text}. {cure}"
        )))
    }
}

fn dialect_request(dialect: Dialect) -> [&'static [u8]; 3] {
    [b"CLIENT", b"CAPA", dialect.capability().as_bytes()]
}

fn tracking_request(options: &[Vec<u8>]) -> Vec<&[u8]> {
    let mut words: Vec<&[u8]> = vec![b"CLIENT", b"TRACKING", b"ON"];
    words.extend(options.iter().map(Vec::as_slice));
    words
}

fn text_of(error: &[u8]) -> String {
    let text = frame::string(error).or(error.get(1..)).unwrap_or_default();
    String::from_utf8_lossy(text).trim_end().replace(['\r', '\n'], " ")
}

/// Redis has the slot in its SCAN cursors since 7.4, and Valkey since 8.
fn has_slot_cursors(hello: &[u8]) -> bool {
    let values = match larder_protocol::parse(hello) {
        Ok(Some((Value::Array(values), _))) => values,
        Ok(Some((Value::Map(pairs), _))) => {
            pairs.into_iter().flat_map(<[Value; 2]>::from).collect()
        }
        _ => return false,
    };
    let mut texts = values.iter().map(Value::as_bytes);
    let version = texts.find(|text| *text == Some(b"version")).and(texts.next()).flatten();
    let version = String::from_utf8_lossy(version.unwrap_or_default());
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge([7, 4])
}
