//! The reads that requests wait for. All who need an entry share one read, and its bytes stay in memory for as long as one
//! of them holds it. The caller's threads do the reading. Times are microseconds of any steady clock.
//!
//! The bytes of all reads are bounded ([`Claim::may_read`]). One request at a time has the *turn*, which lets it exceed the
//! bound, so requests that each hold a part of their values cannot wait for each other.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Condvar, Mutex};
use rustc_hash::FxBuildHasher;

use crate::entry::BLOCK;
use crate::pins::Pins;
use crate::storage::{Location, ReadError};

/// Room that the tables of a claim keep between two requests, and the shared ones while they are empty.
const KEPT_BY_CLAIM: usize = 8;
const KEPT_SHARED: usize = 1024;
const NOT_BEGUN: u64 = u64::MAX;
/// A request that no longer waits for the disk can lose its turn after this time, because its client may have stalled.
const TURN_MICROS: u64 = 1_000_000;

/// Stands for a party that waits. Each unfinished read holds a clone, so dropping the last clone is the signal to go on.
pub type Waiter = Arc<dyn Send + Sync>;

type ById<T> = HashMap<(u64, u32), T, FxBuildHasher>;

/// One read of one entry.
pub struct Read {
    /// The entry.
    pub location: Location,
    /// Its key.
    pub key: Box<[u8]>,
    /// When it was asked for.
    pub asked: u64,
    begun: AtomicU64,
    result: OnceLock<Result<Arc<Vec<u8>>, ReadError>>,
    waiters: Mutex<Vec<Waiter>>,
    reads: Arc<Reads>,
}

/// All reads that are queued, running or held, and the pins.
#[derive(Default)]
pub struct Reads {
    /// The keys that requests are about to use.
    pub pins: Pins,
    known: Mutex<ById<Weak<Read>>>,
    queue: Mutex<VecDeque<Arc<Read>>>,
    has_work: Condvar,
    unfinished_bytes: AtomicUsize,
    held_bytes: AtomicUsize,
    last_answer: AtomicU64,
    turn: Mutex<Weak<Turn>>,
}

/// The right to exceed the bound. It ends when its claim drops it.
struct Turn {
    since: u64,
    /// The bytes that its request reads.
    bytes: AtomicUsize,
}

impl Reads {
    /// The bytes of the reads that have no result yet, in whole blocks.
    pub fn unfinished_bytes(&self) -> usize {
        self.unfinished_bytes.load(Relaxed)
    }

