//! What every part of the server shares: the engine, the configuration, the workers' states and the exclusive section. It
//! knows nothing of the storage tier, search, durability, replication or the cluster. architecture/server.md gives the
//! order of the locks.

pub mod background;
pub mod budget;
pub mod calm;
pub mod census;
pub mod certificates;
pub mod chores;
pub mod client_slots;
pub mod compression;
pub mod defragmentation;
pub mod disk_wait;
pub mod evictions;
mod exclusive;
pub mod functions;
pub mod handed_over;
pub mod held_victims;
pub mod listening;
pub mod long_work;
pub mod memcached;
pub mod memory;
mod messages;
pub mod reclaiming;
mod scheduling;
pub mod script_flags;
pub mod settings;
pub mod slot_wait;
pub mod slow_scripts;
pub mod spread;
pub mod stalls;
mod waking;
pub mod worker_messages;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use larder_base::hash::KeyHasher;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_engine::Engine;
use larder_engine::host::{Host, Tokens};
use larder_engine::registry::Registry;
use larder_engine::reporting::Ready;
use larder_engine::restrictions::Restriction;
use larder_heap::Provisional;
use larder_store::{Keyspace, Record};
use parking_lot::{Mutex, RwLock};

use self::background::Background;
use self::budget::Budget;
use self::certificates::Certificates;
use self::client_slots::WorkerState;
use self::defragmentation::Defragmentation;
use self::evictions::Evictions;
use self::functions::FunctionRegistry;
use self::handed_over::HandedOverList;
use self::memory::MemoryProbe;
use self::settings::settings_of;
use self::slow_scripts::AllScripts;
use self::worker_messages::{ServedReply, WorkerHandle, WorkerMessage};
use crate::blocking::Waiter;
use crate::client::reserve::Reserve;
use crate::config::{Config, Offload};
use crate::pubsub::Message;
use crate::scheduler::Scheduler;
use crate::system::clock::{Ticks, now};
use crate::system::oom_score::OomScore;
use crate::telemetry::KeyStats;
use crate::telemetry::latency::Latency;
use crate::telemetry::monitor::Monitors;
use crate::telemetry::stats::Stats;
use crate::working_memory::Ledger;

/// The shared base of a server. The runtimes see this much of it.
pub struct Node {
    /// The data plane.
    pub engine: Engine,
    /// Frees big values on a thread of its own.
    pub background: Arc<Background>,
    /// Counts of what was moved to give memory back.
    pub defragmentation: Defragmentation,
    /// Counts of what was evicted.
    pub evictions: Evictions,
    /// The state of the memcached ports.
    pub memcached: memcached::Memcached,
    /// Hot keys, big keys, and the load of each slot.
    pub key_stats: KeyStats,
    /// Libraries of functions.
    pub functions: FunctionRegistry,
    /// Scripts: those that it knows, and those that run for long.
    pub scripts: AllScripts,
    /// The subscribers of other nodes. Its lock is a leaf.
    pub census: RwLock<larder_forward::census::Census>,
    /// The cluster's latest messages. It is locked before the subscriptions and the mailboxes.
    pub messages: Mutex<larder_forward::messages::History>,
    /// Their memory, for readers that must not wait for the lock.
    pub messages_bytes: AtomicUsize,
    /// Each lane of a proxy holds a copy.
    pub lanes: Arc<()>,
    /// A proxy has connected, so this node has forwarding clients even without a port for them.
    pub has_met_proxy: AtomicBool,
    /// The uptime in milliseconds until which it keeps messages for a first proxy, or 0.
    expects_proxies_until: AtomicI64,
    /// The bound on the memory that snapshots add.
    pub budget: Budget,
    /// The running syncs, saves and slot moves.
    pub long_work: long_work::LongWork,
    /// Whether periodic jobs may sleep longer.
    pub calm: Arc<calm::Calm>,
    /// Whether the workers answer.
    pub stalls: stalls::Stalls,
    /// The accounts of working memory.
    pub ledger: Arc<Ledger>,
    /// Counts the configurations that were in force: a thread that keeps a copy of options can see that the copy is old.
    pub revision: AtomicU64,
    /// The configuration in force; see [`Node::config`].
    config: RwLock<Arc<Config>>,
    /// The kernel's opinion of this process.
    pub oom_score: OomScore,
    /// What it shows to those who speak TLS.
    pub certificates: Certificates,
    /// The workers.
    pub workers: Arc<Vec<WorkerHandle>>,
    /// The state of the one thread beside the workers that changes data: it repeats a log or a primary's stream, and
    /// holds this meanwhile.
    pub applier_state: Mutex<WorkerState>,
    /// Held by the thread that runs in the exclusive section.
    pub exclusive: Mutex<()>,
    /// The work that runs apart from the event loops.
    pub scheduler: Arc<Scheduler>,
    /// Clients that sent MONITOR.
    pub monitors: Monitors,
    /// Latency events.
    pub latency: Latency,
    /// How the server asks its allocator.
    pub memory: MemoryProbe,
    /// `maxmemory` in bytes, for the hot path; 0 = no limit.
    pub maxmemory: AtomicUsize,
    /// How many are connected.
    pub connected: ConnectionCounts,
    /// What DEBUG turns off for tests.
    pub switches: Switches,
    /// The server is to end.
    pub stopping: AtomicBool,
}

