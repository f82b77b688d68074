//! The requests of all clients of a node that wait for the owner of a slot, in their order of arrival.
//!
//! Without it, whichever client is retried first would reach a new owner first, and a write that has waited for seconds could
//! replace a newer one. A slot has a line only from a failed attempt until its waiting requests have gone on.
//!
//! - A request that arrived before the owner answered again is *strict*: later requests wait for its reply. Their streams and
//!   workers differ, so sending them in order would not be enough.
//! - A later request waits for the strict ones, but holds up only its own worker's clients, and only until it is sent. That is
//!   the order of normal operation. If these were strict too, the line of a busy slot would never end.
//! - Reads do not wait for reads, and a client's own order is left to its queue.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use larder_base::Slot;
use larder_base::time::Millis;

/// Lines count as advancing for this long after an answer. One client can hold a line up for half of that.
const ADVANCING_MS: i64 = 2000;

/// The lines of all slots. Its lock is a leaf.
#[derive(Default)]
pub struct Line {
    state: Mutex<State>,
    /// Copies of what `state` says, so that normal operation takes no lock.
    has_slots: AtomicBool,
    has_due: AtomicBool,
    /// Until when the lines count as advancing.
    advances_until: AtomicI64,
    arrivals: Arrivals,
}

/// The number of the next request. All workers write it, so it shares no cache line with the flags that they only read.
#[derive(Default)]
#[repr(align(64))]
struct Arrivals(AtomicU64);

/// A client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Its worker.
    pub worker: usize,
    /// Its token there.
    pub token: u64,
    /// Its reads may be served while writes wait, so they stay out of the line.
    pub reads_pass: bool,
}

/// A client with the line of its node.
pub(crate) struct Member {
    pub line: Arc<Line>,
    pub caller: Caller,
}

/// A request's position in the line of a slot. Dropping it lets the next request go.
pub(crate) struct Spot {
    member: Arc<Member>,
    slot: Slot,
    arrival: u64,
}

#[derive(Default)]
struct State {
    slots: BTreeMap<Slot, Waiting>,
    due: Vec<Caller>,
}

/// The line of one slot. Requests are named by their arrival.
#[derive(Default)]
struct Waiting {
    all: Requests,
    writes: Requests,
    /// The requests whose clients must be told when their turn comes.
    blocked: BTreeMap<u64, Caller>,
    strict_before: u64,
    /// The first failed attempt since the owner last answered.
    failing_since: Option<Millis>,
}

/// Some requests of a line.
#[derive(Default)]
struct Requests {
    by_arrival: BTreeMap<u64, Caller>,
    /// The token of each, by worker and arrival.
    by_worker: BTreeMap<(usize, u64), u64>,
}

impl Requests {
    /// Returns whether the request is new.
    fn insert(&mut self, arrival: u64, caller: Caller) -> bool {
        self.by_worker.insert((caller.worker, arrival), caller.token);
        self.by_arrival.insert(arrival, caller).is_none()
    }

    fn remove(&mut self, arrival: u64) {
        if let Some(caller) = self.by_arrival.remove(&arrival) {
            self.by_worker.remove(&(caller.worker, arrival));
        }
    }
}

