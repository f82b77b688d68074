//! Decides whether this node indexes the tags of cache entries.

use std::hash::{BuildHasher, RandomState};

use super::{Node, disk_wait};
use crate::system::log::warning;

impl Node {
    /// Follows `cache-tags`, unless the node belongs to a region. Only in the exclusive section, or while data is loading.
    pub fn switch_tags(&self) {
        let (keyspace, is_region) = (&self.engine.keyspace, self.engine.regions.is_on());
        if is_region && keyspace.tags().is_on() {
            warning("Regions do not support 'cache-tags', so commands with tags are refused");
        }
        // A node that leaves its region may have cold values.
        let _excused = disk_wait::allow();
        let random = RandomState::new().hash_one(0_u8);
        keyspace.switch_tags(self.config().cache_tags && !is_region, random);
    }
}
