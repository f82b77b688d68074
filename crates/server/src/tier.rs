//! The storage tier (`storage-provider flash`): cold values lie in segment files, and their keys stay in memory. This file
//! holds its state, and decides whether a full memory makes writers wait or makes the policy evict. It knows no client.
//!
//! | Memory in use | What happens |
//! |---|---|
//! | Above 90 % of `maxmemory` | The `spill` thread moves the coldest values to disk (`spilling`) |
//! | Above `maxmemory`, in the state [`State::Ok`] | Writes wait for it (`node::budget`) |
//! | Above `maxmemory`, in any other state | The eviction policy applies to the keys whose eviction helps (`shortage`) |
//!
//! The `read-N` threads fetch the values that parked requests wait for (`reading`). The `compact` thread gives space back
//! (`compacting`).

mod compacting;
pub mod files;
mod reading;
mod shortage;
mod space;
mod spilling;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use larder_base::hash::KeyHasher;
use larder_engine::restrictions::Restriction;
use larder_store::cold;
use larder_tier::{Reads, Storage};
use parking_lot::Mutex;

use self::files::Folder;
pub use self::reading::{Damage, Deferral, unreadable};
pub use self::shortage::{ColdVictims, Shortage};
pub use self::spilling::Loading;
use crate::config::Config;
use crate::node::budget::Spilling;
use crate::node::{Node, NodeHost};
use crate::system::clock::uptime_nanos;
use crate::system::log::{notice, warning};
use crate::system::threads;
use crate::telemetry::histogram::Histogram;

/// Threads that read. Each has one read in flight.
const READERS: usize = 8;
/// A disk that completes nothing for this long counts as failing.
const PATIENCE_MICROS: u64 = 5_000_000;
/// Spilling begins at this share of `maxmemory`.
const SPILL_PERCENT: usize = 90;
/// If cold keys take this share, the policy evicts rather than leave no room for hot values.
const KEYS_PERCENT_MAX: usize = 85;
/// What a key takes in its table.
const TABLE_BYTES_PER_KEY: usize = 12;

/// The server as the storage tier sees it.
pub trait TierHost: NodeHost {
    /// The tier's state.
    fn tier(&self) -> &Tier;
}

/// Whether the tier takes further values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It does.
    Ok,
    /// `maxstorage` or the file system has no room.
    Full,
    /// Writes to the disk fail or hang.
    Failing,
    /// Memory is full of what cannot be moved: keys, small values, big collections.
    Exhausted,
}

/// The storage tier of a node, which may be off.
#[derive(Default)]
pub struct Tier(OnceLock<Arc<Runtime>>);

/// A storage tier that is on.
pub struct Runtime {
    /// The segments.
    pub storage: Storage,
    /// The reads that requests wait for.
    pub reads: Arc<Reads>,
    /// The real disk.
    pub folder: Folder,
    /// What INFO shows.
    pub counts: Counts,
    /// The cold keys.
    pub stubs: Stubs,
    /// Whether eviction has run out of victims.
    pub shortage: Shortage,
    /// Damaged values whose keys are yet to be deleted.
    pub damage: Mutex<Vec<Damage>>,
    /// When the node began to hand its shard over because of them; else 0.
    pub resigned_at: AtomicU64,
    /// `maxmemory`, which counts on a replica too.
    maxmemory: AtomicUsize,
    space: space::Space,
    /// Places the fields of hashes that return from disk.
    hasher: KeyHasher,
    spills_all: AtomicBool,
    /// The policy can evict any key.
    evicts_any: AtomicBool,
    /// The `spill` thread has found memory above `maxmemory`.
    is_pressed: AtomicBool,
    /// What stopped the last attempt to spill.
    obstacle: Mutex<Obstacle>,
    /// When a read last failed, unless one has succeeded since; else 0.
    read_failed_at: AtomicU64,
    /// The entries that the disk has failed to read.
    bad_sectors: Mutex<reading::BadSectors>,
    /// Held by the thread that compacts.
    compacting: Mutex<()>,
    spiller: OnceLock<Thread>,
    compactor: OnceLock<Thread>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    None,
    /// A write is under way since then.
    Writing(u64),
    /// The files have had no room since then.
    NoRoom(u64),
    Lasting(State),
}

