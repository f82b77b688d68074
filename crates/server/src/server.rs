//! The server: the node and the runtimes put together, and the operations that involve several of them. It runs no
//! command and knows no event loop.

pub mod acl_file;
pub mod admission;
pub mod client_limits;
pub mod damaged_values;
pub mod delayed_flush;
mod delivery;
pub mod drain;
pub mod eviction;
mod handshakes;
pub mod held_settings;
mod hosts;
mod kept_keys;
pub mod leaving;
pub mod liveness;
pub mod masks;
mod memory_accounts;
mod moving_subscribers;
pub mod password_file;
pub mod protected_mode;
mod proxies;
pub mod renames;
pub mod shutdown;
pub mod shutdown_state;
pub mod users;
pub mod validation;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use larder_acl::Catalog;
use larder_base::time::Millis;
use larder_cluster::layout::{Work, WorkKind};
use larder_cluster::replication::Offset;
use larder_diagnostics::timeline::{Event, Timeline};
use larder_engine::registry::Registry;
use larder_engine::restrictions::Restriction;
use larder_store::Settings;
use parking_lot::Mutex;

use self::shutdown_state::Shutdown;
use self::users::Accounts;
use crate::client::dialect::Dialects;
use crate::client::session::{Session, Via};
use crate::cluster::Cluster;
use crate::config::{Config, RawConfig};
use crate::durability::aof_lending::{Copies, Lending};
use crate::durability::host::Durability;
use crate::durability::journal::Mode;
use crate::events::EventFlags;
use crate::node::Node;
use crate::node::listening::BoundListeners;
use crate::node::memory::{MemoryMarks, MemoryProbe};
use crate::node::settings::settings_of;
use crate::node::spread::Spread;
use crate::node::worker_messages::WorkerHandle;
use crate::regions::host::RegionLinks;
use crate::replication::Replication;
use crate::search::Indexes;
use crate::system::clock::now;
use crate::telemetry::busy_clients::BusyClients;
use crate::telemetry::commandlog::CommandLog;
use crate::telemetry::mean_ttls::MeanTtls;
use crate::telemetry::reports::Reports;
use crate::tier::Tier;

/// A pause of the clients: until when, and whether only of writes.
pub type Pause = (Millis, bool);

/// The commands that a server offers. They are defined in a higher layer (`control::table`).
pub struct CommandSet {
    /// Commands by name.
    pub registry: Registry,
    /// Commands as ACL rules name them.
    pub catalog: &'static Catalog,
}

/// A whole server.
pub struct Server {
    /// What every part shares.
    pub node: Node,
    /// The storage tier for cold values.
    pub tier: Tier,
    /// The search indexes.
    pub search: Indexes,
    /// Snapshots, the AOF and the commit gate.
    pub durability: Durability,
    /// Lets the workers write the AOF.
    pub aof_lending: Arc<Lending>,
    /// The server's part in replication: its primary and its replicas.
    pub replication: Replication,
    /// The server's part in a cluster.
    pub cluster: Cluster,
    /// The server's links to other regions.
    pub region_links: RegionLinks,
    /// The server itself, for threads that outlive a command.
    myself: OnceLock<Weak<Server>>,
    /// How much memory it took.
    pub memory_marks: MemoryMarks,
    /// Bytes that all connections hold, as `maxmemory-clients` counts them; only while that is set.
    pub client_bytes: AtomicUsize,
    /// The files and arguments as they were read at the start.
    pub sources: RawConfig,
    /// Where the server listens; the first worker accepts.
    pub listeners: BoundListeners,
    /// The threads that run the TLS handshakes of clients.
    handshakes: handshakes::Handshakes,
    /// `maxclients`, for whoever accepts.
    pub maxclients: AtomicUsize,
    /// How many workers serve connections.
    pub spread: Spread,
    /// Slow commands (microseconds), large requests and large replies (bytes).
    pub logs: [CommandLog; 3],
    /// The latest figures of the workers and the applier.
    pub reports: Reports,
    /// The last hour of the status page's charts. It stays empty without an HTTP port.
    pub history: Mutex<larder_diagnostics::history::History>,
    /// For `avg_ttl` in INFO.
    pub mean_ttls: MeanTtls,
    /// What the counters of the charts were at the last CONFIG RESETSTAT.
    pub counted_before_reset: Mutex<larder_diagnostics::history::Sample>,
    /// What has happened to this node and its cluster.
    pub timeline: Mutex<Timeline>,
    /// The clients with most connections and bandwidth. It stays empty without an HTTP port.
    pub busy_clients: BusyClients,
    /// Errors answered, by code word.
    pub errors: Mutex<std::collections::BTreeMap<String, u64>>,
    /// The pause that CLIENT PAUSE began, if there is one.
    pub pause: Mutex<Option<Pause>>,
    /// An end of the server that waits for replicas.
    pub shutdown: Shutdown,
    /// See [`Server::reply_max`].
    pub output_max: AtomicUsize,
    /// Chooses each session's dialect of search and JSON.
    pub dialects: Dialects,
    /// The users and what they may do.
    pub users: Accounts,
    /// Whether a password is needed: the default user has one, or may not log in.
    pub protected: AtomicBool,
    /// When the server started.
    pub started: Millis,
    /// A random name of this run of the server, 40 hex digits.
    pub run_id: String,
}