/// The server as its lowest layers see it. The host trait of each runtime builds on this one.
pub trait NodeHost: Send + Sync + 'static {
    /// What every part of the server shares.
    fn node(&self) -> &Node;

    /// The data plane.
    fn engine(&self) -> &Engine {
        &self.node().engine
    }
}

impl Node {
    /// Frees memory that is kept for nothing, and speeds up the databases that have grown. It is called once a second.
    pub fn review_spare_memory(&self) {
        /// The share of `maxmemory` that further databases may take for speed.
        const DENSE_PART: usize = 16;
        (self.memory.age_spare)();
        let limit = usize::try_from(self.config().maxmemory).ok().filter(|limit| *limit > 0);
        self.engine.keyspace.review_slots(limit.unwrap_or(usize::MAX) / DENSE_PART);
    }

    /// An empty node over these workers. Its configuration takes effect with `Server::configure`.
    pub fn new(
        config: &Config,
        registry: Registry,
        workers: Vec<WorkerHandle>,
        memory: MemoryProbe,
        [k0, k1]: [u64; 2],
    ) -> Node {
        let (workers, background) = (Arc::new(workers), Arc::new(Background::default()));
        let ledger = Arc::default();
        let host = Surroundings {
            workers: Arc::clone(&workers),
            background: Arc::clone(&background),
            ledger: Arc::clone(&ledger),
        };
        let engine = Engine::new(
            Keyspace::new(KeyHasher::new(k0, k1), config.databases_in_use())
                .with_tags(RandomState::new().hash_one(0_u8)),
            settings_of(config, KeyHasher::new(k1, k0)),
            registry,
            Arc::new(host),
        );
        let (restrictions, alarmed) = (engine.restrictions.clone(), engine.restrictions.clone());
        restrictions.set(Restriction::AllLong, config.offload_long_requests == Offload::All);
        let throttle = move || _ = alarmed.set(Restriction::Throttled, true);
        engine.keyspace.set_snapshot_alarm(Box::new(throttle));
        Node {
            engine,
            background,
            defragmentation: Defragmentation::default(),
            evictions: Evictions::default(),
            memcached: memcached::Memcached::default(),
            key_stats: KeyStats::default(),
            functions: FunctionRegistry::default(),
            scripts: AllScripts::default(),
            census: RwLock::default(),
            calm: Arc::default(),
            messages: Mutex::new(larder_forward::messages::History::new(
                crate::system::clock::now(),
            )),
            messages_bytes: AtomicUsize::new(0),
            lanes: Arc::default(),
            has_met_proxy: AtomicBool::new(false),
            expects_proxies_until: AtomicI64::new(0),
            budget: Budget::default(),
            long_work: long_work::LongWork::default(),
            stalls: stalls::Stalls::default(),
            ledger,
            revision: AtomicU64::new(0),
            config: RwLock::new(Arc::new(Config::default())),
            oom_score: OomScore::default(),
            certificates: Certificates::default(),
            scheduler: Arc::new(Scheduler::new(config, workers.len())),
            workers,
            applier_state: Mutex::new(WorkerState::default()),
            exclusive: Mutex::new(()),
            monitors: Monitors::new(restrictions),
            latency: Latency::default(),
            memory,
            maxmemory: AtomicUsize::new(0),
            connected: ConnectionCounts::default(),
            switches: Switches::default(),
            stopping: AtomicBool::new(false),
        }
    }