    /// The bytes of all reads that exist.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.load(Relaxed)
    }

    /// The read of an entry. It is queued, unless there is one that has not failed.
    pub fn start(self: &Arc<Self>, location: Location, key: &[u8], now: u64) -> Arc<Read> {
        let mut known = self.known.lock();
        let earlier = known.get(&location.id()).and_then(Weak::upgrade);
        if let Some(read) = earlier.as_ref().filter(|read| !matches!(read.result(), Some(Err(_)))) {
            return Arc::clone(read);
        }
        let read = Arc::new(Read {
            location,
            key: key.into(),
            asked: now,
            begun: AtomicU64::new(NOT_BEGUN),
            result: OnceLock::new(),
            waiters: Mutex::default(),
            reads: Arc::clone(self),
        });
        self.unfinished_bytes.fetch_add(read.cost(), Relaxed);
        self.held_bytes.fetch_add(read.location.address.len as usize, Relaxed);
        known.insert(read.location.id(), Arc::downgrade(&read));
        // Dropping the earlier read may take this lock.
        drop(known);
        self.queue.lock().push_back(Arc::clone(&read));
        self.has_work.notify_one();
        read
    }

    /// The read of an entry, if it has succeeded and is still held.
    pub fn find(&self, location: &Location) -> Option<Arc<Read>> {
        let read = self.known.lock().get(&location.id()).and_then(Weak::upgrade);
        read.filter(|read| matches!(read.result(), Some(Ok(_))))
    }

    /// Lets a waiter wait for all reads that are unfinished, so that it goes on after all who wait already.
    pub fn queue_behind_all(&self, waiter: &Waiter) {
        self.all().iter().for_each(|read| read.add_waiter(waiter));
    }

    fn all(&self) -> Vec<Arc<Read>> {
        self.known.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Waits for the next read to do. The caller must [finish](Read::finish) it.
    pub fn next(&self, now: impl FnOnce() -> u64) -> Arc<Read> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(read) = queue.pop_front() {
                read.begun.store(now(), Relaxed);
                return read;
            }
            queue.shrink_to(KEPT_SHARED);
            self.has_work.wait(&mut queue);
        }
    }

    /// Fails the reads that have run for longer than `patience`, and those that were queued for so long while the disk
    /// answered nothing. Returns their number.
    pub fn fail_overdue(&self, now: u64, patience: u64) -> usize {
        if self.unfinished_bytes() == 0 {
            return 0;
        }
        let all = self.all();
        let is_overdue = |read: &&Arc<Read>| {
            let since = match read.begun.load(Relaxed) {
                NOT_BEGUN => read.asked.max(self.last_answer.load(Relaxed)),
                begun => begun,
            };
            now.saturating_sub(since) > patience
        };
        let silence = || Err(ReadError::Disk("the disk does not answer".to_owned()));
        let failed = all.iter().filter(is_overdue).filter(|read| read.conclude(silence())).count();
        if failed > 0 {
            self.queue.lock().retain(|read| read.result().is_none());
        }
        failed
    }
}

impl Read {
    /// The value, or why there is none. `None` while the read is unfinished.
    pub fn result(&self) -> Option<&Result<Arc<Vec<u8>>, ReadError>> {
        self.result.get()
    }

    /// Keeps a clone of the waiter until the read is finished.
    pub fn add_waiter(&self, waiter: &Waiter) {
        let mut waiters = self.waiters.lock();
        if self.result().is_none() {
            waiters.push(Arc::clone(waiter));
        }
    }

    /// Stores the disk's answer, unless the read has timed out.
    pub fn finish(&self, result: Result<Vec<u8>, ReadError>, now: u64) {
        self.reads.last_answer.store(now, Relaxed);
        self.conclude(result);
    }

    fn conclude(&self, result: Result<Vec<u8>, ReadError>) -> bool {
        let is_first = self.result.set(result.map(Arc::new)).is_ok();
        if is_first {
            self.reads.unfinished_bytes.fetch_sub(self.cost(), Relaxed);
            let waiters = std::mem::take(&mut *self.waiters.lock());
            drop(waiters);
        }
        is_first
    }

    fn cost(&self) -> usize {
        (self.location.address.len as usize).next_multiple_of(BLOCK)
    }
}

impl Drop for Read {
    fn drop(&mut self) {
        self.reads.held_bytes.fetch_sub(self.location.address.len as usize, Relaxed);
        let (mut known, id) = (self.reads.known.lock(), self.location.id());
        // A newer read may have taken its place.
        if known.get(&id).is_some_and(|read| read.strong_count() == 0) {
            known.remove(&id);
        }
        if known.is_empty() {
            known.shrink_to(KEPT_SHARED);
        }
    }
}

/// What one client holds of the tier: the pins and reads of its present request, and the reads for its next ones.
pub struct Claim {
    reads: Arc<Reads>,
    pins: HashSet<u64, FxBuildHasher>,
    own: ById<Arc<Read>>,
    own_bytes: usize,
    ahead: ById<Arc<Read>>,
    turn: Option<Arc<Turn>>,
    /// Present from the moment at which the request finds that it must wait, until all its reads are started.
    pub waiter: Option<Waiter>,
}

impl Claim {
    /// One that holds nothing.
    pub fn new(reads: &Arc<Reads>) -> Claim {
        let (pins, own, ahead) = Default::default();
        Claim { reads: Arc::clone(reads), pins, own, own_bytes: 0, ahead, turn: None, waiter: None }
    }

