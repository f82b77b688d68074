//! The commit gate: which replies may leave. A reply depends on the journal up to the last change of the slots that its
//! command saw or changed. It leaves when every required watermark has passed that offset. With `appendfsync always` the
//! disk's watermark is required, and with `everysec` only while more than a second of writes could be lost. Without
//! `always`, a write must also be *secured*: in the AOF's file, or wherever else it survives a kill of the process. In no-loss mode the
//! replicas' watermark is required, and a lease. The gate knows offsets and times, but no files and no connections.
//!
//! A read of named keys depends on the last change of their slots (`engine::journal::Scope`), and every other data command on
//! the whole journal. Effects that name no slots count as a change of every slot. The gate can fail its waits, which closes
//! their connections.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};

use larder_base::time::Millis;
use larder_cluster::replication::Offset;
use larder_cluster::roster::Permit;
use larder_engine::restrictions::{Restriction, Restrictions};
use parking_lot::Mutex;

use crate::client::depends::Depends;
use crate::system::clock::uptime_ms;

/// A place that holds the journal up to some offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watermark {
    /// The AOF, as far as it is synced.
    Disk,
    /// The replicas that must acknowledge a write.
    Replicas,
    /// The AOF, as far as it is written. See [`CommitGate::secure`].
    File,
}

/// When replies wait for a watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// Never.
    Nothing,
    /// Only while the watermark is late, so that no more than a second is lost.
    Second,
    /// Always.
    All,
}

/// What the gate says about a connection's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// It may be sent.
    Open,
    /// It waits for a watermark.
    Wait,
    /// It must never be sent, because the outcome of its commands is unknown. The connection is to be closed.
    Failed,
}

/// The state of one [`Watermark`].
#[derive(Debug)]
struct Level {
    reached: AtomicU64,
    /// From this time on [`Promise::Second`] means [`Promise::All`].
    late_ms: AtomicI64,
}

/// The watermarks, and the number of connections that wait for them.
#[derive(Debug)]
pub struct CommitGate {
    disk: Level,
    replicas: Level,
    file: Level,
    /// See [`CommitGate::hand_over_until`].
    handover_ms: AtomicI64,
    /// See [`CommitGate::rely_on_replica_until`].
    replica_ms: AtomicI64,
    /// How often [`CommitGate::fail_waits`] was called.
    failures: AtomicU32,
    /// Two bits with the [`Promise`] of each watermark, and [`HAS_FAILED`]. Zero lets every reply pass without a look.
    closing: AtomicU8,
    restrictions: Restrictions,
    /// Why the AOF cannot be written, while it cannot.
    reason: Mutex<String>,
    /// Changes whenever the gate may have opened.
    turns: AtomicU32,
    /// Connections whose output waits.
    waiting: AtomicU32,
    /// Up to where the AOF has taken the journal; `u64::MAX`: there is no log.
    taken: AtomicU64,
    /// In no-loss mode: until when data may be shown, by [`uptime_ms`], and whether the disk counts even while it fails.
    lease_ms: AtomicI64,
    needs_disk: AtomicBool,
    /// A bit for each worker with waiting connections. Workers beyond the last bit always count as waiting.
    workers: AtomicU64,
    /// How often connections have waited, and for how many nanoseconds in all.
    waits: [AtomicU64; 2],
}

/// Set once waits have failed: output that depends on them must meet the gate even if no watermark is required any more.
const HAS_FAILED: u8 = 1 << 7;
const PROMISE_MASK: u8 = 0b11;

impl Watermark {
    /// Where its promise lies in [`CommitGate::closing`].
    fn shift(self) -> u8 {
        2 * self as u8
    }
}

fn bit_of(worker: usize) -> Option<u64> {
    1u64.checked_shl(u32::try_from(worker).ok()?)
}

impl Level {
    fn new() -> Level {
        Level { reached: AtomicU64::new(0), late_ms: AtomicI64::new(i64::MAX) }
    }
}

