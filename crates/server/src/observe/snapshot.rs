//! The figures from which metrics are read. Any thread can take a snapshot; it needs neither a session nor the exclusive
//! section.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_store::DbIndex;

use crate::config::Config;
use crate::observe::replication_status::ReplicationStatus;
use crate::observe::sampled::{self, ProcessMemory};
use crate::server::Server;
use crate::system::clock::{self, Instant, now};
use crate::telemetry::recent_rates::Activity;
use crate::telemetry::reports::{Clients, Totals, UsedCommands};
use crate::telemetry::stats::Stats;
use crate::working_memory::Account;

/// The figures of one read. Expensive figures are fetched when a metric first asks for them.
pub struct Snapshot<'s> {
    /// The server, for what needs no gathering.
    pub server: &'s Server,
    /// Its options.
    pub options: Arc<Config>,
    /// Its reader expects a version of Valkey.
    pub shows_valkey_version: bool,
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
    commands: OnceCell<UsedCommands>,
    replication: OnceCell<ReplicationStatus>,
    /// Connections.
    pub clients: Clients,
    /// Memory.
    pub memory: Memory,
    process: OnceCell<ProcessMemory>,
    compression: OnceCell<larder_compression::Figures>,
    cpu: OnceCell<Cpu>,
    /// Per database: its number, keys, and keys with a deadline; empty ones are left out.
    pub databases: Vec<(DbIndex, usize, usize)>,
}

/// The memory of a server at one moment.
#[derive(Clone, Copy)]
pub struct MemoryUse {
    /// All allocated bytes.
    pub used: usize,
    /// The part that `maxmemory` does not count.
    pub uncounted: usize,
}

