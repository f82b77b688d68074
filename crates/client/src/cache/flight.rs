//! The callers and loads of each missing key in this process.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::policy::Policy;
use super::{CacheError, Fetched};

/// What a load came to.
pub(super) struct Outcome<V> {
    pub(super) result: Result<Fetched<V>, CacheError>,
    /// The value was surely current at this moment. A caller that came later may know of a change since, and has
    /// to look again.
    pub(super) as_of: Instant,
}

type CrowdsByKey<V> = HashMap<Box<[u8]>, Weak<Crowd<V>>>;

/// The crowds of a cache.
pub(super) struct Flights<V> {
    open: Mutex<CrowdsByKey<V>>,
}

impl<V> Default for Flights<V> {
    fn default() -> Self {
        Self { open: Mutex::default() }
    }
}

/// The callers and loads of one key. Each waiter holds a receiver of the state.
pub(super) struct Crowd<V> {
    flights: Arc<Flights<V>>,
    pub(super) key: Box<[u8]>,
    pub(super) state: watch::Sender<State<V>>,
}

/// What the waiters of a key decide by.
pub(super) struct State<V> {
    value: Option<Outcome<V>>,
    error: Option<Outcome<V>>,
    /// When an awaited load last failed or lost its lease.
    pub(super) voided_at: Option<Instant>,
    running: Vec<Running>,
    next_id: u64,
}

#[derive(Default)]
struct Running {
    id: u64,
    /// Other callers start no flight until then. `None` means until this one ends.
    exclusive_until: Option<Instant>,
    /// The start of its loader. The value is valid for the callers from before, even without a lease.
    began: Option<Instant>,
    has_lost_lease: bool,
    /// The loader runs beside a slow one.
    is_further: bool,
}

/// The right and duty to get a value for the crowd. Dropping it lets another waiter take over.
pub(super) struct Flight<V> {
    crowd: Arc<Crowd<V>>,
    id: u64,
}

impl<V> Flights<V> {
    pub(super) fn crowd(self: &Arc<Self>, key: &[u8]) -> Arc<Crowd<V>> {
        let mut open = self.open.lock();
        if let Some(crowd) = open.get(key).and_then(Weak::upgrade) {
            return crowd;
        }
        let state =
            State { value: None, error: None, voided_at: None, running: Vec::new(), next_id: 0 };
        let state = watch::Sender::new(state);
        let crowd = Arc::new(Crowd { flights: self.clone(), key: key.into(), state });
        open.insert(key.into(), Arc::downgrade(&crowd));
        crowd
    }
}

impl<V> Drop for Crowd<V> {
    fn drop(&mut self) {
        let mut open = self.flights.open.lock();
        // Another crowd may already have taken the place.
        if open.get(&self.key).is_some_and(|crowd| crowd.strong_count() == 0) {
            open.remove(&self.key);
        }
    }
}

impl<V> State<V> {
    /// A value from before a call began may be older than an invalidation that the caller knows of, and an error from before
    /// says nothing about now.
    pub(super) fn result_for(&self, began: Instant) -> Option<Result<Fetched<V>, CacheError>> {
        let mut outcomes = self.value.iter().chain(&self.error);
        outcomes.find(|it| it.as_of >= began).map(|it| it.result.clone())
    }

    /// The value for a call that is running a load of its own, to which the error of another load means nothing.
    pub(super) fn value_for(&self, began: Instant) -> Option<Result<Fetched<V>, CacheError>> {
        self.value.as_ref().filter(|it| it.as_of >= began).map(|it| it.result.clone())
    }

    /// When the next running load becomes overdue.
    pub(super) fn next_overdue(&self, now: Instant) -> Option<Instant> {
        self.running.iter().filter_map(|it| it.exclusive_until).filter(|at| *at > now).min()
    }
}

impl<V> Crowd<V> {
    /// Starts a flight, unless a call that `began` then must wait for a running flight. A refresh passes `None`.
    pub(super) fn lead(self: &Arc<Self>, began: Option<Instant>) -> Option<Flight<V>> {
        let (now, mut id) = (Instant::now(), None);
        let serves = |it: &Running| {
            it.exclusive_until.is_none_or(|until| now < until)
                && (!it.has_lost_lease || began.is_some() && it.began >= began)
        };
        self.state.send_if_modified(|state| {
            if !state.running.iter().any(serves) {
                state.next_id += 1;
                let id = *id.insert(state.next_id);
                state.running.push(Running { id, ..Running::default() });
            }
            false
        });
        id.map(|id| Flight { crowd: self.clone(), id })
    }

    pub(super) fn publish(&self, outcome: Outcome<V>) {
        self.state.send_modify(|state| {
            let place = if outcome.result.is_ok() { &mut state.value } else { &mut state.error };
            if place.as_ref().is_none_or(|old| old.as_of <= outcome.as_of) {
                *place = Some(outcome);
            }
        });
    }

    pub(super) fn note_voided(&self) {
        self.state.send_modify(|state| state.voided_at = Some(Instant::now()));
    }
}

impl<V> Flight<V> {
    /// Notes that the loader starts now, under a lease of its own.
    pub(super) fn begin_own_load(&self, policy: &Policy) {
        self.begin(policy, 0);
    }

    /// The same without such a lease. It is a further load if its caller `has_given_up` on another, or if one is running here.
    pub(super) fn begin_shared_load(&self, policy: &Policy, has_given_up: bool) {
        let further = {
            let state = self.crowd.state.borrow();
            let others = state.running.iter().filter(|it| it.began.is_some() && !it.has_lost_lease);
            let is_further = has_given_up || others.clone().next().is_some();
            others.filter(|it| it.is_further).count() + usize::from(is_further)
        };
        self.begin(policy, further);
    }

    fn begin(&self, policy: &Policy, further: usize) {
        let now = Instant::now();
        self.change(|it| {
            it.exclusive_until = Some(now + policy.pause_after(further));
            it.began = Some(now);
            it.is_further = further > 0;
        });
    }

    /// Lets the callers go on that need a load with a valid lease.
    pub(super) fn lose_lease(&self) {
        self.crowd.note_voided();
        self.change(|it| it.has_lost_lease = true);
    }

    fn change(&self, change: impl Fn(&mut Running)) {
        self.crowd.state.send_modify(|state| {
            state.running.iter_mut().filter(|it| it.id == self.id).for_each(change);
        });
    }
}

impl<V> Drop for Flight<V> {
    fn drop(&mut self) {
        self.crowd.state.send_modify(|state| state.running.retain(|it| it.id != self.id));
    }
}
