//! The bound on the memory that snapshots add to a server (`snapshot-memory-limit`), and the throttle that keeps it.
//!
//! Three things count: the old values that snapshots have yet to save, flushed data that they keep beyond `maxmemory`, and the
//! part of the journal that waits for the AOF or for the end of a [`Transfer`]. Near the bound, `Restriction::Throttled` makes
//! writes wait until some of that is gone. Reads go on. A disk is always waited for. A transfer to another server is dropped
//! instead if it keeps writes waiting for long, because that server can try again. Replicas keep
//! clear of the bound by themselves (`replication::feeding::relief`), unless `repl-throttle-writes` is on.
//!
//! Writes also wait while a cache fills faster than its first compression dictionary is trained (`node::compression`), or
//! than the storage tier can write (`tier`), or than freed memory returns to the system (`node::reclaiming`).
//!
//! All of this is working memory. Limits that have their default value are lowered to a share of its budget, and writes also wait
//! while lagging replicas or undelivered messages fill their shares. A limit that the operator has changed is left alone.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::Duration;

use larder_engine::restrictions::Restriction;
use parking_lot::Mutex;

use super::Node;
use super::compression::FirstTraining;
use super::held_victims::HeldVictims;
use super::reclaiming::Reclaiming;
use crate::config::{Config, MemoryLimit};
use crate::system::clock::Instant;

/// What a percentage of `maxmemory` gets in addition, so that small caches have room for buffers of a fixed size.
const BASE_BYTES: u64 = 30_000_000;
/// The AOF alone keeps a few megabytes between two fsyncs, so a lower bound would throttle a healthy server.
const LIMIT_BYTES_MIN: u64 = 16 << 20;
/// Waiting writes resume once this much is free, so that they run in batches.
const RESUME_BYTES: usize = 256 << 10;
/// A transfer is dropped if writes wait and its receiver has taken nothing for this long.
const STALL: Duration = Duration::from_secs(1);
/// It is also dropped if the journal that it keeps has made writes wait for this long without a break.
const PATIENCE: Duration = Duration::from_secs(3);
/// The share of the budget, in thousandths, that a transfer reserves at its start and at the end of its snapshot. The rest
/// is for the time in which the receiver loads.
const RESERVED_AT_START: usize = 500;
const RESERVED_AT_END: usize = 200;

/// The part of the budget for working memory that undelivered messages may take, and the list of changed keys.
const MAIL_PART: usize = 8;
const CHANGED_KEYS_PART: usize = 8;
/// A returning replica hears nothing while this list is sorted, so that must take far less than `repl-timeout`.
const CHANGED_KEYS_BYTES_MAX: usize = 512 << 20;
/// The part of the budget for the backlog.
const BACKLOG_PART: usize = 16;
/// The backlog may have this size however little data there is.
const BACKLOG_BYTES_SMALL: usize = 8 << 20;
/// The part for the published messages that wait for a node of the cluster. All links share their copies.
const BUS_PART: usize = 4;

static DEFAULTS: LazyLock<Config> = LazyLock::new(Config::default);

/// The state of the throttle.
#[derive(Default)]
pub struct Budget {
    /// Bytes that snapshots were written to and that no disk or replica has taken yet.
    pub staged: AtomicUsize,
    /// The bound in bytes; 0 = none.
    pub limit: AtomicUsize,
    /// The most that was counted against the bound.
    pub peak: AtomicUsize,
    /// Transfers that were dropped to keep the bound.
    pub dropped: AtomicU64,
    /// Whether compression needs a dictionary before more data arrives.
    pub first_training: FirstTraining,
    /// Whether freed memory must return to the system before more data arrives.
    pub reclaiming: Reclaiming,
    /// Whether eviction waits for a slot.
    pub held_victims: HeldVictims,
    /// The storage tier, once it has started.
    pub spilling: OnceLock<Arc<dyn Spilling>>,
    transfers: Mutex<Vec<Weak<Transfer>>>,
    /// The number of running transfers, so that the list is locked only while there is one.
    running: Arc<AtomicUsize>,
    waits: Mutex<Waits>,
    /// The budget for working memory bounds snapshots, and the lag of replicas.
    bounds_snapshots: AtomicBool,
    bounds_lag: AtomicBool,
}

