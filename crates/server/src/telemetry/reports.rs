//! The latest figures of every worker and of the applier, kept where any thread can read them at any time.
//!
//! A report is written only by a thread that holds the state that it describes. Reports therefore replace each other in
//! order, and counters never run backwards. This module knows neither the server nor the locks of the states.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::recent_rates::{Activity, RecentRates};
use super::stats::{CommandStats, Stats};
use crate::client::connection::Connection;
use crate::client::view::ClientView;
use crate::system::clock::Instant;

/// Totals over a set of connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clients {
    /// All connections.
    pub connected: usize,
    /// Connections of applications.
    pub applications: usize,
    /// Connections that wait for keys or for the end of a pause.
    pub blocked: usize,
    /// Connections that wait for keys with a timeout.
    pub with_timeout: usize,
    /// Connections with subscriptions.
    pub pubsub: usize,
    /// Connections with watched keys.
    pub watching: usize,
    /// Bytes that the connections hold.
    pub bytes: usize,
    /// The largest input and output buffers of the last seconds.
    pub largest: [usize; 2],
}

impl Clients {
    /// Counts one connection, unless it was killed.
    pub fn count(&mut self, client: ClientView<'_>) {
        if client.session.is_gone() {
            return;
        }
        self.connected += usize::from(client.connection.is_none_or(Connection::is_counted));
        self.applications += usize::from(client.session.is_application());
        self.blocked += usize::from(client.is_blocked());
        if let Some(waiter) = &client.session.waiting {
            self.with_timeout += usize::from(waiter.deadline.is_some());
        }
        self.pubsub += usize::from(client.session.subscription_count() > 0);
        self.watching += usize::from(client.watched_keys() > 0);
        self.bytes += client.memory();
        raise(&mut self.largest, [client.input_len(), client.session.unsent()]);
    }

    /// Adds the totals of other connections.
    pub fn add(&mut self, other: &Clients) {
        self.connected += other.connected;
        self.applications += other.applications;
        self.blocked += other.blocked;
        self.with_timeout += other.with_timeout;
        self.pubsub += other.pubsub;
        self.watching += other.watching;
        self.bytes += other.bytes;
        raise(&mut self.largest, other.largest);
    }
}

fn raise<T: Copy + Ord>(maxima: &mut [T; 2], values: [T; 2]) {
    for (maximum, value) in maxima.iter_mut().zip(values) {
        *maximum = value.max(*maximum);
    }
}

/// Statistics of the commands that were used, in the order of their numbers in the registry. Most commands never are.
#[derive(Debug, Default)]
pub struct UsedCommands(Vec<(usize, CommandStats)>);

impl UsedCommands {
    /// Room is made for this many commands at once. At `maxmemory` every new allocation evicts keys, so the first use of
    /// a command should rarely cause one.
    const STEP: usize = 32;

    /// The statistics of a command, if it was used.
    pub fn get(&self, number: usize) -> Option<&CommandStats> {
        let at = self.0.binary_search_by_key(&number, |(other, _)| *other).ok()?;
        self.0.get(at).map(|(_, command)| command)
    }

    fn make_room(&mut self) {
        if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(Self::STEP);
        }
    }

    fn add(&mut self, number: usize, command: &CommandStats) {
        let at = self.0.partition_point(|(other, _)| *other < number);
        if let Some((_, sum)) = self.0.get_mut(at).filter(|(other, _)| *other == number) {
            return sum.add(command);
        }
        self.make_room();
        self.0.insert(at, (number, command.clone()));
    }

    fn add_all(&mut self, other: &UsedCommands) {
        other.0.iter().for_each(|(number, command)| self.add(*number, command));
    }

    /// Becomes a copy of the used ones of a worker's statistics, which are indexed by number. Histograms are large, so only
    /// those of commands that have run since the last time are copied.
    fn copy_used(&mut self, commands: &[CommandStats]) {
        let counts = |one: &CommandStats| (one.calls, one.failed, one.rejected, one.nanos);
        let used = commands.iter().enumerate().filter(|(_, one)| one.calls > 0 || one.rejected > 0);
        let mut len = 0;
        for (number, command) in used {
            match self.0.get_mut(len).filter(|(other, _)| *other == number) {
                Some((_, copy)) if counts(copy) == counts(command) => {}
                Some((_, copy)) => copy.clone_from(command),
                None => {
                    self.0.truncate(len);
                    self.add(number, command);
                }
            }
            len += 1;
        }
        self.0.truncate(len);
    }
}

/// The part of a worker's figures that a running command has taken out of the worker's state.
#[derive(Debug, Default)]
pub struct Lent {
    stats: Stats,
    commands: UsedCommands,
    clients: Clients,
}

impl Lent {
    /// Copies the counters that the command of this client writes to.
    pub fn new(client: ClientView<'_>, stats: &Stats, commands: &[CommandStats]) -> Lent {
        let mut clients = Clients::default();
        clients.count(client);
        let mut used = UsedCommands::default();
        used.copy_used(commands);
        Lent { stats: *stats, commands: used, clients }
    }
}

