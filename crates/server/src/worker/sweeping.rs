//! Deleting what is due: a pass over the slots at the beginning of every tick in which something is, in steps of bounded time
//! between which commands run. It visits only slots that hold something due by the keyspace's calendar, so a pass in which
//! nothing is due costs microseconds, however many keys have deadlines. A locked slot is left to the next pass.
//!
//! The slots are divided into one *share* per worker. The first worker sweeps all shares, so that idle workers can sleep. When a
//! pass takes long, it lends each other worker its share for one pass. A share has one holder at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::time::Millis;
use larder_engine::reporting;
use larder_engine::restrictions::Restriction;
use larder_store::expiry::{Due, Tick};
use larder_store::view::{SWEPT_TOGETHER, Stop};
use larder_store::{DbIndex, Keyspace};
use parking_lot::MutexGuard;

use super::Worker;
use crate::node::client_slots::WorkerState;
use crate::node::worker_messages::WorkerMessage;
use crate::system::clock::Instant;

/// The time of one step.
const STEP: Duration = Duration::from_micros(250);
/// Commands run at least so long before the next step: a quarter of a core goes to deleting at most, as with Redis.
const REST: Duration = Duration::from_micros(750);
/// The first worker lends shares out when its pass has lasted this long.
const ALONE_MAX: Duration = Duration::from_millis(10);

/// For each share of the slots, whether a worker holds it.
#[derive(Clone)]
struct Shares(Vec<bool>);

impl Shares {
    fn of_slot(&self, slot: u16) -> usize {
        usize::from(slot) % self.0.len()
    }

    fn has_slot(&self, slot: u16) -> bool {
        self.has(self.of_slot(slot))
    }

    fn has(&self, share: usize) -> bool {
        self.0.get(share) == Some(&true)
    }

    /// Returns whether the share was held before.
    fn set(&mut self, share: usize, is_held: bool) -> bool {
        self.0.get_mut(share).is_some_and(|held| std::mem::replace(held, is_held))
    }
}

/// How far the sweeps are.
pub struct Sweeper {
    shares: Shares,
    /// The tick that had just begun when the last pass did: what was due before is deleted, or that pass is on
    /// its way to it.
    last: Tick,
    /// Where the pass began that could not visit all slots, since scripts held some: the next one sees to what was due since.
    owed: Option<Tick>,
    pass: Option<Box<Pass>>,
    /// Hashes with many fields that are due, each to be gone on with from step to step.
    hashes: VecDeque<(DbIndex, Box<[u8]>)>,
    /// When a pass that is not at its end goes on, or the next one begins.
    pub again: Option<Instant>,
}

struct Pass {
    /// A share that returns during a pass waits for the next one.
    shares: Shares,
    begun: Instant,
    /// What was due before is gone.
    from: Tick,
    due: Due,
    db: u8,
    /// The first slot that was not looked for yet.
    slot: u16,
    /// Where the last step stopped in the middle of a slot.
    stop: Option<Stop>,
    /// The slots of the next step, on their way into the cache.
    next: Vec<u16>,
    /// Those of the present one.
    slots: Vec<u16>,
}

impl Sweeper {
    /// The sweeper of one of so many workers. Nothing was due before now.
    pub fn new(now: Millis, worker: usize, workers: usize) -> Sweeper {
        let (shares, last) = (Shares(vec![worker == 0; workers.max(1)]), Tick::begun(now));
        Sweeper { shares, last, owed: None, pass: None, hashes: VecDeque::new(), again: None }
    }

    /// Whether it sweeps this share.
    pub fn holds(&self, share: usize) -> bool {
        self.shares.has(share)
    }

    /// Takes a share over, in which everything that was due before `from` is gone.
    pub fn take_share(&mut self, share: usize, from: Tick) {
        if !self.shares.0.contains(&true) {
            (self.last, self.again) = (from, Some(Instant::now()));
        }
        self.shares.set(share, true);
        self.owe(from);
    }

    /// Lets the next pass begin no later than this tick.
    fn owe(&mut self, from: Tick) {
        self.owed = Some(self.owed.unwrap_or(self.last).min(from));
    }

    /// Gives up the other workers' shares of the present pass, and returns each with the tick to sweep it from.
    fn lend_shares(&mut self) -> Vec<(usize, Tick)> {
        let Some(Pass { shares, from, stop, next, .. }) = self.pass.as_deref_mut() else {
            return Vec::new();
        };
        // Only this pass knows how to go on in the middle of a slot.
        let kept = stop.map(|stop| shares.of_slot(stop.slot));
        let lent = (1..shares.0.len()).filter(|share| {
            Some(*share) != kept && shares.set(*share, false) && self.shares.set(*share, false)
        });
        let lent = lent.map(|share| (share, *from)).collect();
        next.retain(|slot| shares.has_slot(*slot));
        lent
    }