impl Obstacle {
    /// Whether the disk has refused a write, or has had no room or given no answer for long.
    fn is_of_disk(self) -> bool {
        match self {
            Obstacle::None => false,
            Obstacle::Lasting(state) => state != State::Exhausted,
            Obstacle::Writing(since) | Obstacle::NoRoom(since) => is_overdue(since),
        }
    }
}

fn is_overdue(since: u64) -> bool {
    micros().saturating_sub(since) > PATIENCE_MICROS
}

/// The sums over all stubs.
#[derive(Default)]
pub struct Stubs {
    /// Their number.
    pub count: AtomicUsize,
    /// The bytes of their records.
    record_bytes: AtomicUsize,
    /// The bytes of their values, uncompressed.
    pub value_bytes: AtomicUsize,
}

/// Events since the start or CONFIG RESETSTAT.
#[derive(Default)]
pub struct Counts {
    /// Hits whose values came from disk.
    pub disk_hits: AtomicU64,
    /// Reads that a thread waited for.
    pub blocking_reads: AtomicU64,
    /// Reads that failed or timed out.
    pub read_errors: AtomicU64,
    /// Writes that the disk refused.
    pub write_errors: AtomicU64,
    /// Values that were damaged for good.
    pub damaged: AtomicU64,
    /// Values that moved to disk.
    pub spilled: AtomicU64,
    /// Values that moved back to memory.
    pub returned: AtomicU64,
    /// Bytes written for new values.
    pub spilled_bytes: AtomicU64,
    /// Bytes written by compaction.
    pub compacted_bytes: AtomicU64,
    /// The total time of the reads for commands.
    pub read_micros: AtomicU64,
    /// The times of those reads.
    pub read_latency: Mutex<Histogram>,
}

impl Counts {
    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let reads = [&self.disk_hits, &self.blocking_reads, &self.read_micros, &self.returned];
        let writes = [&self.spilled, &self.spilled_bytes, &self.compacted_bytes];
        let faults = [&self.read_errors, &self.write_errors, &self.damaged];
        reads.into_iter().chain(writes).chain(faults).for_each(|count| count.store(0, Relaxed));
        *self.read_latency.lock() = Histogram::default();
    }
}

impl Stubs {
    fn add(&self, footprint: cold::Footprint) {
        self.count.fetch_add(1, Relaxed);
        self.record_bytes.fetch_add(footprint.stub_bytes, Relaxed);
        self.value_bytes.fetch_add(footprint.value_bytes, Relaxed);
    }

    fn remove(&self, footprint: cold::Footprint) {
        self.count.fetch_sub(1, Relaxed);
        self.record_bytes.fetch_sub(footprint.stub_bytes, Relaxed);
        self.value_bytes.fetch_sub(footprint.value_bytes, Relaxed);
    }

    /// The memory that cold keys take.
    pub fn memory(&self) -> usize {
        self.record_bytes.load(Relaxed) + self.count.load(Relaxed) * TABLE_BYTES_PER_KEY
    }
}

