//! A count that each thread changes in its own cache line.
//!
//! One thread may remove what another has added, so a plain sum of the threads' parts could be a number that was never true.
//! Additions and removals are therefore counted apart. The atomic comes from the parent module, so that
//! `tests/counting_model.rs` can check this file with loom.

use std::sync::atomic::Ordering::{Acquire, Release};

use super::AtomicU64;

/// One thread's part of a count.
#[derive(Default)]
pub struct Part {
    added: AtomicU64,
    removed: AtomicU64,
}

impl Part {
    /// All additions and all removals so far.
    #[cfg_attr(test, allow(dead_code, reason = "the loom model does not call it"))]
    pub fn turnover(&self) -> (u64, u64) {
        (self.added.load(Acquire), self.removed.load(Acquire))
    }

    #[inline]
    pub fn add(&self, change: i64) {
        if change != 0 {
            let counter = if change > 0 { &self.added } else { &self.removed };
            counter.fetch_add(change.unsigned_abs(), Release);
        }
    }
}

/// The count at some moment of the call. Under constant removals it may include items that were removed during the call.
pub fn total<'p, I: Iterator<Item = &'p Part>>(parts: impl Fn() -> I) -> u64 {
    const TRIES: usize = 4;
    let removals = || parts().map(|part| part.removed.load(Acquire)).sum::<u64>();
    let (mut removed, mut count) = (removals(), 0);
    for _ in 0..TRIES {
        count = parts().map(|part| part.added.load(Acquire)).sum::<u64>().saturating_sub(removed);
        if std::mem::replace(&mut removed, removals()) == removed {
            break;
        }
    }
    count
}