/// What the throttle asks the storage tier, which is a higher layer.
pub trait Spilling: Send + Sync {
    /// Whether writes must wait until values have moved out of memory. Asking also starts that work if it is due.
    fn holds_writes(&self, node: &Node) -> bool;
}

/// How long writes have waited for the bound.
#[derive(Default)]
struct Waits {
    since: Option<Instant>,
    before: Duration,
}

/// A snapshot on its way to another server: a full sync, a backup or a slot move. The journal from its cut on can only grow
/// until it ends. So it reserves a part of the budget, and releases that as it advances: writes then slow down to the rate
/// at which it can finish, instead of stopping when the budget is used up.
pub struct Transfer {
    /// Thousandths of the budget.
    reserved: AtomicUsize,
    running: Arc<AtomicUsize>,
}

impl Transfer {
    /// Notes that `seen` of `all` keys are written.
    pub fn advance(&self, seen: usize, all: usize) {
        let released = (RESERVED_AT_START - RESERVED_AT_END) * seen.min(all) / all.max(1);
        self.reserved.store(RESERVED_AT_START - released, Relaxed);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.running.fetch_sub(1, Relaxed);
    }
}

/// The bound in bytes under a configuration; 0 = none.
pub fn limit_of(option: MemoryLimit, maxmemory: u64) -> u64 {
    let base = if matches!(option, MemoryLimit::Percent(_)) { BASE_BYTES } else { 0 };
    option.resolve(maxmemory).map_or(0, |bytes| bytes.saturating_add(base).max(LIMIT_BYTES_MIN))
}

fn part_of_maxmemory(config: &Config, divisor: u64) -> usize {
    usize::try_from(config.maxmemory / divisor).unwrap_or(usize::MAX)
}

impl Budget {
    /// Registers a transfer for as long as the result lives.
    pub fn begin_transfer(&self) -> Arc<Transfer> {
        self.running.fetch_add(1, Relaxed);
        let reserved = AtomicUsize::new(RESERVED_AT_START);
        let transfer = Arc::new(Transfer { reserved, running: Arc::clone(&self.running) });
        let mut transfers = self.transfers.lock();
        transfers.retain(|other| other.strong_count() > 0);
        transfers.push(Arc::downgrade(&transfer));
        transfer
    }

    /// For how long writes have waited for the bound in all.
    pub fn waited(&self) -> Duration {
        let waits = self.waits.lock();
        waits.before + waits.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.peak.store(0, Relaxed);
        self.dropped.store(0, Relaxed);
        self.waits.lock().before = Duration::ZERO;
    }

    fn reserved_bytes(&self, threshold: usize) -> usize {
        if self.running.load(Relaxed) == 0 {
            return 0;
        }
        let transfers = self.transfers.lock();
        let shares = transfers.iter().filter_map(Weak::upgrade).map(|it| it.reserved.load(Relaxed));
        threshold / 1000 * shares.max().unwrap_or(0)
    }
}

impl Node {
    /// Lets the options of the bound take effect.
    pub fn configure_budget(&self, config: &Config) {
        let limit = limit_of(config.snapshot_memory_limit, config.maxmemory);
        self.budget.limit.store(usize::try_from(limit).unwrap_or(usize::MAX), Relaxed);
        let is_limited = self.ledger.budget().is_some();
        let is_default = config.snapshot_memory_limit == DEFAULTS.snapshot_memory_limit;
        self.budget.bounds_snapshots.store(is_limited && is_default, Relaxed);
        let lag_max = config.client_output_buffer_limit.replica.hard;
        let is_raised = lag_max == 0 || lag_max > DEFAULTS.client_output_buffer_limit.replica.hard;
        self.budget.bounds_lag.store(is_limited && !is_raised, Relaxed);
        self.budget.first_training.configure(self.engine.settings.compression, config.maxmemory);
        self.budget.reclaiming.wake();
        self.defragmentation.wake();
        self.review_budget();
    }

