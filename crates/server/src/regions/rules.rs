//! The switch to the second merge rules. A primary asks every node of the other regions whether it knows them, and learns from
//! the answers whether its own cluster does. The rules then become a part of the settings, which are saved and replicated.

use std::time::Duration;

use larder_cluster::replication::ReplicaState;
use larder_commands::CommandError;
use larder_engine::Engine;
use larder_regions::link::{LinkError, NodeAddress};
use larder_regions::{Announcement, Rules, Settings};

use super::host::{Findings, Peer, RegionHost};
use super::{file, primary};
use crate::durability::region_state;
use crate::node::Node;
use crate::system::clock::Instant;
use crate::system::log::notice;

/// The time that replicas get to connect again after a restart, a failover or a broken link.
const RECONNECT: Duration = Duration::from_secs(5);

/// This server's answer to `REGION LINK rules`. `others` are the other servers of its region.
pub fn announcement(server: &dyn RegionHost, others: Vec<NodeAddress>) -> Announcement {
    let (settings, is_cluster) = (&*server.engine().regions.settings, server.cluster().is_on());
    let is_ready = |name: &String| {
        server.links().peer(name).is_some_and(|peer| peer.state.lock().rules.is_ready)
    };
    let nodes = if is_cluster { others } else { Vec::new() };
    Announcement {
        group: settings.group,
        region: settings.own().map(|own| own.name.clone()).unwrap_or_default(),
        in_force: settings.rules,
        // Outside a cluster, only the primary knows the other servers.
        is_ready: (is_cluster || !server.is_replica()) && own_obstacle(server).is_none(),
        ready_regions: settings.peers().map(|it| it.name.clone()).filter(is_ready).collect(),
        nodes: nodes.into_iter().map(|node| node.address).collect(),
    }
}

/// Whether an answer comes from a server of this region in this group.
pub(super) fn is_from(engine: &Engine, peer: &Peer, answer: &Announcement) -> bool {
    answer.group == engine.regions.settings.group && answer.region == peer.member.name
}

/// Asks all nodes of another region, and starts the second rules if nothing is left to wait for. `ask` returns `None` for a
/// server that does not understand the question.
pub(super) fn survey(
    server: &dyn RegionHost,
    peer: &Peer,
    ask: impl Fn(&str) -> Result<Option<Announcement>, LinkError>,
) {
    let mut findings = Findings::default();
    let mut inquire = |address: &str, must_be_member: bool| {
        let answer = ask(address).map_err(|error| format!("{address}: {error}"))?;
        let answer = answer.ok_or_else(|| format!("{address} {}", lacking()))?;
        if is_from(server.engine(), peer, &answer) {
            findings.vouches |=
                answer.ready_regions.contains(&server.engine().regions.settings.own_name);
            // The next survey or link tries again.
            let _ = start(server, answer.in_force);
        } else if must_be_member {
            return Err(format!("{address} is not that region"));
        }
        match answer.is_ready {
            true => Ok(answer.nodes),
            false => Err(format!("{address} is a replica, or may have one that {}", lacking())),
        }
    };
    let seen: Vec<String> = peer.state.lock().nodes.iter().map(|it| it.address.clone()).collect();
    let mut nodes = Err(None);
    for address in peer.member.addresses.iter().chain(&seen) {
        nodes = nodes.or_else(|first| inquire(address, true).map_err(|new| first.or(Some(new))));
    }
    // A cluster node without slots may have no settings yet.
    let all = nodes.and_then(|nodes| {
        nodes.iter().try_for_each(|address| inquire(address, false).map(drop).map_err(Some))
    });
    (findings.is_ready, findings.obstacle) = (all.is_ok(), all.err().flatten());
    peer.state.lock().rules = findings;
    if obstacle(server).is_none() {
        let _ = start(server, Rules::Second);
    }
}