    /// Remembers hashes to go on with. Those for which there is no room are met again by the calendar.
    fn go_on_with(&mut self, db: DbIndex, keys: Vec<Box<[u8]>>) {
        const MAX: usize = 64;
        for key in keys {
            let known = self.hashes.iter().any(|(of, hash)| *of == db && *hash == key);
            if !known && self.hashes.len() < MAX {
                self.hashes.push_back((db, key));
            }
        }
    }

    /// No pass is on its way, and no hash is left to go on with.
    fn is_at_rest(&self) -> bool {
        self.pass.is_none() && self.hashes.is_empty()
    }

    fn next_pass(&mut self, now: Millis) -> Box<Pass> {
        let cut = Tick::begun(now);
        let from = self.owed.take().unwrap_or(self.last);
        let due = Due::between(from, cut);
        self.last = cut;
        let (next, slots) = (Vec::new(), Vec::new());
        let (shares, begun) = (self.shares.clone(), Instant::now());
        Box::new(Pass { shares, begun, from, due, db: 0, slot: 0, stop: None, next, slots })
    }
}

impl Pass {
    /// The slots of the next step: those of the database that it is at, as far as they are this worker's.
    fn fetch(&mut self, keyspace: &Keyspace) {
        let db = DbIndex(self.db);
        let due = keyspace.due_from(db, self.slot, self.due.cut());
        self.next.clear();
        // What is due in a hidden slot is for the node to say that the slot comes from.
        let is_mine = |slot: &u16| self.shares.has_slot(*slot) && !keyspace.is_hidden(db, *slot);
        self.next.extend(due.filter(is_mine).take(SWEPT_TOGETHER));
        for slot in &self.next {
            keyspace.prefetch_head(db, *slot);
        }
        self.slot = self.next.last().map_or(u16::MAX, |last| last + 1);
    }

    /// Goes on to the slots of the next step, in the next database if need be; false at the end.
    fn advance(&mut self, keyspace: &Keyspace) -> bool {
        while usize::from(self.db) < keyspace.databases() {
            if self.next.is_empty() {
                self.fetch(keyspace);
            }
            std::mem::swap(&mut self.slots, &mut self.next);
            if !self.slots.is_empty() {
                return true;
            }
            // Those of the step before, which came back with the exchange, are of this database.
            self.next.clear();
            let Some(next) = self.db.checked_add(1) else { break };
            (self.db, self.slot, self.stop) = (next, 0, None);
        }
        false
    }
}

impl Worker {
    /// One step of deleting what is due in this worker's share of the slots.
    pub(super) fn sweep(&mut self, state: &mut MutexGuard<'_, WorkerState>) {
        self.sweeper.again = None;
        let Worker { server, now, .. } = self;
        // While writes are held back, nothing goes of itself either.
        let held = server.node.engine.restrictions.has(Restriction::Paused)
            && server.is_paused(true, *now);
        if held
            || !self.sweeper.holds(self.number)
            || !server.node.switches.sweeps.load(Ordering::Relaxed)
            || server.node.engine.keyspace.is_passive()
        {
            return;
        }
        let begun = Instant::now();
        if self.sweeper.is_at_rest() && server.node.engine.keyspace.next_due() > Tick::begun(*now) {
            (self.sweeper.last, self.sweeper.owed) = (Tick::begun(*now), None);
            return self.end_pass();
        }
        let expired = state.stats.expired + state.stats.expired_members;
        let mut pass = match self.sweeper.pass.take() {
            Some(pass) => pass,
            None => self.sweeper.next_pass(self.now),
        };
        if self.step(state, &mut pass, begun + STEP) {
            self.sweeper.pass = Some(pass);
        }
        self.sweep_hashes(state, begun + STEP);
        if state.stats.expired + state.stats.expired_members != expired {
            self.server.node.calm.stir();
        }
        if self.sweeper.pass.is_some() || !self.sweeper.hashes.is_empty() {
            self.sweeper.again = Some(Instant::now() + REST);
        } else {
            self.end_pass();
        }
        let is_long = self.sweeper.pass.as_ref().is_some_and(|it| it.begun.elapsed() > ALONE_MAX);
        if self.number == 0 && is_long {
            for (share, from) in self.sweeper.lend_shares() {
                self.server.node.post(share, WorkerMessage::Sweep(share, from));
            }
        }
        let took = begun.elapsed();
        state.stats.sweep_usec += u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let took = i64::try_from(took.as_millis()).unwrap_or(i64::MAX);
        self.server.node.latency.note("expire-cycle", took, self.now);
    }

    /// The first worker plans its next pass, and any other returns its share.
    fn end_pass(&mut self) {
        if self.number == 0 {
            self.sweeper.again = self.next_pass_at();
        } else {
            self.sweeper.shares.set(self.number, false);
            let from = self.sweeper.owed.take().unwrap_or(self.sweeper.last);
            self.server.node.post(0, WorkerMessage::Sweep(self.number, from));
        }
    }

