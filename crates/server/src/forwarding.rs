//! One worker's runtime for forwarding: it connects the crate `larder_forward` to sockets, sessions and the routing table. It
//! runs no command, and leaves the event loop to the worker.
//!
//! - `view`: the routing table and the options, as planning needs them;
//! - `requests`: turns a request into a pending reply;
//! - `search`, `invalidation`: do the same for the commands that need every slot, on the usual port too;
//! - `links`: the connections to other nodes, and the streams on them;
//! - `network`: chooses the link for a part;
//! - `redirects`: brings invalidations to a client of another node;
//! - `mirroring`: keeps a client's watches and tracking on other nodes in step with its session;
//! - `listening`: does the same for its subscriptions;
//! - `census`: tells other nodes how many subscribers this worker has.

mod census;
mod invalidation;
mod links;
mod listening;
mod mirroring;
mod network;
mod redirects;
mod requests;
mod search;
mod view;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::hash::KeyHasher;
use larder_base::time::Millis;
use larder_engine::Engine;
use larder_forward::link::Event as LinkEvent;
use larder_forward::part::{Lane, LinkId};
use larder_forward::queue::{Answered, Lost};
use larder_forward::rota::Rota;
use larder_forward::subscriptions::Push;
use larder_forward::trunk::WINDOW_BYTES;
use larder_net::{Event, Reactor};
use larder_protocol::Reply;

use self::census::Reports;
pub use self::links::TOKENS;
use self::links::{Arrival, Channel, Links};
pub use self::listening::may_change_subscriptions;
use self::network::ClientNetwork;
pub use self::requests::Taken;
use self::view::{Known, View};
use crate::client::connection::{Client, Connection};
use crate::client::session::PortRole;
use crate::dispatch::forwarding::{awaits_successor, check_written};
use crate::node::client_slots::{self, WorkerState};
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Message};
use crate::server::Server;
use crate::working_memory::Account;
use crate::working_memory::gathering::Gatherer;

/// The time between two looks at requests that wait for a node.
const RETRY_MS: i64 = 10;
/// The most clients that get such a look: of those that wait for their time, and of those that wait for an event. The latter
/// are looked at only to dial again, and to notice their deadlines.
const TIMED_LOOKS_MAX: usize = 256;
const WAITING_LOOKS_MAX: usize = 64;
/// The time between two looks at silent and idle links.
const UPKEEP_MS: i64 = 100;
/// A client that hangs up after waiting this long may have timed out.
const LATE_MS: i64 = 20;
/// After this long it is taken to have, rather than to have ended its input after its last request.
const TIMEOUT_MS_MIN: i64 = 150;
/// The same if some of its input is unread, and may have been sent just now.
const BULK_TIMEOUT_MS_MIN: i64 = 1000;
/// Replies are fetched from former owners until so many bytes are unread. That is below the backlog at which a client is closed.
const RESCUED_BYTES_MAX: usize = 128 << 20;

/// What a worker lends to its forwarder.
#[derive(Clone, Copy)]
pub struct Turn<'w> {
    /// The server.
    pub server: &'w Server,
    /// The worker's reactor, which also watches the links.
    pub reactor: &'w Reactor,
    /// The current time.
    pub now: Millis,
}

/// The forwarding state of one worker.
pub struct Forwarder {
    /// The number of its worker.
    worker: usize,
    view: View,
    links: Links,
    /// Clients whose pending replies or output have changed in this turn, in the order in which that happened.
    touched: Vec<u64>,
    /// Clients with parts that wait for an owner, a link or their turn in the line.
    waiting: Rota,
    /// Clients with parts that wait for their time, or for their turn to be gathered.
    timed: Rota,
    /// Clients that need links although they send nothing: for keyspace events, shard channels or broadcast tracking.
    listening: BTreeSet<u64>,
    /// Those of them that lack a link, because its node could not be reached.
    unlinked: Rota,
    /// Clients that redirect their invalidations to another node.
    relaying: BTreeSet<u64>,
    /// Their links must be checked against the routing table.
    are_listeners_stale: bool,
    reports: Reports,
    retried: Millis,
    kept_up: Millis,
    /// The bytes of the links in the ledger.
    charged: usize,
}