impl Server {
    /// A server over these workers.
    pub fn new(
        config: Config,
        sources: RawConfig,
        commands: CommandSet,
        listeners: BoundListeners,
        workers: Vec<WorkerHandle>,
        memory: MemoryProbe,
        [k0, k1]: [u64; 2],
    ) -> Server {
        let node = Node::new(&config, commands.registry, workers, memory, [k0, k1]);
        let restrictions = node.engine.restrictions.clone();
        let server = Server {
            handshakes: handshakes::Handshakes::new(node.workers.len()),
            spread: Spread::new(node.workers.len()),
            node,
            tier: Tier::default(),
            search: Indexes::default(),
            durability: Durability::new(&restrictions),
            aof_lending: Arc::default(),
            memory_marks: MemoryMarks::default(),
            replication: Replication::new(restrictions),
            cluster: Cluster::new(config.cluster_enabled),
            region_links: RegionLinks::default(),
            myself: OnceLock::new(),
            maxclients: AtomicUsize::new(usize::MAX),
            users: Accounts::new(&config, commands.catalog),
            protected: AtomicBool::new(!config.requirepass.is_empty()),
            started: now(),
            run_id: format!("{:016x}{:016x}{:08x}", mix(k0), mix(k1), mix(k0 ^ k1) >> 32),
            logs: [const { CommandLog::new(-1, 0) }; 3],
            reports: Reports::default(),
            history: Mutex::default(),
            counted_before_reset: Mutex::default(),
            timeline: Mutex::default(),
            busy_clients: BusyClients::default(),
            errors: Mutex::default(),
            mean_ttls: MeanTtls::default(),
            pause: Mutex::new(None),
            shutdown: Shutdown::default(),
            output_max: AtomicUsize::new(usize::MAX),
            dialects: Dialects::default(),
            client_bytes: AtomicUsize::new(0),
            sources,
            listeners,
        };
        if config.cluster_enabled {
            server.node.engine.keyspace.record_history_of(larder_base::SlotSet::new(), now());
        }
        server.configure(config);
        server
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

    /// The users and options that the cluster holds.
    #[inline]
    pub fn held_settings(&self) -> &held_settings::HeldSettings {
        &self.users.held
    }

    /// Lets a configuration take effect: what the hot path reads is kept apart from it.
    pub fn configure(&self, config: Config) {
        let settings = Settings {
            skip_checksums: self.node.engine.settings.skip_checksums,
            ..settings_of(&config, self.node.engine.settings.thresholds.hasher)
        };
        let (old_bits, now) =
            (self.node.engine.settings.eviction_bits, crate::system::clock::now());
        self.node.engine.keyspace.change_eviction_bits(old_bits, settings.eviction_bits, now);
        self.node.engine.settings.set(&settings);
        self.node.engine.keyspace.tags().sources().set_bound_ms(config.cache_follow_bound);
        // What is to go, the primary says, if there is one.
        let evicts = !(config.replica_ignore_maxmemory && self.replication.is_replica());
        let maxmemory = if evicts { config.maxmemory } else { 0 };
        let maxmemory = usize::try_from(maxmemory).unwrap_or(usize::MAX);
        self.node.maxmemory.store(maxmemory, Ordering::Release);
        self.configure_working_memory(&config);
        let size = usize::try_from(config.maxmemory).unwrap_or(usize::MAX);
        self.node.engine.keyspace.configure_history(config.key_history.then_some(size), now);
        let maxclients = usize::try_from(config.maxclients).unwrap_or(usize::MAX);
        self.maxclients.store(maxclients, Ordering::Release);
        let busy_after_ms = u64::try_from(config.busy_reply_threshold).unwrap_or(0);
        self.node.scripts.slow.threshold_ms.store(busy_after_ms, Ordering::Relaxed);
        self.node.scripts.memory_limit.store(config.script_memory_limit, Ordering::Relaxed);
        let events = EventFlags::parse(&config.notify_keyspace_events.render());
        debug_assert!(
            events.is_some(),
            "the engine knows every event class that the configuration accepts"
        );
        let events = events.unwrap_or_default();
        self.node.engine.events.store(events.0, Ordering::Release);
        self.node.latency.configure(config.latency_monitor_threshold, config.latency_tracking);
        self.node.engine.tracking.configure(config.tracking_table_max_keys);
        self.node.key_stats.slots.switch(self.cluster.is_on() && config.cluster_slot_stats_enabled);
        self.node.key_stats.hot.configure(config.http_port != 0, self.node.key_stats.slots.is_on());
        self.users.set_limits(&config.user_limits);
        self.dialects.configure(config.module_dialect);
        self.output_max.store(output_max(&config), Ordering::Relaxed);
        let limits = [
            (config.slowlog_log_slower_than, config.slowlog_max_len),
            (config.commandlog_request_larger_than, config.commandlog_large_request_max_len),
            (config.commandlog_reply_larger_than, config.commandlog_large_reply_max_len),
        ];
        for (log, (limit, len_max)) in self.logs.iter().zip(limits) {
            log.configure(limit, len_max);
        }
        crate::system::log::set_level(config.loglevel.into());
        crate::system::log::set_form(config.log_format, config.log_time);
        crate::system::log::set_role(config.replicaof.is_some());
        if self.replication.kept.load(Ordering::Acquire) {
            self.node.keep_backlog(&config);
        }
        if self.node.engine.changed.is_on() {
            self.node.log_changed_keys(&config);
        }
        self.replication.refresh(&config);
        if config.spread_connections {
            self.spread.set(self.node.workers.len());
        }
        self.node.set_config(config);
        self.tier.configure(&self.node, &self.node.config());
        self.node.configure_budget(&self.node.config());
        self.configure_cluster();
        self.held_settings().wake();
        self.node.observe();
    }

    /// Gives the cluster the present options, and whether this node may stand for election.
    pub fn configure_cluster(&self) {
        let is_unfit = self.replication.state().differs
            || self
                .node
                .engine
                .restrictions
                .has(larder_engine::restrictions::Restriction::Unelectable);
        self.cluster.configure(&self.node.config(), is_unfit);
    }

    /// Bytes of output above which a connection is closed: known of ordinary ones only, whose replies grow.
    #[inline]
    pub fn reply_max(&self, session: &Session) -> usize {
        let most = self.output_max.load(Ordering::Relaxed);
        if most == usize::MAX
            || session.modes.monitor
            || session.subscription_count() > 0
            || session.via == Via::Link
        {
            return usize::MAX;
        }
        most.saturating_sub(session.delivery.backlog.len())
    }

    /// The running loads, syncs, saves and slot moves.
    pub fn long_work(&self) -> Vec<Work> {
        let mut all = self.node.long_work.list();
        if self.node.engine.restrictions.has_any([Restriction::Loading, Restriction::LoadingBeside])
        {
            all.push(self.durability.load_progress.as_work());
        }
        // The syncs before and after the base are part of that work too, and take seconds on a slow disk.
        if self.durability.aof.status().awaits_base()
            && all.iter().all(|work| work.kind != WorkKind::NewAof)
        {
            all.push(Work { kind: WorkKind::NewAof, done: 0, total: 0, elapsed_ms: 0 });
        }
        all
    }

    /// Whether a failed save is a reason to refuse writes.
    pub fn stops_writes(&self) -> bool {
        let config = self.node.config();
        config.stop_writes_on_bgsave_error && !config.save.is_empty()
    }

    /// Adds an event of this moment to the timeline.
    pub fn note_event(&self, event: Event) {
        self.timeline.lock().add(event, now().0.unsigned_abs());
    }

    /// Counts an error reply to a client, also for its user and address.
    pub fn count_error_of(&self, session: &Session, text: &str) {
        self.count_error(text);
        // Clients expect these, and strangers get the last ones.
        let expected = ["NOSCRIPT", "BUSYGROUP", "NOAUTH", "WRONGPASS"];
        let is_client = session.is_application() || session.is_lane || session.sender.is_some();
        if is_client
            && session.login.authenticated
            && !expected.iter().any(|it| text.starts_with(it))
        {
            let host = match &session.sender {
                Some(sender) => sender.address.parse().ok().map(|it: std::net::SocketAddr| it.ip()),
                None => session.remote.address.host(),
            };
            self.users.failing.note((Some(session.username().to_vec()), host), now());
        }
    }

    /// Counts an error reply by its code word.
    pub fn count_error(&self, text: &str) {
        /// More kinds than this are an accident or an attack.
        const KINDS_MAX: usize = 128;
        let code = text.split([' ', '\r', '\n']).next().unwrap_or("ERR");
        if code == "CROSSSLOT" {
            self.node.key_stats.cross_slot.note_error(crate::system::clock::uptime_ms());
        }
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < KINDS_MAX {
            errors.insert(code.to_owned(), 1);
        }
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
            || self.cluster.holds_writes()
    }

    /// A pause, an end that waits, a hand-over or the load of a start has begun or is over. What is due stays while a log
    /// is repeated: it may have been prolonged further on in it.
    pub fn refresh_pause(&self) {
        self.enact_pause(&self.pause.lock());
        // An idle worker would leave its paused clients waiting until its next tick.
        self.node.workers.iter().for_each(|worker| worker.mailbox.wake());
    }

    /// The caller holds the pause: of several who see something end or begin, the last knows of all.
    fn enact_pause(&self, pause: &Option<Pause>) {
        let paused = pause.is_some() || self.waits_for_replicas();
        self.node.engine.restrictions.set(Restriction::Paused, paused);
        let loads = self.node.engine.restrictions.has(Restriction::Loading);
        self.node.engine.keyspace.suspend_expiry(paused || loads || self.replication.is_replica());
    }

    /// Gives the journal to the replicas and the AOF. A reply may be sent only after this call, so that it shows nothing that a kill of
    /// this process would undo.
    #[inline]
    pub fn secure_journal(&self) {
        if let Some(goal) = self.send_journal() {
            self.secure_in_aof(goal, self.may_hand_over());
        }
    }

    /// The same for a caller that can be replaced if the disk hangs. It must call [`Server::append_up_to`] with the result.
    #[inline]
    pub fn begin_securing(&self) -> Option<Offset> {
        let (goal, may_hand_over) = (self.send_journal()?, self.may_hand_over());
        if may_hand_over && self.aof_lending.is_quick() {
            return Some(goal);
        }
        self.secure_in_aof(goal, may_hand_over);
        None
    }

    /// Writes the AOF on this thread, however long the disk takes.
    pub fn append_up_to(&self, goal: Offset) {
        self.secure_in_aof(goal, false);
    }

    /// Gives the journal to the replicas. Returns the offset that the AOF has yet to reach.
    #[inline]
    fn send_journal(&self) -> Option<Offset> {
        let journal = &self.node.engine.journal;
        // Read first, because the replicas get at least this much.
        let goal = self.durability.gate.is_closing().then(|| journal.end());
        self.replication.send_to_replicas(journal);
        goal.filter(|goal| !self.durability.gate.is_secured(*goal))
    }

    fn may_hand_over(&self) -> bool {
        self.cluster.is_on() && !self.replication.replicas.is_empty()
    }

    /// Up to where the journal has been [secured](Self::secure_journal). Asking takes no lock.
    #[inline]
    pub fn secured_end(&self) -> Offset {
        self.replication.replicas.pushed().min(self.durability.gate.secured())
    }

    /// Looks whether anybody reads this replica. Only a cluster's bus can wake one that applies in batches. Call it once a second.
    pub fn review_readers(&self) {
        let may_batch = self.replication.is_replica()
            && self.cluster.has_keepers()
            && self.replication.replicas.is_empty();
        let totals = may_batch.then(|| self.reports.totals(self.applier_number()).0);
        let totals = totals.filter(|it| it.clients.pubsub + it.clients.blocked == 0);
        self.replication.batching.review_readers(totals.map(|it| it.stats.hits + it.stats.misses));
    }

    /// Lets the replies go that wait for a stalled disk, if a replica stands in for it. Call it about ten times a second.
    pub fn review_disk_stall(&self) {
        if self.aof_lending.review_stall() {
            self.secure_journal();
        }
    }

    #[inline(never)]
    fn secure_in_aof(&self, goal: Offset, must_stay_free: bool) {
        let replicas = &self.replication.replicas;
        let relies = self.aof_lending.is_stalled()
            && !replicas.is_empty()
            && self.durability.gate.relies_on_replica(now());
        let copies = Copies {
            relied_on: if relies { replicas.furthest_sent() } else { Offset(0) },
            must_stay_free,
        };
        self.aof_lending.secure(self, goal, copies);
    }

    /// Says who writes the journal, and from which offset on (`None`: it goes on): the keyspace tells what goes of itself
    /// only where this server decides it, and leaves what is due to the primary that it follows. Only in the
    /// exclusive section.
    pub fn set_journal(&self, mode: Mode, from: Option<Offset>) {
        // Links to other regions read the journal, and may start at any time.
        let mode =
            if mode == Mode::Off && self.node.engine.regions.is_on() { Mode::Own } else { mode };
        if !self.node.engine.journal.is_active() {
            self.replication.begin_history();
        }
        self.node.engine.journal.set_mode(mode, from);
        self.node.engine.regions.begin_run(now());
        if from.is_some() {
            self.replication.waits.begin_anew();
            self.replication.replicas.forget_pushed();
            self.durability.aof.begin_anew();
            // How far the log was says nothing of these offsets, and its thread may hang on the disk.
            self.durability.gate.set_taken(None);
        }
        self.name_history();
        if mode == Mode::Off || from.is_some() {
            self.node.engine.changed.start(0, self.node.engine.journal.end());
        }
        if mode == Mode::Follows {
            // After a promotion, the old primary and the other replicas may return from before it.
            self.node.log_changed_keys(&self.node.config());
        }
        self.node.engine.keyspace.set_journaled(mode == Mode::Own);
        // A thread in no section may find a pause over just now.
        let _pause = self.pause.lock();
        let paused = self.node.engine.restrictions.has(Restriction::Paused);
        // A starting cluster node may yet turn out to be a replica, and one deletion of its own would cost it a full sync.
        let loads = self.node.engine.restrictions.has(Restriction::Loading);
        self.node.engine.keyspace.suspend_expiry(mode == Mode::Follows || paused || loads);
    }

    /// What the journal records from now on belongs to the present history. After every change of that, and only in
    /// the exclusive section.
    pub fn name_history(&self) {
        let id = self.replication.state().history.id;
        self.node.engine.journal.name(id);
    }

    /// Holds a worker back that is about to go on, while the append-only file lags far behind: memory keeps what
    /// it has yet to write. Not where the disk fails, since writes are refused then, nor on a replica, whose workers add
    /// nothing. It also starts the throttle of `node::budget`, which holds only writes. Outside of all locks.
    #[inline]
    pub fn keep_pace(&self) {
        self.node.watch_budget();
        if self.node.engine.restrictions.has(Restriction::Throttled) {
            return;
        }
        for _ in 0..100 {
            let adds =
                self.node.engine.journal.records_effects() && !self.durability.gate.is_failing();
            if !adds
                || !self.durability.log_lags(&self.node.engine.journal)
                || self.node.stopping.load(Ordering::Relaxed)
            {
                return;
            }
            self.node.engine.journal.wake();
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// The hard limit of ordinary connections, and what it does not count.
fn output_max(config: &Config) -> usize {
    match config.client_output_buffer_limit.normal.hard {
        0 => usize::MAX,
        hard => {
            let hard = usize::try_from(hard).unwrap_or(usize::MAX);
            hard.saturating_add(crate::client::session::UNCOUNTED_OUTPUT)
        }
    }
}

/// Seeds must not show in names that clients see.
fn mix(seed: u64) -> u64 {
    let mut x = seed ^ 0x9e37_79b9_7f4a_7c15;
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}
