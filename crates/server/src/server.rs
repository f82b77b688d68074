//! What all workers share, and the exclusive section. Which lock is taken before which stands in ARCHITECTURE.md, among
//! the invariants.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use larder_base::hash::KeyHasher;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::replication::Offset;
use larder_engine::Engine;
use larder_engine::host::Host;
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction;
use larder_persist::limits::TEXT_BYTES_MAX;
use larder_store::eviction::Eviction;
use larder_store::settings::{EvictionBits, Lazily};
use larder_store::value::HASH_PACKED_BYTES;
use larder_store::{Keyspace, Record, Settings, Thresholds};
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::background::Background;
use crate::blocking::Waiter;
use crate::certificates::Certificates;
use crate::client::Client;
use crate::clock::Ticks;
pub use crate::clock::now;
use crate::cluster::Cluster;
use crate::commandlog::CommandLog;
use crate::config::{Config, FieldTtlFormat};
use crate::control;
use crate::durability::aof::{Aof, LAG_BYTES_MAX};
use crate::durability::gate::CommitGate;
use crate::durability::journal::Mode;
use crate::durability::progress::Progress;
use crate::durability::save::Saves;
use crate::events::EventFlags;
use crate::eviction::{Evictions, eviction_of};
use crate::functions::FunctionRegistry;
use crate::latency::Latency;
use crate::listening::BoundListeners;
use crate::monitor::Monitors;
use crate::observe::reports::Reports;
use crate::observe::snapshot_memory::SnapshotMemory;
use crate::oom_score::OomScore;
use crate::pubsub::{Address, Message};
use crate::replication::Replication;
use crate::reply_budget::Unread;
use crate::shutdown::Shutdown;
use crate::slot_stats::SlotStats;
use crate::slow_scripts::AllScripts;
use crate::stats::Stats;
use crate::users::Accounts;
use crate::worker::WorkerState;
use crate::worker::placement::Spread;
use crate::worker_messages::{WorkerHandle, WorkerMessage};

/// How the server learns about its allocator.
#[derive(Clone, Copy)]
pub struct MemoryProbe {
    /// Bytes allocated now, counted exactly.
    pub used: fn() -> usize,
    /// The allocator's name for INFO.
    pub allocator: &'static str,
    /// What the allocator says itself.
    pub figures: fn() -> AllocatorFigures,
    /// The allocator's report for people.
    pub report: fn() -> String,
    /// Gives free memory back to the system.
    pub purge: fn(),
    /// Begins to keep huge pages ready for what is to come, behind everybody's back.
    pub make_huge: fn(),
}

/// The allocator's own view, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllocatorFigures {
    /// Handed out.
    pub allocated: usize,
    /// In pages that hold something handed out.
    pub active: usize,
    /// In physical memory, the allocator's own needs included.
    pub resident: usize,
    /// In pages that the system may take at any time.
    pub muzzy: usize,
}

/// A pause of the clients: until when, and whether only of writes.
pub type Pause = (Millis, bool);

/// What DEBUG turns off for tests.
pub struct Switches {
    /// Keys that are due are deleted unasked (DEBUG SET-ACTIVE-EXPIRE).
    pub sweeps: AtomicBool,
    /// Workers do nothing by the clock (DEBUG PAUSE-CRON).
    pub ticks_paused: AtomicBool,
    /// Scripts may call DEBUG and CLIENT (DEBUG SET-DISABLE-DENY-SCRIPTS).
    pub scripts_probe: AtomicBool,
    /// Moves of whole slots stop before the source holds writes back (DEBUG SLOTMIGRATION).
    pub holds_exports: AtomicBool,
    /// They stop before the target claims the slots.
    pub holds_imports: AtomicBool,
}

impl Default for Switches {
    fn default() -> Switches {
        let [ticks_paused, scripts_probe, holds_exports, holds_imports] =
            [false; 4].map(AtomicBool::new);
        Switches {
            sweeps: AtomicBool::new(true),
            ticks_paused,
            scripts_probe,
            holds_exports,
            holds_imports,
        }
    }
}

