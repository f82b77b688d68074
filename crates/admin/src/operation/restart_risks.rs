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

/// The warnings for a restart of these nodes.
///
/// # Errors
/// A node would not start from its files.
pub(super) fn check(session: &mut Session, nodes: &[Node]) -> Result<Vec<String>, Failure> {
    let mut warnings = undone(session, nodes)?;
    warnings.extend(refused_writes(session, nodes));
    Ok(warnings)
}

fn undone(session: &mut Session, nodes: &[Node]) -> Result<Vec<String>, Failure> {
    let (mut known, mut unknown) = (BTreeMap::<_, Vec<NodeId>>::new(), Vec::new());
    for id in nodes.iter().map(|node| node.id) {
        if session.survey().info(id).is_none() {
            continue;
        }
        let Some(rows) = unsaved(session, id)? else {
            let stats =
                session.call(id, &["INFO", "commandstats"]).map(|it| Info::parse(&lossy(&it)));
            if stats.is_ok_and(|it| LOCAL_CHANGES.iter().any(|name| !it.text(name).is_empty())) {
                unknown.push(id);
            }
            continue;
        };
        rows.into_iter().for_each(|row| known.entry(row).or_default().push(id));
    }
    let layout = session.layout();
    let known = known.iter().map(|((kind, names), ids)| {
        format!(
            "A restart changes these {kind}s on {}, because the files and settings have other values than those in force: {}. \
             To keep a change, repeat it with `larder cluster {}` first.",
            layout.names(ids),
            Difference::list(names),
            if kind == "user" { "user" } else { "config set" }
        )
    });
    let unknown = (!unknown.is_empty()).then(|| {
        format!(
            "Users or options were changed on {} since the start. A restart undoes what ACL SAVE or CONFIG REWRITE has not saved.",
            layout.names(&unknown)
        )
    });
    Ok(known.chain(unknown).collect())
}

/// The names that a restart would change, by kind; `None` if the node cannot tell.
fn unsaved(
    session: &mut Session,
    id: NodeId,
) -> Result<Option<BTreeMap<String, Vec<String>>>, Failure> {
    if session.survey().settings_state(id).is_none() {
        return Ok(None);
    }
    let address = session.node(id)?.address.clone();
    let reply = match session.pool.call(&address, &["SETTINGS", "UNSAVED"]) {
        Ok(reply) => reply,
        Err(error) if error.has_code("BADFILES") => {
            return Err(Failure::from(error)
                .advise("The node would not start again. Correct its files first."));
        }
        Err(_) => return Ok(None),
    };
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for row in replies::items(&reply) {
        if let [kind, name] = replies::items(row) {
            names.entry(lossy(kind)).or_default().push(lossy(name));
        }
    }
    Ok(Some(names))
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