    /// Starts the log of changed keys in the exclusive section, or gives a running one its size.
    pub fn log_changed_keys(&self, config: &Config) {
        let mut count = config.repl_changed_keys;
        if count == DEFAULTS.repl_changed_keys {
            // A larger node takes longer to restart, and misses more changes meanwhile.
            let bytes = part_of_maxmemory(config, 200)
                .clamp(count * size_of::<u64>(), CHANGED_KEYS_BYTES_MAX);
            count = bytes.min(self.ledger.part(CHANGED_KEYS_PART)) / size_of::<u64>();
        }
        self.engine.changed.start(count, self.engine.journal.end());
    }

    /// How far back a partial resync can reach. Beyond the size of the data, a full sync is the shorter way.
    pub fn backlog_bytes(&self, config: &Config) -> usize {
        match config.repl_backlog_size {
            bytes if bytes != DEFAULTS.repl_backlog_size => bytes,
            bytes => {
                let data = (self.memory.used)().saturating_sub(self.uncounted());
                let most = part_of_maxmemory(config, 100).min(self.ledger.part(BACKLOG_PART));
                most.min(data.max(BACKLOG_BYTES_SMALL)).max(bytes)
            }
        }
    }

    /// Lets the journal keep the backlog. It follows the data, so this is repeated every second.
    pub fn keep_backlog(&self, config: &Config) {
        self.engine.journal.set_reach(self.backlog_bytes(config));
        self.engine.journal.set_backlog(config.repl_backlog_size);
    }

    /// Whether `client-output-buffer-limit replica` applies. Its default gives way where the budget protects the memory.
    pub fn has_fixed_lag_limit(&self, config: &Config) -> bool {
        config.client_output_buffer_limit.replica != DEFAULTS.client_output_buffer_limit.replica
            || self.lag_room().is_none()
            || self.snapshot_threshold() == 0
    }

    /// The limit for the send queue of a link of the cluster bus; 0 for the queue's own.
    pub fn bus_queue_max(&self) -> usize {
        match (self.config().cluster_link_sendbuf_limit, self.ledger.budget()) {
            (0, Some(budget)) => (budget / BUS_PART).min(256 << 20),
            (limit, _) => limit,
        }
    }

    /// How far beyond the backlog a replica can lag before writes wait; `None` if only its output limit bounds that.
    pub fn lag_room(&self) -> Option<usize> {
        self.budget.bounds_lag.load(Relaxed).then(|| {
            let room = self.ledger.journal_room();
            room.saturating_sub(self.snapshot_bytes()).max(room / 3)
        })
    }

    /// Whether lagging replicas have filled their share.
    #[inline]
    fn waits_for_replicas(&self) -> bool {
        if self.ledger.budget().is_none() {
            return false;
        }
        let lag = self.engine.journal.paced_bytes();
        lag > 0 && self.lag_room().is_some_and(|room| lag > room)
    }

    /// Whether so many bytes of undelivered messages exceed their share.
    pub(super) fn is_too_much_mail(&self, bytes: usize) -> bool {
        self.ledger.budget().is_some_and(|budget| bytes > budget / MAIL_PART)
    }

    /// Where writes begin to wait for snapshots. The rest of the bound is for the snapshots' buffers, for the free memory that
    /// both allocators keep, and for writes that have already begun.
    pub fn snapshot_threshold(&self) -> usize {
        let own = self.budget.limit.load(Relaxed) / 8 * 5;
        match self.budget.bounds_snapshots.load(Relaxed) {
            true => own.min(self.ledger.journal_room()),
            false => own,
        }
    }

    /// The bytes that count against the bound.
    pub fn budget_used(&self) -> usize {
        self.engine.keyspace.snapshot_bytes() + self.flushed_excess() + self.budgeted_journal()
    }

    /// Starts the throttle if that is due. Workers call it once per loop turn.
    #[inline]
    pub fn watch_budget(&self) {
        if self.engine.journal.budgeted_bytes() > 0
            || self.engine.keyspace.has_snapshot()
            || self.engine.restrictions.has(Restriction::Throttled)
            || self.waits_for_replicas()
            || self.budget.first_training.is_on()
            || self.waits_for_spilling()
        {
            self.review_budget();
        }
    }

