//! How many workers serve connections, and how busy each is. `worker::placement` decides by these figures.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// The workers that serve connections, which are the first ones, and the loads of all.
pub struct Spread {
    width: AtomicUsize,
    loads: Mutex<Vec<Load>>,
}

/// The load of one worker, in thousandths of its time.
#[derive(Clone, Copy, Default)]
struct Load {
    present: usize,
    /// The load with the connections that are on their way. The worker's next measurement does not yet include them.
    expected: usize,
}

impl Spread {
    /// One of so many workers serves.
    pub fn new(workers: usize) -> Spread {
        Spread { width: AtomicUsize::new(1), loads: Mutex::new(vec![Load::default(); workers]) }
    }

    /// How many workers serve.
    pub fn width(&self) -> usize {
        self.width.load(Ordering::Relaxed)
    }

    /// Sets how many workers serve.
    pub fn set(&self, width: usize) {
        self.width.store(width.max(1), Ordering::Relaxed);
    }

    /// Changes the width, unless another worker has just done so.
    pub(crate) fn change(&self, from: usize, to: usize) {
        let _ = self.width.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Records a worker's load, and returns the loads of all workers.
    pub(crate) fn report(&self, worker: usize, measured: usize) -> Vec<usize> {
        let mut loads = self.loads.lock();
        if let Some(load) = loads.get_mut(worker) {
            load.present = measured.max(std::mem::take(&mut load.expected));
        }
        loads.iter().map(|load| load.present).collect()
    }

    /// The sum of all loads, rounded to whole workers.
    pub fn busy_workers(&self) -> usize {
        (self.loads.lock().iter().map(|load| load.present).sum::<usize>() + 500) / 1000
    }

    /// Whether a worker has next to no load, and expects none.
    pub(crate) fn is_unloaded(&self, worker: usize) -> bool {
        self.loads.lock().get(worker).is_none_or(|load| load.present < 10)
    }

    /// Announces the loads that workers will have after planned moves, so that other plans choose other workers.
    pub(crate) fn expect(&self, targets: impl Iterator<Item = (usize, usize)>) {
        let mut loads = self.loads.lock();
        for (worker, expected) in targets {
            if let Some(load) = loads.get_mut(worker) {
                *load = Load { present: expected, expected };
            }
        }
    }
}
