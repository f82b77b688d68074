//! Decides what runs on the event loops. A request may delay only its own connection, and requests for the slots that it holds.
//!
//! | Work | How it runs | Where |
//! |---|---|---|
//! | Short | On the event loop, for a bounded share of each turn | `worker::shares` |
//! | Known to be long | Its worker locks its slots in the order of arrival, and hands slots and client to a pool thread | `dispatch::long`, `worker::long_requests` |
//! | A script that turns out long | An interpreter cannot change threads, so the event loop moves to a stand-in. Its next runs go to the pool. | `worker::stand_in`, [`history`] |
//! | Needs a slot of long work | It stands in the slot's queue, and passes admission again when it is woken | [`queues`], `worker::waits` |
//! | Needs the whole server | It waits for long work to end, and none starts meanwhile | `node::exclusive` |
//!
//! All long work holds a [`Ticket`]. [`rules`] says who gets one, without threads or a clock. This module knows no client and no command.

pub mod departed;
pub mod history;
mod pool;
pub mod queues;
pub mod rules;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use larder_commands::cost::{Estimate, LONG_NANOS};
use larder_config::{Config, Offload};
use parking_lot::{Condvar, Mutex, MutexGuard};

use self::history::History;
use self::pool::Pool;
use self::rules::{Rules, Work};
use crate::system::clock::Instant;

/// The long work of a server.
pub struct Scheduler {
    /// The estimate from which a request is long. `None` if requests keep their order instead.
    threshold_nanos: Option<usize>,
    /// How long recent requests took whose cost cannot be estimated.
    pub history: History,
    rules: Mutex<Rules>,
    ended: Condvar,
    pub(crate) pool: Arc<Pool>,
    /// Since when a change of this node's role has been under way.
    pub role_change: Mutex<Option<Instant>>,
    /// The server shuts down without waiting for long work.
    pub is_abandoned: AtomicBool,
    /// Held while a thread locks the states of all workers. No worker begins a turn meanwhile.
    pub gathering: Mutex<()>,
}

/// The right of long work to run. The exclusive section waits until it is dropped.
/// Its owner then calls `Node::wake_waiters`.
pub struct Ticket {
    scheduler: Arc<Scheduler>,
    number: u64,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.scheduler.rules().end(self.number);
        self.scheduler.ended.notify_all();
    }
}

impl Scheduler {
    /// A scheduler for so many workers.
    pub fn new(config: &Config, workers: usize) -> Scheduler {
        // Even on one core, a few endless scripts should not keep every other long request waiting.
        let threads = (workers / 2).clamp(4, 16);
        let threshold_nanos = match config.offload_long_requests {
            Offload::Auto if config.workers == 1 => None,
            Offload::No => None,
            Offload::Auto | Offload::Yes => Some(LONG_NANOS),
            Offload::All => Some(0),
        };
        Scheduler {
            threshold_nanos,
            history: History::default(),
            rules: Mutex::new(Rules::new(threads)),
            ended: Condvar::new(),
            pool: Arc::default(),
            role_change: Mutex::new(None),
            is_abandoned: AtomicBool::new(false),
            gathering: Mutex::new(()),
        }
    }

    /// Whether short requests may overtake long ones and deep pipelines.
    #[inline]
    pub fn reorders(&self) -> bool {
        self.threshold_nanos.is_some()
    }

    /// Whether a request should leave the event loop.
    #[inline]
    pub fn is_long(&self, estimate: Estimate) -> bool {
        self.threshold_nanos.is_some_and(|threshold| {
            estimate.nanos >= threshold
                || estimate.uncertain.is_some_and(|kind| self.history.was_long(kind) != Some(false))
        })
    }

    /// The present state, to read or to change. No other lock may be taken while it is held.
    pub fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock()
    }

    /// Reserves a thread of the pool for work that has no [obstacle](Rules::obstacle).
    pub fn grant(self: &Arc<Self>, rules: &mut Rules, work: Work, bytes: usize) -> Ticket {
        Ticket {
            scheduler: Arc::clone(self),
            number: rules.start(work, Some(bytes), Instant::now()),
        }
    }

    /// Enters long work that already runs on a thread of its own.
    pub fn enter(self: &Arc<Self>, work: Work) -> Ticket {
        let number = self.rules().start(work, None, Instant::now());
        Ticket { scheduler: Arc::clone(self), number }
    }

    /// Runs a job on the thread that its ticket has reserved.
    pub fn run(&self, ticket: Ticket, job: impl FnOnce(Ticket) + Send + 'static) {
        let busy = self.rules().busy_threads();
        self.pool.run(Box::new(move || job(ticket)), busy);
    }

    /// Whether the exclusive section has to wait.
    pub fn has_long_work(&self) -> bool {
        !self.rules().running().is_empty()
    }

    /// Asks for the exclusive section, and sleeps until some long work ends or a short time has passed.
    pub fn await_an_end(&self) {
        let mut rules = self.rules();
        rules.want_exclusive(Instant::now());
        if !rules.running().is_empty() {
            self.ended.wait_for(&mut rules, Duration::from_millis(10));
        }
    }
}