/// The contents of a new report.
pub struct Update<'a> {
    /// The counters in the state.
    pub stats: &'a Stats,
    /// The statistics by command in the state.
    pub commands: &'a [CommandStats],
    /// The recent rates in the state.
    pub rates: &'a RecentRates,
    /// The connections in the state. `None` keeps the totals of the previous report.
    pub clients: Option<Clients>,
    /// The figures that are missing from the state.
    pub lent: &'a [&'a Lent],
}

/// The figures of one state, or their sum over all states.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Counters.
    pub stats: Stats,
    /// Connections.
    pub clients: Clients,
    /// Recent rates.
    pub rates: Activity,
    /// The longest loop turn in nanoseconds, and the most commands in one turn.
    pub largest_turn: [u64; 2],
}

#[derive(Default)]
struct Report {
    totals: Totals,
    commands: UsedCommands,
    /// The time of the last update that included the connections.
    completed: Option<Instant>,
}

impl Report {
    fn update(&mut self, update: &Update<'_>) {
        let Report { totals, commands, completed } = self;
        totals.stats = *update.stats;
        totals.rates = update.rates.rates();
        totals.largest_turn = [update.rates.turn_nanos_max, update.rates.turn_commands_max];
        commands.copy_used(update.commands);
        for lent in update.lent {
            totals.stats.add(&lent.stats);
            commands.add_all(&lent.commands);
        }
        if let Some(mut clients) = update.clients {
            update.lent.iter().for_each(|lent| clients.add(&lent.clients));
            raise(&mut clients.largest, update.rates.largest());
            totals.clients = clients;
            *completed = Some(Instant::now());
        }
    }
}

/// All reports. One lock covers them, so that a reader sees a moving connection exactly once.
#[derive(Default)]
pub struct Reports(Mutex<Board>);

/// The reports while they are locked. A state's number is that of its worker; the applier comes after the last worker.
#[derive(Default)]
pub struct Board {
    /// A state that has not reported yet has counted nothing.
    reports: BTreeMap<usize, Report>,
    /// Connections that were admitted and have not reached the state of a worker.
    arriving: usize,
}

impl Board {
    /// Replaces the report of a state. The caller holds that state.
    pub fn update(&mut self, state: usize, update: &Update<'_>) {
        self.reports.entry(state).or_default().update(update);
    }
}

impl Reports {
    /// Changes reports in one step.
    pub fn change(&self, change: impl FnOnce(&mut Board)) {
        change(&mut self.0.lock());
    }

    /// Whether the whole report of a state was written at `since` or later.
    pub fn is_complete_since(&self, state: usize, since: Instant) -> bool {
        self.0.lock().reports.get(&state).is_some_and(|report| report.completed >= Some(since))
    }

    /// Counts an admitted connection at once, because its worker may be busy for a long time.
    pub fn note_admitted(&self) {
        self.0.lock().arriving += 1;
    }

    /// An admitted connection was closed before it reached a worker.
    pub fn note_abandoned(&self) {
        self.0.lock().arriving -= 1;
    }

    /// An admitted connection has reached the state of this worker.
    pub fn note_arrived(&self, worker: usize) {
        let mut board = self.0.lock();
        assert!(board.arriving > 0, "a connection reached a worker without being admitted");
        board.arriving -= 1;
        let report = board.reports.entry(worker).or_default();
        report.totals.clients.connected += 1;
        report.commands.make_room();
    }

    /// A connection that was not killed has left this worker for good.
    pub fn note_left(&self, worker: usize) {
        let mut board = self.0.lock();
        let connected = &mut board.reports.entry(worker).or_default().totals.clients.connected;
        *connected = connected.saturating_sub(1);
    }

    /// The sum of all reports, and the rates of the applier alone.
    pub fn totals(&self, applier: usize) -> (Totals, Activity) {
        let board = self.0.lock();
        let (mut sum, mut replicated) = (Totals::default(), Activity::default());
        sum.clients.connected = board.arriving;
        for (state, Report { totals, .. }) in &board.reports {
            sum.stats.add(&totals.stats);
            sum.clients.add(&totals.clients);
            sum.rates = sum.rates.join(totals.rates, u64::saturating_add);
            raise(&mut sum.largest_turn, totals.largest_turn);
            if *state == applier {
                replicated = totals.rates;
            }
        }
        (sum, replicated)
    }

    /// The statistics by command, summed over all reports.
    pub fn commands(&self) -> UsedCommands {
        self.commands_of(|_| true)
    }

    /// The same for the states with some numbers.
    pub fn commands_of(&self, is_meant: impl Fn(usize) -> bool) -> UsedCommands {
        let mut sums = UsedCommands::default();
        for (_, report) in self.0.lock().reports.iter().filter(|(state, _)| is_meant(**state)) {
            sums.add_all(&report.commands);
        }
        sums
    }
}
