//! What a command is given: the runner that its thread lends it, and for a control command the call and its row.

use std::ops::Range;

use larder_base::modules::Dialect;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_commands::{Args, Command, CommandError};
use larder_engine::registry::Entry;
use larder_engine::reporting::Ready;
use larder_protocol::reply::Reply;
use larder_store::keyspace::Located;
use larder_store::{DbIndex, View};

use super::outcome::Retry;
use super::recorder::CommandRecorder;
use crate::client::connection::{Connection, Departure, TakeOver};
use crate::client::session::{Session, Via};
use crate::client::view::ClientView;
use crate::durability::record::Transaction;
use crate::node::client_slots::{ClientSlot, Others};
use crate::node::slot_wait;
use crate::server::Server;
use crate::system::clock::{Ticks, now};
use crate::telemetry::stats::{CommandStats, Stats};

/// What a worker lends to the commands that it runs.
pub struct CommandRunner<'w> {
    /// The server.
    pub server: &'w Server,
    /// Which worker this is.
    pub worker: usize,
    /// The moment of what runs now.
    pub now: Millis,
    /// The worker's randomness.
    pub rng: &'w mut Rng,
    /// The worker's counters.
    pub stats: &'w mut Stats,
    /// The worker's counters per command.
    pub commands: &'w mut Vec<CommandStats>,
    /// Keys that became ready in this command.
    pub ready: &'w mut Vec<Ready>,
    /// When the command before ended: one reading of the clock a command.
    pub clock: &'w mut Ticks,
    /// Only for a script, and not in the exclusive section, where all connections are in [`Others`].
    pub neighbours: Option<&'w mut dyn Neighbours>,
    /// What the worker has read and will run after this. Only where a script can run.
    pub read_ahead: Option<&'w dyn ReadAhead>,
    /// The session's connection, if it has one. Dispatch only lends it to the commands that describe it or take it over.
    pub connection: Option<&'w mut Connection>,
    /// The control commands.
    pub controls: &'static ControlTable,
}

/// What a runner borrows, for a thread that cannot lend it the state of a worker.
pub struct Scratch {
    /// Randomness.
    pub rng: Rng,
    /// Counters.
    pub stats: Stats,
    /// Counters per command.
    pub commands: Vec<CommandStats>,
    /// Keys that became ready.
    pub ready: Vec<Ready>,
    clock: Ticks,
}

impl Scratch {
    /// Empty counters, and randomness from this seed.
    pub fn new(seed: u64) -> Scratch {
        Scratch {
            rng: Rng::new(seed),
            stats: Stats::default(),
            commands: Vec::new(),
            ready: Vec::new(),
            clock: Ticks::now(),
        }
    }

    /// A runner for a command that begins now.
    pub fn runner<'w>(
        &'w mut self,
        server: &'w Server,
        worker: usize,
        controls: &'static ControlTable,
        connection: Option<&'w mut Connection>,
    ) -> CommandRunner<'w> {
        let Scratch { rng, stats, commands, ready, clock } = self;
        *clock = Ticks::now();
        CommandRunner {
            server,
            worker,
            now: now(),
            rng,
            stats,
            commands,
            ready,
            clock,
            neighbours: None,
            read_ahead: None,
            connection,
            controls,
        }
    }
}

/// The other connections of a worker, for a script that takes long.
pub trait Neighbours {
    /// Has another thread serve them until the script of this client is over, if there may be one. Once at most.
    /// `stats` and `commands` are the counters that the script writes to.
    fn call_stand_in(&mut self, client: ClientView<'_>, stats: &Stats, commands: &[CommandStats]);

    /// Gives them to `visit`; false if another thread serves them.
    fn visit_held_up(&mut self, visit: &mut dyn FnMut(&mut [ClientSlot])) -> bool;
}

/// One call of a control command.
pub struct Call<'s, 'w, 'g> {
    /// The worker's part.
    pub runner: &'s mut CommandRunner<'w>,
    /// The client that asks.
    pub session: &'s mut Session,
    /// The client's token on this worker.
    pub token: u64,
    /// All workers' states, in the exclusive section; the asking client is not in them.
    pub others: Option<&'s mut Others<'g>>,
    /// It is part of a transaction, more of which may follow.
    pub in_exec: bool,
    /// What the commands of a transaction or a script have done, in the exclusive section.
    pub transaction: Option<Transaction<'w>>,
    /// Messages for the replicas, encoded, that follow the effects of the script which runs under the locks of its slots.
    pub postponed: Option<Vec<Vec<u8>>>,
    /// Set by a command that has not begun, and must be dispatched again.
    pub retry: Option<Retry>,
}

impl<'w> Call<'_, 'w, '_> {
    /// The reply being written.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.session.out, self.session.version)
    }

    /// Whose replies the client expects of search and JSON.
    pub fn dialect(&self) -> Dialect {
        self.runner.server.dialects.of(self.session.audience)
    }

    /// Locks the slots of these keys. `None` if somebody holds one of them for long: the command then comes again, and others of its
    /// worker are served meanwhile.
    pub fn lock<'v>(
        &mut self,
        keys: impl IntoIterator<Item = (DbIndex, Located)>,
    ) -> Option<View<'v>>
    where
        'w: 'v,
    {
        self.lock_slots(keys.into_iter().map(|(db, at)| (db, at.slot)))
    }

    /// The same for slots.
    pub fn lock_slots<'v>(
        &mut self,
        slots: impl IntoIterator<Item = (DbIndex, u16)>,
    ) -> Option<View<'v>>
    where
        'w: 'v,
    {
        let server: &'w Server = self.runner.server;
        let mut view = server.node.engine.keyspace.view_none(
            &server.node.engine.settings,
            self.session.db,
            self.runner.now,
        );
        // Within a transaction there is no way back, and no script that could hold them.
        if self.others.is_none() && !self.in_exec {
            view.limit_wait(slot_wait::patience);
        }
        match self.session.running.handover.take() {
            Some(handover) => view.take_over(handover.slots),
            None => view.lock_unordered(slots),
        }
        if let Some(wait) = slot_wait::missed_by(&view) {
            self.retry = Some(Retry::After(wait));
            return None;
        }
        self.runner.now = view.keep_time(now);
        Some(view)
    }

    /// Lets the client hear what is on its way to it. The publisher has counted it as received: it comes before
    /// the client stops listening, or it would not be told any more.
    pub fn hear_first(&mut self) {
        if self.session.subscription_count() == 0 {
            return;
        }
        let Some(worker) = self.runner.server.node.workers.get(self.runner.worker) else { return };
        for message in worker.messages_for(self.token) {
            self.runner.server.deliver(self.session, &message);
        }
    }
}

