//! What a plan does to replicas that are smaller than their primaries. A replica evicts nothing, so it outgrows its limit, and
//! evicts the excess only once it is promoted. It must never change a node.

use larder_cluster::NodeId;
use larder_cluster::layout::{Layout, Memory, Node};

use super::failure::Failure;
use super::room::{assume_maxstorage, limit_in_bytes};
use super::session::Session;
use super::settings::{Change, options_after};
use crate::memory::mib;
use crate::plan::{Draft, Step};

/// Gives the nodes of a layout the limits that they will have with the cluster's settings and these changes.
pub(super) fn assume_limits(
    session: &mut Session,
    layout: &mut Layout,
    changes: &[Change],
) -> Result<(), Failure> {
    for node in &mut layout.nodes {
        let Some(mut info) = session.survey().info(node.id).cloned() else { continue };
        let mut options = session.inherited.get(&node.id).cloned().unwrap_or_default();
        options.extend(options_after(session, node.id, changes)?);
        if let Some(limit) = options.get("maxmemory").and_then(|it| limit_in_bytes(it, &info)) {
            info.assume("maxmemory", limit.to_string());
        }
        assume_maxstorage(&mut info, options.get("maxstorage").map(String::as_str));
        node.memory = info.memory();
    }
    Ok(())
}

/// A replica and its primary, at the step that makes it a replica or promotes it.
struct Pair {
    replica: NodeId,
    primary: NodeId,
    own: Memory,
    of_primary: Memory,
    is_promoted: bool,
}

impl Pair {
    /// Whether the primary already holds more than the replica has room for.
    fn overflows(&self) -> bool {
        self.own.is_smaller_than(&self.of_primary) && self.own.is_below(self.of_primary.held())
    }
}

/// Follows the steps, and passes each shard's data on to its new members.
fn pairs(before: &Layout, draft: &Draft) -> Vec<Pair> {
    let (mut layout, mut pairs) = (before.clone(), Vec::new());
    for node in &mut layout.nodes {
        node.memory = draft.layout.node(node.id).map_or(node.memory, |after| after.memory);
    }
    for step in &draft.steps {
        let ids = match *step {
            Step::Replicate { node, primary } => Some((node, primary)),
            Step::FailOver(heir, _) => {
                layout.node(heir).and_then(Node::primary).map(|primary| (heir, primary))
            }
            _ => None,
        };
        if let Some((replica, primary)) = ids
            && let Some(of_primary) = layout.node(primary).map(|node| node.memory)
            && let Some(own) = layout.node_mut(replica).map(|node| &mut node.memory)
        {
            let is_promoted = matches!(step, Step::FailOver(..));
            pairs.push(Pair { replica, primary, own: *own, of_primary, is_promoted });
            (own.used, own.cold) = (of_primary.held().min(own.room().unwrap_or(u64::MAX)), 0);
        }
        step.apply(&mut layout);
    }
    pairs
}

/// The primary of a replica after the plan, if the replica is too small for it.
fn outgrown_by(after: &Layout, replica: NodeId) -> Option<&Node> {
    let node = after.node(replica)?;
    after.node(node.primary()?).filter(|primary| node.memory.is_too_small_for(&primary.memory))
}

fn room(memory: &Memory) -> String {
    mib(memory.room().unwrap_or(0))
}

/// Refuses a plan that adds a replica which stays too small for its primary's limit, or which cannot hold what its primary has now.
pub(super) fn require_consent(session: &Session, draft: &Draft) -> Result<(), Failure> {
    if session.options.allows_small_replica {
        return Ok(());
    }
    let (before, mut lines, mut fitting) = (session.layout(), Vec::new(), u64::MAX);
    for pair in pairs(before, draft).iter().filter(|pair| !pair.is_promoted) {
        let needed = match outgrown_by(&draft.layout, pair.replica) {
            Some(primary) => format!("{} may fill {}", primary.address, room(&primary.memory)),
            None if pair.overflows() => {
                format!("{} holds {}", before.name(pair.primary), mib(pair.of_primary.held()))
            }
            None => continue,
        };
        let name = before.name(pair.replica);
        lines.push(format!("{name} has room for {}, but its primary {needed}.", room(&pair.own)));
        fitting = fitting.min(pair.own.room().unwrap_or(u64::MAX) - pair.own.disk);
    }
    if lines.is_empty() {
        return Ok(());
    }
    let problem = format!(
        "The plan gives a shard a replica that is too small. A replica does not evict, so it can run out of memory.\n  - {}",
        lines.join("\n  - ")
    );
    Err(Failure::new(problem).advise(format!(
        "Give each shard machines of one size, or first set maxmemory to {}mb on all nodes with `larder cluster config set`. To go on \
         as it is, add --allow-small-replica, or set allowSmallReplica in the file or the chart.",
        fitting >> 20
    )))
}

/// Warns of replicas that are too small only while the plan runs, and of those that evict when it promotes them. The findings of
/// the planned layout name the replicas that stay too small.
pub(super) fn warnings(before: &Layout, draft: &Draft) -> Vec<String> {
    let warning = |pair: &Pair| {
        let (name, held) = (before.name(pair.replica), pair.of_primary.held());
        let is_passing = outgrown_by(&draft.layout, pair.replica).is_none()
            && (pair.overflows() || pair.own.is_too_small_for(&pair.of_primary));
        match pair.is_promoted {
            true if pair.overflows() => Some(format!(
                "As the primary, node {name} will evict about {} or refuse writes: it has room for {}, and its shard holds {}.",
                mib(held - pair.own.room()?),
                room(&pair.own),
                mib(held)
            )),
            false if is_passing => Some(format!(
                "While the plan runs, {name} is a replica of the larger node {}, which holds {}. It has room for {}, and does not evict.",
                before.name(pair.primary),
                mib(held),
                room(&pair.own)
            )),
            true | false => None,
        }
    };
    pairs(before, draft).iter().filter_map(warning).collect()
}
