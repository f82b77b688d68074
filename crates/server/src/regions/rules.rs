//! The switch to newer merge rules. A primary asks every node of the other regions whether it knows them, and learns from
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
    let readiness = |name: &String| {
        let rules = server.links().peer(name)?.state.lock().rules.ready_for;
        (rules > Rules::First).then(|| (name.clone(), rules))
    };
    // Outside a cluster, only the primary knows the other servers.
    let can_speak = is_cluster || !server.is_replica();
    let nodes = if is_cluster { others } else { Vec::new() };
    Announcement {
        group: settings.group,
        region: settings.own().map(|own| own.name.clone()).unwrap_or_default(),
        in_force: settings.rules,
        ready_for: newest(|rules| can_speak && own_obstacle(server, rules).is_none()),
        ready_regions: settings.peers().filter_map(|it| readiness(&it.name)).collect(),
        nodes: nodes.into_iter().map(|node| node.address).collect(),
    }
}

/// The newest rules that pass a test, or else the first.
fn newest(passes: impl Fn(Rules) -> bool) -> Rules {
    Rules::ALL.into_iter().rfind(|rules| passes(*rules)).unwrap_or_default()
}

/// Whether an answer comes from a server of this region in this group.
pub(super) fn is_from(engine: &Engine, peer: &Peer, answer: &Announcement) -> bool {
    answer.group == engine.regions.settings.group && answer.region == peer.member.name
}

/// Asks all nodes of another region, and starts the newest rules for which nothing is left to wait for. `ask` returns `None` for a
/// server that does not understand the question.
pub(super) fn survey(
    server: &dyn RegionHost,
    peer: &Peer,
    ask: impl Fn(&str) -> Result<Option<Announcement>, LinkError>,
) {
    let mut findings = Findings { ready_for: Rules::NEWEST, ..Findings::default() };
    let mut inquire = |address: &str, must_be_member: bool| {
        let answer = ask(address).map_err(|error| format!("{address}: {error}"))?;
        let answer = answer.ok_or_else(|| format!("{address} {}", lacking(Rules::Second)))?;
        if is_from(server.engine(), peer, &answer) {
            let name = &server.engine().regions.settings.own_name;
            let own = answer.ready_regions.iter().filter(|it| it.0 == *name).map(|it| it.1);
            findings.vouches_for = own.fold(findings.vouches_for, Rules::max);
            // The next survey or link tries again.
            let _ = start(server, answer.in_force);
        } else if must_be_member {
            return Err(format!("{address} is not that region"));
        }
        if answer.ready_for == Rules::First {
            let in_force = server.engine().regions.settings.rules;
            let next = Rules::ALL.into_iter().find(|it| *it > in_force).unwrap_or(in_force);
            return Err(format!("{address} is a replica, or may have one that {}", lacking(next)));
        }
        if answer.ready_for < findings.ready_for {
            findings.ready_for = answer.ready_for;
            findings.obstacle =
                Some(format!("{address} or a replica of it {}", lacking(Rules::NEWEST)));
        }
        Ok(answer.nodes)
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
    if let Err(obstacle) = all {
        (findings.ready_for, findings.obstacle) = (Rules::First, obstacle);
    }
    peer.state.lock().rules = findings;
    // The newest rules are tested last, so that a group in which all nodes know them does not pass through older ones.
    let possible = Rules::ALL.into_iter().filter(|rules| obstacle_to(server, *rules).is_none());
    let _ = start(server, possible.max().unwrap_or_default());
}

/// What this primary waits for before it starts newer rules.
pub fn obstacle(server: &dyn RegionHost) -> Option<String> {
    let in_force = server.engine().regions.settings.rules;
    Rules::ALL.into_iter().filter(|it| *it > in_force).find_map(|it| obstacle_to(server, it))
}

fn obstacle_to(server: &dyn RegionHost, rules: Rules) -> Option<String> {
    if let Some(reason) = own_obstacle(server, rules) {
        return Some(reason);
    }
    let mut is_vouched_for = !server.cluster().is_on();
    for member in server.engine().regions.settings.peers() {
        let peer = server.links().peer(&member.name);
        let findings = peer.map(|peer| peer.state.lock().rules.clone()).unwrap_or_default();
        if findings.ready_for < rules {
            let reason = findings.obstacle.unwrap_or_else(|| "not asked yet".to_owned());
            return Some(format!("region '{}': {reason}", member.name));
        }
        is_vouched_for |= findings.vouches_for >= rules;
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
        close_old_replicas(server, rules);
        region_state::change_settings(server.node(), &settings);
        notice(&format!("This region uses merge rules {}", rules.number()));
        Ok(())
    });
    started.unwrap_or_else(|| Err(LinkError::new("the server is shutting down")))
}