/// Where memory is.
#[derive(Debug)]
pub struct Memory {
    /// Allocated, as we count.
    pub used: usize,
    /// The part of that which `maxmemory` does not count.
    pub uncounted: usize,
    /// The most that was allocated when somebody looked, at least ten times a second.
    pub peak: usize,
    /// Allocated when the server had just started.
    pub startup: usize,
    /// Of `used`: what is not data.
    pub overhead: usize,
    /// The share of tables in that.
    pub tables: usize,
    /// The journal that is kept for replicas which come back.
    pub backlog: usize,
    /// The journal beyond that, while there are replicas.
    pub for_replicas: usize,
    /// The rest of the journal, which the AOF has yet to take.
    pub for_aof: usize,
    /// The working memory that belongs neither to connections nor to the journal.
    pub other_working: usize,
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

const OTHER_ACCOUNTS: [Account; 10] = [
    Account::Observers,
    Account::Transit,
    Account::Workers,
    Account::Tracking,
    Account::Scripts,
    Account::TlsSessions,
    Account::Cursors,
    Account::Storage,
    Account::ChangedKeys,
    Account::Snapshots,
];

/// Bytes that the table spends on a key besides its record.
pub const TABLE_BYTES_PER_KEY: usize = larder_store::table::BYTES_PER_KEY;

impl<'s> Snapshot<'s> {
    /// Collects the figures of all workers, and waits briefly for those in the middle of a loop turn. A worker that stays
    /// busy contributes its last report. The caller must hold no worker's state.
    pub fn take(server: &'s Server) -> Snapshot<'s> {
        let asked = Instant::now();
        while !server.try_collect(asked) {}
        Snapshot::of_reports(server, now())
    }

    /// Uses the reports as they are, for a caller that has just renewed them.
    pub fn of_reports(server: &'s Server, now: Millis) -> Snapshot<'s> {
        // Memory that no reader of the journal needs any more is not shown as used.
        server.node.engine.journal.trim();
        server.review_working_memory();
        // The snapshot's own allocations are gone when its reader sees the figure.
        let in_use = server.note_memory();
        let (totals, replicated) = server.reports.totals(server.applier_number());
        let Totals { stats, clients, rates, largest_turn } = totals;
        let databases: Vec<_> = (0..=u8::MAX)
            .take(server.node.engine.keyspace.databases())
            .map(|number| {
                let (keys, volatile) = server.node.engine.keyspace.visible_len(DbIndex(number));
                (DbIndex(number), keys, volatile)
            })
            .filter(|(_, keys, _)| *keys > 0)
            .collect();
        Snapshot {
            server,
            options: server.node.config(),
            shows_valkey_version: false,
            now,
            stats,
            rates,
            replicated,
            replication_received: server.replication.counts.received.load(Ordering::Relaxed),
            replication_sent: server.replication.counts.sent.load(Ordering::Relaxed),
            largest_turn,
            commands: OnceCell::new(),
            replication: OnceCell::new(),
            clients,
            memory: memory(server, in_use, &databases, clients.bytes),
            process: OnceCell::new(),
            compression: OnceCell::new(),
            cpu: OnceCell::new(),
            databases,
        }
    }

    /// Statistics by command, summed over all workers.
    pub fn commands(&self) -> &UsedCommands {
        self.commands.get_or_init(|| self.server.reports.commands())
    }

    /// The state of replication.
    pub fn replication(&self) -> &ReplicationStatus {
        self.replication.get_or_init(|| ReplicationStatus::of(self.server))
    }

    /// Memory as the system and the allocator see it.
    pub fn process(&self) -> &ProcessMemory {
        self.process.get_or_init(|| sampled::memory(&self.server.node, self.memory.used))
    }

    /// The totals of compressed values.
    pub fn compression(&self) -> &larder_compression::Figures {
        self.compression.get_or_init(larder_compression::figures)
    }

    /// Seconds of processor time.
    pub fn cpu(&self) -> &Cpu {
        self.cpu.get_or_init(|| {
            let busiest = sampled::busiest_worker(&self.server.node);
            let [all, children] = clock::processor_seconds();
            Cpu { all, children, busiest }
        })
    }

    /// Connections refused.
    pub fn rejected(&self) -> u64 {
        let connected = &self.server.node.connected;
        connected.rejected.load(Ordering::Relaxed)
            + connected.reserve.closed.load(Ordering::Relaxed)
    }

    /// Seconds since the start.
    pub fn uptime_s(&self) -> i64 {
        self.now.since(self.server.started) / 1000
    }
}

fn memory(
    server: &Server,
    MemoryUse { used, uncounted }: MemoryUse,
    databases: &[(DbIndex, usize, usize)],
    clients: usize,
) -> Memory {
    let peak = server.memory_marks.peak.load(Ordering::Relaxed);
    let startup = server.memory_marks.at_start.load(Ordering::Relaxed);
    let keys: usize = databases.iter().map(|(_, keys, _)| keys).sum();
    let tables = keys * TABLE_BYTES_PER_KEY;
    let (journal, reach) =
        (server.node.engine.journal.held(), server.node.backlog_bytes(&server.node.config()));
    let is_kept = server.replication.kept.load(Ordering::Acquire);
    // The journal is trimmed in whole blocks, so some excess is nobody's lag.
    let unread =
        server.node.engine.journal.paced_bytes().max(server.node.engine.journal.budgeted_bytes());
    let backlog = if is_kept { journal - journal.saturating_sub(reach).min(unread) } else { 0 };
    let for_replicas = if server.replication.replicas.is_empty() { 0 } else { journal - backlog };
    let for_aof = journal - backlog - for_replicas;
    let known = startup + clients + tables + journal;
    let accounts = OTHER_ACCOUNTS.iter().map(|account| server.node.ledger.of(*account));
    // Accounts are estimates, and some buffers existed at the start.
    let other_working = accounts.sum::<usize>().min(used.saturating_sub(known));
    let overhead = known + other_working;
    Memory {
        used,
        uncounted,
        peak,
        startup,
        overhead,
        tables,
        backlog,
        for_replicas,
        for_aof,
        other_working,
    }
}