    /// Pins a key. Returns whether this claim joins others that have pinned it before.
    pub fn pin(&mut self, hash: u64) -> bool {
        self.pins.insert(hash) && self.reads.pins.add(hash)
    }

    /// Whether the present request, or reading ahead, has started this read.
    pub fn has(&self, location: &Location) -> bool {
        self.own.contains_key(&location.id()) || self.ahead.contains_key(&location.id())
    }

    /// Whether the present request may read an entry now, if all reads together should stay within `bound` bytes. It takes the
    /// turn if it needs that.
    pub fn may_read(&mut self, location: &Location, bound: usize, now: u64) -> bool {
        let (reads, len) = (&*self.reads, location.address.len as usize);
        // Half of the bound is reserved for first values, so that wide requests do not hold up those for one key.
        let share = if self.own.is_empty() { bound } else { bound / 2 };
        if reads.held_bytes() + len <= share || reads.known.lock().contains_key(&location.id()) {
            return true;
        }
        let mut place = reads.turn.lock();
        if let Some(turn) = place.upgrade() {
            if self.turn.as_ref().is_some_and(|own| Arc::ptr_eq(own, &turn)) {
                turn.bytes.store(self.own_bytes + len, Relaxed);
                return true;
            }
            if reads.held_bytes().saturating_sub(turn.bytes.load(Relaxed)) + len <= share {
                return true;
            }
            if now.saturating_sub(turn.since) < TURN_MICROS || reads.unfinished_bytes() > bound {
                return false;
            }
        }
        let turn = Turn { since: now, bytes: AtomicUsize::new(self.own_bytes + len) };
        *place = Arc::downgrade(self.turn.insert(Arc::new(turn)));
        true
    }

    /// Gives up the turn. It outlasts its request, because the reply takes as much memory as the values did.
    #[inline]
    pub fn end_turn(&mut self) {
        self.turn = None;
    }

    /// The read of an entry for the present request. It stays the same even if it fails.
    pub fn read(&mut self, location: Location, key: &[u8], now: u64) -> Arc<Read> {
        let (Claim { reads, own, own_bytes, ahead, .. }, id) = (self, location.id());
        let start = || {
            *own_bytes += location.address.len as usize;
            ahead.remove(&id).unwrap_or_else(|| reads.start(location, key, now))
        };
        Arc::clone(own.entry(id).or_insert_with(start))
    }

    /// Starts a read for a later request. The waiter waits for it too, so that one wake-up serves the whole pipeline.
    pub fn read_ahead(&mut self, location: Location, key: &[u8], now: u64) {
        if !self.has(&location) {
            let (id, read) = (location.id(), self.reads.start(location, key, now));
            self.waiter.iter().for_each(|waiter| read.add_waiter(waiter));
            self.ahead.insert(id, read);
        }
    }

    /// Whether a request has pinned keys, and has not ended.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        !self.pins.is_empty()
    }

    /// The bytes of the entries that the present request reads.
    pub fn bytes(&self) -> usize {
        self.own_bytes
    }

    /// The number of reads for later requests.
    pub fn ahead(&self) -> usize {
        self.ahead.len()
    }

    /// The first failure among the reads of the present request.
    pub fn failure(&self) -> Option<&ReadError> {
        self.own.values().find_map(|read| read.result()?.as_ref().err())
    }

    /// The present request has ended.
    pub fn end_request(&mut self) {
        self.pins.drain().for_each(|hash| self.reads.pins.remove(hash));
        self.pins.shrink_to(KEPT_BY_CLAIM);
        self.own.clear();
        self.own_bytes = 0;
        self.turn.iter().for_each(|turn| turn.bytes.store(0, Relaxed));
        self.own.shrink_to(KEPT_BY_CLAIM);
        self.waiter = None;
    }

    /// No later request runs soon.
    pub fn forget_ahead(&mut self) {
        self.ahead = ById::default();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.end_request();
    }
}
