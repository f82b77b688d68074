//! Reports a shutdown to the cluster. A primary first hands its slots to a replica (`larder_cluster::membership`, `handover`), so
//! no acknowledged write is lost, and clients wait for a manual failover instead of the node timeout.

use larder_cluster::membership::{Core, Event, ShutdownStep};
use larder_cluster::replication::Stage;

use super::host::ClusterHost;

/// Reports that a shutdown begins. Returns true if a replica is now asked to take over; `wanted` allows that.
pub fn begin(server: &dyn ClusterHost, wanted: bool) -> bool {
    let has_replica =
        server.replication().replicas.all().iter().any(|replica| {
            replica.replica_state.lock().stage == Stage::Online && !replica.is_gone()
        });
    let step = if wanted && has_replica { ShutdownStep::HandOver } else { ShutdownStep::Begun };
    server.cluster().tell(Event::Shutdown(step));
    is_running(server)
}

/// Whether the handover is still in progress: no replica has taken over yet, and one still can.
pub fn is_running(server: &dyn ClusterHost) -> bool {
    server.cluster().core.lock().as_ref().is_some_and(Core::is_handing_over)
}

/// Whether this node has lost its slots, even if the data plane does not replicate yet.
pub fn has_succeeded(server: &dyn ClusterHost) -> bool {
    server.cluster().core.lock().as_ref().is_some_and(|core| core.routing().own_slots.is_empty())
}

/// Reports that the server goes on.
pub fn abort(server: &dyn ClusterHost) {
    server.cluster().tell(Event::Shutdown(ShutdownStep::Aborted));
}