    /// Publishes a configuration. `Server::configure` is the only caller.
    pub(crate) fn set_config(&self, config: Config) {
        *self.config.write() = Arc::new(config);
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    /// The threads that may apply a stream, save or load: one for each worker.
    pub fn stage_threads(&self) -> usize {
        /// The one serial thread of such a stage could not feed more.
        const THREADS_MAX: usize = 16;
        self.workers.len().clamp(1, THREADS_MAX)
    }

    /// Whether the server is shutting down.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Puts others in the place of its workers.
    #[cfg(test)]
    pub fn set_workers(&mut self, workers: Vec<WorkerHandle>) {
        self.workers = Arc::new(workers);
        let (workers, background) = (Arc::clone(&self.workers), Arc::clone(&self.background));
        self.engine.host =
            Arc::new(Surroundings { workers, background, ledger: Arc::clone(&self.ledger) });
    }

    /// The configuration in force.
    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.read())
    }

    /// Tells the keyspace whether every change is to be reported. A lock orders the callers, so the newest answer wins.
    pub fn observe(&self) {
        let _one = self.engine.tracking.judged.lock();
        let all =
            self.engine.events.load(Ordering::Acquire) != 0 || self.engine.tracking.broadcasts();
        self.engine.keyspace.observe_all(all);
    }

    /// Serves those who wait for keys that became ready, at the present moment: what made them ready may have taken long.
    pub fn serve_ready(
        &self,
        ready: &mut Vec<Ready>,
        since: Millis,
        stats: &mut Stats,
        rng: &mut Rng,
    ) {
        // The keys of a waiter are pinned or fetched, unless it began to wait just before a SWAPDB.
        let _excused = disk_wait::allow();
        self.engine.serve_ready(ready, now().max(since), stats, rng);
    }

    /// Puts a message into the mailbox of the client's worker. The sender calls `wake_all` later,
    /// outside all slot locks.
    pub fn post(&self, worker: usize, mail: WorkerMessage) {
        if let Some(handle) = self.workers.get(worker) {
            waking::note_recipient(worker);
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
    #[inline(always)]
    pub fn is_out_of_memory(&self) -> bool {
        let limit = self.maxmemory.load(Ordering::Relaxed);
        limit > 0 && self.is_above(limit)
    }

    /// Whether the calling worker must evict before a write. An excess that it tolerates keeps its writes on the short path.
    #[inline(always)]
    pub fn must_make_room(&self) -> bool {
        let limit = self.maxmemory.load(Ordering::Relaxed);
        limit > 0 && self.is_above(limit.saturating_add(evictions::TOLERATED.get()))
    }

    #[inline(never)]
    fn is_above(&self, limit: usize) -> bool {
        self.seems_above(limit) && self.memory_above(limit) > 0
    }

    /// Whether memory exceeds a limit by the calling thread's estimate.
    #[inline]
    pub fn seems_above(&self, limit: usize) -> bool {
        let excess = (self.memory.estimate)().saturating_sub(limit);
        if excess == 0 {
            return false;
        }
        self.background.press();
        excess.saturating_sub(self.uncounted()) > self.background.waiting_bytes()
    }

    /// By how much memory exceeds `maxmemory`.
    #[inline]
    pub fn memory_excess(&self) -> usize {
        self.memory_above(self.maxmemory.load(Ordering::Relaxed))
    }

    /// By how much memory exceeds a limit, where 0 is none.
    #[inline]
    pub fn memory_above(&self, limit: usize) -> usize {
        let used = if limit == 0 { 0 } else { (self.memory.used)() };
        if used <= limit {
            return 0;
        }
        self.background.press();
        // What waits to be freed is as good as free.
        let counted = used.saturating_sub(self.uncounted());
        match counted.saturating_sub(self.background.waiting_bytes()).saturating_sub(limit) {
            0 => 0,
            excess => excess.saturating_sub((self.memory.in_progress)() + Provisional::bytes()),
        }
    }

    /// The working memory for which no key is evicted. An eviction itself adds to the journal and to what snapshots keep, so these
    /// figures must be exact.
    #[inline]
    pub fn uncounted(&self) -> usize {
        let for_copies = self.engine.journal.surplus() + self.engine.changed.memory();
        let samples = self.ledger.observers.samples.load(Ordering::Relaxed);
        for_copies + self.snapshot_bytes() + samples + self.ledger.uncounted()
    }

    /// The bytes of the threads that serve observers. Neither `memory.used` nor [`Node::uncounted`] includes them.
    pub fn observed(&self) -> usize {
        (self.memory.observed)(self.ledger.observers.bound())
    }

    /// The old values that only snapshots still hold, and the buffers that they are written to.
    #[inline]
    pub fn snapshot_bytes(&self) -> usize {
        self.engine.keyspace.snapshot_bytes() + self.budget.staged.load(Ordering::Relaxed)
    }

    /// The bytes of the messages that wait in the workers' mailboxes.
    pub fn mail_bytes(&self) -> usize {
        self.workers.iter().map(WorkerHandle::mail_bytes).sum()
    }

    /// Tells everybody to end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.calm.stir();
        for worker in self.workers.iter() {
            worker.mailbox.wake();
        }
    }
}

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

