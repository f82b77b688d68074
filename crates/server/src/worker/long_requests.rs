//! Hands a long request with its client to a thread of the scheduler, and takes both back. The connection is not watched meanwhile,
//! and messages for it are kept. The request's ticket ends only when the client is back, so the exclusive section sees every client.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use larder_base::SlotSet;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_heap::Provisional;
use parking_lot::MutexGuard;

use super::Worker;
use super::batch::Batch;
use super::execution::{Ran, Start};
use crate::client::connection::{Client, Connection, Hold};
use crate::client::session::{Place, Via};
use crate::client::view::ClientView;
use crate::dispatch::outcome::{Outcome, Retry};
use crate::dispatch::runner::{CommandRunner, ControlTable, Neighbours};
use crate::node::client_slots::{Away, ClientSlot, WorkerState};
use crate::node::reclaiming;
use crate::node::worker_messages::WorkerMessage;
use crate::scheduler::Ticket;
use crate::server::Server;
use crate::system::clock::Ticks;
use crate::telemetry::reports::Clients;
use crate::telemetry::stats::{CommandStats, Stats};

/// A reply of this size is prepared for sending by the thread that made it.
const LARGE_REPLY_BYTES: usize = 1 << 20;

/// What a worker keeps for its clients that are on other threads.
pub(super) struct LongRequests {
    /// Each of those clients, with the messages that have come for it.
    mail: Vec<(u64, Vec<WorkerMessage>)>,
    /// The ticket and the slots of the request that is about to leave.
    pub granted: Option<(Ticket, SlotSet)>,
    /// The requests that have ended. Each has a ticket, which bounds their number.
    ended: (Sender<Ended>, Receiver<Ended>),
}

impl Default for LongRequests {
    fn default() -> LongRequests {
        LongRequests { mail: Vec::new(), granted: None, ended: mpsc::channel() }
    }
}

impl LongRequests {
    /// Where a message has to wait, if its client is away.
    pub(super) fn mail_of(&mut self, mail: &WorkerMessage) -> Option<&mut Vec<WorkerMessage>> {
        let found = self.mail.iter_mut().find(|(token, _)| mail.token() == Some(*token));
        found.map(|(_, kept)| kept)
    }
}

/// A request on another thread, with all that it needs.
struct Job {
    client: Box<Client>,
    token: u64,
    /// The client's input. Its last request is the long one.
    batch: Batch,
    slots: SlotSet,
    start: Start,
    /// How many commands it has, if it is a transaction.
    queued: usize,
    now: Millis,
    rng: Rng,
    stats: Stats,
    commands: Vec<CommandStats>,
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

    fn run(
        &mut self,
        server: &Server,
        worker: usize,
        controls: &'static ControlTable,
        ticket: &Ticket,
    ) -> Outcome {
        // Until the client is charged, its reply must not be taken for data, which would evict keys.
        (server.node.memory.set_working)(true);
        let _provisional = Provisional::begin();
        self.commands.resize(server.node.engine.registry.numbers(), CommandStats::default());
        let (request, counted, mut ready) = (self.request(), self.stats.commands, Vec::new());
        let Client { connection, session } = &mut *self.client;
        let mut runner = CommandRunner {
            server,
            worker,
            now: self.now,
            rng: &mut self.rng,
            stats: &mut self.stats,
            commands: &mut self.commands,
            ready: &mut ready,
            clock: &mut Ticks::now(),
            neighbours: Some(&mut NoNeighbours),
            read_ahead: None,
            connection: Some(connection),
            controls,
        };
        (session.running.place, session.running.offered) =
            (Place::Pool, self.batch.long(0).cloned());
        let outcome = self.batch.with_args(0, request, |parsed, args| {
            Some(runner.run_long(session, self.token, parsed.entry?, args))
        });
        let Some(outcome) = outcome.flatten() else {
            unreachable!("the request has been admitted")
        };
        (session.running.place, session.running.offered) = (Place::Fixed, None);
        ticket.note_unlocked();
        if !ready.is_empty() {
            server.node.serve_ready(&mut ready, self.now, &mut self.stats, &mut self.rng);
        }
        self.stats.commands -= counted;
        if session.via == Via::Direct && session.out.len() >= LARGE_REPLY_BYTES {
            self.client.move_to_backlog(&server.node.ledger, 0);
        }
        self.client.charge(&server.node.ledger);
        (server.node.memory.set_working)(false);
        match outcome {
            // These are for the event loop to begin, after a new admission.
            Outcome::Retry(Retry::Exclusive | Retry::Reports) => Outcome::Retry(Retry::Unfinished),
            outcome => outcome,
        }
    }
}