/// Keeps the rules from starting until the replicas have had time to connect.
pub(super) fn wait_for_replicas(server: &dyn RegionHost) {
    server.links().replicas_in_doubt.lock().extend(Rules::ALL.map(|it| (it, Instant::now())));
}

/// The timekeeper's regular check. The rules can also arrive from a primary or with a slot, while an old replica is attached.
pub(super) fn watch_replicas(server: &dyn RegionHost) {
    let in_force = server.engine().regions.settings.rules;
    close_old_replicas(server, in_force);
    for rules in Rules::ALL.into_iter().filter(|rules| *rules > in_force) {
        if server.is_replica() || old_replica(server, rules).is_some() {
            server.links().replicas_in_doubt.lock().insert(rules, Instant::now());
        }
    }
}

/// Ends the links of replicas that lack these rules, or cannot read the prefixes. They are refused when they connect again.
fn close_old_replicas(server: &dyn RegionHost, rules: Rules) {
    for replica in server.replication().replicas.all() {
        let state = replica.replica_state.lock();
        let is_old =
            lacks(&state, rules) || lacks_prefixes(&state, &server.engine().regions.settings);
        drop(state);
        if is_old {
            replica.close();
        }
    }
}

/// Refuses a replica that could not apply the deltas of this region.
///
/// # Errors
/// The replica lacks the rules in force, or cannot read the prefixes.
pub fn check_replica(server: &Node, state: &ReplicaState) -> Result<(), CommandError> {
    let rules = server.engine.regions.settings.rules;
    if lacks_prefixes(state, &server.engine.regions.settings) {
        return Err(CommandError::new(format!("ERR this replica {}", lacking_prefixes())));
    }
    match lacks(state, rules) {
        true => Err(CommandError::new(format!("ERR this replica {}", lacking(rules)))),
        false => Ok(()),
    }
}

/// The end of a sentence about a server of an older release.
pub(super) fn lacking(rules: Rules) -> String {
    let (number, release) = (rules.number(), rules.since());
    format!("lacks merge rules {number} of regions: upgrade it to Larder {release} or later")
}

/// Whether a replica could not read the prefixes in these settings.
pub(super) fn lacks_prefixes(state: &ReplicaState, settings: &Settings) -> bool {
    settings.own().is_some()
        && settings.has_new_prefixes()
        && !state.capabilities.new_region_prefixes
        && !state.snapshot_only
}

/// The end of a sentence about such a replica.
pub(super) fn lacking_prefixes() -> String {
    let release = Settings::NEW_PREFIXES_SINCE;
    format!("lacks local prefixes and changes of prefixes: upgrade it to Larder {release} or later")
}

fn lacks(state: &ReplicaState, rules: Rules) -> bool {
    let knows = match rules {
        Rules::First | Rules::Second => true,
        Rules::Third => state.capabilities.third_region_rules,
    };
    !knows && !state.snapshot_only
}

fn own_obstacle(server: &dyn RegionHost, rules: Rules) -> Option<String> {
    if let Some(address) = old_replica(server, rules) {
        return Some(format!("the replica {address}, which {}", lacking(rules)));
    }
    // A cluster lists its replicas even while they are away.
    let doubt = server.links().replicas_in_doubt.lock().get(&rules).copied();
    let doubt = doubt.filter(|then| !server.cluster().is_on() && then.elapsed() < RECONNECT);
    doubt.map(|_| "replicas to connect".to_owned())
}

fn old_replica(server: &dyn RegionHost, rules: Rules) -> Option<String> {
    server.replication().replicas.all().into_iter().find_map(|replica| {
        let state = replica.replica_state.lock();
        lacks(&state, rules).then(|| format!("{}:{}", replica.host(&state), state.port))
    })
}
