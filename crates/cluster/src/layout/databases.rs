//! The unsharded databases as the nodes report them, and the shard that holds them.

use larder_base::{DatabaseSet, Slot};

use super::{Layout, Node};

/// What a node reports of its databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Databases {
    /// The databases that stay whole on the shard of slot 0.
    pub unsharded: DatabaseSet,
    /// The databases that take no writes, because their kind is changing.
    pub closed: DatabaseSet,
    /// The size of its keys in unsharded databases.
    pub unsharded_bytes: u64,
    /// The size of all its keys that cannot be evicted; `None` if it can evict none.
    pub unevictable_bytes: Option<u64>,
}

impl Layout {
    /// The databases that any node takes for unsharded.
    #[must_use]
    pub fn unsharded(&self) -> DatabaseSet {
        self.nodes
            .iter()
            .filter_map(|node| node.databases)
            .flat_map(|it| it.unsharded.iter())
            .collect()
    }

    /// The databases that are closed on any node.
    #[must_use]
    pub fn closed(&self) -> DatabaseSet {
        self.nodes
            .iter()
            .filter_map(|node| node.databases)
            .flat_map(|it| it.closed.iter())
            .collect()
    }

    /// The primary that holds the unsharded databases; `None` if there are none.
    #[must_use]
    pub fn home(&self) -> Option<&Node> {
        let owner = self.owners().find(|node| node.slots.contains(Slot::HOME));
        owner.filter(|_| !self.unsharded().is_empty())
    }

    /// Gives all nodes this list, as a change of the settings does.
    pub fn set_unsharded(&mut self, unsharded: DatabaseSet) {
        for databases in self.nodes.iter_mut().filter_map(|node| node.databases.as_mut()) {
            *databases = Databases { unsharded, closed: DatabaseSet::EMPTY, ..*databases };
        }
    }
}
