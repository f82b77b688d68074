//! The state of a shutdown that waits for replicas. `shutdown` drives it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::time::Millis;
use larder_cluster::replication::Offset;
use parking_lot::Mutex;

use super::drain::Drain;
use crate::blocking::Waiter;

/// What was said about the end.
#[derive(Clone, Copy, Debug)]
pub struct ShutdownOptions {
    /// Save or do not; `None` = save where there are save points.
    pub(super) save: Option<bool>,
    /// Wait for no replica.
    pub(super) now: bool,
    /// End even if the data cannot be saved.
    pub(super) force: bool,
    /// Do not end as the owner of slots.
    pub(super) safe: bool,
    /// Hand slots over even with `now`.
    pub(super) failover: bool,
    /// No client can be told to ask again: a log that is being begun is waited for.
    pub(super) by_signal: bool,
    /// `larder cluster` has asked, so a snapshot only carries the data across the restart.
    pub by_operator: bool,
}

impl ShutdownOptions {
    /// From the words that were said, which `said` knows in lower case.
    pub fn of(said: impl Fn(&str) -> bool) -> ShutdownOptions {
        let save = match (said("save"), said("nosave")) {
            (true, _) => Some(true),
            (_, true) => Some(false),
            _ => None,
        };
        ShutdownOptions {
            save,
            now: said("now"),
            force: said("force"),
            safe: said("safe"),
            failover: said("failover"),
            by_signal: false,
            by_operator: false,
        }
    }
}

/// An end that waits for replicas, if there is one. Its lock is a leaf.
#[derive(Default)]
pub struct Shutdown {
    pub(super) run: Mutex<Option<Run>>,
    pub(super) underway: AtomicBool,
    /// The closing of forwarding clients.
    pub drain: Drain,
}

pub(super) struct Run {
    pub(super) options: ShutdownOptions,
    /// The server shuts down then, even if a replica still lags.
    pub(super) until: Millis,
    /// What replicas are to have.
    pub(super) offset: Offset,
    /// What it waits for.
    pub(super) phase: Phase,
    /// Clients that are told if nothing comes of it.
    pub(super) waiters: Vec<Arc<Waiter>>,
}

/// The waits of a shutdown, in their order.
#[derive(Clone, Copy)]
pub(super) enum Phase {
    /// A replica is asked to take this node's slots.
    Handover(Handover),
    /// Forwarding clients get their last replies.
    Clients,
    /// Replicas get the last writes.
    Replicas,
}

/// A replica is to lead before this node ends.
#[derive(Clone, Copy)]
pub(super) struct Handover {
    /// It is given up then.
    pub(super) until: Millis,
    /// When this node became its replica.
    pub(super) done: Option<Millis>,
}

impl Shutdown {
    /// Whether the end is to come.
    pub fn is_wanted(&self) -> bool {
        self.run.lock().is_some()
    }

    /// Whether a shutdown waits for a replica to take this node's slots.
    pub fn is_handing_over(&self) -> bool {
        self.run.lock().as_ref().is_some_and(|run| matches!(run.phase, Phase::Handover(_)))
    }

    /// Whether it is waited for replicas: nothing is changed meanwhile.
    pub fn is_underway(&self) -> bool {
        self.underway.load(Ordering::Acquire)
    }

    /// How long it waits at most.
    pub fn left_ms(&self, now: Millis) -> Option<i64> {
        self.run.lock().as_ref().map(|run| run.until.since(now))
    }

    /// One more client waits for the end that is underway.
    pub fn join(&self, waiter: Arc<Waiter>) {
        if let Some(run) = &mut *self.run.lock() {
            // Those who went away make room.
            run.waiters.retain(|waiter| !waiter.ended.load(Ordering::Acquire));
            run.waiters.push(waiter);
        }
    }
}
