//! All figures of one moment, gathered in the exclusive section. What they are called is written
//! elsewhere.

use std::cell::{LazyCell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_store::DbIndex;

use crate::client::Client;
use crate::config::{Config, machine};
use crate::control::Session;
use crate::observe::recent_rates::Activity;
use crate::server::{AllocatorFigures, Server};
use crate::stats::{CommandStats, Stats};

/// See the head of this file.
pub struct Snapshot<'s> {
    /// The server, for what needs no gathering.
    pub server: &'s Server,
    /// Its options.
    pub options: Arc<Config>,
    /// When it was taken.
    pub now: Millis,
    /// Counts of all workers.
    pub stats: Stats,
    /// Recent rates of all workers, and of replication.
    pub rates: Activity,
    /// Those of replication alone.
    pub replicated: Activity,
    /// Bytes from the primary. Read once: they keep coming, and two metrics show them.
    pub replication_received: u64,
    /// Bytes to replicas, likewise.
    pub replication_sent: u64,
    /// The longest turn of a worker's event loop in nanoseconds, and the most commands of one.
    pub largest_turn: [u64; 2],
    /// Statistics of all workers by command, if they were wanted.
    pub commands: Vec<CommandStats>,
    /// Connections.
    pub clients: Clients,
    /// Memory.
    pub memory: Memory,
    cpu: OnceCell<Cpu>,
    /// Per database: its number, keys, and keys with a deadline; empty ones are left out.
    pub databases: Vec<(usize, usize, usize)>,
}

/// What connections are and do.
#[derive(Debug, Default)]
pub struct Clients {
    /// All.
    pub connected: usize,
    /// Waiting for keys, or held by a pause.
    pub blocked: usize,
    /// Of these, with a limit of time.
    pub with_timeout: usize,
    /// Subscribed.
    pub pubsub: usize,
    /// With watched keys.
    pub watching: usize,
    /// Watching with MONITOR.
    pub monitors: usize,
    /// Bytes that their buffers and records hold.
    pub bytes: usize,
    /// The largest input and output buffers of the last seconds.
    pub largest: [usize; 2],
}

/// Where memory is.
#[derive(Debug)]
pub struct Memory {
    /// Allocated, as we count.
    pub used: usize,
    /// The most that was allocated when somebody looked, at least ten times a second.
    pub peak: usize,
    /// Allocated when the server had just started.
    pub startup: usize,
    /// In physical memory.
    pub resident: LazyCell<usize>,
    /// Of `used`: what is not data.
    pub overhead: usize,
    /// The share of tables in that.
    pub tables: usize,
    /// The allocator's own view. It is asked only where somebody wants to know: it visits all its arenas, and waits
    /// for whoever is giving memory back there.
    pub allocator: LazyCell<AllocatorFigures>,
    /// The machine's.
    pub machine: LazyCell<usize>,
}

impl Memory {
    /// What is data.
    pub fn dataset(&self) -> usize {
        self.used.saturating_sub(self.overhead)
    }

    /// Its share of what was allocated since the start, in percent.
    pub fn dataset_percent(&self) -> f64 {
        percent(self.dataset(), self.used.saturating_sub(self.startup))
    }
}

/// Seconds of processor time: in the system and for ourselves; of all, of children that ended, and of the
/// busiest worker.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cpu {
    /// Of all threads.
    pub all: (f64, f64),
    /// Of children.
    pub children: (f64, f64),
    /// The most that a worker spent of each: sums that only grow have a largest that never goes back.
    pub busiest: (f64, f64),
}

/// A share in percent; 0 of nothing.
pub fn percent(part: usize, whole: usize) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}

/// A quotient; 0 by nothing.
pub fn ratio(a: usize, b: usize) -> f64 {
    if b == 0 { 0.0 } else { a as f64 / b as f64 }
}

/// Bytes that the table spends on a key besides its record.
pub const TABLE_BYTES_PER_KEY: usize = 15;

