//! The answer of /readyz. An orchestrator sends clients only to ready nodes, and restarts the next node only when the last
//! one is ready again.

use std::time::Duration;

use larder_base::Slot;
use larder_cluster::routing::{ClusterState, DownReason, Role, RoutingTable};
use larder_engine::restrictions::Restriction;
use larder_http::Duty;
use parking_lot::Mutex;

use crate::replication::primary::LinkState;
use crate::server::{Server, liveness};
use crate::system::clock::{Instant, now};

/// The node timeouts in which a failover ends, even if its first election fails.
const FAILOVER_TIMEOUTS: u32 = 5;
/// The usual longest time between two probes.
const PROBE_PERIOD: Duration = Duration::from_secs(10);
const REMOVED: &str = "This node was removed from its cluster.";

/// Whether the node is ready, or why not.
pub fn of(server: &Server, duty: Duty<'_>) -> Result<(), &'static str> {
    match duty {
        Duty::Member => of_member(server),
        Duty::Primary => of_primary(server),
        Duty::Zone(zone) if server.node.config().availability_zone != zone => {
            Err("This node is in another zone.")
        }
        Duty::Zone(_) => of(server, Duty::Forwarding),
        Duty::Data | Duty::Forwarding if is_shutting_down(server) => {
            Err("The server is shutting down.")
        }
        Duty::Data | Duty::Forwarding => of_running(server, duty),
    }
}

fn is_shutting_down(server: &Server) -> bool {
    server.node.is_stopping()
        || server.shutdown.is_wanted()
        || server.durability.saves.is_wanted_at_end()
}

fn of_running(server: &Server, duty: Duty<'_>) -> Result<(), &'static str> {
    if server.node.engine.restrictions.has(Restriction::Loading) {
        return Err("The server is loading its data.");
    }
    if server.node.engine.restrictions.has(Restriction::Comparing) {
        return Err("This node may lack the newest users and options of its cluster or primary.");
    }
    if crate::cluster::disk::has_dropped_out(server) {
        return Err(
            "This node cannot save its cluster configuration: its disk hangs, fails or is full.",
        );
    }
    // A primary that no replica can replace serves on as well as it can.
    if liveness::is_stuck_without_lease(server)
        || server.replication.is_replica() && liveness::stuck_ms(server).is_some()
    {
        return Err("A worker of this node does not answer.");
    }
    if duty == Duty::Data && server.durability.aof.hangs_ms().is_some() {
        return Err("The disk of this node hangs.");
    }
    if server.cluster.awaits_copy() {
        return Err("This node is looking for its shard, and has no copy of the data yet.");
    }
    let table = server.cluster.table();
    if has_broken_path(server, &table) {
        return Err("This replica cannot reach its primary, although the majority can.");
    }
    if duty == Duty::Forwarding && server.cluster.is_on() {
        if server.shutdown.drain.is_returning() {
            return Err(
                "This node has only just started, and opens its forwarding port in a moment.",
            );
        }
        return can_forward(&table);
    }
    let link = {
        let state = server.replication.state();
        state.primary.is_some().then_some(state.link)
    };
    // The routing table names a new primary a moment before the link to it exists.
    let is_replica = link.is_some() || table.role != Role::Primary;
    if is_replica && link != Some(LinkState::Connected) {
        return Err("This replica is not in sync with its primary.");
    }
    // A witness, and a shard that has no slots yet, have no members.
    if server.cluster.roster_status().is_some_and(|it| !it.members.is_empty() && !it.is_member) {
        return Err("This node is not a member of its shard yet: it may lack acknowledged writes.");
    }
    if table.is_removed() {
        return Err(REMOVED);
    }
    match table.state {
        ClusterState::Down(reason) if server.cluster.is_on() && !is_uncreated(&table) => {
            Err(explain(reason))
        }
        ClusterState::Down(_) | ClusterState::Ok => Ok(()),
    }
}

/// A node becomes ready only with its copy, and then stays ready for as long as a failover may take.
fn of_member(server: &Server) -> Result<(), &'static str> {
    static LAST_READY: Mutex<Option<Instant>> = Mutex::new(None);
    of(server, Duty::Forwarding)?;
    let Err(reason) = of(server, Duty::Data) else {
        *LAST_READY.lock() = Some(Instant::now());
        return Ok(());
    };
    let has_copy = {
        let state = server.replication.state();
        state.primary.is_none() || !(state.differs || state.link == LinkState::Sync)
    };
    let timeout = Duration::from_millis(server.node.config().cluster_node_timeout);
    let grace = timeout.saturating_mul(FAILOVER_TIMEOUTS).saturating_add(PROBE_PERIOD);
    let is_recent = LAST_READY.lock().is_some_and(|at| at.elapsed() < grace);
    if has_copy && is_recent { Ok(()) } else { Err(reason) }
}

/// A spare or a witness has the role of a primary too, but would forward every request.
fn of_primary(server: &Server) -> Result<(), &'static str> {
    // The load balancer must not count failed checks before the demotion, or it would close the clients ahead of the drain.
    match server.node.config().forward_follow_primary && server.shutdown.is_handing_over() {
        true => of_running(server, Duty::Forwarding)?,
        false => of(server, Duty::Forwarding)?,
    }
    if server.replication.state().primary.is_some() {
        return Err("This node is a replica.");
    }
    let table = server.cluster.table();
    if server.cluster.is_on() && !(0..).map_while(Slot::new).any(|slot| table.is_own(slot)) {
        return Err("This node has no slots.");
    }
    // A primary that hands over gives its lease up, and must keep its clients until the drain.
    if !server.cluster.is_before_deadline(now()) && !server.cluster.pauses_writes(now()) {
        return Err("This primary has no lease: a majority has not confirmed its role in time.");
    }
    Ok(())
}