/// Opens the folder and starts the threads, if the tier is configured. No data is loaded yet.
///
/// # Errors
/// Why the folder cannot be used.
pub fn start<S: TierHost>(server: &Arc<S>) -> Result<(), String> {
    let config = server.node().config();
    let Some(path) = &config.storage_provider.folder else { return Ok(()) };
    let folder = Folder::open(path)?;
    let runtime = Arc::new(Runtime {
        storage: Storage::new(Box::new(folder.clone()), 0),
        reads: Arc::default(),
        folder,
        counts: Counts::default(),
        stubs: Stubs::default(),
        damage: Mutex::default(),
        resigned_at: AtomicU64::new(0),
        maxmemory: AtomicUsize::new(0),
        space: space::Space::default(),
        shortage: Shortage::default(),
        hasher: server.engine().settings.thresholds.hasher,
        spills_all: AtomicBool::new(false),
        evicts_any: AtomicBool::new(false),
        is_pressed: AtomicBool::new(false),
        obstacle: Mutex::new(Obstacle::None),
        read_failed_at: AtomicU64::new(0),
        bad_sectors: Mutex::default(),
        compacting: Mutex::default(),
        spiller: OnceLock::new(),
        compactor: OnceLock::new(),
    });
    let is_first = cold::install(Arc::clone(&runtime) as _);
    assert!(
        is_first && server.tier().0.set(Arc::clone(&runtime)).is_ok(),
        "a process has one tier"
    );
    server.node().budget.spilling.get_or_init(|| Arc::clone(&runtime) as _);
    server.engine().restrictions.set(Restriction::Tiered, true);
    // The `spill` thread frees values as fast as the workers store them.
    larder_heap::wait_for_room();
    server.tier().configure(server.node(), &config);
    runtime.plan_space(&config);
    let spawn = |name: String, work: fn(&Runtime, &Node)| {
        let (runtime, server) = (Arc::clone(&runtime), Arc::clone(server));
        let thread = threads::spawn(&name, move || work(&runtime, server.node()));
        let thread = thread.map_err(|error| format!("No thread for the storage tier: {error}"))?;
        Ok::<_, String>(thread.thread().clone())
    };
    for number in 0..READERS {
        spawn(format!("read-{number}"), |runtime, _| runtime.serve_reads())?;
    }
    let compactor = spawn("compact".to_owned(), Runtime::keep_compacting)?;
    runtime.compactor.get_or_init(|| compactor);
    let spiller = spawn("spill".to_owned(), Runtime::keep_spilling)?;
    runtime.spiller.get_or_init(|| spiller);
    notice(&format!(
        "Cold values go to '{path}', up to {} bytes, {} direct I/O. These files do not outlive a restart",
        runtime.storage.usage().limit,
        if runtime.folder.is_direct() { "with" } else { "without" }
    ));
    if config.maxmemory == 0 && !config.storage_spill_all {
        warning("WARNING: storage-provider moves no value to disk until maxmemory is set");
    }
    Ok(())
}

impl Tier {
    /// The tier, if it is on.
    #[inline]
    pub fn get(&self) -> Option<&Runtime> {
        self.0.get().map(|runtime| &**runtime)
    }

    /// Lets the options of the tier take effect.
    pub fn configure(&self, node: &Node, config: &Config) {
        let Some(tier) = self.get() else { return };
        tier.maxmemory.store(usize::try_from(config.maxmemory).unwrap_or(usize::MAX), Relaxed);
        tier.spills_all.store(config.storage_spill_all, Relaxed);
        tier.evicts_any
            .store(node.engine.settings.eviction.is_some_and(|it| !it.volatile_only), Relaxed);
        tier.space.configure(config, tier.folder.shares_disk_with_dir());
        wake(&tier.spiller);
        wake(&tier.compactor);
    }

    /// The memory of the cold values that are being read, or that requests hold.
    pub fn read_bytes(&self) -> usize {
        self.get().map_or(0, |tier| tier.reads.held_bytes())
    }

    /// The memory of the batches that wait for the disk.
    pub fn write_bytes(&self) -> usize {
        self.get().map_or(0, |tier| tier.storage.writing_bytes())
    }

    /// Whether the tier will make room in memory, so that no key must be evicted and no write refused.
    #[inline]
    pub fn makes_room(&self, node: &Node) -> bool {
        self.get().is_some_and(|tier| tier.state(node) == State::Ok)
    }

    /// Whether writes must wait until the tier has made room. It also wakes the `spill` thread if that has work.
    #[inline]
    pub fn holds_writes(&self, node: &Node) -> bool {
        self.get().is_some_and(|tier| tier.holds_writes(node))
    }
}

