//! No-loss mode in the data plane: applies the orders of the roster's agent to the commit gate, and moves the gate with each
//! acknowledgement. `larder_cluster::roster` makes every decision.

use std::sync::atomic::{AtomicBool, Ordering};

use larder_cluster::replication::Offset;
use larder_cluster::roster::{Credentials, Ledger, Orders};
use parking_lot::Mutex;

use crate::durability::aof_log::wake_waiting;
use crate::durability::gate::{CommitGate, Watermark};
use crate::node::Node;

/// The state of no-loss mode. The ledger's lock is a leaf, and the gate changes only under it.
#[derive(Default)]
pub struct NoLoss {
    ledger: Mutex<Ledger>,
    /// [`Orders::has_too_few`], for a caller that holds another leaf.
    has_too_few: AtomicBool,
}

impl NoLoss {
    /// The orders in force.
    pub fn orders(&self) -> Orders {
        self.ledger.lock().orders().clone()
    }

    /// Whether writes are refused because the shard has too few members.
    pub fn has_too_few(&self) -> bool {
        self.has_too_few.load(Ordering::Acquire)
    }

    /// Runs a step that does not move the watermark.
    pub fn with_ledger<R>(&self, step: impl FnOnce(&mut Ledger) -> R) -> R {
        step(&mut self.ledger.lock())
    }

    /// Takes new orders. Their lease is by the clock of [`uptime_ms`](crate::system::clock::uptime_ms).
    pub fn obey(&self, node: &Node, gate: &CommitGate, orders: Orders) {
        self.has_too_few.store(orders.has_too_few, Ordering::Release);
        let (lease, needs_disk) = (orders.lease, orders.needs_disk);
        let mut ledger = self.ledger.lock();
        ledger.obey(orders);
        gate.reach(Watermark::Replicas, Offset(ledger.watermark()));
        gate.set_lease(lease, needs_disk);
        drop(ledger);
        wake_waiting(node, gate);
    }

    /// A replica has applied the stream up to `applied`, and has it on disk up to `synced`.
    pub fn acknowledge(
        &self,
        (node, gate): (&Node, &CommitGate),
        link: &Credentials,
        applied: Offset,
        synced: Option<Offset>,
    ) {
        let mut ledger = self.ledger.lock();
        let before = ledger.watermark();
        ledger.acknowledge(link, applied.0, synced.map(|synced| synced.0));
        let after = ledger.watermark();
        if after != before && gate.reach(Watermark::Replicas, Offset(after)) {
            drop(ledger);
            wake_waiting(node, gate);
        }
    }
}