    /// Whether the caller's write must wait. The caller holds no slot.
    #[inline]
    pub fn is_throttled(&self) -> bool {
        self.engine.restrictions.has(Restriction::Throttled) && self.note_waiting_write()
    }

    /// The same for a thread that changes data and is no worker.
    pub fn must_wait_for_budget(&self) -> bool {
        self.wake_recipients();
        self.watch_budget();
        self.is_throttled()
    }

    /// Whether a transfer must be dropped to keep the bound, which is then counted. Its receiver has taken nothing for
    /// `stalled`.
    pub fn drops_transfer(&self, stalled: Duration) -> bool {
        let Some(since) = self.budget.waits.lock().since else { return false };
        let keeps_much = self.budgeted_journal() >= self.snapshot_threshold() / 4;
        let drops = stalled >= STALL || (keeps_much && since.elapsed() >= PATIENCE);
        self.budget.dropped.fetch_add(u64::from(drops), Relaxed);
        drops
    }

    /// Whether writes wait for the bound on snapshots.
    pub fn are_writes_waiting(&self) -> bool {
        self.budget.waits.lock().since.is_some()
    }

    #[inline]
    fn waits_for_spilling(&self) -> bool {
        self.budget.spilling.get().is_some_and(|tier| tier.holds_writes(self))
    }

    #[cold]
    fn note_waiting_write(&self) -> bool {
        let is_near_bound = self.review_budget();
        if is_near_bound {
            let mut waits = self.budget.waits.lock();
            // Under the lock, because another thread may have ended the throttle meanwhile.
            if self.engine.restrictions.has(Restriction::Throttled) {
                waits.since.get_or_insert_with(Instant::now);
            }
        }
        self.engine.restrictions.has(Restriction::Throttled)
    }

    /// Starts or ends the throttle. Returns whether the bound is a reason for it.
    pub(crate) fn review_budget(&self) -> bool {
        let was_throttled = self.engine.restrictions.has(Restriction::Throttled);
        if was_throttled {
            // Only writes release what the journal's readers have taken.
            self.engine.journal.trim();
        }
        let is_near_bound = self.is_near_bound(if was_throttled { RESUME_BYTES } else { 0 });
        if is_near_bound
            || self.waits_for_replicas()
            || self.is_too_much_mail(self.mail_bytes())
            || self.budget.reclaiming.holds_writes()
            || self.budget.held_victims.holds_writes(&self.engine.keyspace)
            || self.budget.first_training.holds_writes(self)
            || self.waits_for_spilling()
        {
            self.engine.restrictions.set(Restriction::Throttled, true);
        } else if was_throttled {
            let mut waits = self.budget.waits.lock();
            let waited = waits.since.take().map_or(Duration::ZERO, |since| since.elapsed());
            waits.before += waited;
            self.engine.restrictions.set(Restriction::Throttled, false);
            drop(waits);
            self.workers.iter().for_each(|worker| worker.mailbox.wake());
        }
        is_near_bound
    }

    /// Whether less than `wanted` bytes are left. The keyspace learns how much is left for old values, because a few
    /// short commands can preserve many large values within one loop turn.
    fn is_near_bound(&self, wanted: usize) -> bool {
        let threshold = self.snapshot_threshold();
        if threshold == 0 {
            self.engine.keyspace.limit_snapshot_bytes(usize::MAX);
            return false;
        }
        let (preserved, flushed) = (self.engine.keyspace.snapshot_bytes(), self.flushed_excess());
        let (journal, reserved) = (self.budgeted_journal(), self.budget.reserved_bytes(threshold));
        if preserved + flushed + journal > self.budget.peak.load(Relaxed) {
            self.budget.peak.fetch_max(preserved + flushed + journal, Relaxed);
        }
        // The journal and the values have different allocators, and each keeps its free memory for a while. So an AOF that
        // lags counts twice, and gets half of the budget at most.
        let others = flushed + journal + if reserved > 0 { reserved } else { journal };
        // Rounded, so that the workers seldom write to a word that all of them read.
        let left = threshold.saturating_sub(others) / RESUME_BYTES * RESUME_BYTES;
        self.engine.keyspace.limit_snapshot_bytes(left);
        preserved + wanted >= left
    }