    /// The beginning of the tick in which something is due next, if it is not far off: the round of background
    /// work has a look anyway.
    fn next_pass_at(&self) -> Option<Instant> {
        const FAR: i64 = 1000;
        let next = self.server.node.engine.keyspace.next_due().max(Tick(self.sweeper.last.0 + 1));
        let left = next.moment().since(crate::system::clock::now());
        let left =
            u64::try_from(left.clamp(0, FAR)).ok().filter(|left| *left < FAR.unsigned_abs())?;
        Some(Instant::now() + Duration::from_millis(left + 1))
    }

    /// Goes on with a pass until the time is over; false when the pass is at its end.
    fn step(
        &mut self,
        state: &mut MutexGuard<'_, WorkerState>,
        pass: &mut Pass,
        until: Instant,
    ) -> bool {
        let server = Arc::clone(&self.server);
        while pass.advance(&server.node.engine.keyspace) {
            let db = DbIndex(pass.db);
            let from = pass.stop.filter(|stop| pass.slots.first() == Some(&stop.slot));
            pass.fetch(&server.node.engine.keyspace);
            let mut view =
                server.node.engine.keyspace.view_none(&server.node.engine.settings, db, self.now);
            view.lock_free(&pass.slots);
            if view.has_given_up() {
                self.sweeper.owe(pass.from);
            }
            pass.stop = view.sweep(&pass.due, from);
            self.sweeper.go_on_with(db, std::mem::take(&mut view.events.unfinished));
            if let Some(stop) = pass.stop {
                pass.slot = stop.slot;
                pass.next.clear();
            }
            state.stats.expired += view.tally.expired;
            state.stats.expired_members += view.tally.expired_members;
            reporting::publish_changes(&server.node.engine, &mut view, 0, &mut self.ready);
            if Instant::now() >= until {
                return true;
            }
        }
        false
    }

    /// Goes on with the hashes that have many fields to lose, in turn, until the time is over: one visit at least.
    fn sweep_hashes(&mut self, state: &mut MutexGuard<'_, WorkerState>, until: Instant) {
        let server = Arc::clone(&self.server);
        while let Some((db, key)) = self.sweeper.hashes.pop_front() {
            let at = server.node.engine.keyspace.locate(&key);
            let mut view =
                server.node.engine.keyspace.view_none(&server.node.engine.settings, db, self.now);
            view.lock_free(&[at.slot]);
            if view.has_given_up() {
                self.sweeper.hashes.push_back((db, key));
                return;
            }
            view.sweep_members(&key);
            self.sweeper.go_on_with(db, std::mem::take(&mut view.events.unfinished));
            state.stats.expired += view.tally.expired;
            state.stats.expired_members += view.tally.expired_members;
            reporting::publish_changes(&server.node.engine, &mut view, 0, &mut self.ready);
            if Instant::now() >= until {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;
    use larder_store::{Deadline, Settings};

    use super::*;

    #[test]
    fn a_lent_share_is_swept_by_one_worker_and_skips_no_tick() {
        let [start, cut, later] = [1_000_000, 1_001_000, 1_002_000].map(Millis);
        let from = Tick::begun(start);
        let mut first = Sweeper::new(start, 0, 3);
        first.pass = Some(first.next_pass(cut));
        assert_eq!(first.lend_shares(), [(1, from), (2, from)]);
        let mut second = Sweeper::new(later, 1, 3);
        second.take_share(1, from);
        let pass = second.next_pass(later);
        assert_eq!((pass.from, pass.shares.0), (from, vec![false, true, false]));
        // The share returns with a slot that was locked.
        first.take_share(1, from);
        assert_eq!(first.lend_shares(), []);
        let pass = first.next_pass(later);
        assert_eq!((pass.from, pass.shares.0), (from, vec![true, true, false]));
    }

    #[test]
    fn a_pass_visits_no_slot_of_another_database() {
        let keyspace = Keyspace::new(KeyHasher::new(1, 2), 16);
        let settings = Settings::default();
        let now = Millis(1_000_000);
        let mut visits = Vec::new();
        for (db, key) in [(0, b"one".as_slice()), (0, b"two"), (5, b"three")] {
            let at = keyspace.locate(key);
            let mut view = keyspace.view_slots(&settings, DbIndex(db), &[at.slot], now);
            view.set_string(key, b"x", Deadline::At(Millis(1_000_100)));
            visits.push((db, at.slot));
        }
        visits.sort_unstable();
        let mut pass = Sweeper::new(now, 0, 1).next_pass(Millis(1_000_200));
        let mut seen = Vec::new();
        while pass.advance(&keyspace) {
            seen.extend(pass.slots.iter().map(|slot| (pass.db, *slot)));
            pass.fetch(&keyspace);
        }
        assert_eq!(seen, visits);
    }
}
