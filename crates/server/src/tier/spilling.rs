//! Moving values to disk: the `spill` thread, and loaders that wait for it. A value stays in memory until its write has
//! succeeded, and only an unchanged value is replaced by a stub.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use larder_base::time::Millis;
use larder_persist::disk::is_disk_full;
use larder_store::Keyspace;
use larder_store::cold::{Admission, Sweep};
use larder_tier::{Batch, WriteError};

use super::{Obstacle, PATIENCE_MICROS, Runtime, State, Tier, TierHost, micros, rest, wake};
use crate::node::Node;
use crate::node::budget::Spilling;
use crate::system::clock::{Instant, now, thread_cpu_nanos};
use crate::system::log::{notice, verbose, warning};

/// The least that one write should hold, because it is padded to a whole block.
const BATCH_BYTES_MIN: usize = 64 << 10;
/// After the disk has refused a write.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A round through all keys that finds nothing is repeated after this many times its CPU time. Its duration would
/// include the waits for a full or failing disk, and so make the tier idle for long after that has ended.
const IDLE_REST: u32 = 10;
/// For how long [`Choice::Eager`] stays after it was needed.
const EAGER_FOR: Duration = Duration::from_secs(10);

/// For how long memory must be full of what cannot be moved, before keys are evicted for that.
const GRACE: Duration = Duration::from_secs(1);
const EXHAUSTED: Obstacle = Obstacle::Lasting(State::Exhausted);

/// Which values are worth a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    /// Those that free much memory for a while.
    Usual,
    /// Any that is larger than a stub, because the alternative is eviction.
    Eager,
    /// Every one, for tests.
    All,
}

/// What one attempt has done.
struct Attempt {
    spilled: Result<usize, WriteError>,
    bytes: usize,
    /// It has ended a round through all keys in which no value could go.
    found_none: bool,
    ended_round: bool,
    /// The CPU time of its search for values.
    effort: Duration,
}

/// The state of the `spill` thread.
struct Spiller {
    sweep: Sweep,
    eager_until: Instant,
    /// The effort of the round, and whether it has been eager and memory full all the while.
    round: (Duration, bool),
    /// The bytes that the round has written.
    round_bytes: usize,
    /// Since when memory has been full of what cannot be moved.
    empty_since: Option<Instant>,
    exhausted_at: Option<Instant>,
}

impl Spiller {
    /// Whether a round that has found nothing lets the policy evict. Large replies fill memory only for a moment, and
    /// evicting for them would cost very many cold keys. So writers wait for a while first, unless that was in vain of late.
    fn is_exhausted(&mut self) -> bool {
        let since = *self.empty_since.get_or_insert_with(Instant::now);
        since.elapsed() >= GRACE || self.exhausted_at.is_some_and(|at| at.elapsed() < 30 * GRACE)
    }
}

impl Runtime {
    /// The loop of the `spill` thread.
    pub(super) fn keep_spilling(&self, node: &Node) {
        let mut spiller = Spiller {
            sweep: Sweep::default(),
            eager_until: Instant::now(),
            round: (Duration::ZERO, false),
            round_bytes: 0,
            empty_since: None,
            exhausted_at: None,
        };
        while !node.is_stopping() {
            let excess = self.excess(node);
            let is_pressed = excess > self.margin();
            self.is_pressed.store(is_pressed, Relaxed);
            if !is_pressed {
                self.shortage.end();
            }
            if excess == 0 && !self.spills_all.load(Relaxed) {
                self.set_obstacle(Obstacle::None);
                (spiller.round, spiller.empty_since) = ((Duration::ZERO, false), None);
                rest(100);
            } else if self.is_full(node) || self.is_crowded() {
                self.set_obstacle(Obstacle::None);
                std::thread::sleep(Duration::from_millis(2));
                rest(100);
            } else {
                self.spill_next(node, &mut spiller, excess);
            }
        }
    }

