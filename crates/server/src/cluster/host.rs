//! All that the cluster runtime needs from the layers above it.

use std::sync::Arc;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::membership::Persistence;
use larder_engine::reporting::Ready;
use larder_settings::{NodeName, Summary, View};

use super::Cluster;
use crate::replication::host::ReplicationHost;
use crate::telemetry::stats::Stats;

/// The server as the cluster runtime sees it: durability, replication, the runtime's own state, and eviction.
pub trait ClusterHost: ReplicationHost {
    /// The runtime's state.
    fn cluster(&self) -> &Cluster;

    /// The server, to be handed to a thread; `None` if it is not shared (in tests).
    fn myself(&self) -> Option<Arc<dyn ClusterHost>>;

    /// The summary of the settings with which the node starts.
    fn first_settings_summary(&self) -> Summary;

    /// Reports the members, and what they have said about their settings.
    fn observe_members(&self, view: View);

    /// Passes on a member's message in the exchange of settings.
    fn receive_settings(&self, from: NodeName, message: Vec<u8>);

    /// Whether this node has compared its settings with the majority since its start, or has no need to.
    fn has_compared_settings(&self) -> bool;

    /// What the stored settings keep on disk. A node's command line may override them, and then says nothing about the others.
    fn stored_persistence(&self) -> Persistence;

    /// A reachable member that can hold settings, and has others than this node.
    fn member_with_other_settings(&self) -> Option<NodeName>;

    /// Discards the settings, because the node has left its cluster.
    fn discard_settings(&self);

    /// Evicts keys to make room for imported ones; false if no key can go.
    fn make_room(
        &self,
        now: Millis,
        rng: &mut Rng,
        stats: &mut Stats,
        ready: &mut Vec<Ready>,
    ) -> bool;
}