    /// While the AOF's disk fails, writes must get their error instead of waiting.
    fn budgeted_journal(&self) -> usize {
        match self.engine.restrictions.has(Restriction::AofFailing) {
            true => 0,
            false => self.engine.journal.budgeted_bytes(),
        }
    }

    /// Flushed data stays until the running snapshots have saved it. It counts as far as new data has taken its place.
    fn flushed_excess(&self) -> usize {
        let waiting = self.background.waiting_bytes();
        if waiting == 0 || !self.engine.keyspace.has_snapshot() {
            return 0;
        }
        let maxmemory = usize::try_from(self.config().maxmemory).unwrap_or(usize::MAX);
        let counted = (self.memory.used)().saturating_sub(self.uncounted());
        if maxmemory == 0 { 0 } else { waiting.min(counted.saturating_sub(maxmemory)) }
    }
}

#[cfg(test)]
mod tests {
    use larder_engine::journal::Mode;
    use larder_store::DbIndex;

    use super::*;
    use crate::durability::apply::tests::{play, server_with};
    use crate::server::Server;

    const MIB: usize = 1 << 20;

    /// Writes wait from 10 MiB on.
    fn bounded() -> Server {
        let options: [(&[u8], &[u8]); 1] = [(b"snapshot-memory-limit", b"16mb")];
        server_with(Config::default().set(&options).expect("options").0)
    }

    #[test]
    fn a_percentage_needs_maxmemory_and_gets_the_base() {
        let default = Config::default().snapshot_memory_limit;
        assert_eq!(limit_of(default, 1_000_000_000), 180_000_000);
        assert_eq!(limit_of(default, 0), 0);
        assert_eq!(limit_of(MemoryLimit::Bytes(50_000_000), 0), 50_000_000);
        assert_eq!(limit_of(MemoryLimit::Bytes(1), 0), LIMIT_BYTES_MIN);
        assert_eq!(limit_of(MemoryLimit::Bytes(0), 1 << 30), 0);
    }

    #[test]
    fn the_write_that_reaches_the_bound_starts_the_throttle_and_saving_ends_it() {
        let server = bounded();
        (0..20).for_each(|key| _ = play(&server, &[&format!("SETRANGE {key} 1000000 x")]));
        let mut snapshot = server.node.engine.keyspace.begin_snapshot().expect("a lane");
        let written = (0..20).take_while(|key| {
            play(&server, &[&format!("SET {key} new")]);
            !server.node.is_throttled()
        });
        assert!(written.count() < 11);
        assert!((9 * MIB..13 * MIB).contains(&server.node.budget_used()));
        assert!(!server.node.drops_transfer(Duration::ZERO) && server.node.drops_transfer(STALL));
        while server.node.is_throttled() {
            assert!(snapshot.step(&server.node.engine.keyspace, 1, &mut |_| {}));
        }
        assert!(server.node.budget_used() > 6 * MIB, "writes resume long before the snapshot ends");
        assert!(!server.node.drops_transfer(STALL), "no write waits");
    }

    #[test]
    fn a_transfer_releases_room_as_it_advances_and_other_readers_do_not_count() {
        let server = bounded();
        server.set_journal(Mode::Own, None);
        let join =
            || server.node.engine.journal.join(server.node.engine.journal.end()).expect("the end");
        let (_replica, syncing, transfer) = (join(), join(), server.node.budget.begin_transfer());
        syncing.set_budgeted(true);
        (0..7).for_each(|_| _ = server.node.engine.journal.append(DbIndex(0), &vec![b'x'; MIB]));
        assert!(server.node.must_wait_for_budget());
        transfer.advance(10, 10);
        assert!(!server.node.must_wait_for_budget());
        (0..7).for_each(|_| _ = server.node.engine.journal.append(DbIndex(0), &vec![b'x'; MIB]));
        assert!(server.node.must_wait_for_budget());
        drop((syncing, transfer));
        assert!(!server.node.must_wait_for_budget());
    }
}
