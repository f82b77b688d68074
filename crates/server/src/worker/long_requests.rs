//! Hands a long request with its client to a thread of the scheduler, and takes both back. The connection is not read meanwhile,
//! and messages for it are kept. The request's ticket ends only when the client is back, so the exclusive section sees every client.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use larder_base::time::Millis;
use larder_commands::Args;
use larder_heap::Provisional;
use larder_net::{Interest, Stream, Token};
use parking_lot::MutexGuard;

use super::Worker;
use super::batch::Batch;
use super::execution::Start;
use super::hangups::SEARCHED_BYTES_MAX;
use super::waits::parked;
use crate::client::connection::Client;
use crate::client::flow::Peer;
use crate::client::flow::Wait;
use crate::client::session::{Place, Via};
use crate::client::view::ClientView;
use crate::dispatch::long;
use crate::dispatch::outcome::{Outcome, Retry};
use crate::dispatch::runner::Scratch;
use crate::dispatch::runner::{ControlTable, Neighbours};
use crate::durability::gate::Passage;
use crate::node::client_slots::{Away, ClientSlot, WorkerState};
use crate::node::reclaiming;
use crate::node::worker_messages::WorkerMessage;
use crate::pubsub::{Address, Message};
use crate::scheduler::Ticket;
use crate::scheduler::queues::Resource;
use crate::scheduler::rules::{Rules, Work};
use crate::server::Server;
use crate::system::clock::Ticks;
use crate::telemetry::reports::Clients;
use crate::telemetry::stats::{CommandStats, Stats};
use crate::working_memory::Account;

/// A reply of this size is prepared for sending by the thread that made it.
const LARGE_REPLY_BYTES: usize = 1 << 20;

/// An absent client is closed beyond this, like a subscriber at the default output limit.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// What a worker keeps for its clients that are on other threads.
pub(super) struct LongRequests {
    absent: Vec<Absent>,
    /// The ticket of the request that is about to leave.
    granted: Option<Ticket>,
    /// The requests that have ended. Each has a ticket, which bounds their number.
    ended: (Sender<Ended>, Receiver<Ended>),
}

impl Default for LongRequests {
    fn default() -> LongRequests {
        LongRequests { absent: Vec::new(), granted: None, ended: mpsc::channel() }
    }
}

impl LongRequests {
    /// The client with this token, if another thread has it.
    #[inline]
    pub(super) fn absent(&self, token: u64) -> Option<&Absent> {
        self.absent.iter().find(|it| it.token == token)
    }

    /// Notes which absent clients have hung up while the worker stood still.
    pub(super) fn note_standstill(&mut self, had_hung_up: impl Fn(u64) -> bool) {
        for absent in self.absent.iter_mut().filter(|it| !had_hung_up(it.token)) {
            absent.has_given_up |= absent.socket.as_ref().is_some_and(|it| it.has_hung_up());
        }
    }
}

/// What a worker needs of a client while another thread has it.
pub(super) struct Absent {
    token: u64,
    pub id: u64,
    /// Its socket, unless it shares that of a trunk.
    pub socket: Option<Arc<Stream>>,
    /// The input behind its request, unless that is too long to copy.
    pub rest: Option<Vec<u8>>,
    /// What it is to hear, and the bytes that are charged for that.
    messages: Vec<Arc<Message>>,
    message_bytes: usize,
    mail: Vec<WorkerMessage>,
    /// Its remaining writes must not be forwarded.
    has_given_up: bool,
}

/// A request on another thread, with all that it needs.
struct Job {
    client: Box<Client>,
    token: u64,
    /// The client's input. Its last request is the long one.
    batch: Batch,
    start: Start,
    /// How many commands it has, if it is a transaction.
    queued: usize,
    now: Millis,
    scratch: Scratch,
}

type Ended = Box<(Job, Outcome, Ticket)>;

/// A script in the pool holds up no connection.
struct NoNeighbours;

