//! The subscribers that other nodes have reported, and their memory.

use larder_base::glob;
use larder_cluster::routing::RoutingTable;
use larder_forward::census::Census;

use super::Node;
use crate::pubsub::Space;
use crate::working_memory::Account;

impl Node {
    /// Changes the census, and charges its memory.
    pub fn change_census(&self, change: impl FnOnce(&mut Census)) {
        let mut census = self.census.write();
        let before = census.memory();
        change(&mut census);
        self.ledger.change(Account::Connections, before, census.memory());
    }
}

/// The subscribers of the other nodes. Those of a failed node do not count, although its links may still be open.
pub struct Elsewhere<'a> {
    /// Their reports.
    pub census: &'a Census,
    /// Says which nodes have failed.
    pub table: &'a RoutingTable,
}

impl<'a> Elsewhere<'a> {
    fn tables(
        &self,
        space: Space,
    ) -> impl Iterator<Item = &'a std::collections::HashMap<Vec<u8>, u32>> + use<'a> {
        let table = self.table;
        self.census.tables(space as usize, move |id| table.node(id).is_some_and(|it| !it.is_failed))
    }

    /// The names in a space, with repetitions.
    pub fn names(&self, space: Space) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.tables(space).flat_map(|counts| counts.keys().map(Vec::as_slice))
    }

    /// The subscribers of one name.
    pub fn listeners(&self, space: Space, name: &[u8]) -> usize {
        self.tables(space).filter_map(|counts| counts.get(name)).map(|count| *count as usize).sum()
    }

    /// The subscribers that a message to a channel reaches.
    pub fn receivers(&self, channel: &[u8]) -> usize {
        let matching =
            self.tables(Space::Pattern).flatten().filter(|(it, _)| glob::matches(it, channel));
        self.listeners(Space::Channel, channel)
            + matching.map(|(_, count)| *count as usize).sum::<usize>()
    }
}
