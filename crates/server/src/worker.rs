//! One worker: its event loop and the connections that live on it. A loop turn reads and parses everything
//! that is ready, fetches the memory that it will touch, runs it in order, and writes each connection
//! once. It knows no command.
//!
//! One batch over all connections lets the worker prefetch memory even for clients that do not pipeline. Reads are
//! edge-triggered, because level-triggered polling reorders connections.

mod accepting;
mod batch;
mod blocked_requests;
pub mod certificate;
mod doubt;
mod draining;
mod execution;
mod forwarding;
mod gating;
mod hangups;
mod held_pops;
mod idling;
mod independent;
mod lanes;
mod large_values;
pub mod limits;
mod long_requests;
mod memcached;
mod memory;
mod moving;
pub mod own_appends;
mod parking;
pub mod placement;
mod postponed;
mod proxied;
mod reading;
mod reporting;
mod serving;
mod shares;
mod short_paths;
mod silent_trunks;
#[cfg(test)]
mod simulation_tests;
mod stand_in;
mod standstill;
mod starting_over;
mod sweeping;
mod timers;
mod trunks;
mod waits;
mod writing;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_engine::reporting::Ready;
use larder_net::Ring;
use larder_net::{Event, Reactor, Wait};
use parking_lot::{Mutex, MutexGuard};

use self::batch::Batch;
use self::own_appends::Bench;
use crate::blocking::Waiter;
use crate::client::connection::{Client, Departure};
use crate::client::trunk::Multiplexed;
use crate::control::table;
use crate::dispatch::recorder::CommandRecorder;
use crate::dispatch::runner::ControlTable;
use crate::forwarding::Forwarder;
use crate::node::client_slots::{self, WorkerState};
use crate::node::worker_messages::{Delivered, WorkerHandle, WorkerMessage};
use crate::node::{disk_wait, reclaiming};
use crate::pubsub::Address;
use crate::server::Server;
use crate::server::client_limits::Limits;
use crate::server::leaving::{Reason, forget};
use crate::system::clock::{self, Instant, Ticks, now};
use crate::system::io_uring;
use crate::telemetry::busy_clients::Tally;
use crate::telemetry::stats::CommandStats;
use crate::working_memory::charge::Charge;
use sweeping::Sweeper;
use timers::Timers;

/// Bytes of huge requests that are moved in one turn: the next such request waits for the next turn, so that others
/// are served in between.
const HEAVY_MAX: usize = 64 << 20;
/// A worker reads the time of day again when its commands have run for this long. A short path ends then, too.
const TIME_AGE_MAX_NANOS: u64 = 250_000;
/// Tokens of listeners start here.
const LISTENERS: u64 = 1 << 63;

/// The connections that a worker has to come back to, by reason.
#[derive(Default)]
struct Queues {
    /// When eviction continues, if its last step ran out of time.
    evict_again: Option<Instant>,
    /// The messages that are delivered, and still counted.
    delivered: Delivered,
    /// Connections to be written in this turn.
    dirty: Vec<u64>,
    /// Those of them that may not have to wait for the replicas and the AOF.
    independent: Vec<independent::Replies>,
    /// Connections that have more requests, to be looked at again without an event.
    again: Vec<u64>,
    /// Those of them that ran nothing, since others' commands were heavy: the next turn begins with them.
    first: Vec<u64>,
    /// Connections whose sockets may hold more than was read, which no event reports again; whether their end is known to
    /// come.
    unfinished: Vec<(u64, bool)>,
    /// Connections that have had their share of a turn.
    shares: shares::Shares,
    /// Connections above a soft limit of output.
    above_soft: Vec<u64>,
    /// Connections that are not read for now, since they do not read.
    stalled: Vec<u64>,
    /// Connections that wait at the commit gate.
    awaiting_commit: gating::AwaitingCommit,
    /// Connections that wait for working memory.
    memory: memory::MemoryQueue,
    /// Since when requests have waited for memory without any getting some.
    short_since: Option<Instant>,
    /// Which share of the connections was looked at last for idle ones.
    idle_share: usize,
    /// Since when connections without a login have kept others out.
    blocked_since: Option<Millis>,
    /// Since when forwarding clients are being closed.
    draining_since: Option<Millis>,
    /// The last promotion for which the readers were closed.
    promoted: Millis,
}

