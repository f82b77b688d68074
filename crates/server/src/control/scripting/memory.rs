//! How much memory a running script may take. A script that is ended halfway cannot be undone, so the budget stops only scripts that
//! run away: it grows with the data that the script is given, and again once the script has written.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use larder_base::limits::MIB;
use larder_base::time::Millis;

use crate::config::machine;
use crate::node::Node;

/// How much more of its own a script may take after a write.
const WRITER_FACTOR: usize = 10;
/// Bytes of budget for each byte of arguments and replies. JSON that consists of tiny objects takes 50 times its length when it is
/// decoded.
const DATA_FACTOR: usize = 64;
/// A script may take this much even if the machine seems to have no memory left.
const CEILING_MIN: usize = 16 * MIB;

/// The memory budget of one run.
pub(super) struct MemoryBudget {
    /// `script-memory-limit`.
    own: usize,
    /// Bytes that the server held when the script began.
    held: usize,
    /// No budget is larger: an error is better than a server that the kernel kills.
    ceiling: usize,
    /// Bytes of arguments and replies so far.
    received: usize,
    /// The largest of them.
    largest: usize,
}

impl MemoryBudget {
    /// The budget of a script that begins now.
    pub(super) fn of(node: &Node, now: Millis) -> MemoryBudget {
        static MACHINE: OnceLock<Option<usize>> = OnceLock::new();
        let machine = MACHINE.get_or_init(|| usize::try_from(machine::memory()?).ok());
        let used = used_memory(node, now);
        let free = machine.unwrap_or(usize::MAX).saturating_sub(used);
        MemoryBudget::new(node.scripts.memory_limit.load(Ordering::Relaxed), used, free)
    }

    fn new(limit: usize, held: usize, free: usize) -> MemoryBudget {
        MemoryBudget {
            own: if limit == 0 { usize::MAX } else { limit },
            held,
            // The other half is for buffers that the interpreter does not count, and for other clients.
            ceiling: CEILING_MIN.max(free / 2),
            received: 0,
            largest: 0,
        }
    }

    /// Counts the script's arguments, or the reply to one of its commands.
    pub(super) fn receive(&mut self, bytes: usize) {
        self.received = self.received.saturating_add(bytes);
        self.largest = self.largest.max(bytes);
    }

    /// About the most that the script has held: its largest reply, as bytes, as Lua values and as a result.
    pub(super) fn likely_peak(&self) -> usize {
        self.largest.saturating_mul(3)
    }

    /// Bytes that the script may take now.
    pub(super) fn bytes(&self, has_written: bool) -> usize {
        let own = self.own.saturating_mul(if has_written { WRITER_FACTOR } else { 1 });
        // A loop that reads the same keys again and again earns no more than the server holds.
        let data = self.received.min(self.held.saturating_add(self.largest));
        own.saturating_add(data.saturating_mul(DATA_FACTOR)).min(self.ceiling)
    }
}

/// The memory in use, which a thread sums up once per millisecond: the other workers keep writing their counters.
fn used_memory(node: &Node, now: Millis) -> usize {
    thread_local! {
        static LAST: Cell<(Millis, usize)> = const { Cell::new((Millis(i64::MIN), 0)) };
    }
    if LAST.get().0 != now {
        LAST.set((now, (node.memory.used)()));
    }
    LAST.get().1
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: usize = 1024 * MIB;

    #[test]
    fn the_budget_grows_with_data_and_after_a_write() {
        let mut budget = MemoryBudget::new(64 * MIB, 10 * MIB, 100 * GIB);
        assert_eq!((budget.bytes(false), budget.bytes(true)), (64 * MIB, 640 * MIB));
        budget.receive(MIB);
        budget.receive(2 * MIB);
        assert_eq!((budget.bytes(false), budget.bytes(true)), (256 * MIB, 832 * MIB));
    }

    #[test]
    fn reading_the_same_data_again_earns_nothing() {
        let mut budget = MemoryBudget::new(MIB, MIB, 100 * GIB);
        (0..1000).for_each(|_| budget.receive(MIB));
        assert_eq!(budget.bytes(false), 129 * MIB);
    }

    #[test]
    fn no_budget_exceeds_half_of_the_free_memory() {
        assert_eq!(MemoryBudget::new(0, 0, GIB).bytes(false), 512 * MIB);
        assert_eq!(MemoryBudget::new(64 * MIB, 0, GIB).bytes(true), 512 * MIB);
        assert_eq!(MemoryBudget::new(64 * MIB, 0, 0).bytes(true), CEILING_MIN);
        assert_eq!(MemoryBudget::new(MIB, 0, 0).bytes(false), MIB);
    }
}
