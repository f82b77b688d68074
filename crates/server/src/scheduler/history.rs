//! Remembers whether a kind of request was long, for scripts and for commands whose cost cannot be estimated. It is a cache: a
//! forgotten or wrong entry only sends a request to the other kind of thread.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_commands::cost::LONG_NANOS;

const ENTRIES: usize = 1024;
const LITTLE_BYTES: usize = 1 << 20;
/// After a long run, a kind counts as long until it has had so many short runs in a row. This is also the mask of that count.
const SHORT_RUNS: u64 = 7;

/// Each entry is a hash of its kind, with the number of missing short runs in the low bits.
pub struct History(Box<[AtomicU64]>);

impl Default for History {
    fn default() -> History {
        History((0..ENTRIES).map(|_| AtomicU64::new(0)).collect())
    }
}

impl History {
    /// Whether the kind counts as long; `None` if it is not known.
    pub fn was_long(&self, kind: u64) -> Option<bool> {
        self.low_bits(kind).map(|missing| missing > 0)
    }

    /// Notes the time of a run.
    pub fn note(&self, kind: u64, nanos: u64) {
        let before = self.low_bits(kind);
        let missing = match nanos >= LONG_NANOS as u64 {
            true => SHORT_RUNS,
            false => before.unwrap_or(0).saturating_sub(1),
        };
        // A store for every run would move the cache line between the workers.
        if before != Some(missing) {
            let (entry, tag) = self.place(kind);
            entry.store(tag | missing, Ordering::Relaxed);
        }
    }

    /// The memory that the last long run of a kind took, rounded up; 0 if that was little or is unknown.
    pub fn bytes(&self, kind: u64) -> usize {
        self.low_bits(!kind).filter(|class| *class > 0).map_or(0, |class| LITTLE_BYTES << class)
    }

    /// Notes that memory, in a second entry.
    pub fn note_bytes(&self, kind: u64, bytes: usize) {
        let class = bytes.div_ceil(LITTLE_BYTES).next_power_of_two().ilog2();
        let (entry, tag) = self.place(!kind);
        entry.store(tag | SHORT_RUNS.min(class.into()), Ordering::Relaxed);
    }

    fn low_bits(&self, kind: u64) -> Option<u64> {
        let (entry, tag) = self.place(kind);
        let word = entry.load(Ordering::Relaxed);
        (word & !SHORT_RUNS == tag).then_some(word & SHORT_RUNS)
    }

    fn place(&self, kind: u64) -> (&AtomicU64, u64) {
        // The kind of a script is an address, whose bits must be mixed.
        let hash = kind.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let index = usize::try_from(hash >> (u64::BITS - ENTRIES.ilog2())).ok();
        let Some(entry) = index.and_then(|index| self.0.get(index)) else {
            unreachable!("the index has as many bits as the table needs")
        };
        (entry, hash & !SHORT_RUNS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_run_counts_until_several_short_ones_have_followed() {
        let history = History::default();
        assert_eq!(history.was_long(42), None);
        history.note(42, 1_000);
        assert_eq!(history.was_long(42), Some(false));
        history.note(42, 10_000_000);
        for _ in 0..SHORT_RUNS {
            assert_eq!(history.was_long(42), Some(true));
            history.note(42, 1_000);
        }
        assert_eq!((history.was_long(42), history.was_long(43)), (Some(false), None));
    }
}
