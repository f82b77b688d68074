//! The states that commands wait for. Each function returns what is still missing, as a sentence, or `None` once the state
//! is reached. It must never do I/O.

use larder_cluster::NodeId;
use larder_cluster::bus::flags;
use larder_cluster::layout::{Health, Node, Verdict, WorkKind};
use larder_cluster::replication::SyncState;

use crate::survey::{NodeState, Survey};

/// The nodes that answered, without the `ignored` ones.
fn answering<'a>(
    survey: &'a Survey,
    ignored: &'a [NodeId],
) -> impl Iterator<Item = (&'a Node, &'a NodeState)> + Clone {
    let nodes = survey.layout.nodes.iter().filter(|node| !ignored.contains(&node.id));
    nodes.filter_map(|node| Some((node, survey.state(node.id).filter(|it| it.info.is_some())?)))
}

/// All slots are served.
pub(super) fn serving(survey: &Survey) -> Option<String> {
    let worst = survey.layout.findings().into_iter().next()?;
    (worst.verdict == Verdict::Down).then_some(worst.sentence)
}

/// Every node answers.
pub(super) fn all_answer(survey: &Survey) -> Option<String> {
    survey.layout.nodes.iter().find_map(|node| silence(survey, node.id))
}

/// This node answers.
pub(super) fn silence(survey: &Survey, id: NodeId) -> Option<String> {
    let error =
        survey.state(id).map_or(Some("it is not a member"), |state| state.error.as_deref())?;
    Some(format!(
        "Node {} is unreachable: {}.",
        survey.layout.name(id),
        error.trim_end_matches('.')
    ))
}

/// This node serves. A new one first has to learn the owners of all slots.
pub(super) fn ready(survey: &Survey, id: NodeId) -> Option<String> {
    let node = survey.layout.node(id).filter(|node| node.health != Health::Up)?;
    Some(format!("Node {} does not serve yet.", node.address))
}

/// This node knows that keepers are on. Until then it would take a shard over by itself, and the roster would undo that.
pub(super) fn has_roster(survey: &Survey, id: NodeId) -> Option<String> {
    let roster = survey.info(id).and_then(|info| info.number("cluster_roster_number"));
    roster
        .is_none()
        .then(|| format!("Node {} has not heard from the keepers.", survey.layout.name(id)))
}

/// No atomic slot migration is running.
pub(super) fn no_migration(survey: &Survey) -> Option<String> {
    let open = survey.layout.moves.iter().find(|open| open.is_atomic)?;
    let (from, to) = (survey.layout.name(open.from), survey.layout.name(open.to));
    Some(format!("Slots are still moving from {from} to {to}."))
}

/// All nodes name the same owner for each slot.
pub(super) fn slots_agreed(survey: &Survey, ignored: &[NodeId]) -> Option<String> {
    let (node, _) = answering(survey, ignored).find(|(node, _)| node.disagrees)?;
    Some(format!("Node {} names other owners for some slots.", node.address))
}

/// All nodes know each other's roles and slots, and none suspects another that answers.
pub(super) fn agreed(survey: &Survey, ignored: &[NodeId]) -> Option<String> {
    if survey.layout.is_standalone {
        return None;
    }
    let nodes = answering(survey, ignored);
    let gap = nodes.clone().find_map(|(viewer, state)| {
        nodes.clone().find_map(|(node, _)| {
            let problem = match state.line(node.id) {
                None => "does not know",
                Some(line) if line.primary != node.primary() => "does not know the role of",
                Some(line) if line.flags & (flags::FAIL | flags::PFAIL) != 0 => {
                    "has no contact with"
                }
                Some(_) => return None,
            };
            Some(format!("Node {} {problem} {}.", viewer.address, node.address))
        })
    });
    gap.or_else(|| slots_agreed(survey, ignored))
}

/// The replicas that answer and are `wanted` have caught up with their primaries. Their disks are left to [`sound_disks`], because
/// the commands that replace a node must work beside a bad one.
pub(super) fn in_sync(
    survey: &Survey,
    ignored: &[NodeId],
    wanted: impl Fn(&Node) -> bool,
) -> Option<String> {
    let mut replicas =
        answering(survey, ignored).filter(|(node, _)| !node.is_primary() && wanted(node));
    // The link to the former primary may be reported as up for a moment, so the histories are compared as well.
    let (node, _) = replicas.find(|(node, _)| {
        node.health != Health::Up
            || node.sync_state == Some(SyncState::Lagging)
            || survey.lag(node.id).is_none()
    })?;
    let primary = survey.layout.name(node.primary()?);
    Some(format!("Replica {} is not in sync with {primary}.", node.address))
}

/// No replica that is `wanted` has a bad disk.
pub(super) fn sound_disks(survey: &Survey, wanted: impl Fn(&Node) -> bool) -> Option<String> {
    let is_bad = |node: &&Node| wanted(node) && node.sync_state == Some(SyncState::BadDisk);
    let node = survey.layout.nodes.iter().find(is_bad)?;
    Some(format!("Replica {} is not in sync: its disk hangs, fails or is full.", node.address))
}

/// After a sync, a node writes a new AOF. Until that is complete, it refuses SHUTDOWN, and a crash would bring back its old data.
pub(super) fn complete_aof(survey: &Survey, id: NodeId) -> Option<String> {
    let node = survey.layout.node(id)?;
    let is_writing = node.work.iter().any(|it| it.kind == WorkKind::NewAof);
    is_writing.then(|| format!("The AOF of {} is not complete yet.", node.address))
}

/// The cluster serves, its nodes agree, and all replicas are in sync.
pub(super) fn calm(survey: &Survey, ignored: &[NodeId]) -> Option<String> {
    serving(survey)
        .or_else(|| agreed(survey, ignored))
        .or_else(|| in_sync(survey, ignored, |_| true))
}

/// Whether a load, a sync or a slot move has advanced between two surveys, or a replica that is far behind has gained ground.
pub(super) fn has_advanced(before: &Survey, now: &Survey) -> bool {
    const FAR_BYTES: u64 = 16 << 20;
    let counted = |survey: &Survey, id| {
        let state = survey.state(id)?;
        let info = state.info.as_ref().or(state.starting_info.as_ref())?;
        let work = info.work().into_iter().filter(|it| !it.is_routine()).map(|it| it.done);
        // Other products have only these.
        let fields = ["master_sync_read_bytes", "loading_loaded_bytes"].map(|it| info.number(it));
        Some(work.chain(fields.into_iter().flatten()).fold(0, u64::wrapping_add))
    };
    now.layout.nodes.iter().any(|Node { id, .. }| {
        counted(now, *id) > counted(before, *id).or(Some(0))
            || now.lag(*id).is_some_and(|lag| lag > FAR_BYTES && Some(lag) < before.lag(*id))
    })
}