    fn spill_next(&self, node: &Node, spiller: &mut Spiller, excess: usize) {
        // Eviction keeps memory a little below `maxmemory`.
        let is_short = excess > self.margin() / 10 * 9;
        let choice = match () {
            () if self.spills_all.load(Relaxed) => Choice::All,
            () if Instant::now() < spiller.eager_until => Choice::Eager,
            () => Choice::Usual,
        };
        spiller.round.1 &= is_short && choice != Choice::Usual;
        let bytes = match choice {
            Choice::All => usize::MAX,
            Choice::Usual | Choice::Eager => (excess + self.margin() / 5).max(BATCH_BYTES_MIN),
        };
        if *self.obstacle.lock() == Obstacle::None {
            self.set_obstacle(Obstacle::Writing(micros()));
        }
        let attempt = self.spill(node, &node.engine.keyspace, &mut spiller.sweep, choice, bytes);
        spiller.round.0 += attempt.effort;
        let (effort, was_thorough) = spiller.round;
        match attempt.spilled {
            Err(error) => self.give_way(error),
            // It ends only when the tier has gained ground, or writers would wait for one round after another.
            Ok(_) if is_short && *self.obstacle.lock() == EXHAUSTED => {
                spiller.exhausted_at = Some(Instant::now())
            }
            Ok(_) if attempt.found_none && was_thorough => {
                let is_lasting = spiller.is_exhausted();
                self.set_obstacle(if is_lasting { EXHAUSTED } else { Obstacle::None });
            }
            Ok(0) if is_short && !matches!(*self.obstacle.lock(), Obstacle::Writing(_)) => {}
            Ok(_) => self.set_obstacle(Obstacle::None),
        }
        node.watch_budget();
        if !is_short {
            spiller.empty_since = None;
        }
        if attempt.found_none && is_short {
            // It must outlast the rest and the next round, even if this thread gets only a tenth of a core.
            spiller.eager_until = Instant::now() + EAGER_FOR + effort * 3 * IDLE_REST;
        }
        spiller.round_bytes += attempt.bytes;
        if attempt.ended_round {
            // If little can move, one round after another would take a whole core.
            let is_meagre = std::mem::take(&mut spiller.round_bytes) < self.margin() / 10;
            if attempt.found_none || (is_meagre && !is_short) || choice == Choice::All {
                self.rest_after(node, effort, choice);
            }
            spiller.round = (Duration::ZERO, true);
        }
    }

    /// Rests after a round that found little or nothing, unless writers begin to wait.
    fn rest_after(&self, node: &Node, round: Duration, choice: Choice) {
        const NAP: Duration = Duration::from_millis(5);
        let until = Instant::now()
            + match choice {
                // Tests run many such servers on few cores.
                Choice::All => NAP.max(round * 3 * IDLE_REST),
                Choice::Usual | Choice::Eager => (10 * NAP).max(round * IDLE_REST),
            };
        std::thread::sleep(NAP / 2);
        while Instant::now() < until && !self.holds_writes(node) && self.is_rest_useful(node) {
            std::thread::sleep(NAP);
        }
    }

    /// A state that was found earlier must not outlast the lack of memory.
    fn is_rest_useful(&self, node: &Node) -> bool {
        self.excess(node) > self.margin() / 2 || *self.obstacle.lock() == Obstacle::None
    }

    /// Waits after a write has failed.
    fn give_way(&self, error: WriteError) {
        match error {
            WriteError::NoRoom => {
                if !matches!(*self.obstacle.lock(), Obstacle::NoRoom(_)) {
                    self.set_obstacle(Obstacle::NoRoom(micros()));
                }
                wake(&self.compactor);
                std::thread::sleep(Duration::from_millis(5));
            }
            WriteError::Disk(error) => {
                let is_full = is_disk_full(&error);
                let obstacle =
                    Obstacle::Lasting(if is_full { State::Full } else { State::Failing });
                if std::mem::replace(&mut *self.obstacle.lock(), obstacle) != obstacle {
                    warning(&format!(
                        "The storage tier cannot write: {error}. Values stay in memory. At maxmemory the policy applies to them, and a replica stops reading from its primary"
                    ));
                }
                std::thread::sleep(RETRY_AFTER);
            }
        }
    }

    fn set_obstacle(&self, obstacle: Obstacle) {
        let before = std::mem::replace(&mut *self.obstacle.lock(), obstacle);
        if matches!(before, Obstacle::Lasting(State::Full | State::Failing)) {
            notice("The storage tier takes values again");
        }
        if obstacle == EXHAUSTED {
            verbose(
                "Memory is full of what the storage tier cannot take, so maxmemory-policy applies",
            );
        }
    }

    /// Writes one batch of about `bytes`, and replaces its values by stubs.
    fn spill(
        &self,
        node: &Node,
        keyspace: &Keyspace,
        sweep: &mut Sweep,
        choice: Choice,
        bytes: usize,
    ) -> Attempt {
        let (now, is_pinned) = (now(), self.is_pinned());
        let (value_bytes_min, lives_until) = match choice {
            Choice::Usual => (128, now.saturating_add(5000)),
            Choice::Eager => (40, now),
            Choice::All => (1, Millis(i64::MIN)),
        };
        let admission = Admission {
            value_bytes_min,
            entry_bytes_max: self.storage.entry_bytes_max(),
            lives_until,
            takes_all: choice == Choice::All,
            is_pinned: &is_pinned,
        };
        let (mut batch, bytes) = (Batch::default(), bytes.min(self.storage.batch_bytes()));
        let begun = thread_cpu_nanos();
        let round =
            sweep.gather(keyspace, &node.engine.settings, now, admission, &mut batch, bytes);
        let (bytes, effort) = (batch.len(), Duration::from_nanos(thread_cpu_nanos() - begun));
        let spilled = if batch.is_empty() { Ok(0) } else { self.write(keyspace, batch) };
        Attempt {
            spilled,
            bytes,
            found_none: round == Some(0),
            ended_round: round.is_some(),
            effort,
        }
    }