/// What this primary waits for before it starts the second rules.
pub fn obstacle(server: &dyn RegionHost) -> Option<String> {
    if let Some(reason) = own_obstacle(server) {
        return Some(reason);
    }
    let mut is_vouched_for = !server.cluster().is_on();
    for member in server.engine().regions.settings.peers() {
        let peer = server.links().peer(&member.name);
        let findings = peer.map(|peer| peer.state.lock().rules.clone()).unwrap_or_default();
        if !findings.is_ready {
            let reason = findings.obstacle.unwrap_or_else(|| "not asked yet".to_owned());
            return Some(format!("region '{}': {reason}", member.name));
        }
        is_vouched_for |= findings.vouches;
    }
    (!is_vouched_for).then(|| "another region to find all nodes of this cluster ready".to_owned())
}

/// Puts these rules in force on a primary, unless it has them already. A replica gets them from its primary.
///
/// # Errors
/// They cannot be saved or journaled now.
pub(super) fn start(server: &dyn RegionHost, rules: Rules) -> Result<(), LinkError> {
    if server.engine().regions.settings.rules >= rules || server.is_replica() {
        return Ok(());
    }
    let started = server.node().exclusively_unless(&server.node().stopping, |_| {
        let old = &*server.engine().regions.settings;
        if old.rules >= rules || old.own().is_none() || server.is_replica() {
            return Ok(());
        }
        if !primary::is_serving(server) || primary::is_paused(server) {
            return Err(LinkError::new("the server does not take writes at the moment"));
        }
        let settings = Settings { rules, ..old.clone() };
        file::write(server, Some(&settings)).map_err(LinkError)?;
        close_old_replicas(server);
        region_state::change_settings(server.node(), &settings);
        notice(&format!("This region uses merge rules {}", rules.number()));
        Ok(())
    });
    started.unwrap_or_else(|| Err(LinkError::new("the server is shutting down")))
}

/// Keeps the rules from starting until the replicas have had time to connect.
pub(super) fn wait_for_replicas(server: &dyn RegionHost) {
    *server.links().replicas_in_doubt.lock() = Some(Instant::now());
}

/// The timekeeper's regular check. The rules can also arrive from a primary or with a slot, while an old replica is attached.
pub(super) fn watch_replicas(server: &dyn RegionHost) {
    if server.engine().regions.settings.rules == Rules::Second {
        close_old_replicas(server);
    } else if server.is_replica() || old_replica(server).is_some() {
        wait_for_replicas(server);
    }
}

/// Ends the links of replicas that lack the second rules. They are refused when they connect again.
fn close_old_replicas(server: &dyn RegionHost) {
    for replica in server.replication().replicas.all() {
        if is_old(&replica.replica_state.lock()) {
            replica.close();
        }
    }
}

/// Refuses a replica that could not apply the deltas of this region.
///
/// # Errors
/// The replica lacks the rules in force.
pub fn check_replica(server: &Node, state: &ReplicaState) -> Result<(), CommandError> {
    match server.engine.regions.settings.rules == Rules::Second && is_old(state) {
        true => Err(CommandError::new(format!("ERR this replica {}", lacking()))),
        false => Ok(()),
    }
}

/// The end of a sentence about a server of an older release.
pub(super) fn lacking() -> String {
    format!("lacks merge rules 2 of regions: upgrade it to Larder {} or later", Rules::SECOND_SINCE)
}

fn is_old(state: &ReplicaState) -> bool {
    !state.capabilities.second_region_rules && !state.snapshot_only
}

fn own_obstacle(server: &dyn RegionHost) -> Option<String> {
    if let Some(address) = old_replica(server) {
        return Some(format!("the replica {address}, which {}", lacking()));
    }
    // A cluster lists its replicas even while they are away.
    let doubt = server.links().replicas_in_doubt.lock().filter(|_| !server.cluster().is_on());
    doubt.filter(|then| then.elapsed() < RECONNECT).map(|_| "replicas to connect".to_owned())
}

fn old_replica(server: &dyn RegionHost) -> Option<String> {
    server.replication().replicas.all().into_iter().find_map(|replica| {
        let state = replica.replica_state.lock();
        is_old(&state).then(|| format!("{}:{}", replica.host(&state), state.port))
    })
}