impl Neighbours for NoNeighbours {
    fn call_stand_in(&mut self, _: ClientView<'_>, _: &Stats, _: &[CommandStats]) {}

    fn visit_held_up(&mut self, _: &mut dyn FnMut(&mut [ClientSlot])) -> bool {
        false
    }
}

impl Job {
    fn request(&self) -> usize {
        self.batch.requests.len() - 1
    }

    fn run(&mut self, server: &Server, worker: usize, controls: &'static ControlTable) -> Outcome {
        // Until the client is charged, its reply must not be taken for data, which would evict keys.
        (server.node.memory.set_working)(true);
        let _provisional = Provisional::begin();
        self.scratch
            .commands
            .resize(server.node.engine.registry.numbers(), CommandStats::default());
        let (request, counted, mut nobody) =
            (self.request(), self.scratch.stats.commands, NoNeighbours);
        let Client { connection, session } = &mut *self.client;
        let mut runner = self.scratch.runner(server, worker, controls, Some(connection));
        runner.now = self.now;
        runner.neighbours = Some(&mut nobody);
        (session.running.place, session.running.offered) =
            (Place::Pool, self.batch.long(0).cloned());
        let outcome = self.batch.with_args(0, request, |parsed, args| {
            Some(runner.run_long(session, self.token, parsed.entry?, args))
        });
        let Some(outcome) = outcome.flatten() else {
            unreachable!("the request has been admitted")
        };
        (session.running.place, session.running.offered) = (Place::Fixed, None);
        let Scratch { ready, stats, rng, .. } = &mut self.scratch;
        if !ready.is_empty() {
            server.node.serve_ready(ready, self.now, stats, rng);
        }
        stats.commands -= counted;
        if session.via == Via::Direct && session.out.len() >= LARGE_REPLY_BYTES {
            self.client.move_to_backlog(&server.node.ledger, 0);
        }
        self.client.charge(&server.node.ledger);
        (server.node.memory.set_working)(false);
        match outcome {
            // These are for the event loop to begin, after a new admission.
            Outcome::Retry(Retry::Exclusive | Retry::Reports) => {
                Outcome::Retry(Retry::After(Wait::Turn))
            }
            outcome => outcome,
        }
    }
}

impl Worker {
    /// Asks the scheduler for a thread. Without one, the request gives its slots back.
    pub(super) fn ask_for_thread(
        &mut self,
        client: &mut Client,
        args: Args<'_>,
    ) -> Result<(), Wait> {
        self.queue_postponed();
        let (node, Client { connection, session }) = (&Arc::clone(&self.server).node, client);
        let Some(entry) = node.engine.registry.find(args.at(0)) else {
            unreachable!("only a known command is long")
        };
        let work = Work {
            client: session.id,
            command: entry.command.name,
            is_script: entry.runs_scripts
                || session.multi.as_ref().is_some_and(|it| it.plan.has_scripts),
        };
        let handover = session.running.handover.as_ref();
        let bytes = handover.map_or(0, |it| it.bytes);
        let slots = handover
            .iter()
            .flat_map(|it| it.slots.all())
            .map(|&(db, slot)| Resource::Slot(db, slot));
        let position = connection.flow.parked.as_ref().and_then(|it| it.position);
        let asked = if !connection.replies.is_empty() {
            // Replies of other nodes could not reach a client that is away.
            Err(Wait::Forwarded)
        } else if node.is_stopping() {
            Err(Wait::Background)
        } else {
            self.schedule(|rules, conditions| {
                let position = position.unwrap_or_else(|| rules.next_position());
                match rules.obstacle(position, slots, bytes, conditions) {
                    Some(resource) => Err(Wait::For(resource)),
                    None => Ok(node.scheduler.grant(rules, work, bytes)),
                }
            })
        };
        self.long.granted = Some(asked.inspect_err(|wait| {
            long::release(&node.engine.keyspace, &mut session.running);
            session.running.result_bytes = matches!(wait, Wait::For(_)).then_some(bytes);
            // Another worker may have found those slots held meanwhile.
            self.schedule(Rules::advance_all);
        })?);
        Ok(())
    }