impl Forwarder {
    /// A forwarder without links.
    pub fn new(server: &Server, worker: usize, reactor: &Reactor) -> Forwarder {
        // Each worker of each node starts elsewhere, so a node can recognise its own streams by their numbers.
        let first_id = KeyHasher::new(worker as u64, 0).hash(server.run_id.as_bytes()) >> 3;
        Forwarder {
            worker,
            view: View::of(server, crate::system::clock::now()),
            links: Links::new(reactor, first_id),
            touched: Vec::new(),
            waiting: Rota::default(),
            timed: Rota::default(),
            unlinked: Rota::default(),
            charged: 0,
            listening: BTreeSet::new(),
            relaying: BTreeSet::new(),
            are_listeners_stale: false,
            reports: Reports::default(),
            retried: Millis(0),
            kept_up: Millis(0),
        }
    }

    /// Whether [`Forwarder::begin_round`] has nothing to do.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.touched.is_empty()
            && !self.has_waiting()
            && self.charged == 0
            && self.listening.is_empty()
            && self.relaying.is_empty()
            && !(self.reports.is_due || self.reports.is_active)
            && self.links.is_empty()
    }

    /// Whether requests wait for a node or for their time.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.timed.is_empty()
    }

    fn touch_some_waiting(&mut self, turn: Turn<'_>) {
        // While a crowd passes one by one, each look delays all of it.
        let divisor = if turn.server.cluster.line.advances(turn.now) { 8 } else { 1 };
        self.touched.extend(self.timed.take(TIMED_LOOKS_MAX));
        self.touched.extend(self.waiting.take(WAITING_LOOKS_MAX / divisor));
    }

    /// How long the worker may sleep.
    #[inline]
    pub fn rest(&self) -> Duration {
        let is_due = !self.touched.is_empty() || self.links.are_due() || self.reports.is_due;
        match (!is_due, !self.has_waiting()) {
            (false, _) => Duration::ZERO,
            (true, false) => Duration::from_millis(RETRY_MS.unsigned_abs()),
            (true, true) => Duration::MAX,
        }
    }

    /// What the sockets of links are read into. It is allocated on first use.
    pub fn read_buffer(&mut self) -> &mut Vec<u8> {
        &mut self.links.buffer
    }

    /// Has a client looked at in this turn.
    pub fn touch(&mut self, token: u64) {
        touch(&mut self.touched, token);
    }

    /// Has a client looked at after a few milliseconds.
    pub fn touch_soon(&mut self, token: u64) {
        self.timed.insert(token);
    }

    /// Handles an event of a link's socket.
    pub fn on_event(&mut self, turn: Turn<'_>, state: &mut WorkerState, event: Event) {
        let id = LinkId(event.token.0 - TOKENS);
        let Forwarder { view, links, touched, waiting, timed, .. } = self;
        let (known, clock) = (Known { server: turn.server, view }, (turn.now, view.patience_ms));
        let WorkerState { clients, stats, .. } = state;
        let mut watches = Vec::new();
        let (mut pushes, mut nudged) = (Vec::new(), Vec::new());
        links.on_event(turn, id, event, &mut |arrival| match arrival {
            Arrival::Link(id, LinkEvent::Ready) => nudged.push(id),
            Arrival::Link(id, LinkEvent::Push(bytes)) => {
                pushes.extend(Push::of(bytes).map(|push| (id, push)));
            }
            Arrival::Link(id, LinkEvent::Reply(token, ticket, reply)) => {
                let Some(client) = client_slots::find(clients, token) else { return };
                touch(touched, token);
                redirects::note_reply(&mut client.session, id, reply);
                let writer = client.connection.replies.writer_of(ticket);
                let answered = client.connection.replies.answer(ticket, reply, &known, clock);
                let written = &mut client.session.replication.written;
                if let Some(node) =
                    writer.filter(|_| answered != Answered::Repeats && !written.waits())
                {
                    written.note_write(node);
                }
                match answered {
                    Answered::Done => {}
                    Answered::Repeats => stats.forward_retries += 1,
                    Answered::Untracked => pushes.push((id, Push::Invalidate(None))),
                    Answered::Watches(place) => watches.push((token, place)),
                }
            }
            Arrival::Link(_, LinkEvent::Final(token, ticket)) => {
                if let Some(client) = client_slots::find(clients, token) {
                    client.connection.replies.note_final(ticket);
                }
            }
            Arrival::Link(_, LinkEvent::Blocked(token, ticket, request)) => {
                if let Some(client) = client_slots::find(clients, token) {
                    client.connection.replies.note_blocked(ticket, request);
                }
            }
            Arrival::Owed(id, token) => {
                if let Some(client) = client_slots::find(clients, token) {
                    client.connection.forwarding.owed.push(id);
                    touch(touched, token);
                }
            }
        });
        if !nudged.is_empty() {
            self.reports.note_ready_link();
        }
        for id in nudged {
            if let Some(channel) = links.get(id).filter(|it| it.has_gap && it.link.is_ready()) {
                channel.has_gap = false;
                pushes.push((id, Push::Invalidate(None)));
            }
            match links.get(id).map(|channel| (channel.key.client, channel.link.is_ready())) {
                Some((Some(token), _)) => touch(touched, token),
                Some((None, false)) => {}
                // A trunk or a shared link has become usable.
                Some((None, true)) | None => {
                    touched
                        .extend(waiting.take(usize::MAX).into_iter().chain(timed.take(usize::MAX)));
                    self.are_listeners_stale |= !self.unlinked.is_empty();
                }
            }
        }
        for (token, place) in watches {
            if let Some((client, channel)) =
                client_slots::find(clients, token).zip(links.get(place.link))
            {
                mirroring::note_watch(client, channel, place);
            }
        }
        if !pushes.is_empty() {
            self.refresh(turn);
        }
        for (id, push) in pushes {
            if !self.is_repeated(id, &push)
                && let Some(channel) = self.links.get(id)
                && let Some(token) = relay(&turn.server.node.engine, state, channel, push)
            {
                self.touch(token);
            }
        }
    }

    /// Does what is due by the clock, closes broken links, and returns the clients that [`Forwarder::serve`] must see.
    pub fn begin_round(&mut self, turn: Turn<'_>, state: &mut WorkerState) -> Vec<u64> {
        self.refresh(turn);
        // The system's clock can jump in both directions.
        let is_due = |last: &mut Millis, period: i64| {
            let is_due = turn.now.since(*last).abs() >= period;
            *last = if is_due { turn.now } else { *last };
            is_due
        };
        self.links.take_resolved(turn);
        if is_due(&mut self.kept_up, UPKEEP_MS) {
            self.links.probe_promises(turn, &self.view, self.worker);
            self.links.keep_up(turn, self.view.patience_ms);
            self.review_relays(turn, state);
            self.refresh_listeners(turn, state);
            self.reports.is_due |= self.reports.is_active;
        }
        if self.reports.is_due {
            self.report_subscribers(turn);
        }
        self.pass_turns(turn.server);
        let has_closed = self.close_broken(turn, state);
        if self.has_waiting() && (is_due(&mut self.retried, RETRY_MS) || has_closed) {
            self.touch_some_waiting(turn);
        }
        std::mem::take(&mut self.touched)
    }

    /// Moves a client's due replies to its output, and sends the parts that may be sent. Returns how many parts it gave up.
    pub fn serve(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) -> u64 {
        let Client { connection, session } = client;
        let (mut given_up, mut has_replied) = (0, false);
        if connection.is_peer_gone() {
            connection.replies.abandon_reads();
        }
        while !connection.replies.is_empty() {
            let mut network = ClientNetwork {
                turn,
                view: &self.view,
                links: &mut self.links,
                token,
                state: &mut connection.forwarding,
                tracker: session.tracker.as_ref(),
            };
            given_up += connection.replies.advance(&mut network, turn.now);
            while let Some(id) = connection.replies.take_abandoned() {
                self.links.remove(id);
            }
            if session.replication.written.waits()
                && awaits_successor(turn.server, &session.replication, turn.now)
            {
                self.timed.insert(token);
                break;
            }
            let may_be_large =
                !connection.forwarding.owed.is_empty() && !connection.codec.is_memcached();
            if may_be_large || connection.replies.is_mid_reply() {
                let channel =
                    connection.replies.link_of_first_read().and_then(|id| self.links.get(id));
                let link = channel.map(|it| &mut it.link);
                if connection.replies.pass_pieces(link, token, &mut session.out).is_err() {
                    session.close();
                }
            }
            let deadline = self.view.deadline(turn.now);
            let write = &mut |reply: &[u8], out: &mut Vec<u8>| {
                has_replied = true;
                let replication = &mut session.replication;
                if replication.written.waits() {
                    // The primary may have been replaced while WAIT waited for one.
                    if let Err(fault) = check_written(turn.server, replication) {
                        return Reply::new(out, session.version).error_bytes(fault.as_bytes());
                    }
                    replication.written.end_wait(replication.last_write_end, reply);
                }
                connection.codec.write_forwarded(reply, out);
            };
            if !connection.replies.release(&mut session.out, &self.view.topology, deadline, write) {
                break;
            }
        }
        if (has_replied || connection.replies.is_empty())
            && let Some(next) =
                connection.forwarding.gatherer.take().and_then(|it| it.leave(turn.now))
        {
            turn.server.node.post(next.worker, WorkerMessage::Interrupted(next.token));
        }
        if connection.replies.waits() {
            let rota =
                if connection.replies.is_timed() { &mut self.timed } else { &mut self.waiting };
            rota.insert(token);
        } else if connection.replies.is_empty() && !connection.is_held() {
            connection.replies.end_pipeline();
        }
        if !connection.forwarding.owed.is_empty() || connection.forwarding.partial_bytes > 0 {
            let links = self.links.of_client(token).into_iter();
            connection.forwarding.partial_bytes =
                links.filter_map(|id| Some(self.links.get(id)?.link.partial_bytes())).sum();
        }
        if !connection.forwarding.owed.is_empty() {
            self.grant_credit(turn, client, token);
            self.rescue_replies(turn, client);
        }
        self.serve_relay(turn, client);
        given_up
    }

    /// Lets the owners send more replies if the client has room for them. Replies that must wait behind a pending one take room
    /// from the same pool as those that the client has yet to read.
    fn grant_credit(&mut self, turn: Turn<'_>, client: &mut Client, token: u64) {
        let ledger = &turn.server.node.ledger;
        if !client.takes_replies(ledger) {
            return;
        }
        let Connection { replies, forwarding, .. } = &mut client.connection;
        if ledger.is_short()
            && replies.gathered() + forwarding.partial_bytes >= WINDOW_BYTES
            && forwarding.owed.iter().any(|id| replies.awaits(*id))
        {
            let address = Address { worker: self.worker, token };
            let join = || Box::new(Gatherer::join(ledger, address, turn.now));
            if !forwarding.gatherer.get_or_insert_with(join).ask(turn.now) {
                self.timed.insert(token);
                return;
            }
        }
        let has_room = ledger.has_room_for_unread(replies.memory() + forwarding.partial_bytes);
        for id in forwarding.owed.extract_if(.., |id| has_room || replies.awaits(*id)) {
            self.links.grant(id, turn.now);
        }
    }

    /// A node that has lost its slots may be shutting down, and the outcome of writes would be lost with their replies. So it may
    /// send them even to a client that has used its share of the pool, while memory is not short.
    fn rescue_replies(&mut self, turn: Turn<'_>, client: &mut Client) {
        let Connection { replies, forwarding, .. } = &mut client.connection;
        let ledger = &turn.server.node.ledger;
        let unread = client.session.unsent() + replies.memory() + forwarding.partial_bytes;
        if client.session.port == PortRole::Reader
            || ledger.is_short()
            || unread.max(ledger.of(Account::Replies)) >= RESCUED_BYTES_MAX.min(ledger.part(2))
        {
            return;
        }
        let others = &self.view.topology.others;
        forwarding.owed.retain(|id| {
            let is_former = self.links.get(*id).is_some_and(|it| others.contains(&it.key.node));
            if is_former {
                self.links.grant(*id, turn.now);
            }
            !is_former
        });
    }

    /// The client has ended its input, so the owners close its links instead of letting it block.
    pub fn end_input(&mut self, client: &Client) {
        client.connection.replies.blocking_links().for_each(|id| self.links.end_input(id));
    }

    /// Tells the owners of a client's waiting writes that it has hung up, so that those do not follow newer writes of others.
    /// No owner can order the requests that it has not got yet, so these are dropped if the client has timed out.
    pub fn report_hangup(&mut self, client: &mut Client, now: Millis) {
        let Client { connection, session } = client;
        let has_waited = |ms: i64| connection.replies.has_waited_since(now.saturating_add(-ms));
        if !has_waited(LATE_MS) {
            return;
        }
        let late = connection.replies.late_links(now.saturating_add(-LATE_MS));
        late.filter(|(_, writes)| *writes).for_each(|(id, _)| self.links.end_input(id));
        let has_unread = connection.has_unread_data();
        let timeout = if has_unread { BULK_TIMEOUT_MS_MIN } else { TIMEOUT_MS_MIN };
        if session.unsent() == 0 && has_waited(timeout) {
            session.close();
            self.give_up(client, now);
        }
    }

    /// Cancels the writes of a client that has timed out, unless they have reached their owners.
    pub fn give_up(&mut self, client: &mut Client, now: Millis) {
        let replies = &mut client.connection.replies;
        replies.give_up();
        replies
            .late_links(now)
            .filter(|(_, writes)| *writes)
            .for_each(|(id, _)| self.links.give_up(id));
    }

    /// Sends what the links were given. `tokens` is the list from [`Forwarder::begin_round`].
    pub fn end_round(&mut self, turn: Turn<'_>, state: &mut WorkerState, mut tokens: Vec<u64>) {
        if self.touched.is_empty() {
            tokens.clear();
            self.touched = tokens;
        }
        self.links.flush(turn);
        if self.close_broken(turn, state) {
            self.touch_some_waiting(turn);
        }
        let charged = std::mem::replace(&mut self.charged, self.links.memory());
        turn.server.node.ledger.change(Account::Connections, charged, self.charged);
        self.pass_turns(turn.server);
    }

    /// Wakes the clients whose turn in the line has come.
    fn pass_turns(&mut self, server: &Server) {
        for caller in server.cluster.line.take_due() {
            match caller.worker == self.worker {
                true => self.touch(caller.token),
                false => server.node.post(caller.worker, WorkerMessage::Interrupted(caller.token)),
            }
        }
    }

    /// The numbers of a client's streams.
    pub fn streams_of(&self, token: u64) -> Vec<u64> {
        self.links.of_client(token).into_iter().map(|id| id.0).collect()
    }

    /// Whether other nodes hold subscriptions, tracked keys or watches of a client, which would be lost with its links.
    pub fn has_state_for(&self, token: u64) -> bool {
        self.listening.contains(&token)
            || self.relaying.contains(&token)
            || self.links.has_state_for(token)
    }

    /// Closes the links of a client that has left this worker. Its blocked command must not take another client's element.
    pub fn forget(&mut self, token: u64) {
        self.reports.is_due |= self.reports.is_active;
        self.listening.remove(&token);
        self.relaying.remove(&token);
        for id in self.links.of_client(token) {
            self.links.remove(id);
        }
    }

    /// Takes over a new routing table or configuration. An idle worker does so too, to learn when an outage began.
    pub fn refresh(&mut self, turn: Turn<'_>) {
        if self.view.refresh(turn.server, turn.now) {
            self.reports.is_due = true;
            self.links.check_nodes(&self.view);
            self.touched.extend(self.links.held_back_clients());
            // Listeners must reach a new node before it gets its first slots.
            (self.are_listeners_stale, self.kept_up) = (true, Millis(0));
            self.touched.extend(self.waiting.take(usize::MAX));
            self.touched.extend(self.timed.take(usize::MAX));
        }
    }

    /// Returns whether there were any.
    fn close_broken(&mut self, turn: Turn<'_>, state: &mut WorkerState) -> bool {
        let has_closed = self.links.has_broken();
        // No-loss mode promises that every error reply is a refusal.
        let always_closes = has_closed && turn.server.cluster.is_no_loss();
        while let Some(channel) = self.links.take_broken(turn, &self.view) {
            let has_ended = channel.has_ended();
            // A failed attempt is remembered only briefly, and may be forgotten before the client's turn in the rota.
            self.touched.extend(
                channel
                    .key
                    .client
                    .filter(|it| self.waiting.contains(*it) || self.timed.contains(*it)),
            );
            if let Some(token) = channel.key.client.filter(|it| self.listening.contains(it)) {
                self.unlinked.insert(token);
                self.are_listeners_stale |=
                    channel.key.lane != Lane::Shared && channel.link.is_ready();
            }
            channel.report_loss(turn.server);
            for (token, ticket) in channel.link.into_unanswered() {
                let Some(Client { connection, session }) =
                    client_slots::find(&mut state.clients, token)
                else {
                    continue;
                };
                touch(&mut self.touched, token);
                let (clock, closes) =
                    ((turn.now, self.view.patience_ms), always_closes || has_ended);
                let lost = connection.replies.lose(ticket, &mut session.out, clock, closes);
                if lost == Lost::CutOff {
                    session.close();
                }
                if lost != Lost::Harmless {
                    state.stats.forward_unknown_outcomes += u64::from(!has_ended);
                } else if !session.is_closing() && !has_ended {
                    state.stats.forward_retries += 1;
                }
            }
        }
        state.stats.forward_link_errors += self.links.take_failures();
        has_closed
    }
}