impl Runtime {
    /// Whether it takes further values.
    pub fn state(&self, node: &Node) -> State {
        match *self.obstacle.lock() {
            Obstacle::Lasting(state) => return state,
            Obstacle::Writing(since) if is_overdue(since) => return State::Failing,
            Obstacle::NoRoom(since) if is_overdue(since) => return State::Full,
            // A snapshot keeps the files that compaction has emptied, perhaps for minutes. A cache need not wait for it.
            Obstacle::NoRoom(since)
                if node.engine.keyspace.has_snapshot()
                    && self.evicts_any.load(Relaxed)
                    && node.maxmemory.load(Relaxed) > 0
                    && micros().saturating_sub(since) > PATIENCE_MICROS / 10 =>
            {
                return State::Full;
            }
            Obstacle::None | Obstacle::Writing(_) | Obstacle::NoRoom(_) => {}
        }
        // The entries of flushed keys count until the background has freed their stubs.
        let is_freeing = || node.background.waiting() > 0 && !node.engine.keyspace.has_snapshot();
        if self.is_full(node) && !is_freeing() {
            State::Full
        } else if self.is_crowded() && !is_freeing() {
            State::Exhausted
        } else {
            State::Ok
        }
    }

    /// The bytes of keys like the present cold ones that fit into `memory` and a tier of `percent` of this one's size.
    pub fn capacity(&self, memory: usize, percent: usize) -> usize {
        let (usage, keys) = (self.storage.usage(), self.stubs.memory() as u128);
        let (values, wide) = (self.stubs.value_bytes.load(Relaxed) as u128, memory as u128);
        let live_max = u128::from(self.storage.live_max()) * percent as u128 / 100;
        let on_disk = (live_max * values).checked_div(usage.live.into()).unwrap_or(live_max);
        let by_keys = (wide * KEYS_PERCENT_MAX as u128 / 100 * (keys + values)).checked_div(keys);
        let bytes = by_keys.unwrap_or(u128::MAX).clamp(wide, wide + on_disk);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// The most that the cold values of one request may take, since they are all in memory while it runs.
    pub fn request_bytes_max(&self) -> usize {
        /// Room for two values of the greatest size.
        const LEAST: usize = 33 << 20;
        match self.maxmemory.load(Relaxed) {
            0 => usize::MAX,
            maxmemory => maxmemory.max(LEAST),
        }
    }

    /// The most that the cold values of all requests but one may take together.
    pub fn read_bytes_max(&self) -> usize {
        match self.maxmemory.load(Relaxed) {
            0 => usize::MAX,
            maxmemory => (maxmemory / 32).max(2 << 20),
        }
    }

    /// Whether reads have failed of late.
    pub fn fails_reads(&self) -> bool {
        let failed_at = self.read_failed_at.load(Relaxed);
        failed_at != 0 && micros().saturating_sub(failed_at) < 2 * PATIENCE_MICROS
    }

    /// By how much memory exceeds the level at which spilling begins.
    fn excess(&self, node: &Node) -> usize {
        node.memory_above(self.maxmemory.load(Relaxed) - self.margin())
    }

    /// The distance from that level to `maxmemory`.
    fn margin(&self) -> usize {
        self.maxmemory.load(Relaxed) / 100 * (100 - SPILL_PERCENT)
    }

    fn is_crowded(&self) -> bool {
        let most = self.maxmemory.load(Relaxed) / 100 * KEYS_PERCENT_MAX;
        most > 0 && self.evicts_any.load(Relaxed) && self.stubs.memory() > most
    }

    /// Whether the live values fill the files. A replica does not wait for them to fall further first: its primary may be
    /// filling its own files meanwhile, and those values would stay in memory.
    fn is_full(&self, node: &Node) -> bool {
        match node.maxmemory.load(Relaxed) {
            0 => self.storage.usage().live >= self.storage.live_max(),
            _ => self.storage.is_full(),
        }
    }

    fn is_pinned(&self) -> impl Fn(u64) -> bool {
        |hash| self.reads.pins.has(hash)
    }
}

impl Spilling for Runtime {
    fn holds_writes(&self, node: &Node) -> bool {
        let excess = self.excess(node);
        if excess == 0 {
            return false;
        }
        wake(&self.spiller);
        excess > self.margin() && (self.state(node) == State::Ok || self.shortage.holds_writes())
    }
}

/// The clock of the tier. It is never 0.
pub fn micros() -> u64 {
    uptime_nanos() / 1000 + 1
}

fn wake(thread: &OnceLock<Thread>) {
    thread.get().into_iter().for_each(Thread::unpark);
}

/// Sleeps for at most this long, or until the thread is woken.
fn rest(millis: u64) {
    std::thread::park_timeout(Duration::from_millis(millis));
}