/// The thread's own part.
pub struct Worker {
    server: Arc<Server>,
    number: usize,
    controls: &'static ControlTable,
    reactor: Reactor,
    ring: Option<Ring>,
    rng: Rng,
    accepting: accepting::Accepting,
    queues: Queues,
    waits: waits::Waits,
    postponed: postponed::Postponed,
    hangups: hangups::Hangups,
    doubt: Option<doubt::Doubt>,
    long: long_requests::LongRequests,
    ready: Vec<Ready>,
    inbox: Vec<WorkerMessage>,
    now: Millis,
    batch: Batch,
    sweeper: Sweeper,
    beaten: Instant,
    /// Present while the node has an HTTP port.
    busy_clients: Option<Tally>,
    spare_out: Vec<Vec<u8>>,
    idling: idling::Idling,
    /// When this turn began.
    begun: Ticks,
    /// The time of the turn before, unless the worker has slept without a limit since.
    last_turn: Option<Millis>,
    /// When the last command ended.
    clock: Ticks,
    /// When `now` was.
    timed: Ticks,
    timers: Timers,
    limits: Limits,
    /// Bytes of huge requests that were moved in this turn.
    heavy: usize,
    placement: placement::Placement,
    forwarder: Forwarder,
    trunks: trunks::Trunks,
    proxied: proxied::Proxied,
    long_scripts: stand_in::LongScripts,
}

/// A loop turn whose requests have run, and whose replies have yet to leave.
struct Turn<'s> {
    state: MutexGuard<'s, WorkerState>,
    begun: Ticks,
    /// The count of commands at its start.
    commands: u64,
    is_limited: bool,
}

impl Worker {
    /// A worker; the first one accepts, and hands connections out in turn.
    pub fn new(server: Arc<Server>, number: usize, reactor: Reactor, seed: u64) -> Worker {
        clock::calibrate();
        // The other workers may never get a connection.
        let has_room = number == 0 && !reclaiming::is_small(&server.node.config());
        Worker {
            forwarder: Forwarder::new(&server, number, &reactor),
            ring: server.node.config().io_uring.then(io_uring::open).flatten(),
            sweeper: Sweeper::new(now(), number, server.node.workers.len()),
            server,
            number,
            controls: table::controls(),
            reactor,
            rng: Rng::new(seed),
            accepting: accepting::Accepting::new(),
            queues: Queues::default(),
            waits: waits::Waits::default(),
            postponed: postponed::Postponed::default(),
            hangups: hangups::Hangups::default(),
            doubt: None,
            long: long_requests::LongRequests::default(),
            ready: Vec::new(),
            inbox: Vec::new(),
            now: now(),
            batch: if has_room { Batch::with_room() } else { Batch::empty() },
            beaten: Instant::now(),
            busy_clients: None,
            spare_out: Vec::new(),
            idling: idling::Idling::default(),
            begun: Ticks::now(),
            last_turn: None,
            clock: Ticks::now(),
            timed: Ticks::now(),
            timers: Timers::default(),
            limits: Limits::default(),
            heavy: 0,
            placement: placement::Placement::default(),
            trunks: trunks::Trunks::default(),
            proxied: proxied::Proxied::default(),
            long_scripts: stand_in::LongScripts::default(),
        }
    }

    /// Runs until the server stops. The worker waits on the `bench` while its thread writes the AOF.
    ///
    /// # Errors
    /// When the event loop itself breaks.
    pub fn run(mut self: Box<Self>, bench: &Bench) -> io::Result<()> {
        self.watch_listeners()?;
        let server = Arc::clone(&self.server);
        let Some(handle) = server.node.workers.get(self.number) else { return Ok(()) };
        if let Some(id) = crate::system::threads::own_id() {
            handle.thread.get_or_init(|| id);
        }
        let mut events = Vec::new();
        let _worker = disk_wait::forbid();
        let mut next_tick = Instant::now() + self.period();
        while !server.node.is_stopping() {
            self.wait(&mut events, next_tick)?;
            let mut turn = self.begin_turn(&server, handle, &handle.state, &events, &mut next_tick);
            if self.begin_flush(&mut turn.state)
                && let Some(goal) = server.begin_securing()
            {
                let append = || bench.during(self, || server.append_up_to(goal));
                self = MutexGuard::unlocked(&mut turn.state, append);
            }
            self.end_flush(&mut turn.state);
            self.end_turn(&server, handle, turn);
        }
        Ok(())
    }

