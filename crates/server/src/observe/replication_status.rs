//! A copy of the state of replication, so that the metrics of one snapshot agree with each other while a link or the role
//! changes.

use std::sync::atomic::Ordering;

use larder_base::time::Millis;
use larder_cluster::replication::{Offset, ReplicationHistory, Stage};

use crate::replication::primary::{LinkState, Primary};
use crate::server::Server;
use crate::system::clock::uptime_ms;

/// The state of replication at one moment.
pub struct ReplicationStatus {
    /// The link to the primary; `None` on a primary.
    pub link: Option<Link>,
    /// The connected replicas.
    pub replicas: Vec<ReplicaStatus>,
    /// The replication IDs.
    pub history: ReplicationHistory,
    /// The start of the backlog, if one is kept.
    pub backlog_start: Option<Offset>,
    /// The replication offset.
    pub end: Offset,
}

/// A replica's link to its primary.
pub struct Link {
    /// The address of the primary.
    pub primary: Primary,
    /// The stage of the link.
    pub state: LinkState,
    /// When the primary last sent data.
    pub heard: Millis,
    /// The replica could not run a write of its primary.
    pub differs: bool,
    /// When the link broke.
    pub down_since: Option<Millis>,
    /// The link has been up at least once.
    pub has_linked: bool,
    /// Bytes of a full sync that were received, and that were announced.
    pub sync_bytes: [u64; 2],
}

impl Link {
    /// Whether the replica receives the stream of changes.
    pub fn is_up(&self) -> bool {
        self.state == LinkState::Connected
    }
}

/// A replica as its primary sees it.
#[derive(Clone)]
pub struct ReplicaStatus {
    /// Its position among the connected replicas.
    pub number: usize,
    /// The host that it announced or connected from.
    pub host: String,
    /// The port that it announced.
    pub port: u16,
    /// The stage of its sync.
    pub stage: Stage,
    /// The offset that it acknowledged.
    pub acked: Offset,
    /// Seconds since its last acknowledgement.
    pub lag_s: i64,
    /// It asked for a snapshot only.
    pub snapshot_only: bool,
}

impl ReplicationStatus {
    /// Copies the current state.
    pub fn of(server: &Server) -> ReplicationStatus {
        let replication = &server.replication;
        let (link, history) = {
            let state = replication.state();
            let link = state.primary.clone().map(|primary| Link {
                primary,
                state: state.link,
                heard: Millis(replication.heard.load(Ordering::Relaxed)),
                differs: state.differs,
                down_since: state.down_since,
                has_linked: state.has_linked,
                sync_bytes: state.sync_bytes,
            });
            (link, state.history)
        };
        // A replica whose link was cut is not connected, even if its threads have yet to notice.
        let connected = replication.replicas.all().into_iter().filter(|replica| !replica.is_gone());
        let replicas = connected.enumerate().map(|(number, replica)| {
            let state = replica.replica_state.lock();
            ReplicaStatus {
                number,
                host: replica.host(&state),
                port: state.port,
                stage: state.stage,
                acked: state.acked,
                lag_s: state.lag_s(uptime_ms()),
                snapshot_only: state.snapshot_only,
            }
        });
        let replicas = replicas.collect();
        let backlog_start =
            replication.kept.load(Ordering::Acquire).then(|| server.node.engine.journal.first());
        // The end is read last, so that no other offset lies beyond it.
        ReplicationStatus {
            link,
            replicas,
            history,
            backlog_start,
            end: server.node.engine.journal.end(),
        }
    }
}
