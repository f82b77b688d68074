//! The scheduler's way out for a script that turns out long on an event loop. A running interpreter cannot change threads, so the
//! script keeps its thread, and another thread, the stand-in, turns the worker's event loop until it is over. The stand-in has the
//! whole worker but the script's connection. The scheduler's history sends the next runs of that script to the pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use larder_base::rng::Rng;
use larder_commands::Args;
use parking_lot::Mutex;

use super::batch::{Batch, Parsed};
use super::{HEAVY_MAX, Worker};
use crate::client::connection::Client;
use crate::client::view::ClientView;
use crate::dispatch::outcome::Outcome;
use crate::dispatch::runner::{CommandRunner, Neighbours};
use crate::node::client_slots::{Away, ClientSlot, WorkerState};
use crate::node::worker_messages::{StandInState, WorkerMessage};
use crate::scheduler::Ticket;
use crate::scheduler::rules::{Rules, Work};
use crate::server::Server;
use crate::system::clock::{Instant, Ticks};
use crate::telemetry::reports::{Clients, Lent};
use crate::telemetry::stats::{CommandStats, Stats};

/// A stand-in may come to a long script itself. The one after so many holds the worker's connections up.
const STAND_INS_MAX: usize = 4;

/// What a worker knows of its long scripts.
#[derive(Default)]
pub(super) struct LongScripts {
    /// One for each, the oldest first.
    tickets: Vec<Ticket>,
    /// The request that has just run was one: its stand-in has run the rest of the batch.
    pub is_back: bool,
    /// For a script, which may borrow nothing of the worker. All workers would contend for the count of a new reference.
    server: Option<Arc<Server>>,
}

impl LongScripts {
    /// Whether the worker is run by its own thread.
    pub fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }
}

/// What the two threads share.
struct Post<'w> {
    worker: Mutex<(&'w mut Worker, &'w mut WorkerState)>,
    batch: &'w Batch,
    request: &'w Parsed,
    /// The script's connection.
    token: u64,
    is_over: AtomicBool,
}

impl Post<'_> {
    /// The stand-in's thread.
    fn serve(&self, lent: Lent) {
        let (worker, state) = &mut *self.worker.lock();
        worker.batch = self.batch.behind(self.token);
        worker.make_counts(state);
        if self.batch.is_full() {
            // The turn was not through with its events, which are not reported again.
            for (token, client) in state.with_tokens() {
                worker.queues.unfinished.push((token, true));
                worker.queues.again.extend(client.connection.flow.is_ready().then_some(token));
            }
        }
        let server = Arc::clone(&worker.server);
        let Some(handle) = server.node.workers.get(worker.number) else {
            unreachable!("a stand-in was started for a worker that does not exist")
        };
        let own = Arc::new(StandInState { state: Mutex::new(std::mem::take(*state)), lent });
        handle.stand_ins.lock().push(Arc::clone(&own));
        if let Err(error) = worker.serve(&own.state, &self.is_over) {
            crate::system::log::warning(&format!("The event loop of a worker broke: {error}"));
            worker.server.node.stop();
        }
        // Under the state's lock, so that no reader reports the state without its lent part.
        let mut last = own.state.lock();
        handle.stand_ins.lock().pop();
        **state = std::mem::take(&mut *last);
    }
}

/// The worker as a script sees it.
struct StandIn<'scope, 'env, 'w> {
    scope: &'scope Scope<'scope, 'env>,
    post: &'env Post<'w>,
    thread: Option<ScopedJoinHandle<'scope, ()>>,
}

