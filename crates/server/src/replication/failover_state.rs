//! The state of a FAILOVER that is under way. `failover` drives it.

use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::time::Millis;
use parking_lot::Mutex;

use super::primary::Primary;

/// What is wanted.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The replica that is to lead; `None`: the first that has everything.
    pub target: Option<Primary>,
    /// It is to lead when the time is over, even if it lacks something.
    pub force: bool,
    /// It may lead although it may have dropped writes that it cannot read.
    pub accepts_loss: bool,
    /// Milliseconds; `None`: as long as it takes.
    pub timeout_ms: Option<i64>,
}

pub(super) struct Run {
    pub(super) wanted: Wanted,
    pub(super) deadline: Option<Millis>,
    /// The replica was asked to lead.
    pub(super) asked: bool,
}

/// The FAILOVER that is under way, if any.
#[derive(Default)]
pub struct Failover {
    pub(super) run: Mutex<Option<Run>>,
    pub(super) running: AtomicBool,
}

impl Failover {
    /// Whether one runs: nothing is changed meanwhile.
    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    /// The word for it in INFO.
    pub fn name(&self) -> &'static str {
        match &*self.run.lock() {
            None => "no-failover",
            Some(run) if run.asked => "failover-in-progress",
            Some(_) => "waiting-for-sync",
        }
    }

    /// Whether a replica was asked to lead.
    pub fn has_asked(&self) -> bool {
        self.run.lock().as_ref().is_some_and(|run| run.asked)
    }
}
