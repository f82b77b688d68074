//! The cold values of a snapshot. The walk only copies their stubs, which keeps the entries on disk. They are read later, in
//! the order of their addresses and while no slot is locked, and none of them returns to memory.

use super::{Item, Snapshot};
use crate::cold::{self, StubCopy};
use crate::keyspace::{DbIndex, Keyspace};

/// Tells whether the value of a key is needed.
pub type Wants<'a> = &'a dyn Fn(DbIndex, &[u8]) -> bool;

/// The stubs whose values are yet to be shown.
#[derive(Debug, Default)]
pub(super) struct ColdValues {
    pub gathered: Vec<(DbIndex, StubCopy)>,
    /// Descending by address.
    sorted: Vec<(DbIndex, StubCopy)>,
}

impl ColdValues {
    /// Whether so many have gathered that nothing else may go first.
    pub fn is_full(&self) -> bool {
        self.gathered.len() >= cold::SORTED_TOGETHER
    }

    pub fn is_showing(&self) -> bool {
        !self.sorted.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.gathered.is_empty() && self.sorted.is_empty()
    }
}

impl Snapshot {
    /// Shows about `budget` records or members, fewer if they are long, each as it was at the cut, some under the lock of a
    /// slot: be quick. Returns false when all were shown; the lane is free then.
    pub fn step(
        &mut self,
        keyspace: &Keyspace,
        budget: usize,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        self.step_where(keyspace, budget, &|_, _| true, visit)
    }

    /// Reads and shows the next part of the cold values. Always true, since the snapshot goes on.
    pub(super) fn show_cold(
        &mut self,
        budget: usize,
        wants: Wants<'_>,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        let ColdValues { gathered, sorted } = &mut self.cold;
        if sorted.is_empty() {
            self.seen += gathered.len();
            sorted.extend(gathered.drain(..).filter(|(db, stub)| wants(*db, stub.key())));
            self.seen -= sorted.len();
            sorted.sort_by_cached_key(|(_, stub)| std::cmp::Reverse(stub.as_ref().cold_address()));
        }
        // Reads are cheaper in bulk, but a budget of one means one.
        let mut part =
            cold::take_part(sorted, budget.saturating_mul(budget.min(16)).max(1), |(_, stub)| {
                stub.as_ref()
            });
        self.seen += part.len();
        part.retain(|(db, stub)| wants(*db, stub.key()));
        cold::load_sorted(part.iter().map(|(_, stub)| stub.as_ref()), |at, loaded| {
            let Some((db, _)) = part.get(at) else {
                unreachable!("the position is one in the part")
            };
            visit(loaded.map_or_else(Item::Unreadable, |record| Item::Record(*db, record)));
        });
        true
    }
}
