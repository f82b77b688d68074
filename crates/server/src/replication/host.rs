//! All that the replication runtime needs from the layers above it.

use std::sync::Arc;

use larder_base::time::Millis;
use larder_cluster::membership::{PrimaryStatus, SyncRefusal};
use larder_cluster::replication::Source;
use larder_cluster::roster::Credentials;
use larder_cluster::routing::RoutingTable;

use super::Replication;
use crate::config::Config;
use crate::durability::host::DurabilityHost;

/// The server as the replication runtime sees it: durability, the runtime's own state, and the calls that reach the
/// cluster and the configuration.
pub trait ReplicationHost: DurabilityHost {
    /// The runtime's state.
    fn replication(&self) -> &Replication;

    /// Lets a configuration take effect.
    fn configure(&self, config: Config);

    /// Gives the journal the present replication ID. Only in the exclusive section.
    fn name_history(&self);

    /// Whether commands are paused; with `writes`, whether writes are.
    fn is_paused(&self, writes: bool, now: Millis) -> bool;

    /// Whether a manual failover or the last step of a slot migration holds writes back.
    fn cluster_pauses_writes(&self, now: Millis) -> bool;

    /// Whether this node's options keep it from ever being promoted automatically.
    fn forbids_promotion(&self) -> bool;

    /// Whether a shutdown waits for the replicas.
    fn is_shutting_down(&self) -> bool;

    /// The owners of the slots. A full sync records the slots that are moving.
    fn routing_table(&self) -> Arc<RoutingTable>;

    /// A full sync was loaded, with its notes on the slots that are moving.
    fn loaded_copy(&self, open_slots: &str, imports: &str);

    /// A replica has acknowledged an offset.
    fn note_acknowledged(&self);

    /// This replica has applied more of its primary's stream.
    fn note_applied(&self);

    /// Makes the replicas of a cluster node apply their stream at once.
    fn wake_replicas(&self);

    /// The link to the primary broke or was established.
    fn link_changed(&self);

    /// Reports whether the primary with which a sync begins holds settings.
    fn note_primary_settings(&self, are_held: bool);

    /// In no-loss mode: the credentials for a new link to the primary.
    ///
    /// # Errors
    /// Why this node must not replicate.
    fn begin_link(&self) -> Result<Option<Credentials>, String>;

    /// Whether this replica may replicate the server that answered.
    ///
    /// # Errors
    /// The cluster's reason against it.
    fn check_source(&self, source: Source) -> Result<(), SyncRefusal>;

    /// Whether this replica may give up its data for a full sync.
    ///
    /// # Errors
    /// The cluster's reason against it.
    fn check_full_sync(&self) -> Result<(), SyncRefusal>;

    /// What the cluster bus knows about the primary; `None` outside a cluster.
    fn primary_status(&self) -> Option<PrimaryStatus>;

    /// Whether this node was a primary until a replica took over that was not in sync.
    fn may_hold_lost_writes(&self) -> bool;
}
