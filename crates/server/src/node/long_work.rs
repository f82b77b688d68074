//! The list of the node's running syncs, saves and slot moves, for INFO and the log. It must never know what they do.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use larder_cluster::layout::{Work, WorkKind};
use parking_lot::Mutex;

use crate::system::clock::Instant;

/// All running work.
#[derive(Default)]
pub struct LongWork(Mutex<Vec<Weak<Meter>>>);

/// How far one piece of work is. It is listed for as long as it lives.
pub struct Meter {
    kind: WorkKind,
    begun: Instant,
    done: AtomicU64,
    total: AtomicU64,
}

impl LongWork {
    /// Lists work that begins now.
    pub fn begin(&self, kind: WorkKind) -> Arc<Meter> {
        let meter =
            Arc::new(Meter { kind, begun: Instant::now(), done: 0.into(), total: 0.into() });
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&meter));
        meter
    }

    /// The running work, the oldest first.
    pub fn list(&self) -> Vec<Work> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|meter| meter.read()).collect()
    }
}

impl Meter {
    /// Notes that `done` of `total` keys or bytes are finished.
    pub fn advance(&self, done: u64, total: u64) {
        self.done.store(done, Relaxed);
        self.total.store(total, Relaxed);
    }

    /// How far it is now.
    pub fn read(&self) -> Work {
        let (done, total) = (self.done.load(Relaxed), self.total.load(Relaxed));
        let elapsed_ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        Work { kind: self.kind, done, total, elapsed_ms }
    }
}
