//! Figures that take many system calls or a walk through the allocator. Readers share a recent sample of each.
//!
//! Redis samples its memory figures ten times a second. Here a reader takes the sample, so an idle server pays nothing.

use std::time::Duration;

use parking_lot::Mutex;

use crate::config::machine;
use crate::node::Node;
use crate::node::memory::AllocatorFigures;
use crate::system::clock::Instant;

const AGE_MAX: Duration = Duration::from_millis(100);
/// The memory of the machine and of the control group is read from several files, and seldom changes.
const LIMITS_AGE_MAX: Duration = Duration::from_secs(5);
/// A sample of memory is also renewed when the used memory has changed by this much, because INFO shows their ratios.
const DRIFT_MAX: usize = 256 << 10;

/// A figure with the time at which it was read.
struct Sampled<T>(Mutex<Option<(Instant, T)>>);

impl<T: Copy> Sampled<T> {
    fn get(&self, is_valid: impl FnOnce(&T) -> bool, read: impl FnOnce() -> T) -> T {
        self.get_within(AGE_MAX, is_valid, read)
    }

    fn get_within(
        &self,
        age_max: Duration,
        is_valid: impl FnOnce(&T) -> bool,
        read: impl FnOnce() -> T,
    ) -> T {
        let now = Instant::now();
        let recent = self.0.lock().filter(|(when, value)| now - *when < age_max && is_valid(value));
        if let Some((_, value)) = recent {
            return value;
        }
        // The allocator may keep this reader waiting, so the lock is not held meanwhile.
        let value = read();
        *self.0.lock() = Some((now, value));
        value
    }
}

/// The process's memory as the system and the allocator see it.
#[derive(Clone, Copy, Debug)]
pub struct ProcessMemory {
    used: usize,
    /// Bytes in physical memory; 0 where there is no /proc.
    pub resident: usize,
    /// The allocator's own view.
    pub allocator: AllocatorFigures,
    /// The machine's bytes.
    pub machine: usize,
    /// The same, or the lower limit of the control group.
    pub usable: usize,
}

static MEMORY: Sampled<ProcessMemory> = Sampled(Mutex::new(None));

/// A recent sample that fits this many used bytes.
pub fn memory(node: &Node, used: usize) -> ProcessMemory {
    static LIMITS: Sampled<[usize; 2]> = Sampled(Mutex::new(None));
    let limits = || {
        let bytes = [machine::memory_of_machine(), machine::memory()];
        bytes.map(|bytes| bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(0))
    };
    let read = || {
        let [machine, usable] = LIMITS.get_within(LIMITS_AGE_MAX, |_| true, limits);
        let allocator = (node.memory.figures)();
        // Without /proc, as on macOS, the allocator's figure is the nearest.
        let resident = crate::system::resident::bytes().unwrap_or(allocator.resident);
        ProcessMemory { used, resident, allocator, machine, usable }
    };
    MEMORY.get(|sample| sample.used.abs_diff(used) < DRIFT_MAX, read)
}

/// Makes the next reader see memory that was just returned to the system.
pub fn forget_memory() {
    *MEMORY.0.lock() = None;
}

/// The most system seconds and the most user seconds of any worker.
pub fn busiest_worker(node: &Node) -> (f64, f64) {
    static BUSIEST: Sampled<(f64, f64)> = Sampled(Mutex::new(None));
    let read = || {
        let threads = node.workers.iter().filter_map(|worker| worker.thread.get());
        threads
            .map(|thread| times(&crate::system::threads::stat(*thread)))
            .fold((0.0, 0.0), |most: (f64, f64), one| (most.0.max(one.0), most.1.max(one.1)))
    };
    // These are counters, so two readers must not store their samples in the wrong order.
    static ORDER: Mutex<()> = Mutex::new(());
    let _turn = ORDER.lock();
    BUSIEST.get(|_| true, read)
}

fn times(stat: &str) -> (f64, f64) {
    /// The unit of /proc on every Linux that we know.
    const TICKS_PER_SECOND: f64 = 100.0;
    let seconds = |at: usize| {
        let ticks = stat.split_whitespace().nth(at).and_then(|word| word.parse::<f64>().ok());
        ticks.unwrap_or(0.0) / TICKS_PER_SECOND
    };
    (seconds(12), seconds(11))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_renewed_when_it_is_old_or_invalid() {
        let taken = |when| Sampled(Mutex::new(Some((when, 1))));
        let later = Instant::now() + Duration::from_secs(3600);
        assert_eq!(taken(later).get(|_| true, || 2), 1);
        assert_eq!(taken(later).get(|_| false, || 2), 2);
        assert_eq!(taken(Instant::now() - AGE_MAX).get(|_| true, || 2), 2);
    }
}
