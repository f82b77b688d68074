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