impl Line {
    /// Whether no request waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.has_slots.load(Ordering::Acquire)
    }

    /// Whether requests wait for this slot. A new one must then queue behind them, even if this node has become the owner.
    #[inline]
    pub fn holds(&self, slot: Slot) -> bool {
        !self.is_empty() && self.lock().slots.contains_key(&slot)
    }

    /// The clients whose turn has come, in order.
    pub fn take_due(&self) -> Vec<Caller> {
        if !self.has_due.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut state = self.lock();
        self.has_due.store(false, Ordering::Release);
        std::mem::take(&mut state.due)
    }

    /// Whether an owner has lately answered a request that had waited.
    pub fn advances(&self, now: Millis) -> bool {
        // Another worker's reading of the clock may be ahead, and the clock may have been set back.
        (1..2 * ADVANCING_MS)
            .contains(&Millis(self.advances_until.load(Ordering::Relaxed)).since(now))
    }

    pub(crate) fn next_arrival(&self) -> u64 {
        self.arrivals.0.fetch_add(1, Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Spot {
    /// Joins the line; `None` if another part of the same request stands there.
    pub(crate) fn take(
        member: &Arc<Member>,
        slot: Slot,
        arrival: u64,
        writes: bool,
    ) -> Option<Spot> {
        let mut state = member.line.lock();
        member.line.has_slots.store(true, Ordering::Release);
        let waiting = state.slots.entry(slot).or_default();
        if !waiting.all.insert(arrival, member.caller) {
            return None;
        }
        if writes {
            waiting.writes.insert(arrival, member.caller);
        }
        Some(Spot { member: Arc::clone(member), slot, arrival })
    }

    /// Whether the request may be sent. If not, its client becomes due later.
    pub(crate) fn ask_turn(&self) -> bool {
        self.with(|waiting| {
            let is_next = waiting.is_next(self.arrival, self.member.caller);
            if !is_next {
                waiting.blocked.insert(self.arrival, self.member.caller);
            }
            is_next
        })
    }

    /// Whether later requests wait for its reply.
    pub(crate) fn is_strict(&self) -> bool {
        self.with(|waiting| self.arrival < waiting.strict_before)
    }

    /// For how many milliseconds all attempts for the slot have failed.
    pub(crate) fn failing_for(&self, now: Millis) -> i64 {
        self.with(|waiting| waiting.failing_since.map_or(0, |since| now.since(since)))
    }

    /// The request has found no owner.
    pub(crate) fn note_failure(&self, now: Millis) {
        self.with(|waiting| {
            waiting.failing_since.get_or_insert(now);
            waiting.strict_before = u64::MAX;
        });
    }

    /// The owner has answered the request.
    pub(crate) fn note_answer(&self, now: Millis) {
        self.member
            .line
            .advances_until
            .store(now.saturating_add(ADVANCING_MS).get(), Ordering::Relaxed);
    }

    /// The request has reached the owner, and leaves the line.
    pub(crate) fn succeed(self) {
        self.with(|waiting| {
            if waiting.failing_since.take().is_some() {
                waiting.strict_before = self.member.line.next_arrival();
            }
        });
    }

    fn with<T>(&self, act: impl FnOnce(&mut Waiting) -> T) -> T {
        match self.member.line.lock().slots.get_mut(&self.slot) {
            Some(waiting) => act(waiting),
            None => unreachable!("a slot keeps its line until the last spot is dropped"),
        }
    }
}

impl Drop for Spot {
    fn drop(&mut self) {
        let line = &self.member.line;
        let mut state = line.lock();
        let State { slots, due } = &mut *state;
        if let Some(waiting) = slots.get_mut(&self.slot) {
            waiting.remove(self.arrival, due);
            if waiting.all.by_arrival.is_empty() {
                slots.remove(&self.slot);
            }
        }
        line.has_slots.store(!slots.is_empty(), Ordering::Release);
        line.has_due.store(!due.is_empty(), Ordering::Release);
    }
}

impl Waiting {
    fn is_next(&self, arrival: u64, own: Caller) -> bool {
        let rivals =
            if self.writes.by_arrival.contains_key(&arrival) { &self.all } else { &self.writes };
        let mut strict = rivals.by_arrival.range(..arrival.min(self.strict_before));
        let mut neighbours = rivals.by_worker.range((own.worker, 0)..(own.worker, arrival));
        strict.all(|(_, caller)| *caller == own) && neighbours.all(|(_, token)| *token == own.token)
    }

    fn remove(&mut self, arrival: u64, due: &mut Vec<Caller>) {
        self.all.remove(arrival);
        self.writes.remove(arrival);
        self.blocked.remove(&arrival);
        // Behind the last strict request, each worker sends all of its own in one round.
        let has_strict = self.all.by_arrival.range(..self.strict_before).next().is_some();
        while let Some((next, caller)) = self.blocked.first_key_value()
            && (!has_strict || self.is_next(*next, *caller))
        {
            if due.last() != Some(caller) {
                due.push(*caller);
            }
            self.blocked.pop_first();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test stops where it is surprised")]
mod tests {
    use super::*;

    #[test]
    fn a_line_lets_requests_go_in_order_and_ends_under_load() {
        let (line, slot) = (Arc::new(Line::default()), Slot::of_key(b"a"));
        let arrive = |worker, writes| {
            let arrival = line.next_arrival();
            let caller = Caller { worker, token: arrival, reads_pass: false };
            let member = Arc::new(Member { line: Arc::clone(&line), caller });
            Spot::take(&member, slot, arrival, writes).unwrap()
        };
        let due = || line.take_due().iter().map(|caller| caller.token).collect::<Vec<_>>();
        let first = arrive(0, true);
        first.note_failure(Millis(0));
        let (reads, last) = ([arrive(1, false), arrive(0, false)], arrive(1, true));
        assert!(first.ask_turn() && !reads.iter().chain([&last]).any(Spot::ask_turn));
        assert_eq!(last.failing_for(Millis(7)), 7);
        first.succeed();
        assert_eq!(due(), [1, 2]);
        let later = [arrive(0, true), arrive(1, true), arrive(0, true)];
        assert!(last.is_strict() && !later.iter().any(|it| it.ask_turn() || it.is_strict()));
        drop(reads);
        assert_eq!(due(), [3]);
        last.succeed();
        assert_eq!(due().len(), 3);
        assert_eq!(later.each_ref().map(Spot::ask_turn), [true, true, false]);
        assert!(line.holds(slot) && !line.holds(Slot::of_key(b"b")));
        drop(later);
        assert!(line.is_empty());
    }
}
