//! Decides whether this node indexes the tags of cache entries.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use larder_base::Slot;
use larder_cluster::layout::WorkKind;
use larder_regions::Rules;

use super::{Node, NodeHost, disk_wait};
use crate::system::log::warning;
use crate::system::threads;

/// So many keys are indexed in a few milliseconds, for which clients can wait.
const AT_ONCE_KEYS_MAX: usize = 20_000;

impl Node {
    /// Follows `cache-tags`, unless [`Node::tags_wait_for_group`]. Only in the exclusive section, or while data is loading.
    pub fn switch_tags(&self) {
        let (keyspace, waits) = (&self.engine.keyspace, self.tags_wait_for_group());
        if waits && keyspace.tags().is_on() {
            warning(
                "'cache-tags' takes effect once every node of every region runs Larder 0.6 or later",
            );
        }
        // A node that leaves its region may have cold values.
        let _excused = disk_wait::allow();
        let random = RandomState::new().hash_one(0_u8);
        let on = self.config().cache_tags && !waits;
        if on != keyspace.tags().is_on() {
            let keys: usize = keyspace.stored_databases().map(|db| keyspace.len(db)).sum();
            let defers = keys > AT_ONCE_KEYS_MAX && self.budget.spilling.get().is_none();
            keyspace.switch_tags(on, random, defers);
        }
    }

    /// Whether the node's group of regions has older servers, which could not run an invalidation by tag. A new group passes
    /// through the first rules within moments, so those keep the tags. So do entries that have some: the libraries take
    /// "tags are off" to mean that no entry has a tag.
    pub fn tags_wait_for_group(&self) -> bool {
        let regions = &self.engine.regions;
        regions.is_on()
            && regions.settings.rules == Rules::Second
            && self.engine.keyspace.tags().index_bytes() == 0
    }
}

/// Starts the thread that indexes the existing entries whenever tags have been turned on among many keys.
///
/// # Errors
/// If the system has no thread.
pub fn start<S: NodeHost>(server: &Arc<S>) -> io::Result<()> {
    let weak = Arc::downgrade(server);
    let work = move || {
        while weak.upgrade().map(|server| index_existing(server.node())).is_some() {
            std::thread::sleep(Duration::from_secs(1));
        }
    };
    threads::spawn("tags", work).map(drop)
}

fn index_existing(node: &Node) {
    let (keyspace, mut meter) = (&node.engine.keyspace, None);
    while let left @ 1.. = keyspace.tags().unindexed_slots() {
        let (meter, all) =
            (meter.get_or_insert_with(|| node.long_work.begin(WorkKind::Tags)), Slot::COUNT as u64);
        meter.advance(all - u64::from(left), all);
        // SWAPDB could otherwise move a slot's keys into a database that was just passed.
        let no_section = node.exclusive.lock();
        keyspace.index_next_slot();
        parking_lot::MutexGuard::unlock_fair(no_section);
    }
}