    /// Turns the event loop for a stand-in until that `is_over`, once at least, or until the server stops.
    fn serve(&mut self, state: &Mutex<WorkerState>, is_over: &AtomicBool) -> io::Result<()> {
        let server = Arc::clone(&self.server);
        let mut events = Vec::new();
        let _worker = disk_wait::forbid();
        let mut next_tick = Instant::now() + self.period();
        while !server.node.is_stopping() {
            self.wait(&mut events, next_tick)?;
            self.turn(&server, state, &events, &mut next_tick);
            if is_over.load(Ordering::Acquire) {
                break;
            }
        }
        Ok(())
    }

    /// One loop turn that never waits for the disk where a replica could take over.
    fn turn(
        &mut self,
        server: &Server,
        state: &Mutex<WorkerState>,
        events: &[Event],
        next_tick: &mut Instant,
    ) {
        let Some(handle) = server.node.workers.get(self.number) else { return };
        let mut turn = self.begin_turn(server, handle, state, events, next_tick);
        self.flush(&mut turn.state);
        self.end_turn(server, handle, turn);
    }

    /// Reads and runs what is ready.
    fn begin_turn<'s>(
        &mut self,
        server: &Server,
        handle: &WorkerHandle,
        state: &'s Mutex<WorkerState>,
        events: &[Event],
        next_tick: &mut Instant,
    ) -> Turn<'s> {
        server.node.yield_to_exclusive();
        let begun = Ticks::now();
        self.begun = begun;
        let mut state = state.lock();
        self.take_time();
        handle.note_turn(Some(self.now));
        let is_limited = self.limits.has_budget;
        if is_limited {
            (server.node.memory.set_working)(true);
        }
        let commands = state.stats.commands;
        self.heavy = 0;
        crate::node::evictions::TOLERATED.set(0);
        self.queues.shares.begin_turn();
        self.refresh_limits(&mut state);
        self.notice_standstill(&mut state);
        self.pass_gate(&mut state);
        let first = std::mem::take(&mut self.queues.first);
        self.on_again(&mut state, first);
        self.read_on(&mut state);
        self.on_events(&mut state, events);
        self.take_messages(&mut state);
        if !self.trunks.is_empty() {
            self.serve_trunks(&mut state);
        }
        let again = std::mem::take(&mut self.queues.again);
        self.on_again(&mut state, again);
        let left_over = self.queues.shares.left_over.len();
        self.execute(&mut state);
        if left_over > 0 {
            self.serve_left_over(&mut state, left_over);
        }
        self.on_deadlines(&mut state);
        if self.waits.has_woken() {
            self.serve_woken(&mut state);
        }
        if state.stats.commands != commands {
            server.node.calm.stir();
        }
        if self.idling.awaits_beat && !server.node.calm.is_calm() {
            *next_tick = self.plan_tick();
        }
        if Instant::now() >= *next_tick {
            let ticked = Ticks::now();
            self.tick(&mut state);
            state.stats.tick_nanos += Ticks::now().nanos_since(ticked);
            *next_tick = self.plan_tick();
        } else if self.sweeper.again.is_some_and(|again| again <= Instant::now()) {
            self.sweep(&mut state);
        }
        self.tell_waiting(&mut state);
        // Own messages (a publisher that listens itself) belong to this turn.
        self.take_messages(&mut state);
        if !self.forwarder.is_idle() {
            self.serve_links(&mut state);
        }
        if self.queues.memory.is_awaited() {
            self.grant_memory(&mut state);
        }
        Turn { state, begun, commands, is_limited }
    }

    /// What follows the replies.
    fn end_turn(&mut self, server: &Server, handle: &WorkerHandle, turn: Turn<'_>) {
        let Turn { mut state, begun, commands, is_limited } = turn;
        if server.shutdown.drain.is_on() || self.queues.draining_since.is_some() {
            self.drain_clients(&mut state);
        }
        if !self.trunks.is_empty() {
            self.review_proxies(&mut state);
        }
        self.give_back();
        if is_limited {
            self.end_limited_turn(&mut state);
        }
        let nanos = Ticks::now().nanos_since(begun);
        state.note_turn(nanos, commands);
        handle.note_turn(None);
        handle.answer();
        drop(state);
        if server.replication.pacing.is_watched() {
            server.replication.pacing.end_turn(nanos);
            server.replication.review_pacing(&server.node);
        }
        server.node.wake_recipients();
        server.node.engine.journal.wake_sleepers();
        server.keep_pace();
        self.evict_clients();
        self.move_connections();
    }

    /// What runs from here on happens now.
    fn take_time(&mut self) {
        // In this order, a process pause between the two readings cannot make an old time look fresh.
        self.timed = Ticks::now();
        self.now = now();
    }

    /// Takes the time anew if what has run made it old: a key must live for as long as it was promised to after the reply.
    #[inline]
    fn keep_time(&mut self) {
        if self.clock.nanos_since(self.timed) >= TIME_AGE_MAX_NANOS {
            self.take_time();
        }
    }

    /// A burst of messages leaves no room behind that is never used again, nor any while keys must go for the memory.
    fn give_back(&mut self) {
        const KEPT: usize = 16 * 1024;
        const KEPT_IN_NEED: usize = 64;
        let room = self.inbox.capacity();
        if room > KEPT || (room > KEPT_IN_NEED && self.server.node.is_out_of_memory()) {
            self.inbox = Vec::new();
            if let Some(own) = self.server.node.workers.get(self.number) {
                own.mailbox.shrink_to(0);
            }
        }
    }

    /// Sleeps; but right after a lone connection's request it looks a few times more, since the next one
    /// is on its way and waking up costs more than looking.
    fn wait(&mut self, events: &mut Vec<Event>, next_tick: Instant) -> io::Result<()> {
        const SPIN: Duration = Duration::from_micros(20);
        /// Looks before sleeping where several workers share the cores, half a microsecond each.
        const LOOKS: u32 = 8;
        if let Some(wait) = self.untimed_wait() {
            let mut poll = || self.reactor.poll(wait, events).map(drop);
            return match (wait, self.server.node.workers.get(self.number)) {
                (Wait::Forever, Some(handle)) => handle.while_dormant(poll),
                _ => poll(),
            };
        }
        if self.idling.load.begin_spinning() {
            let until = Instant::now() + SPIN;
            loop {
                let woken = self.reactor.poll(Wait::Now, events)?;
                if woken || !events.is_empty() || !self.mailbox_is_empty() {
                    self.idling.load.note_spinning_paid();
                    return Ok(());
                }
                if Instant::now() >= until {
                    break;
                }
                std::thread::yield_now();
            }
        }
        if self.server.spread.width() > 1 && !events.is_empty() && self.idling.begin_polling() {
            // Several threads wait for few cores: whoever runs instead makes more work ready, and a turn's
            // cost is shared by more commands. Falling asleep costs more than a few looks, too, not least whoever
            // wakes the sleeper.
            for _ in 0..LOOKS {
                std::thread::yield_now();
                let woken = self.reactor.poll(Wait::Now, events)?;
                if woken || !events.is_empty() || !self.mailbox_is_empty() {
                    self.idling.note_polling_paid();
                    return Ok(());
                }
            }
        }
        let left = self.sleep_time(next_tick);
        self.reactor.poll(Wait::AtMost(left), events).map(drop)
    }

    /// How the worker waits if it has work or is dormant.
    #[inline(always)]
    fn untimed_wait(&mut self) -> Option<Wait> {
        let is_dormant = std::mem::take(&mut self.idling.is_dormant);
        if self.has_work() {
            return Some(Wait::Now);
        }
        if is_dormant && self.waits.rest().is_none() {
            self.last_turn = None;
            return Some(Wait::Forever);
        }
        None
    }

    /// How long the worker may sleep otherwise.
    #[inline(always)]
    fn sleep_time(&mut self, next_tick: Instant) -> Duration {
        let wake = self.sweeper.again.map_or(next_tick, |again| again.min(next_tick));
        let left = wake.saturating_duration_since(Instant::now());
        left.min(self.until_deadline()).min(self.forwarder.rest()).min(self.proxied.rest())
    }

    /// Whether the next turn has something to do without an event.
    #[inline]
    fn has_work(&self) -> bool {
        let is_done = self.queues.again.is_empty()
            && self.queues.first.is_empty()
            && self.queues.shares.left_over.is_empty()
            && self.queues.unfinished.is_empty()
            && !self.waits.has_woken()
            && !self.trunks.are_due();
        // A stand-in begins in the middle of a turn.
        let is_mid_turn = !self.batch.pieces.is_empty() || !self.queues.dirty.is_empty();
        !is_done || is_mid_turn || self.placement.is_moving() || !self.mailbox_is_empty()
    }

    fn mailbox_is_empty(&self) -> bool {
        self.server.node.workers.get(self.number).is_none_or(|handle| handle.mailbox.is_empty())
    }

    /// The time between two rounds of background work.
    fn period(&self) -> Duration {
        Duration::from_secs(1) / self.server.node.config().rounds_per_second()
    }

    fn deliver(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
        message: &crate::pubsub::Message,
        first: bool,
    ) {
        if let Some(handle) = self.server.node.workers.get(self.number) {
            self.queues.delivered.add(handle, message, first);
        }
        if let Some(client) = state.client(token)
            && let had_output = !client.session.out.is_empty()
            && self.server.deliver(&mut client.session, message)
        {
            self.limits.weigh(&self.server, client);
            let is_handled =
                had_output && writing::is_listed_and_charged(client, &self.server.node.ledger);
            if self.limits.may_exceed_output(client) && self.is_left_unread(state, token) {
                self.close_for(state, token, Reason::Output);
            } else if !is_handled {
                self.queues.dirty.push(token);
                self.limit_output(state, token);
            }
        }
    }

    /// Does what others have written. After everything was read that runs next: who has seen the reply of a change
    /// elsewhere must find its invalidation before the reply to what he sent then.
    fn take_messages(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        self.fill_inbox();
        self.empty_inbox(state);
    }

    #[inline]
    fn fill_inbox(&mut self) {
        self.proxied.has_new_mail = true;
        if let Some(own) = self.server.node.workers.get(self.number) {
            own.mailbox.drain(&mut self.inbox);
        }
    }

    fn empty_inbox(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        let mut inbox = std::mem::take(&mut self.inbox);
        for mail in inbox.drain(..) {
            match mail.token().filter(|token| self.long.absent(*token).is_some()) {
                Some(token) => self.keep_for_absent(token, mail),
                None => self.on_message(state, mail),
            }
        }
        self.inbox = inbox;
        if let Some(own) = self.server.node.workers.get(self.number) {
            own.settle(&mut self.queues.delivered);
        }
    }

    fn on_message(&mut self, state: &mut MutexGuard<'_, WorkerState>, mail: WorkerMessage) {
        self.idling.is_dormant = false;
        match mail {
            WorkerMessage::Accepted(stream, admitted) => {
                self.begin_serving(state, stream, admitted)
            }
            WorkerMessage::Deliver(token, message, first) => {
                self.deliver(state, token, &message, first)
            }
            WorkerMessage::Served(token, _, Some(waiter)) if waiter.starts_over => {
                self.start_over(state, token, &waiter);
            }
            WorkerMessage::Served(token, bytes, waiter) => {
                self.hold_or_serve(state, token, bytes, waiter);
            }
            WorkerMessage::Rerouted(token) => self.reroute(state, token),
            WorkerMessage::Interrupted(token) => self.forwarder.touch(token),
            WorkerMessage::Fetched(token) => self.on_fetched(state, token),
            WorkerMessage::LongRequestEnded => self.end_long_request(state),
            WorkerMessage::Wake(token) => self.waits.wake(token),
            WorkerMessage::Trunk(client, proxy) => self.adopt_trunk(state, client, proxy),
            WorkerMessage::Moved(token) => self.take_over(state, token),
            WorkerMessage::Attended(client) => {
                self.add_admitted(state, client);
            }
            WorkerMessage::Sweep(share, from) => self.sweeper.take_share(share, from),
            WorkerMessage::Close(token) => self.close(state, token),
            WorkerMessage::Overrun(token) => {
                if let Some(handle) = self.server.node.workers.get(self.number) {
                    handle.forget_overrun(token);
                }
                self.close_for(state, token, Reason::Overrun);
            }
            WorkerMessage::BoundListeners => {
                if let Some(handle) = self.server.node.workers.get(self.number) {
                    handle.sync_listeners();
                }
                self.watch_listeners_or_later();
            }
        }
    }

    /// Serves a client that was not made by this worker's listener.
    fn add_admitted(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        client: Box<Client>,
    ) -> u64 {
        if client.connection.is_counted() {
            state.stats.connections += 1;
            self.server.reports.note_arrived(self.number);
        }
        let token = state.add_client(client);
        self.take_over(state, token);
        token
    }

    /// The reply of a command that had waited has come.
    fn on_served(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
        bytes: &[u8],
        waiter: Option<Arc<Waiter>>,
    ) {
        let WorkerState { clients, stats, commands, .. } = &mut **state;
        if let Some(client) =
            client_slots::find(clients, token).filter(|client| !client.session.is_gone())
        {
            let session = &mut client.session;
            let start = session.out.len();
            client.connection.codec.write_served(bytes, &mut session.out);
            if waiter.as_ref().is_some_and(|waiter| !waiter.keys.is_empty()) {
                // A WAIT that follows is about this change, too.
                session.replication.last_write_end = self.server.node.engine.journal.end();
            }
            gating::note_served(&self.server, session, waiter.is_some());
            if let Some(waiter) = session.waiting.take() {
                self.timers.cancel(&waiter, token);
                let mut recorder =
                    CommandRecorder { server: &self.server, stats, commands, now: self.now };
                recorder.end_wait(session, &waiter, start);
            }
            self.queues.dirty.push(token);
            self.queues.again.push(token);
            self.send_home(token);
        } else if let Some(waiter) = waiter {
            // It went away in the moment it was served: what was taken for it goes back.
            self.return_element(stats, waiter, bytes);
        }
    }

    /// Makes room for the counts of all commands when a worker gets its first connection: many never do.
    fn make_counts(&self, state: &mut WorkerState) {
        if state.commands.is_empty() {
            state
                .commands
                .resize(self.server.node.engine.registry.numbers(), CommandStats::default());
        }
    }

    fn on_again(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        tokens: impl IntoIterator<Item = u64>,
    ) {
        for token in tokens {
            if self.batch.is_full() {
                self.execute(state);
            }
            let Some(client) = state.client(token) else { continue };
            let flow = &mut client.connection.flow;
            if flow.is_ready() {
                flow.become_idle();
                if flow.held_by().is_none() {
                    // It was not read while it stood in the run queue, so its silence says nothing.
                    client.session.active = self.now;
                }
            } else if !flow.is_reading() {
                continue;
            }
            if !flow.awaits_commit() {
                self.batch.resume(&self.server, client, token);
            }
            if !client.connection.flow.is_running() {
                // Its output holds it back now, so it must not keep its turn in a queue.
                self.unpark(client, token);
                self.queues.dirty.push(token);
            }
        }
    }

    fn close(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        if self.release(state, token).is_some_and(|client| client.connection.is_counted()) {
            self.server.node.connected.open.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Closes a client that has broken a limit, and logs that.
    #[cold]
    fn close_for(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64, reason: Reason) {
        let WorkerState { clients, stats, .. } = &mut **state;
        if let Some(client) = client_slots::find(clients, token) {
            reason.report(client, stats);
            self.close(state, token);
        }
    }

    /// Lets a connection go that replicates, brings slots or becomes a trunk.
    fn hand_over(&mut self, state: &mut MutexGuard<'_, WorkerState>, token: u64) {
        let Some(mut client) = self.release(state, token) else { return };
        client.connection.charge = Charge::default();
        match client.connection.departs.take() {
            Some(Departure::Threads(take_over)) => take_over(*client),
            Some(Departure::Trunk(proxy)) => self.deal_trunk(client, proxy),
            None => {}
        }
    }

    /// Takes a connection out of everything that this worker and others know of it.
    fn release(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        token: u64,
    ) -> Option<Box<Client>> {
        let mut client = state.remove(token)?;
        if !client.session.is_gone() && client.connection.is_counted() {
            self.server.reports.note_left(self.number);
        }
        if let Some(tally) = &mut self.busy_clients {
            tally.count(&mut client.session, false);
        }
        client.connection.deregister(&self.reactor);
        lanes::report_halt(&client);
        if let Some(Multiplexed::Trunk(trunk)) = &client.connection.multiplexed {
            self.trunks.close(trunk);
            self.server.node.connected.proxies.lock().remove(&trunk.number);
            self.server.node.connected.trunks.fetch_sub(1, Ordering::AcqRel);
        }
        if let Some(waiter) = &client.session.waiting {
            self.timers.cancel(waiter, token);
        }
        self.unpark(&mut client, token);
        self.end_departure(token);
        if client.connection.flow.awaits_commit() {
            self.server.durability.gate.unpark();
        }
        if client.connection.forwarding.profile.is_some() {
            self.forwarder.forget(token);
        }
        if client.connection.accounted > 0 {
            self.server.client_bytes.fetch_sub(client.connection.accounted, Ordering::Relaxed);
        }
        if client.connection.unauthenticated {
            self.server.node.connected.unauthenticated.fetch_sub(1, Ordering::Relaxed);
        }
        forget(&self.server.node, Address { worker: self.number, token }, &mut client.session);
        Some(client)
    }
}