    /// Starts the request that has just got a thread. It is the last one of `batch`.
    #[cold]
    pub(super) fn start_long_request(
        &mut self,
        state: &mut WorkerState,
        (client, token): (Box<Client>, u64),
        batch: Batch,
    ) {
        let Some(ticket) = self.long.granted.take() else { unreachable!("it has got a thread") };
        let mut counted = Clients::default();
        counted.count(client.view());
        let rest = batch.requests.last().map_or(&[][..], |request| batch.after(token, request));
        self.note_away(state, client.view(), rest, Away::new(token, counted));
        let mut scratch = Scratch::new(self.rng.next_u64());
        // Hot keys are sampled by the number of a command.
        scratch.stats.commands = state.stats.commands;
        let mut job = Job {
            start: self.start_of(&client),
            queued: client.session.multi.as_ref().map_or(1, |multi| multi.queue.len()),
            client,
            token,
            batch,
            now: self.now,
            scratch,
        };
        let (server, ended) = (Arc::clone(&self.server), self.long.ended.0.clone());
        let (worker, controls) = (self.number, self.controls);
        self.server.node.scheduler.run(ticket, move |ticket| {
            let outcome = job.run(&server, worker, controls);
            // The worker is gone if the server has stopped meanwhile.
            if ended.send(Box::new((job, outcome, ticket))).is_ok() {
                server.node.post(worker, WorkerMessage::LongRequestEnded);
                server.node.wake_all();
            }
            reclaiming::flush_cache_if_asked(&server.node);
        });
        self.clock = Ticks::now();
    }

    /// Takes the client of a long request back, and goes on as after any other request.
    #[cold]
    pub(super) fn end_long_request(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let Ok(ended) = self.long.ended.1.try_recv() else {
            unreachable!("a request is sent before the message about it")
        };
        let (job, outcome, ticket) = *ended;
        let request = job.request();
        let Job { mut client, token, mut batch, start, queued, scratch, .. } = job;
        state.add_counts(&WorkerState::of_counts(scratch.stats, scratch.commands));
        let mail = self.note_back(state, &mut client, token);
        self.take_time();
        self.clock = Ticks::now();
        client.session.active = self.now;
        if let Outcome::Retry(Retry::After(wait @ Wait::For(_))) = outcome {
            // It has waited on the other thread, so it learns at once of a script that keeps the server busy.
            parked(&mut client.connection.flow, wait);
        }
        let concluded = batch.with_args(0, request, |parsed, args| {
            let (mut client, ran) =
                self.conclude(state, (client, token), (parsed, &batch), args, (outcome, start))?;
            let size = client.session.unsent();
            self.end_sparing(&mut client, ran, parsed.entry.map(|it| (it, args)), (size, queued));
            Some((client, ran))
        });
        let Some((mut client, ran)) = concluded.flatten() else {
            unreachable!("only a request that lets go of the worker's state can lose its client")
        };
        let has_run = usize::from(ran.wait().is_none());
        client.session.count_commands(has_run);
        if client.connection.holds_input() {
            // The socket does not report what is decrypted already.
            self.queues.unfinished.push((token, false));
        }
        drop(ticket);
        self.schedule(Rules::advance_all);
        self.finish_piece(state, (&mut batch, 0), client, request + has_run, ran.wait());
        mail.into_iter().for_each(|mail| self.on_message(state, mail));
        // Its next request may take it away again in this turn, before the replies are written. A
        // pipeline would then get none until its end, and a broken connection would go unnoticed.
        let gate = &self.server.durability.gate;
        if state.client(token).is_some_and(|Client { connection, session }| {
            connection.flow.is_ready()
                && gate.passage(session.delivery.depends, self.now) == Passage::Open
        }) {
            self.write_early(state, token);
        }
    }

