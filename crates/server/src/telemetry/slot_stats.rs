//! What the commands of each hash slot take (`cluster-slot-stats-enabled`), for CLUSTER SLOT-STATS. It costs nothing while it is off.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use larder_base::Slot;

/// What one slot has taken.
#[derive(Debug, Default)]
struct Counts {
    nanos: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
}

impl Counts {
    fn reset(&self) {
        for count in [&self.nanos, &self.received, &self.sent] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// What one slot has taken, to be shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// Time of its commands.
    pub micros: u64,
    /// Bytes of their requests.
    pub received: u64,
    /// Bytes of their replies, and of what replicas were sent for them.
    pub sent: u64,
}

/// See the head of this file.
#[derive(Debug, Default)]
pub struct SlotStats {
    on: AtomicBool,
    slots: OnceLock<Box<[Counts]>>,
}

impl SlotStats {
    /// Begins or ends counting; it begins at nothing.
    pub fn switch(&self, on: bool) {
        if on && !self.on.load(Ordering::Relaxed) {
            self.reset();
        }
        self.on.store(on, Ordering::Relaxed);
    }

    /// Whether anything is counted.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    fn slots(&self) -> &[Counts] {
        self.slots.get_or_init(|| (0..Slot::COUNT).map(|_| Counts::default()).collect())
    }

    /// A command on keys of a slot ran.
    #[cold]
    pub fn count(&self, slot: u16, nanos: u64, received: usize, sent: usize) {
        let Some(counts) = self.slots().get(usize::from(slot)) else { return };
        counts.nanos.fetch_add(nanos, Ordering::Relaxed);
        counts.received.fetch_add(received as u64, Ordering::Relaxed);
        counts.sent.fetch_add(sent as u64, Ordering::Relaxed);
    }

    /// What a slot has taken.
    pub fn of(&self, slot: Slot) -> Taken {
        let Some(counts) = self.slots.get().and_then(|slots| slots.get(slot.index())) else {
            return Taken::default();
        };
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Taken {
            micros: read(&counts.nanos) / 1000,
            received: read(&counts.received),
            sent: read(&counts.sent),
        }
    }

    /// A slot has come or gone.
    pub fn forget(&self, slot: Slot) {
        if let Some(counts) = self.slots.get().and_then(|slots| slots.get(slot.index())) {
            counts.reset();
        }
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.slots.get().into_iter().flatten().for_each(Counts::reset);
    }
}