impl CommitGate {
    /// An open gate.
    pub fn new(restrictions: Restrictions) -> CommitGate {
        CommitGate {
            disk: Level::new(),
            replicas: Level::new(),
            file: Level::new(),
            replica_ms: AtomicI64::new(0),
            handover_ms: AtomicI64::new(0),
            failures: AtomicU32::new(0),
            closing: AtomicU8::new(0),
            restrictions,
            reason: Mutex::default(),
            turns: AtomicU32::new(0),
            waiting: AtomicU32::new(0),
            taken: AtomicU64::new(u64::MAX),
            lease_ms: AtomicI64::new(i64::MAX),
            needs_disk: AtomicBool::new(false),
            workers: AtomicU64::new(0),
            waits: Default::default(),
        }
    }

    /// Whether replies may have to wait at all.
    #[inline]
    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed) != 0
    }

    /// Adds a reply that saw the journal up to `seen` to what a connection's output depends on.
    #[inline]
    pub fn depend(&self, depends: &mut Depends, seen: Offset) {
        depends.add(seen, self.failures());
    }

    /// How often the gate has failed its waits.
    #[inline]
    pub fn failures(&self) -> u32 {
        self.failures.load(Ordering::SeqCst)
    }

    /// Whether output with these dependencies may leave now.
    #[inline]
    pub fn passage(&self, depends: Depends, now: Millis) -> Passage {
        // While the disk fails, writes stay unacknowledged, but readers do not wait for somebody to repair it.
        let on_disk = if self.is_failing() { depends.wrote } else { depends.seen };
        // A disk that fails or hangs is no reason to withhold the reply to a write that has run.
        let is_secured = self.is_secured(depends.seen)
            || self.is_failing()
            || now.0 < self.handover_ms.load(Ordering::Acquire);
        let passed = is_secured
            && self.is_on_disk(on_disk, now)
            && (depends.failures.is_none() || self.is_confirmed(depends.seen));
        // Read last: a watermark that moves after a failure says nothing about what failed.
        if depends.failures.is_some_and(|then| then != self.failures.load(Ordering::SeqCst)) {
            return Passage::Failed;
        }
        if passed { Passage::Open } else { Passage::Wait }
    }

    /// Up to where the journal may leave this node for another region: as far as no failover, and with `appendfsync always`
    /// no crash, can undo it. Read the journal's end before this, and [`CommitGate::failures`] after it.
    pub fn confirmed(&self) -> Offset {
        let syncs_all = self.promise_of(Watermark::Disk) == Promise::All as u8;
        let on_disk = if syncs_all { self.durable() } else { Offset(u64::MAX) };
        if !self.awaits_replicas() {
            return on_disk;
        }
        let mut end = on_disk.min(Offset(self.replicas.reached.load(Ordering::SeqCst)));
        if self.needs_disk.load(Ordering::SeqCst) {
            end = end.min(self.durable());
        }
        // Without the lease, the watermark says nothing: a primary whose term has ended awaits no replica.
        if self.is_confirmed(end) { end } else { Offset(0) }
    }

    /// Whether the journal up to this offset survives a kill of the process, or need not.
    #[inline]
    pub fn is_secured(&self, offset: Offset) -> bool {
        self.secured() >= offset
    }

    /// The greatest offset of which that is true.
    #[inline]
    pub fn secured(&self) -> Offset {
        match self.promise_of(Watermark::File) == Promise::Nothing as u8 {
            true => Offset(u64::MAX),
            false => Offset(self.file.reached.load(Ordering::SeqCst)),
        }
    }

    /// Raises [`Watermark::File`]. True if connections wait, whose workers are then to be woken.
    pub fn secure(&self, offset: Offset) -> bool {
        let has_risen = self.file.reached.fetch_max(offset.0, Ordering::SeqCst) < offset.0;
        // A connection that parks after this look asks the gate once more.
        let wakes = has_risen && self.waiting() > 0;
        if wakes {
            self.turns.fetch_add(1, Ordering::SeqCst);
        }
        wakes
    }

    /// Up to where the journal is on disk.
    pub fn durable(&self) -> Offset {
        Offset(self.disk.reached.load(Ordering::SeqCst))
    }

    /// Up to where the AOF has taken the journal: what is beyond is in memory alone. `None`: there is no log.
    pub fn taken(&self) -> Option<Offset> {
        let taken = self.taken.load(Ordering::Relaxed);
        (taken != u64::MAX).then_some(Offset(taken))
    }

    /// Whether the AOF cannot be written: no more changes are accepted.
    #[inline]
    pub fn is_failing(&self) -> bool {
        self.restrictions.has(Restriction::AofFailing)
    }

    /// Why the AOF cannot be written.
    pub fn reason(&self) -> String {
        self.reason.lock().clone()
    }

    /// A number that changes whenever the gate may have opened.
    #[inline]
    pub fn turns(&self) -> u32 {
        self.turns.load(Ordering::Acquire)
    }

    /// A connection begins to wait. It looks once more after this.
    pub fn park(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
    }

    /// A connection that was parked waits no more.
    pub fn unpark(&self) {
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }

    /// How many connections wait.
    pub fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::SeqCst)
    }

    /// Says when replies wait for a watermark from now on.
    pub fn promise(&self, watermark: Watermark, promise: Promise) {
        let (mask, bits) =
            (PROMISE_MASK << watermark.shift(), (promise as u8) << watermark.shift());
        let change = |word: u8| (word & mask != bits).then_some(word & !mask | bits);
        if self.closing.fetch_update(Ordering::SeqCst, Ordering::SeqCst, change).is_ok() {
            self.turns.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Moves a watermark. True if connections wait, whose workers are then to be woken.
    pub fn reach(&self, watermark: Watermark, offset: Offset) -> bool {
        self.level(watermark).reached.store(offset.0, Ordering::SeqCst);
        self.turns.fetch_add(1, Ordering::SeqCst);
        self.waiting() > 0
    }

    /// Fails all output that has not passed the gate yet. True if connections wait, whose workers are then to be woken.
    pub fn fail_waits(&self) -> bool {
        self.closing.fetch_or(HAS_FAILED, Ordering::SeqCst);
        self.failures.fetch_add(1, Ordering::SeqCst);
        self.turns.fetch_add(1, Ordering::SeqCst);
        self.waiting() > 0
    }

    #[inline]
    fn promise_of(&self, watermark: Watermark) -> u8 {
        self.closing.load(Ordering::Acquire) >> watermark.shift() & PROMISE_MASK
    }

    /// Whether replies wait for the replicas.
    #[inline]
    pub fn awaits_replicas(&self) -> bool {
        self.promise_of(Watermark::Replicas) != Promise::Nothing as u8
    }

    #[inline]
    fn is_confirmed(&self, seen: Offset) -> bool {
        if !self.awaits_replicas() {
            return true;
        }
        // The lease is read first and written last, so it never vouches for an older watermark.
        let lease = Some(Millis(self.lease_ms.load(Ordering::SeqCst)));
        let synced = self.needs_disk.load(Ordering::SeqCst).then(|| self.durable().0);
        let replicated = self.replicas.reached.load(Ordering::SeqCst);
        Permit { replicated, synced, lease }.passes(seen.0, uptime_ms())
    }

    /// Whether no-loss mode relies on this node's AOF, which must then be synced after every write.
    pub fn needs_disk(&self) -> bool {
        self.needs_disk.load(Ordering::SeqCst)
    }

    /// Sets the lease of no-loss mode, by [`uptime_ms`]. Call it after the watermark of the same orders is set.
    pub fn set_lease(&self, lease: Option<Millis>, needs_disk: bool) {
        self.needs_disk.store(needs_disk, Ordering::SeqCst);
        self.lease_ms.store(lease.map_or(i64::MIN, Millis::get), Ordering::SeqCst);
        self.turns.fetch_add(1, Ordering::SeqCst);
    }

    /// Says whether a worker has waiting connections. It does so before the first one looks at the gate again.
    pub fn note_worker(&self, number: usize, is_waiting: bool) {
        let bit = bit_of(number).unwrap_or(0);
        match is_waiting {
            true => self.workers.fetch_or(bit, Ordering::SeqCst),
            false => self.workers.fetch_and(!bit, Ordering::SeqCst),
        };
    }

    /// Whether a worker may have waiting connections.
    pub fn has_waiting(&self, number: usize) -> bool {
        bit_of(number).is_none_or(|bit| self.workers.load(Ordering::SeqCst) & bit != 0)
    }

    /// Counts waits that have ended.
    pub fn count_waits(&self, count: u64, nanos: u64) {
        let [all, all_nanos] = &self.waits;
        all.fetch_add(count, Ordering::Relaxed);
        all_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// How often connections have waited, and for how many nanoseconds in all.
    pub fn waits(&self) -> (u64, u64) {
        self.waits.each_ref().map(|sum| sum.load(Ordering::Relaxed)).into()
    }

    #[inline]
    fn is_on_disk(&self, offset: Offset, now: Millis) -> bool {
        let (promise, level) = (self.promise_of(Watermark::Disk), &self.disk);
        promise == Promise::Nothing as u8
            || (promise == Promise::Second as u8
                && [&level.late_ms, &self.replica_ms, &self.handover_ms]
                    .iter()
                    .any(|end| now.0 < end.load(Ordering::Acquire)))
            || level.reached.load(Ordering::SeqCst) >= offset.0
    }

    #[inline]
    fn level(&self, watermark: Watermark) -> &Level {
        match watermark {
            Watermark::Disk => &self.disk,
            Watermark::Replicas => &self.replicas,
            Watermark::File => &self.file,
        }
    }

    /// The AOF has taken the journal up to here; `None`: there is no log.
    pub fn set_taken(&self, taken: Option<Offset>) {
        self.taken.store(taken.map_or(u64::MAX, |offset| offset.0), Ordering::Relaxed);
    }

    /// From when on what is not on disk then may be a second old.
    pub fn late_from(&self, moment: Millis) {
        self.disk.late_ms.store(moment.0, Ordering::Release);
    }

    /// A replica is about to take over with all writes, by then at the latest. Its disk keeps [`Promise::Second`], so replies
    /// do not wait for this node's. Their clients would otherwise be closed, and repeat writes that have run.
    pub fn hand_over_until(&self, moment: Millis) {
        self.handover_ms.store(moment.0, Ordering::Release);
        self.turns.fetch_add(1, Ordering::SeqCst);
    }

    /// Until then a replica has all writes that are a second old, and so stands in for the disk under [`Promise::Second`]. True if
    /// connections wait, whose workers are then to be woken.
    pub fn rely_on_replica_until(&self, moment: Millis) -> bool {
        let is_later = self.replica_ms.swap(moment.0, Ordering::SeqCst) < moment.0;
        self.turns.fetch_add(u32::from(is_later), Ordering::SeqCst);
        is_later && self.waiting() > 0
    }

    /// Whether a replica stands in for the disk now.
    pub fn relies_on_replica(&self, now: Millis) -> bool {
        now.0 < self.replica_ms.load(Ordering::Relaxed)
    }

    /// The AOF cannot be written, for this reason; `None`: it can.
    pub fn set_failure(&self, reason: Option<String>) {
        let failing = reason.is_some();
        *self.reason.lock() = reason.unwrap_or_default();
        if self.restrictions.set(Restriction::AofFailing, failing) {
            self.turns.fetch_add(1, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_stands_in_for_a_late_disk_only_with_everysec() {
        stands_in(CommitGate::hand_over_until);
        stands_in(|gate, until| _ = gate.rely_on_replica_until(until));
    }

    fn stands_in(allow_until: fn(&CommitGate, Millis)) {
        let gate = CommitGate::new(Restrictions::default());
        let write = Depends { seen: Offset(5), wrote: Offset(5), failures: Some(0) };
        gate.promise(Watermark::Disk, Promise::Second);
        gate.late_from(Millis(10));
        allow_until(&gate, Millis(30));
        assert_eq!(
            [20, 30].map(|now| gate.passage(write, Millis(now))),
            [Passage::Open, Passage::Wait]
        );
        gate.promise(Watermark::Replicas, Promise::All);
        assert_eq!(gate.passage(write, Millis(20)), Passage::Wait);
        gate.promise(Watermark::Replicas, Promise::Nothing);
        gate.promise(Watermark::Disk, Promise::All);
        assert_eq!(gate.passage(write, Millis(20)), Passage::Wait);
    }

    #[test]
    fn replies_wait_for_what_was_promised() {
        let gate = CommitGate::new(Restrictions::default());
        let at = |seen, wrote| Depends { seen: Offset(seen), wrote: Offset(wrote), failures: None };
        let is_open = |depends, now| gate.passage(depends, now) == Passage::Open;
        let now = Millis(1000);
        assert!(is_open(at(10, 10), now), "nothing is promised");
        gate.promise(Watermark::Disk, Promise::All);
        assert!(!is_open(at(10, 10), now));
        assert!(!gate.reach(Watermark::Disk, Offset(9)));
        assert!(!is_open(at(10, 0), now), "who saw it waits as well");
        gate.park();
        assert!(gate.reach(Watermark::Disk, Offset(10)));
        assert!(is_open(at(10, 10), now));
        gate.set_failure(Some("No space left on device".to_owned()));
        assert!(is_open(at(11, 10), now), "readers do not wait for room on a disk");
        assert!(!is_open(at(11, 11), now), "what was changed stays untold");
        gate.promise(Watermark::Disk, Promise::Second);
        assert!(is_open(at(11, 11), now));
        gate.set_failure(None);
        gate.late_from(now);
        assert!(!is_open(at(11, 0), now), "what is not on disk is a second old");
        assert!(is_open(at(10, 10), now), "what is on disk is told at any time");
        gate.late_from(now.saturating_add(1));
        assert!(is_open(at(11, 11), now));
    }

    #[test]
    fn every_required_watermark_must_pass_and_a_failing_disk_excuses_only_itself() {
        let (gate, mut read) = (CommitGate::new(Restrictions::default()), Depends::default());
        gate.promise(Watermark::Disk, Promise::All);
        gate.promise(Watermark::Replicas, Promise::All);
        gate.depend(&mut read, Offset(10));
        gate.depend(&mut read, Offset(4));
        gate.reach(Watermark::Replicas, Offset(10));
        assert_eq!(gate.passage(read, Millis(0)), Passage::Wait);
        gate.reach(Watermark::Disk, Offset(10));
        assert_eq!(gate.passage(read, Millis(0)), Passage::Open);
        gate.depend(&mut read, Offset(11));
        gate.set_failure(Some("No space left on device".to_owned()));
        assert_eq!(gate.passage(read, Millis(0)), Passage::Wait);
        gate.promise(Watermark::Disk, Promise::Nothing);
        assert!(gate.is_closing());
        gate.promise(Watermark::Replicas, Promise::Nothing);
        assert!(!gate.is_closing());
    }

    #[test]
    fn the_journal_is_confirmed_up_to_every_required_watermark_and_only_under_a_lease() {
        let gate = CommitGate::new(Restrictions::default());
        gate.reach(Watermark::Disk, Offset(10));
        gate.reach(Watermark::Replicas, Offset(20));
        gate.promise(Watermark::Disk, Promise::Second);
        assert_eq!(gate.confirmed(), Offset(u64::MAX));
        gate.promise(Watermark::Replicas, Promise::All);
        assert_eq!(gate.confirmed(), Offset(20));
        gate.set_lease(Some(Millis::MAX), true);
        assert_eq!(gate.confirmed(), Offset(10));
        gate.set_lease(None, false);
        assert_eq!(gate.confirmed(), Offset(0));
        gate.promise(Watermark::Replicas, Promise::Nothing);
        gate.promise(Watermark::Disk, Promise::All);
        gate.set_failure(Some("No space left on device".to_owned()));
        assert_eq!(gate.confirmed(), Offset(10));
    }

    #[test]
    fn a_failed_wait_never_opens_and_later_replies_pass() {
        let gate = CommitGate::new(Restrictions::default());
        let [mut before, mut after, idle] = [Depends::default(); 3];
        gate.promise(Watermark::Replicas, Promise::All);
        gate.depend(&mut before, Offset(10));
        gate.fail_waits();
        gate.depend(&mut before, Offset(20));
        gate.depend(&mut after, Offset(20));
        gate.reach(Watermark::Replicas, Offset(20));
        gate.promise(Watermark::Replicas, Promise::Nothing);
        assert!(gate.is_closing());
        let passages = [before, after, idle].map(|depends| gate.passage(depends, Millis(0)));
        assert_eq!(passages, [Passage::Failed, Passage::Open, Passage::Open]);
    }
}