impl Neighbours for StandIn<'_, '_, '_> {
    fn call_stand_in(&mut self, client: ClientView<'_>, stats: &Stats, commands: &[CommandStats]) {
        let post = self.post;
        let mut lock = post.worker.lock();
        let (worker, state) = &mut *lock;
        if !worker.server.node.scheduler.reorders()
            || worker.long_scripts.tickets.len() >= STAND_INS_MAX
        {
            return;
        }
        let thread = thread::Builder::new().name(format!("stand-in-{}", worker.number));
        let lent = Lent::new(client, stats, commands);
        // Without a thread the connections wait, and are told so in time.
        let Ok(thread) = thread.spawn_scoped(self.scope, move || post.serve(lent)) else { return };
        self.thread = Some(thread);
        // `lent` counts the client.
        worker.note_away(
            state,
            client,
            post.batch.after(post.token, post.request),
            Away::new(post.token, Clients::default()),
        );
        let (client, command) = (client.session.id, client.session.last_command.0);
        let work = Work { client, command, is_script: true };
        worker.long_scripts.tickets.push(worker.server.node.scheduler.enter(work));
        drop(lock);
        // The new thread may be waiting for this core.
        thread::yield_now();
    }

    fn visit_held_up(&mut self, visit: &mut dyn FnMut(&mut [ClientSlot])) -> bool {
        if self.thread.is_none() {
            visit(&mut self.post.worker.lock().1.clients);
        }
        self.thread.is_none()
    }
}

impl Worker {
    /// Runs EVAL or its like with counters of its own, so that the worker is free for a stand-in.
    #[inline(never)]
    pub(super) fn run_script(
        &mut self,
        state: &mut WorkerState,
        (client, token): (&mut Client, u64),
        (parsed, batch): (&Parsed, &Batch),
        args: Args<'_>,
    ) -> Outcome {
        let controls = self.controls;
        let server = self.long_scripts.server.take().unwrap_or_else(|| Arc::clone(&self.server));
        let mut stats = Stats { earlier_commands: state.stats.commands, ..Stats::default() };
        let mut commands = std::mem::take(&mut state.commands);
        let (mut rng, mut ready) = (Rng::new(self.rng.next_u64()), std::mem::take(&mut self.ready));
        let (number, begun, mut now, mut clock) = (self.number, self.begun, self.now, self.clock);
        let worker = Mutex::new((&mut *self, &mut *state));
        let post = Post { worker, batch, request: parsed, token, is_over: AtomicBool::new(false) };
        let (outcome, ended) = thread::scope(|scope| {
            let mut stand_in = StandIn { scope, post: &post, thread: None };
            let mut runner = CommandRunner {
                server: &server,
                worker: number,
                now,
                rng: &mut rng,
                stats: &mut stats,
                commands: &mut commands,
                ready: &mut ready,
                clock: &mut clock,
                neighbours: Some(&mut stand_in),
                read_ahead: Some(batch),
                connection: Some(&mut client.connection),
                controls,
            };
            let outcome = runner.run(&mut client.session, token, parsed.entry, args, parsed.at);
            now = runner.now;
            let ended = stand_in.thread.and(server.node.workers.get(number)).map(|handle| {
                post.is_over.store(true, Ordering::Release);
                handle.mailbox.wake();
                Instant::now()
            });
            (outcome, ended)
        });
        state.stats.add(&stats);
        for (sum, more) in commands.iter_mut().zip(&state.commands) {
            sum.add(more);
        }
        state.commands = commands;
        ready.append(&mut self.ready);
        (self.ready, self.now, self.clock, self.begun) = (ready, self.now.max(now), clock, begun);
        self.long_scripts.server = Some(server);
        if let Some(ended) = ended {
            self.take_back(state, (client, token), ended.elapsed());
        }
        outcome
    }

    /// The stand-in has ended its last turn, so long after the script.
    #[cold]
    fn take_back(
        &mut self,
        state: &mut WorkerState,
        (client, token): (&mut Client, u64),
        waited: Duration,
    ) {
        self.long_scripts.tickets.pop();
        self.schedule(Rules::advance_all);
        self.long_scripts.is_back = true;
        let mail = self.note_back(state, client, token);
        self.inbox.push(WorkerMessage::Moved(token));
        self.inbox.extend(mail);
        if self.long_scripts.is_empty() {
            self.placement.note_stand_in(waited);
        }
        // The requests that have waited for this script come before the next one.
        self.heavy = HEAVY_MAX;
        self.queues.first.append(&mut self.queues.again);
        self.queues.first.extend(self.queues.shares.left_over.drain(..));
        self.queues.shares.begin_turn();
        self.clock = Ticks::now();
    }
}