    /// A client is on another thread from now on. `rest` is the input behind its request.
    pub(super) fn note_away(
        &mut self,
        state: &mut WorkerState,
        client: ClientView<'_>,
        rest: &[u8],
        away: Away,
    ) {
        let Some(connection) = client.connection else {
            unreachable!("a worker's clients have connections")
        };
        let (token, socket) =
            (away.token, (!connection.is_stream()).then(|| Arc::clone(&connection.stream)));
        if let Some(socket) = socket.as_ref().filter(|_| connection.interest != Interest::Arrivals)
        {
            // Only its hang-up matters now. A failure shows again when the client is back.
            _ = self.reactor.modify(socket, Token(token), Interest::Arrivals);
        }
        if let Some(position) = connection.flow.parked.as_ref().and_then(|it| it.position) {
            // A request that takes no slots with it locks them as it goes.
            let handover = client.session.running.handover.as_ref();
            let is_walk = handover.is_some_and(|it| it.slots.all().is_empty());
            let address = Address { worker: self.number, token };
            self.schedule(|rules, conditions| match is_walk {
                true => rules.begin_walk(position, address, conditions),
                false => rules.leave(position, conditions),
            });
        }
        let rest = (rest.len() <= SEARCHED_BYTES_MAX).then(|| rest.to_vec());
        self.long.absent.push(Absent {
            token,
            id: client.session.id,
            socket,
            rest,
            messages: Vec::new(),
            message_bytes: 0,
            mail: Vec::new(),
            has_given_up: false,
        });
        state.away.push(away);
        if connection.flow.peer() != Peer::Present {
            self.on_hangup_while_away(token, connection.holds_input());
        }
    }

    /// Keeps a message until its client is back. It no longer counts as the worker's, which would throttle all writers.
    #[cold]
    pub(super) fn keep_for_absent(&mut self, token: u64, mail: WorkerMessage) {
        let node = &self.server.node;
        let absent = self.long.absent.iter_mut().find(|it| it.token == token);
        let Some((absent, own)) = absent.zip(node.workers.get(self.number)) else {
            unreachable!("its client is away")
        };
        let WorkerMessage::Deliver(_, message, first) = mail else { return absent.mail.push(mail) };
        own.hand_over(&message, first);
        if absent.mail.iter().any(|it| matches!(it, WorkerMessage::Overrun(_))) {
            return;
        }
        let before = absent.message_bytes;
        if before > MESSAGE_BYTES_MAX || before > LARGE_REPLY_BYTES && node.ledger.excess() > 0 {
            absent.mail.push(WorkerMessage::Overrun(token));
            (absent.messages, absent.message_bytes) = (Vec::new(), 0);
        } else {
            absent.message_bytes += size_of::<Message>() + message.weight();
            absent.messages.push(message);
        }
        node.ledger.change(Account::Messages, before, absent.message_bytes);
    }

    /// It is back. Returns the messages that have come for it.
    pub(super) fn note_back(
        &mut self,
        state: &mut WorkerState,
        client: &mut Client,
        token: u64,
    ) -> Vec<WorkerMessage> {
        let away = state.away.extract_if(.., |away| away.token == token).next();
        let absent = self.long.absent.extract_if(.., |it| it.token == token).next();
        let Some((away, Absent { messages, message_bytes, mut mail, has_given_up, .. })) =
            away.zip(absent)
        else {
            unreachable!("it was away")
        };
        if has_given_up && client.session.via == Via::Forwarding {
            self.forwarder.give_up(client, self.now);
        }
        for message in &away.relayed {
            client.session.push_message(message);
        }
        for message in messages {
            self.server.deliver(&mut client.session, &message);
        }
        self.server.node.ledger.change(Account::Messages, message_bytes, 0);
        // This has the events reported again that were ignored meanwhile.
        if client.connection.set_interest(&self.reactor, token, client.connection.interest).is_err()
        {
            mail.push(WorkerMessage::Close(token));
        }
        mail.extend(away.is_overrun().then_some(WorkerMessage::Overrun(token)));
        // Its output has a gap, and must not be sent.
        client.session.delivery.overflown |=
            mail.iter().any(|it| matches!(it, WorkerMessage::Overrun(_)));
        // The worker may have taken over new limits, and has dropped the client from its lists.
        client.session.review_limits();
        (client.connection.charge.is_listed, client.connection.charge.is_stale) = (false, true);
        client.connection.forwarding.is_leaving = false;
        if client.connection.forwarding.profile.is_some() {
            self.forwarder.touch(token);
        }
        self.placement.put_off = None;
        mail
    }
}