/// The function behind a control command.
pub type ControlFn =
    for<'s, 'w, 'g, 'x, 'b> fn(&'x mut Call<'s, 'w, 'g>, Args<'b>) -> Result<(), CommandError>;

/// A control command: its row, its function, and whether it runs in the exclusive section.
pub struct ControlCommand {
    /// The row.
    pub command: Command,
    /// The function.
    pub run: ControlFn,
    /// Whether a request needs the exclusive section.
    pub exclusive: fn(Args<'_>) -> bool,
    /// Whether a request reads metrics, so that the reports of the workers must be collected first.
    pub reads_metrics: fn(Args<'_>) -> bool,
}

impl ControlCommand {
    /// One that runs on its own worker alone.
    pub const fn new(command: Command, run: ControlFn) -> ControlCommand {
        ControlCommand { command, run, exclusive: |_| false, reads_metrics: |_| false }
    }

    /// One that runs in the exclusive section.
    pub const fn exclusive(command: Command, run: ControlFn) -> ControlCommand {
        ControlCommand { command, run, exclusive: |_| true, reads_metrics: |_| false }
    }

    /// One of which only some requests run in the exclusive section.
    pub const fn sometimes_exclusive(
        command: Command,
        run: ControlFn,
        exclusive: fn(Args<'_>) -> bool,
    ) -> ControlCommand {
        ControlCommand { command, run, exclusive, reads_metrics: |_| false }
    }

    /// One of which some or all requests read metrics.
    pub const fn reading_metrics(
        command: Command,
        run: ControlFn,
        reads_metrics: fn(Args<'_>) -> bool,
    ) -> ControlCommand {
        ControlCommand { command, run, exclusive: |_| false, reads_metrics }
    }
}

impl CommandRunner<'_> {
    /// The client of a session that this runner serves.
    #[inline]
    pub fn view<'c>(&'c self, session: &'c Session) -> ClientView<'c> {
        ClientView { session, connection: self.connection.as_deref() }
    }

    /// Where commands are entered that ran.
    pub fn recorder(&mut self) -> CommandRecorder<'_> {
        let CommandRunner { server, stats, commands, now, .. } = self;
        CommandRecorder { server, stats, commands, now: *now }
    }
}

/// The requests that a worker has read together with the running one, for a script that takes long.
pub trait ReadAhead {
    /// The number of this connection's part, its requests, and whether nothing follows them.
    fn piece_of(&self, token: u64) -> Option<(usize, Range<usize>, bool)>;

    /// Gives `visit` the arguments of one of those requests.
    fn visit_args(&self, piece: usize, request: usize, visit: &mut dyn FnMut(Args<'_>));
}

/// The control commands, in the order in which the registry numbers them. Dispatch is handed this table, and knows none of them.
pub struct ControlTable(pub Vec<&'static ControlCommand>);

impl ControlTable {
    /// The function behind a command; `None` for data commands.
    #[inline]
    pub fn of(&self, entry: Entry) -> Option<&'static ControlCommand> {
        let found = self.0.get(entry.control?).copied();
        assert!(found.is_some(), "the registry was built from another table of control commands");
        found
    }
}

impl<'s, 'w, 'g> Call<'s, 'w, 'g> {
    /// A call outside any transaction; with `others` it is in the exclusive section.
    pub fn new(
        runner: &'s mut CommandRunner<'w>,
        session: &'s mut Session,
        token: u64,
        others: Option<&'s mut Others<'g>>,
    ) -> Self {
        Call {
            runner,
            session,
            token,
            others,
            in_exec: false,
            transaction: None,
            postponed: None,
            retry: None,
        }
    }

    /// Whether the calling client sees a cluster. On a forwarding port it sees a lone server.
    pub fn sees_cluster(&self) -> bool {
        self.runner.server.cluster.is_on() && self.session.via != Via::Forwarding
    }

    /// The calling client.
    pub fn client(&self) -> ClientView<'_> {
        self.runner.view(self.session)
    }

    /// Hands the client's connection to other threads after this command.
    ///
    /// # Errors
    /// The session has no connection.
    pub fn depart(&mut self, take_over: TakeOver) -> Result<(), CommandError> {
        self.leave_worker(Departure::Threads(take_over))
    }

    /// Takes the client's connection from its worker after this command.
    ///
    /// # Errors
    /// The session has no socket of its own.
    pub fn leave_worker(&mut self, departure: Departure) -> Result<(), CommandError> {
        const NONE: CommandError = CommandError::text("ERR This command needs a direct connection");
        let connection = self.runner.connection.as_deref_mut();
        connection.filter(|it| it.multiplexed.is_none()).ok_or(NONE)?.departs = Some(departure);
        Ok(())
    }
}