impl Worker {
    /// Starts the request that has just got a thread. It is the last one of `batch`.
    #[cold]
    pub(super) fn start_long_request(
        &mut self,
        state: &mut WorkerState,
        (client, token): (Box<Client>, u64),
        batch: Batch,
    ) {
        let Some((ticket, slots)) = self.queues.long.granted.take() else {
            unreachable!("it has got a thread")
        };
        let mut counted = Clients::default();
        counted.count(client.view());
        self.note_away(state, &client.connection, Away::new(token, counted));
        let mut job = Job {
            slots,
            start: self.start_of(&client),
            queued: client.session.multi.as_ref().map_or(1, |multi| multi.queue.len()),
            client,
            token,
            batch,
            now: self.now,
            rng: Rng::new(self.rng.next_u64()),
            // Hot keys are sampled by the number of a command.
            stats: Stats { commands: state.stats.commands, ..Stats::default() },
            commands: Vec::new(),
        };
        let (server, ended) = (Arc::clone(&self.server), self.queues.long.ended.0.clone());
        let (worker, controls) = (self.number, self.controls);
        self.server.node.scheduler.run(ticket, move |ticket| {
            let outcome = job.run(&server, worker, controls, &ticket);
            // The worker is gone if the server has stopped meanwhile.
            if ended.send(Box::new((job, outcome, ticket))).is_ok() {
                server.node.post(worker, WorkerMessage::LongRequestEnded);
                server.node.wake_all();
            }
            reclaiming::flush_cache_if_asked(&server.node);
        });
        self.call_next(&SlotSet::new());
        self.clock = Ticks::now();
    }

    /// Takes the client of a long request back, and goes on as after any other request.
    #[cold]
    pub(super) fn end_long_request(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let Ok(ended) = self.queues.long.ended.1.try_recv() else {
            unreachable!("a request is sent before the message about it")
        };
        let (job, outcome, ticket) = *ended;
        let request = job.request();
        let Job { mut client, token, mut batch, slots, mut start, queued, stats, commands, .. } =
            job;
        state.add_counts(&WorkerState::of_counts(stats, commands));
        let mail = self.note_back(state, &mut client, token);
        let is_watched = client.connection.register(&self.reactor, token).is_ok();
        self.take_time();
        self.clock = Ticks::now();
        (client.session.active, start.begun) = (self.now, self.clock);
        if outcome == Outcome::Retry(Retry::Barred) {
            // It has waited on the other thread, so it learns at once of a script that keeps the server busy.
            client.connection.hold = Hold::Barred;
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
        let has_run = usize::from(ran != Ran::Held);
        client.session.count_commands(has_run);
        if client.connection.holds_input() {
            // The socket does not report what is decrypted already.
            self.queues.unfinished.push((token, false));
        }
        self.finish_piece(state, (&mut batch, 0), client, request + has_run, ran == Ran::Held);
        drop(ticket);
        self.call_next(&slots);
        if !is_watched {
            self.close(state, token);
        }
        mail.into_iter().for_each(|mail| self.on_message(state, mail));
    }

    /// A client is on another thread from now on.
    pub(super) fn note_away(
        &mut self,
        state: &mut WorkerState,
        connection: &Connection,
        away: Away,
    ) {
        connection.deregister(&self.reactor);
        self.queues.long.mail.push((away.token, Vec::new()));
        state.away.push(away);
    }

    /// It is back. Returns the messages that have come for it.
    pub(super) fn note_back(
        &mut self,
        state: &mut WorkerState,
        client: &mut Client,
        token: u64,
    ) -> Vec<WorkerMessage> {
        let away = state.away.extract_if(.., |away| away.token == token).next();
        let mail = self.queues.long.mail.extract_if(.., |(other, _)| *other == token).next();
        let Some((away, (_, mut mail))) = away.zip(mail) else { unreachable!("it was away") };
        for message in &away.relayed {
            client.session.push_message(message);
        }
        mail.extend(away.is_overrun().then_some(WorkerMessage::Overrun(token)));
        // The worker may have taken over new limits, and has dropped the client from its lists.
        client.session.review_limits();
        (client.connection.charge.is_listed, client.connection.charge.is_stale) = (false, true);
        client.connection.forwarding.is_leaving = false;
        if client.connection.forwarding.profile.is_some() {
            self.forwarder.touch(token);
        }
        // The requests that have waited for its slots come before its next one.
        self.retry_barred();
        self.placement.put_off = None;
        mail
    }
}