/// Memory in use at two moments, in bytes.
#[derive(Default)]
pub struct MemoryMarks {
    /// The most that was seen.
    pub peak: AtomicUsize,
    /// When the server had just started.
    pub at_start: AtomicUsize,
}

/// How many connections there are.
#[derive(Default)]
pub struct ConnectionCounts {
    /// Those that are open.
    pub open: AtomicUsize,
    /// Those that have yet to authenticate.
    pub unauthenticated: AtomicUsize,
    /// Those refused since the start or CONFIG RESETSTAT.
    pub rejected: AtomicU64,
}

/// See the head of this file.
pub struct Server {
    /// The data plane.
    pub engine: Engine,
    /// How saving to disk stands.
    pub saves: Saves,
    /// How far the loading is.
    pub load_progress: Progress,
    /// Frees big values on a thread of its own.
    pub background: Arc<Background>,
    /// Counts of what was evicted.
    pub evictions: Evictions,
    /// What the commands of each hash slot take.
    pub slot_stats: SlotStats,
    /// The server's part in replication: its primary and its replicas.
    pub replication: Replication,
    /// The server's part in a cluster.
    pub cluster: Cluster,
    /// Libraries of functions.
    pub functions: FunctionRegistry,
    /// Scripts: those that it knows, and those that run for long.
    pub scripts: AllScripts,
    /// The server itself, for threads that outlive a command.
    myself: OnceLock<Weak<Server>>,
    /// The append-only file, which is written from the journal.
    pub aof: Aof,
    /// The commit gate: which replies may leave.
    pub gate: CommitGate,
    /// How much memory it took.
    pub memory_marks: MemoryMarks,
    /// How much memory saves and rewrites took.
    pub snapshot_memory: Mutex<SnapshotMemory>,
    /// Bytes that snapshots were written to and that no disk or replica has taken yet.
    pub staged: AtomicUsize,
    /// Counts the configurations that were in force: whoever keeps a copy of options sees that it is old.
    pub revision: AtomicU64,
    /// Bytes that all connections hold; counted only while `maxmemory-clients` limits them.
    pub clients_memory: AtomicUsize,
    /// Replies that clients have yet to read.
    pub unread: Arc<Unread>,
    /// Requests that wait until their clients have read replies.
    pub unrun: Arc<Unread>,
    /// The configuration in force; see [`Server::config`].
    config: RwLock<Arc<Config>>,
    /// The configuration file, for CONFIG REWRITE.
    pub config_path: Option<PathBuf>,
    /// The kernel's opinion of this process.
    pub oom_score: OomScore,
    /// What it shows to those who speak TLS.
    pub certificates: Certificates,
    /// Where the server listens; the first worker accepts.
    pub listeners: BoundListeners,
    /// `maxclients`, for whoever accepts.
    pub maxclients: AtomicUsize,
    /// The workers.
    pub workers: Arc<Vec<WorkerHandle>>,
    /// How many of them serve connections.
    pub spread: Spread,
    /// The state of the one thread beside the workers that changes data: it repeats a log or a primary's stream, and
    /// holds this meanwhile.
    pub applier_state: Mutex<WorkerState>,
    /// Held by whoever runs in the exclusive section.
    pub exclusive: Mutex<()>,
    /// Clients that sent MONITOR.
    pub monitors: Monitors,
    /// Slow commands (microseconds), large requests and large replies (bytes).
    pub logs: [CommandLog; 3],
    /// The latest figures of the workers and the applier.
    pub reports: Reports,
    /// Latency events.
    pub latency: Latency,
    /// Errors answered, by code word.
    pub errors: Mutex<std::collections::BTreeMap<String, u64>>,
    /// The pause that CLIENT PAUSE began, if there is one.
    pub pause: Mutex<Option<Pause>>,
    /// An end of the server that waits for replicas.
    pub shutdown: Shutdown,
    /// See [`Server::reply_max`].
    pub output_max: AtomicUsize,
    /// How the server asks its allocator.
    pub memory: MemoryProbe,
    /// `maxmemory` in bytes, for the hot path; 0 = no limit.
    pub maxmemory: AtomicUsize,
    /// The users and what they may do.
    pub users: Accounts,
    /// Whether a password is needed: the default user has one, or may not log in.
    pub protected: AtomicBool,
    /// How many are connected.
    pub connected: ConnectionCounts,
    /// The next client's number.
    pub next_client: AtomicU64,
    /// What DEBUG turns off for tests.
    pub switches: Switches,
    /// The server is to end.
    pub stopping: AtomicBool,
    /// When the server started.
    pub started: Millis,
    /// A random name of this run of the server, 40 hex digits.
    pub run_id: String,
}