    fn write(&self, keyspace: &Keyspace, mut batch: Batch) -> Result<usize, WriteError> {
        let placed =
            self.storage.append(&mut batch).inspect_err(|error| self.count_error(error))?;
        let is_pinned = self.is_pinned();
        let entries = batch.entries().zip(&placed.addresses);
        let count = entries.filter(|(it, at)| keyspace.make_cold(*it, **at, &is_pinned)).count();
        self.counts.spilled.fetch_add(count as u64, Relaxed);
        self.counts.spilled_bytes.fetch_add(super::compacting::padded(&batch), Relaxed);
        Ok(count)
    }

    pub(super) fn count_error(&self, error: &WriteError) {
        self.counts.write_errors.fetch_add(matches!(error, WriteError::Disk(_)).into(), Relaxed);
    }

    /// Moves every value to disk that can be cold, and returns their number.
    ///
    /// # Errors
    /// If a write fails, or finds no room.
    pub fn spill_all(&self, node: &Node) -> Result<usize, WriteError> {
        let (mut sweep, mut all, mut before_round) = (Sweep::default(), 0, 0);
        while !self.storage.is_full() {
            let attempt =
                self.spill(node, &node.engine.keyspace, &mut sweep, Choice::All, usize::MAX);
            all += attempt.spilled?;
            if attempt.ended_round && std::mem::replace(&mut before_round, all) == all {
                return Ok(all);
            }
        }
        Err(WriteError::NoRoom)
    }
}

/// Keeps a load of more data than memory holds within `maxmemory`.
pub struct Loading<'n> {
    node: &'n Node,
    tier: &'n Tier,
    keyspace: &'n Keyspace,
    sweep: Sweep,
    /// The keyspace had nothing to spill, and is left alone until then.
    rests_until: Option<Instant>,
    /// The disk has refused the last write for a keyspace beside the node's own.
    has_failed: bool,
}

impl<'n> Loading<'n> {
    /// For a load into this keyspace, which may lie beside the node's own.
    pub fn new(server: &'n dyn TierHost, keyspace: &'n Keyspace) -> Loading<'n> {
        Loading {
            node: server.node(),
            tier: server.tier(),
            keyspace,
            sweep: Sweep::default(),
            rests_until: None,
            has_failed: false,
        }
    }

    /// Waits until there is room for more. The caller holds no slot.
    #[inline]
    pub fn keep_pace(&mut self) {
        while self.node.budget.reclaiming.holds_writes() {
            std::thread::sleep(Duration::from_millis(1));
        }
        let Some(tier) = self.tier.get() else { return };
        // The `spill` thread sees only the node's own keyspace.
        if !std::ptr::eq(self.keyspace, &self.node.engine.keyspace) {
            self.spill_beside(tier);
        }
        while tier.holds_writes(self.node) && !self.node.is_stopping() {
            std::thread::sleep(Duration::from_micros(500));
        }
    }

    /// As [`Loading::keep_pace`], for a load that may fail. A replica also waits a while for a disk that takes no values.
    ///
    /// # Errors
    /// If that was in vain, and the rest of the data would have to stay in memory.
    pub fn keep_bound(&mut self) -> Result<(), String> {
        for _ in 0..u128::from(PATIENCE_MICROS) / RETRY_AFTER.as_micros() {
            self.keep_pace();
            let is_stuck = |tier: &Runtime| {
                tier.outgrows_replica(self.node) && (self.has_failed || tier.has_disk_trouble())
            };
            if self.node.is_stopping() || !self.tier.get().is_some_and(is_stuck) {
                return Ok(());
            }
            std::thread::sleep(RETRY_AFTER);
        }
        Err("the data exceeds maxmemory, and the storage tier cannot write. Check the disk of 'storage-provider'".to_owned())
    }

    fn spill_beside(&mut self, tier: &Runtime) {
        if self.rests_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let mut effort = Duration::ZERO;
        while tier.excess(self.node) > 0 && !tier.storage.is_full() && !self.node.is_stopping() {
            let (node, sweep) = (self.node, &mut self.sweep);
            let attempt = tier.spill(node, self.keyspace, sweep, Choice::Eager, usize::MAX);
            effort += attempt.effort;
            self.has_failed = matches!(attempt.spilled, Err(WriteError::Disk(_)));
            if attempt.found_none || attempt.spilled.is_err() {
                wake(&tier.compactor);
                self.rests_until = Some(Instant::now() + effort * IDLE_REST);
                return;
            }
        }
    }
}
