//! What a rolling restart would undo or interrupt: changes that are in no file, files that keep a node from starting, and writes
//! that need a replica. It must never change a node.

use std::collections::BTreeMap;

use larder_cluster::NodeId;
use larder_cluster::layout::{Difference, Node};

use super::failure::Failure;
use super::session::Session;
use crate::info::Info;
use crate::replies::{self, lossy};

/// The commands with which users and options change on a node alone, as INFO names them.
const LOCAL_CHANGES: [&str; 3] =
    ["cmdstat_acl|setuser", "cmdstat_acl|deluser", "cmdstat_config|set"];

/// What one node says that its restart would do.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    Users(Vec<String>),
    Options(Vec<String>),
    /// It cannot use its files, for this reason. They may be meant for the newer program that the restart brings.
    BadFiles(String),
    /// No release would start with its ports, folders or certificates, for this reason.
    CannotStart(String),
    /// It cannot tell, and has run commands that change users or options.
    Unknown,
}

/// How the nodes stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    InTurn,
    AllAtOnce,
}

/// Refuses a restart of these nodes that would break the cluster, and returns the warnings for any other.
pub(super) fn check(
    session: &mut Session,
    nodes: &[Node],
    order: Order,
) -> Result<Vec<String>, Failure> {
    let mut found: BTreeMap<Risk, Vec<NodeId>> = BTreeMap::new();
    for node in nodes {
        risks(session, node)
            .into_iter()
            .for_each(|risk| found.entry(risk).or_default().push(node.id));
    }
    let mut warnings = Vec::new();
    for (risk, ids) in &found {
        let sentence = risk.sentence(&session.layout().names(ids));
        if let (Risk::CannotStart(_), _) | (Risk::BadFiles(_), Order::AllAtOnce) = (risk, order) {
            return Err(Failure::new(sentence)
                .advise("Correct the files, and test them with `larder check`."));
        }
        warnings.push(sentence);
    }
    check_tls_switch(session, &found, order)?;
    if order == Order::InTurn {
        warnings.extend(refused_writes(session, nodes));
    }
    Ok(warnings)
}

/// Nodes with and without TLS on their links cannot reach each other.
fn check_tls_switch(
    session: &Session,
    found: &BTreeMap<Risk, Vec<NodeId>>,
    order: Order,
) -> Result<(), Failure> {
    let changing = |option: &str| -> Vec<NodeId> {
        let changes = |risk: &Risk| matches!(risk, Risk::Options(names) if names.iter().any(|it| it == option));
        found.iter().filter(|(risk, _)| changes(risk)).flat_map(|(_, ids)| ids.clone()).collect()
    };
    let (layout, switching) = (session.layout(), changing("tls-cluster"));
    let moves_replication =
        !changing("tls-replication").is_empty() && !changing("tls-port").is_empty();
    let problem = match order {
        Order::InTurn if layout.nodes.len() > 1 && (!switching.is_empty() || moves_replication) => {
            "The files switch TLS between the nodes on or off. A rolling restart would split the cluster, and lose writes.".to_owned()
        }
        Order::AllAtOnce if (1..layout.nodes.len()).contains(&switching.len()) => {
            format!("Only the files of {} change tls-cluster.", layout.names(&switching))
        }
        _ => return Ok(()),
    };
    Err(Failure::new(problem).advise(
        "Change the files of all nodes, run `larder cluster shutdown`, and start the nodes again.",
    ))
}

impl Risk {
    fn sentence(&self, nodes: &str) -> String {
        let changes = |what: &str, names: &[String], command: &str| {
            format!(
                "A restart changes these {what} on {nodes}, because the files and settings have other values than those in \
                 force: {}. To keep a change, repeat it with `larder cluster {command}` first.",
                Difference::list(names)
            )
        };
        match self {
            Risk::Users(names) => changes("users", names, "user"),
            Risk::Options(names) => changes("options", names, "config set"),
            Risk::BadFiles(reason) | Risk::CannotStart(reason) => {
                format!("The program on {nodes} would not start from its present files: {reason}")
            }
            Risk::Unknown => format!(
                "Users or options were changed on {nodes} since the start. A restart undoes what ACL SAVE or CONFIG REWRITE \
                 has not saved."
            ),
        }
    }
}

fn risks(session: &mut Session, node: &Node) -> Vec<Risk> {
    let Some(info) = session.survey().info(node.id) else { return Vec::new() };
    let can_tell = info.settings_state().is_some();
    let reply = match can_tell.then(|| session.pool.call(&node.address, &["SETTINGS", "UNSAVED"])) {
        Some(Ok(reply)) => reply,
        Some(Err(error)) if error.has_code("CANTSTART") => {
            return vec![Risk::CannotStart(error.cause.to_string())];
        }
        Some(Err(error)) if error.has_code("BADFILES") => {
            return vec![Risk::BadFiles(error.cause.to_string())];
        }
        _ => {
            let stats = session
                .pool
                .text(&node.address, &["INFO", "commandstats"])
                .map(|it| Info::parse(&it));
            let has_changes =
                stats.is_ok_and(|it| LOCAL_CHANGES.iter().any(|name| !it.text(name).is_empty()));
            return has_changes.then_some(Risk::Unknown).into_iter().collect();
        }
    };
    let names = |wanted: &str| {
        let names = replies::items(&reply).iter().filter_map(|row| match replies::items(row) {
            [kind, name] if replies::text(kind) == wanted => Some(lossy(name)),
            _ => None,
        });
        Some(names.collect::<Vec<_>>()).filter(|names| !names.is_empty())
    };
    names("user").map(Risk::Users).into_iter().chain(names("option").map(Risk::Options)).collect()
}

/// Any node of a shard may be its primary while another one restarts.
fn refused_writes(session: &mut Session, nodes: &[Node]) -> Option<String> {
    let layout = session.layout().clone();
    let mut number = |id, name| session.option(id, name).ok().flatten()?.parse::<usize>().ok();
    let mut shards = Vec::new();
    for owner in layout.owners() {
        let members: Vec<NodeId> =
            layout.replicas_of(owner.id).chain([owner]).map(|it| it.id).collect();
        let Some(left) = members.len().checked_sub(2) else { continue };
        let refuses = |id: &NodeId| {
            number(*id, "min-replicas-to-write") > Some(left)
                && number(*id, "min-replicas-max-lag") != Some(0)
        };
        if nodes.iter().any(|node| members.contains(&node.id)) && members.iter().any(refuses) {
            shards.push(owner.id);
        }
    }
    (!shards.is_empty()).then(|| {
        format!(
            "The shards of {} refuse writes (NOREPLICAS) while one of their nodes is away, because min-replicas-to-write \
             needs all their replicas. Add replicas, or lower that option meanwhile.",
            layout.names(&shards)
        )
    })
}