impl<'s> Snapshot<'s> {
    /// Gathers everything; statistics by command only `with_commands`, since all wait while their histograms are
    /// added up. Complete only in the exclusive section.
    pub fn take<'w: 's>(session: &Session<'_, 'w, '_>, with_commands: bool) -> Snapshot<'s> {
        let server = session.runner.server;
        // What nobody needs any more is not shown as used.
        server.journal.trim();
        // Before anything is gathered: what that takes is gone again when the caller reads of it.
        let used = server.note_memory();
        let mut stats = *session.runner.stats;
        let commands = if with_commands { commands(session) } else { Vec::new() };
        let mut rates = Activity::default();
        let mut largest_turn = [0; 2];
        let mut clients = Clients::default();
        clients.count(session.client);
        for state in session.others.iter().flat_map(|others| others.iter()) {
            stats.add(&state.stats);
            let present =
                state.clients.iter().filter_map(|client_slot| client_slot.client.as_deref());
            present.filter(|client| !client.gone).for_each(|client| clients.count(client));
            rates = rates.join(state.recent_rates.rates(), |sum, one| sum + one);
            let turn = [state.recent_rates.turn_nanos_max, state.recent_rates.turn_commands_max];
            for (most, one) in largest_turn.iter_mut().zip(turn) {
                *most = (*most).max(one);
            }
            for (most, one) in clients.largest.iter_mut().zip(state.recent_rates.largest()) {
                *most = (*most).max(one);
            }
        }
        // The applier's state is the last.
        let applier_state = session.others.iter().find_map(|others| others.last());
        let replicated = applier_state
            .map_or(Activity::default(), |applier_state| applier_state.recent_rates.rates());
        let databases: Vec<_> = (0..server.keyspace.databases())
            .map(|number| (number, DbIndex(u8::try_from(number).unwrap_or(0))))
            .map(|(number, db)| {
                let (keys, volatile) = server.keyspace.visible_len(db);
                (number, keys, volatile)
            })
            .filter(|(_, keys, _)| *keys > 0)
            .collect();
        let memory = memory(server, used, &databases, clients.bytes);
        let options = server.config();
        let now = session.runner.now;
        Snapshot {
            server,
            options,
            now,
            stats,
            rates,
            replicated,
            replication_received: server.replication.counts.received.load(Ordering::Relaxed),
            replication_sent: server.replication.counts.sent.load(Ordering::Relaxed),
            largest_turn,
            commands,
            clients,
            memory,
            cpu: OnceCell::new(),
            databases,
        }
    }

    /// Seconds of processor time. It, and what memory says of process and machine, is read from files of the system, and so only
    /// where somebody wants to know: all workers wait meanwhile.
    pub fn cpu(&self) -> &Cpu {
        self.cpu.get_or_init(|| cpu(self.server))
    }

    /// Connections refused.
    pub fn rejected(&self) -> u64 {
        self.server.connected.rejected.load(Ordering::Relaxed)
    }

    /// Seconds since the start.
    pub fn uptime_s(&self) -> i64 {
        self.now.since(self.server.started) / 1000
    }
}

impl Clients {
    fn count(&mut self, client: &Client) {
        self.connected += 1;
        self.blocked += usize::from(client.is_blocked());
        if let Some(waiter) = &client.waiting {
            self.with_timeout += usize::from(waiter.deadline.is_some());
        }
        self.pubsub += usize::from(client.subscription_count() > 0);
        self.watching += usize::from(!client.watched.is_empty());
        self.monitors += usize::from(client.monitor);
        self.bytes += client.memory();
        let [input, output] = &mut self.largest;
        *input = (*input).max(client.input.len());
        *output = (*output).max(client.out.len());
    }
}

fn commands(session: &Session<'_, '_, '_>) -> Vec<CommandStats> {
    let mut sums = session.runner.commands.clone();
    for state in session.others.iter().flat_map(|others| others.iter()) {
        for (sum, one) in sums.iter_mut().zip(&state.commands) {
            sum.add(one);
        }
    }
    sums
}

fn memory(
    server: &Server,
    used: usize,
    databases: &[(usize, usize, usize)],
    clients: usize,
) -> Memory {
    let peak = server.memory_marks.peak.load(Ordering::Relaxed);
    let startup = server.memory_marks.at_start.load(Ordering::Relaxed);
    let keys: usize = databases.iter().map(|(_, keys, _)| keys).sum();
    let tables = keys * TABLE_BYTES_PER_KEY;
    Memory {
        used,
        peak,
        startup,
        resident: LazyCell::new(resident_bytes),
        overhead: startup + clients + tables + server.journal.held(),
        tables,
        allocator: LazyCell::new(server.memory.figures),
        machine: LazyCell::new(machine_bytes),
    }
}

/// Resident bytes of this process, from /proc; 0 where there is none.
pub fn resident_bytes() -> usize {
    // In kB, whatever the size of a page.
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    let kilobytes = line.split_whitespace().next().and_then(|word| word.parse().ok());
    kilobytes.unwrap_or(0usize).saturating_mul(1024)
}

fn machine_bytes() -> usize {
    machine::memory_of_machine().and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(0)
}

fn cpu(server: &Server) -> Cpu {
    let (all, children) = times("/proc/self/stat");
    let threads = server.workers.iter().filter_map(|worker| worker.thread.get());
    let busiest = threads
        .map(|thread| times(&format!("/proc/self/task/{thread}/stat")).0)
        .fold((0.0, 0.0), |most: (f64, f64), one| (most.0.max(one.0), most.1.max(one.1)));
    Cpu { all, children, busiest }
}

/// System and user seconds: own, and of children that ended.
fn times(path: &str) -> ((f64, f64), (f64, f64)) {
    /// The unit of /proc on every Linux that we know.
    const TICKS_PER_SECOND: f64 = 100.0;
    let text = std::fs::read_to_string(path).unwrap_or_default();
    // The name of the program, in brackets, may contain anything; what follows is numbers.
    let rest = text.rsplit_once(')').map_or("", |(_, rest)| rest);
    let seconds = |at: usize| {
        let ticks = rest.split_whitespace().nth(at).and_then(|word| word.parse::<f64>().ok());
        ticks.unwrap_or(0.0) / TICKS_PER_SECOND
    };
    ((seconds(12), seconds(11)), (seconds(14), seconds(13)))
}
