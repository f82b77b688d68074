//! The list of clients in WAIT and WAITAOF. `waiting` answers them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use larder_cluster::replication::Offset;
use parking_lot::Mutex;

use crate::blocking::Waiter;

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckCondition {
    /// So many replicas have applied it.
    Applied(usize),
    /// It is on the own disk (or that is not asked for), and on the disks of so many replicas.
    OnDisk {
        /// The own disk counts.
        here: bool,
        /// Replicas.
        replicas: usize,
    },
}

pub(super) struct Pending {
    pub(super) waiter: Arc<Waiter>,
    pub(super) offset: Offset,
    pub(super) condition: AckCondition,
}

/// Those who wait.
#[derive(Default)]
pub struct Waits {
    pub(super) list: Mutex<Vec<Pending>>,
    pub(super) count: AtomicUsize,
    /// Where acknowledgements were asked for last.
    pub(super) asked: AtomicU64,
}

impl Waits {
    /// A client begins to wait.
    pub fn add(&self, waiter: Arc<Waiter>, offset: Offset, condition: AckCondition) {
        let mut list = self.list.lock();
        list.push(Pending { waiter, offset, condition });
        self.count.store(list.len(), Ordering::Release);
    }

    /// Offsets stand for other bytes from now on: nobody was asked about those.
    pub fn begin_anew(&self) {
        self.asked.store(0, Ordering::Release);
    }
}