/// Whether this replica has missed its primary for two node timeouts. If the majority missed it too, they would have marked it as
/// failed by then. So no failover is coming, and forwarded requests would fail for as long as the path is broken.
fn has_broken_path(server: &Server, table: &RoutingTable) -> bool {
    let Role::Replica { primary } = table.role else { return false };
    let timeout = server.node.config().cluster_node_timeout;
    let (contact, voters) = (server.cluster.contact(primary), server.cluster.voters());
    // Silence alone proves nothing, because a node of a large cluster is rarely pinged.
    contact.ping_ms.unsigned_abs() >= timeout.saturating_mul(3) / 2
        && contact.ping_ms.max(contact.silent_ms).unsigned_abs() >= timeout.saturating_mul(2)
        && voters.reachable >= voters.quorum
        && table.node(primary).is_some_and(|node| !node.is_failed)
}

/// Only this node's own faults count. All nodes see a failed primary at once, so a load balancer would close every client.
fn can_forward(table: &RoutingTable) -> Result<(), &'static str> {
    match table.state {
        _ if table.is_removed() => Err(REMOVED),
        _ if is_uncreated(table) => Err("This node belongs to no cluster with slots yet."),
        ClusterState::Ok | ClusterState::Down(DownReason::SlotsUncovered) => Ok(()),
        ClusterState::Down(reason) => Err(explain(reason)),
    }
}

/// Whether the cluster has no slots yet. Its nodes are ready, because an orchestrator starts the remaining nodes only then.
fn is_uncreated(table: &RoutingTable) -> bool {
    let mut slots = (0..).map_while(Slot::new);
    // A table without this node has not been read from nodes.conf yet.
    table.myself().is_some() && slots.all(|slot| table.owner(slot).is_none())
}

fn explain(reason: DownReason) -> &'static str {
    match reason {
        DownReason::Starting | DownReason::StoodStill => {
            "This node waits to hear from the other nodes."
        }
        DownReason::SlotsUncovered => "The cluster is down: some slots have no working primary.",
        DownReason::Minority => {
            "This node cannot reach a majority of the primaries, or of the keepers."
        }
        DownReason::Removed => REMOVED,
        DownReason::Unresponsive => {
            "This primary is stuck or cannot be called, and waits for a replica to take over."
        }
        DownReason::Unconfirmed => "This primary cannot get its writes confirmed.",
        DownReason::LostData => "This node has lost data, and waits for a replica to take over.",
    }
}
