//! What a session's unsent replies depend on. The commit gate (`durability::gate`) decides when they may leave.

use larder_cluster::replication::Offset;

/// What the unsent output of a connection depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Depends {
    /// The last change of the data that it saw.
    pub seen: Offset,
    /// The last change that it made.
    pub wrote: Offset,
    /// How often the gate had failed its waits when the first of these was noted.
    pub(crate) failures: Option<u32>,
}

impl Depends {
    /// Adds a reply that saw the journal up to `seen`, of a command that began when the gate had failed so often.
    #[inline]
    pub(crate) fn add(&mut self, seen: Offset, failures: u32) {
        self.seen = self.seen.max(seen);
        self.failures.get_or_insert(failures);
    }
}