impl Deref for Server {
    type Target = Engine;
    /// What the engine holds is named as if it were the server's own: nearly everything here works on the data.
    #[inline]
    fn deref(&self) -> &Engine {
        &self.engine
    }
}

/// What the engine reaches of the server.
struct Surroundings {
    workers: Arc<Vec<WorkerHandle>>,
    background: Arc<Background>,
}

impl Host for Surroundings {
    fn tell(&self, to: Address, message: Arc<Message>, first: bool) -> bool {
        self.workers.get(to.worker).is_some_and(|worker| worker.tell(to.token, message, first))
    }

    fn answer(&self, waiter: &Arc<Waiter>, reply: Vec<u8>) {
        if let Some(worker) = self.workers.get(waiter.address.worker) {
            let token = waiter.address.token;
            worker.post(WorkerMessage::Served(token, reply, Some(Arc::clone(waiter))));
        }
    }

    fn free(&self, values: Vec<Record>) {
        self.background.free(values);
    }

    fn nanos(&self) -> u64 {
        Ticks::now().nanos()
    }

    fn warn(&self, text: &str) {
        crate::log::warning(text);
    }
}

impl Server {
    /// A server over these workers.
    pub fn new(
        config: Config,
        config_path: Option<PathBuf>,
        listeners: BoundListeners,
        workers: Vec<WorkerHandle>,
        memory: MemoryProbe,
        [k0, k1]: [u64; 2],
    ) -> Server {
        let (workers, background) = (Arc::new(workers), Arc::new(Background::default()));
        let host = Surroundings { workers: workers.clone(), background: background.clone() };
        let engine = Engine::new(
            Keyspace::new(KeyHasher::new(k0, k1), config.databases_in_use()),
            settings_of(&config, KeyHasher::new(k1, k0)),
            control::registry(&config.renamed_commands),
            Arc::new(host),
        );
        let restrictions = engine.restrictions.clone();
        let server = Server {
            engine,
            background,
            memory_marks: MemoryMarks::default(),
            saves: Saves::new(now().0 / 1000, restrictions.clone()),
            load_progress: Progress::default(),
            evictions: Evictions::default(),
            slot_stats: SlotStats::default(),
            replication: Replication::new(restrictions.clone()),
            cluster: Cluster::new(config.cluster_enabled),
            functions: FunctionRegistry::default(),
            scripts: AllScripts::default(),
            myself: OnceLock::new(),
            aof: Aof::default(),
            gate: CommitGate::new(restrictions.clone()),
            snapshot_memory: Mutex::default(),
            staged: AtomicUsize::new(0),
            workers,
            spread: Spread::default(),
            applier_state: Mutex::new(WorkerState::default()),
            exclusive: Mutex::new(()),
            memory,
            maxmemory: AtomicUsize::new(0),
            maxclients: AtomicUsize::new(usize::MAX),
            users: Accounts::new(&config),
            protected: AtomicBool::new(!config.requirepass.is_empty()),
            connected: ConnectionCounts::default(),
            next_client: AtomicU64::new(1),
            switches: Switches::default(),
            stopping: AtomicBool::new(false),
            started: now(),
            run_id: format!("{:016x}{:016x}{:08x}", mix(k0), mix(k1), mix(k0 ^ k1) >> 32),
            monitors: Monitors::new(restrictions),
            logs: [const { CommandLog::new(-1, 0) }; 3],
            reports: Reports::default(),
            latency: Latency::default(),
            errors: Mutex::default(),
            pause: Mutex::new(None),
            shutdown: Shutdown::default(),
            output_max: AtomicUsize::new(usize::MAX),
            revision: AtomicU64::new(0),
            clients_memory: AtomicUsize::new(0),
            unread: Arc::new(Unread::replies()),
            unrun: Arc::new(Unread::requests()),
            config: RwLock::new(Arc::new(Config::default())),
            config_path,
            certificates: Certificates::default(),
            listeners,
            oom_score: OomScore::default(),
        };
        server.configure(config);
        server
    }