impl Channel {
    /// The other node no longer reports changes of the keys that were read or watched over this link.
    fn report_loss(&self, server: &Server) {
        if let Some(tracker) = self.tracker.as_ref().filter(|_| self.link.is_ready()) {
            tracker.invalidate(&server.node.engine, None);
        }
        if let Some(changed) = self.watch.upgrade() {
            changed.store(true, Ordering::Release);
        }
    }
}

fn touch(touched: &mut Vec<u64>, token: u64) {
    if touched.last() != Some(&token) {
        touched.push(token);
    }
}

/// Passes a push on. Returns the client if it has new output.
fn relay(engine: &Engine, state: &mut WorkerState, channel: &Channel, push: Push) -> Option<u64> {
    let message = match push {
        Push::Event(None, name, payload) => Message::Channel(name, payload),
        Push::Event(Some(pattern), name, payload) => Message::Pattern(pattern, name, payload),
        Push::Shard(name, payload) => Message::Shard(name, payload),
        Push::RedirectBroken(id) => {
            engine.tracking.closed(engine, id);
            return None;
        }
        Push::Invalidate(keys) => {
            channel.tracker.as_ref()?.invalidate(engine, keys);
            return None;
        }
    };
    let token = channel.key.client?;
    if let Some(away) = state.away.iter_mut().find(|away| away.token == token) {
        away.keep(message);
        return None;
    }
    state.client(token)?.session.push_message(&message).then_some(token)
}