/// How many connections there are.
#[derive(Default)]
pub struct ConnectionCounts {
    /// Those that are open.
    pub open: AtomicUsize,
    /// Those that have yet to authenticate.
    pub unauthenticated: AtomicUsize,
    /// Those refused since the start or CONFIG RESETSTAT.
    pub rejected: AtomicU64,
    /// The open ones that threads of their own serve, apart from replicas.
    pub handed_over: HandedOverList,
    /// The open ones that are trunks.
    pub trunks: AtomicUsize,
    /// How often the proxies were asked to dial again.
    pub redials: AtomicU64,
    /// The trunks of proxies, by their numbers.
    pub proxies:
        parking_lot::Mutex<std::collections::BTreeMap<u64, Arc<crate::client::trunk::Trunk>>>,
    /// The open ones beyond `maxclients`.
    pub reserve: Arc<Reserve>,
    /// The number of the last client.
    last_id: AtomicU64,
}

impl ConnectionCounts {
    /// Numbers the clients from above `id`.
    pub fn count_from(&self, id: u64) {
        self.last_id.store(id, Ordering::Relaxed);
    }

    /// The number of a new client.
    pub fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// What the engine reaches of the server.
struct Surroundings {
    workers: Arc<Vec<WorkerHandle>>,
    background: Arc<Background>,
    ledger: Arc<Ledger>,
}

impl Host for Surroundings {
    fn tell(&self, worker: usize, tokens: Tokens<'_>, message: &Arc<Message>, first: bool) -> bool {
        waking::note_recipient(worker);
        self.workers.get(worker).is_some_and(|worker| worker.tell(tokens, message, first))
    }

    fn answer(&self, waiter: &Arc<Waiter>, reply: Vec<u8>) {
        if let Some(worker) = self.workers.get(waiter.address.worker) {
            waking::note_recipient(waiter.address.worker);
            let token = waiter.address.token;
            worker.post(WorkerMessage::Served(
                token,
                ServedReply::shared(&self.ledger, reply),
                Some(Arc::clone(waiter)),
            ));
        }
    }

    fn free(&self, values: Vec<Record>) {
        self.background.free(values);
    }

    fn nanos(&self) -> u64 {
        Ticks::now().nanos()
    }

    fn warn(&self, text: &str) {
        crate::system::log::warning(text);
    }
}