    /// Puts others in the place of its workers.
    #[cfg(test)]
    pub fn set_workers(&mut self, workers: Vec<WorkerHandle>) {
        self.workers = Arc::new(workers);
        let (workers, background) = (Arc::clone(&self.workers), Arc::clone(&self.background));
        self.engine.host = Arc::new(Surroundings { workers, background });
    }

    /// Shares the server, and lets commands start threads that use it.
    #[must_use]
    pub fn share(self) -> Arc<Server> {
        let server = Arc::new(self);
        // It is the only one that sets it.
        let _ = server.myself.set(Arc::downgrade(&server));
        server
    }

    /// The server, to be handed to a thread; `None` if it is not shared (in tests).
    pub fn myself(&self) -> Option<Arc<Server>> {
        self.myself.get()?.upgrade()
    }

    /// The configuration in force.
    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.read())
    }

    /// Lets a configuration take effect: what the hot path reads is kept apart from it.
    pub fn configure(&self, config: Config) {
        let settings = Settings {
            skip_checksums: self.settings.skip_checksums,
            ..settings_of(&config, self.settings.thresholds.hasher)
        };
        self.settings.set(&settings);
        // What is to go, the primary says, if there is one.
        let evicts = !(config.replica_ignore_maxmemory && self.replication.is_replica());
        let maxmemory = if evicts { config.maxmemory } else { 0 };
        let maxmemory = usize::try_from(maxmemory).unwrap_or(usize::MAX);
        self.maxmemory.store(maxmemory, Ordering::Release);
        self.unread.configure(config.maxmemory);
        self.unrun.configure(config.maxmemory);
        let maxclients = usize::try_from(config.maxclients).unwrap_or(usize::MAX);
        self.maxclients.store(maxclients, Ordering::Release);
        let busy_after_ms = u64::try_from(config.busy_reply_threshold).unwrap_or(0);
        self.scripts.slow.threshold_ms.store(busy_after_ms, Ordering::Relaxed);
        self.scripts.memory_limit.store(config.script_memory_limit, Ordering::Relaxed);
        let events = EventFlags::parse(&config.notify_keyspace_events.render()).unwrap_or_default();
        self.events.store(events.0, Ordering::Release);
        self.latency.configure(config.latency_monitor_threshold, config.latency_tracking);
        self.tracking.configure(config.tracking_table_max_keys);
        self.slot_stats.switch(self.cluster.is_on() && config.cluster_slot_stats_enabled);
        self.output_max.store(output_max(&config), Ordering::Relaxed);
        let limits = [
            (config.slowlog_log_slower_than, config.slowlog_max_len),
            (config.commandlog_request_larger_than, config.commandlog_large_request_max_len),
            (config.commandlog_reply_larger_than, config.commandlog_large_reply_max_len),
        ];
        for (log, (limit, len_max)) in self.logs.iter().zip(limits) {
            log.configure(limit, len_max);
        }
        crate::log::set_level(config.loglevel.into());
        crate::log::set_role(config.replicaof.is_some());
        if self.replication.kept.load(Ordering::Acquire) {
            self.journal.set_backlog(config.repl_backlog_size);
        }
        if self.changed.is_on() {
            self.changed.start(config.repl_changed_keys, self.journal.end());
        }
        self.replication.refresh(&config);
        if config.spread_connections {
            self.spread.set(self.workers.len());
        }
        *self.config.write() = Arc::new(config);
        self.revision.fetch_add(1, Ordering::AcqRel);
        self.cluster.configure(&self.config());
        self.observe();
    }

    /// Bytes of output above which a connection is closed: known of ordinary ones only, whose replies grow.
    #[inline]
    pub fn reply_max(&self, client: &Client) -> usize {
        let most = self.output_max.load(Ordering::Relaxed);
        if most == usize::MAX || client.monitor || client.subscription_count() > 0 {
            return usize::MAX;
        }
        most.saturating_add(client.sent)
    }

    /// Whether a failed save is a reason to refuse writes.
    pub fn stops_writes(&self) -> bool {
        let config = self.config();
        config.stop_writes_on_bgsave_error && !config.save.is_empty()
    }

    /// Tells the keyspace whether every change is to be reported. Whoever finds that out last says it last.
    pub fn observe(&self) {
        let _one = self.tracking.judged.lock();
        let all = self.events.load(Ordering::Acquire) != 0 || self.tracking.broadcasts();
        self.keyspace.observe_all(all);
    }

    /// Counts an error reply by its code word.
    pub fn count_error(&self, text: &str) {
        /// More kinds than this are an accident or an attack.
        const KINDS_MAX: usize = 128;
        let code = text.split([' ', '\r', '\n']).next().unwrap_or("ERR");
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < KINDS_MAX {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// Serves those who wait for keys that became ready, at the present moment: what made them ready may have taken long.
    pub fn serve_ready(
        &self,
        ready: &mut Vec<Ready>,
        since: Millis,
        stats: &mut Stats,
        rng: &mut Rng,
    ) {
        self.engine.serve_ready(ready, now().max(since), stats, rng);
    }

    /// Whether commands (only writes: those that may write) are paused now.
    pub fn is_paused(&self, writes: bool, now: Millis) -> bool {
        let mut pause = self.pause.lock();
        if pause.take_if(|(until, _)| *until <= now).is_some() {
            self.enact_pause(&pause);
        }
        let paused = pause.is_some_and(|(_, only_writes)| writes || !only_writes);
        paused || (writes && self.waits_for_replicas())
    }

    /// Begins a pause of the clients, or ends it. Nothing goes of itself
    /// meanwhile, so that the data stands still.
    pub fn set_pause(&self, pause: Option<Pause>) {
        let mut present = self.pause.lock();
        *present = pause;
        self.enact_pause(&present);
    }

    /// Replicas are to have everything: before the end, or before one of them leads.
    fn waits_for_replicas(&self) -> bool {
        self.shutdown.is_underway()
            || self.replication.failover.is_running()
            || self.cluster.pauses_writes(now())
    }

    /// A pause, an end that waits, a hand-over or the load of a start has begun or is over. What is due stays while a log
    /// is repeated: it may have been prolonged further on in it.
    pub fn refresh_pause(&self) {
        self.enact_pause(&self.pause.lock());
    }

    /// The caller holds the pause: of several who see something end or begin, the last knows of all.
    fn enact_pause(&self, pause: &Option<Pause>) {
        let paused = pause.is_some() || self.waits_for_replicas();
        self.restrictions.set(Restriction::Paused, paused);
        let loads = self.restrictions.has(Restriction::Loading);
        self.keyspace.suspend_expiry(paused || loads || self.replication.is_replica());
    }

    /// Says who writes the journal, and from which offset on (`None`: it goes on): the keyspace tells what goes of itself
    /// only where this server decides it, and leaves what is due to the primary that it follows. Only in the
    /// exclusive section.
    pub fn set_journal(&self, mode: Mode, from: Option<Offset>) {
        if !self.journal.is_active() {
            self.replication.begin_history();
        }
        self.journal.set_mode(mode, from);
        if from.is_some() {
            self.replication.waits.begin_anew();
            self.aof.begin_anew();
            // How far the log was says nothing of these offsets, and its thread may hang on the disk.
            self.gate.set_taken(None);
        }
        self.name_history();
        if mode != Mode::Own || from.is_some() {
            self.changed.start(0, self.journal.end());
        }
        self.keyspace.set_journaled(mode == Mode::Own);
        // A thread in no section may find a pause over just now.
        let _pause = self.pause.lock();
        let paused = self.restrictions.has(Restriction::Paused);
        self.keyspace.suspend_expiry(mode == Mode::Follows || paused);
    }

    /// What the journal records from now on belongs to the present history. After every change of that, and only in
    /// the exclusive section.
    pub fn name_history(&self) {
        let id = self.replication.state().history.id;
        self.journal.name(id);
    }

    /// Runs `work` while nobody changes anything: with all states locked, those of the workers ascending, then
    /// the one apart. The caller must hold no state.
    pub fn exclusively<R>(&self, work: impl FnOnce(&mut [MutexGuard<'_, WorkerState>]) -> R) -> R {
        let _only = self.exclusive.lock();
        work(&mut self.all_states())
    }

    /// The same, unless `stop` comes first: from somebody who is in the exclusive section and waits for the caller.
    pub fn exclusively_unless<R>(
        &self,
        stop: &AtomicBool,
        work: impl FnOnce(&mut [MutexGuard<'_, WorkerState>]) -> R,
    ) -> Option<R> {
        const LOOK: Duration = Duration::from_millis(10);
        while !stop.load(Ordering::Acquire) {
            if let Some(_only) = self.exclusive.try_lock_for(LOOK) {
                return Some(work(&mut self.all_states()));
            }
        }
        None
    }

    /// The same for a worker, whose connections wait meanwhile; `None` if another has no end of its turn soon, since it runs a script.
    pub fn exclusively_if_soon<R>(
        &self,
        work: impl FnOnce(&mut [MutexGuard<'_, WorkerState>]) -> R,
    ) -> Option<R> {
        const PATIENCE: Duration = Duration::from_millis(5);
        if self.scripts.some_run_long() {
            return None;
        }
        let _only = self.exclusive.try_lock_for(PATIENCE)?;
        let mut busy = 0;
        let all = self.states_with(&mut busy, PATIENCE);
        let mut all = all.or_else(|| self.states_with(&mut busy, PATIENCE))?;
        Some(work(&mut all))
    }

    fn all_states(&self) -> Vec<MutexGuard<'_, WorkerState>> {
        let (mut busy, mut patience) = (0, Duration::from_millis(5));
        loop {
            if let Some(all) = self.states_with(&mut busy, patience) {
                return all;
            }
            // Several workers may have long turns.
            patience *= 2;
        }
    }

    /// All states, beginning with that of the worker which was busy last: while it is waited for the others go on.
    fn states_with(
        &self,
        busy: &mut usize,
        patience: Duration,
    ) -> Option<Vec<MutexGuard<'_, WorkerState>>> {
        let states = self.workers.iter().map(|worker| &worker.state);
        let states = states.chain(std::iter::once(&self.applier_state));
        let awaited = *busy;
        let mut first = Some(states.clone().nth(awaited)?.try_lock_for(patience)?);
        let mut all = Vec::with_capacity(self.workers.len() + 1);
        for (at, state) in states.enumerate() {
            *busy = at;
            all.push(if at == awaited { first.take()? } else { state.try_lock_for(patience)? });
        }
        Some(all)
    }

    /// Up to where the journal is on this server's disk, if it is kept there. A log that has no base yet is as good as none:
    /// a start would not find it.
    pub fn durable(&self) -> Option<Offset> {
        let taken = self.gate.taken().filter(|_| !self.aof.status().begins);
        taken.map(|_| self.gate.durable())
    }

    /// Puts a message into the mailbox of the client's worker. Whoever wrote messages calls `wake_all` later,
    /// outside all slot locks.
    pub fn post(&self, worker: usize, mail: WorkerMessage) {
        if let Some(handle) = self.workers.get(worker) {
            handle.post(mail);
        }
    }

    /// Wakes every worker that has messages.
    pub fn wake_all(&self) {
        for worker in self.workers.iter().filter(|worker| !worker.mailbox.is_empty()) {
            worker.mailbox.wake();
        }
    }

    /// Whether memory is used up.
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.memory_excess() > 0
    }

    /// By how much memory exceeds `maxmemory`.
    #[inline]
    pub fn memory_excess(&self) -> usize {
        let limit = self.maxmemory.load(Ordering::Relaxed);
        let used = if limit == 0 { 0 } else { (self.memory.used)() };
        if used <= limit {
            return 0;
        }
        self.background.press();
        // What waits to be freed is as good as free.
        let counted = used.saturating_sub(self.uncounted());
        counted.saturating_sub(self.background.waiting_bytes()).saturating_sub(limit)
    }

    /// Bytes that no key must go for: what replicas and the log have yet to take, and which keys changed. Each key that
    /// goes would be one more thing for them to take. Nor for what snapshots alone still hold: a key that they have yet to
    /// save is there until then, and would free nothing. Nor for what they are written to on the way to their place.
    #[inline]
    pub fn uncounted(&self) -> usize {
        let of_snapshots = self.keyspace.snapshot_bytes() + self.staged.load(Ordering::Relaxed);
        self.journal.surplus() + self.changed.memory() + of_snapshots
    }

    /// Whether the append-only file lags far behind.
    #[inline]
    pub fn log_lags(&self) -> bool {
        let taken = self.gate.taken().unwrap_or(self.journal.end());
        self.journal.end().since(taken) > LAG_BYTES_MAX
    }

    /// Holds a worker back that is about to go on, while the append-only file lags far behind: memory keeps what
    /// it has yet to write. Not where the disk fails, since writes are refused then, nor on a replica, whose workers add
    /// nothing. Outside of all locks.
    #[inline]
    pub fn keep_pace(&self) {
        for _ in 0..100 {
            let adds = self.journal.records_effects() && !self.gate.is_failing();
            if !adds || !self.log_lags() || self.stopping.load(Ordering::Relaxed) {
                return;
            }
            self.journal.wake();
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Tells everybody to end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        for worker in self.workers.iter() {
            worker.mailbox.wake();
        }
    }
}

/// The hard limit of ordinary connections, and what it does not count.
fn output_max(config: &Config) -> usize {
    match config.client_output_buffer_limit.normal.hard {
        0 => usize::MAX,
        hard => {
            let hard = usize::try_from(hard).unwrap_or(usize::MAX);
            hard.saturating_add(crate::client::UNCOUNTED_OUTPUT)
        }
    }
}

/// The part of the configuration that the data depends on.
fn settings_of(config: &Config, hasher: KeyHasher) -> Settings {
    let eviction = eviction_of(config.maxmemory_policy, config.maxmemory_samples);
    // What is longer could not be read back from a file.
    let longest = usize::try_from(TEXT_BYTES_MAX).unwrap_or(usize::MAX);
    Settings {
        thresholds: Thresholds {
            hash_entries: config.hash_max_listpack_entries,
            hash_value: config.hash_max_listpack_value,
            hash_packed_bytes: HASH_PACKED_BYTES,
            set_intset: config.set_max_intset_entries,
            set_entries: config.set_max_listpack_entries,
            set_value: config.set_max_listpack_value,
            zset_entries: config.zset_max_listpack_entries,
            zset_value: config.zset_max_listpack_value,
            list_size: config.list_max_listpack_size,
            stream_bytes: config.stream_node_max_bytes,
            stream_entries: config.stream_node_max_entries,
            hasher,
        },
        eviction,
        eviction_bits: eviction.map_or(EvictionBits::LastAccess, Eviction::bits),
        lfu_log_factor: config.lfu_log_factor,
        lfu_decay_minutes: config.lfu_decay_time,
        text_max: config.proto_max_bulk_len.min(longest),
        hll_sparse_max: config.hll_sparse_max_bytes,
        lazily: Lazily {
            expired: config.lazyfree_lazy_expire,
            evicted: config.lazyfree_lazy_eviction,
            aside: config.lazyfree_lazy_server_del,
        },
        field_ttl_as_valkey: config.rdb_field_ttl_format == FieldTtlFormat::Valkey,
        skip_checksums: false,
        in_cluster: config.cluster_enabled,
    }
}

/// Seeds must not show in names that clients see.
fn mix(seed: u64) -> u64 {
    let mut x = seed ^ 0x9e37_79b9_7f4a_7c15;
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_may_be_longer_than_a_file_can_tell() {
        let text_max = |set: &[u8]| {
            let (config, _) = Config::default().set(&[(b"proto-max-bulk-len", set)]).unwrap();
            settings_of(&config, KeyHasher::new(1, 2)).text_max
        };
        assert_eq!((text_max(b"1gb"), text_max(b"6gb")), (1 << 30, 1 << 31));
    }
}
