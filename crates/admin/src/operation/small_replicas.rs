//! What a plan does to replicas that are smaller than their primaries. A replica evicts nothing, so it outgrows its limit, and
//! evicts the excess only once it is promoted. It must never change a node.

use std::collections::BTreeMap;

use larder_cluster::NodeId;
use larder_cluster::layout::{Layout, Memory, Node};

use super::consent::{Harm, Risk};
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

/// A replica that gets another primary holds no more afterwards than that one does.
pub(super) fn assume_synced(before: &Layout, after: &mut Layout) {
    for node in after.nodes.clone() {
        if node.primary() != before.node(node.id).and_then(Node::primary)
            && let Some(primary) = node.primary().and_then(|id| after.node(id)).map(|it| it.memory)
            && let Some(own) = after.node_mut(node.id).map(|it| &mut it.memory)
        {
            own.used = own.used.min(primary.held()).min(primary.room().unwrap_or(u64::MAX));
        }
    }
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
    session.require_consent(risk(session.layout(), draft)).map(drop)
}

fn risk(before: &Layout, draft: &Draft) -> Option<Risk> {
    let mut subjects = Vec::new();
    let (mut lines, mut fitting, mut stays_small) = (Vec::new(), u64::MAX, false);
    let mut excess: BTreeMap<NodeId, u64> = BTreeMap::new();
    for pair in pairs(before, draft).iter().filter(|pair| !pair.is_promoted) {
        let needed = match outgrown_by(&draft.layout, pair.replica) {
            Some(primary) => {
                stays_small = true;
                format!("{} may fill {}", primary.address, room(&primary.memory))
            }
            None if pair.overflows() => {
                let most = excess.entry(pair.primary).or_default();
                *most = (*most).max(pair.of_primary.held() - pair.own.room().unwrap_or(0));
                format!("{} holds {}", before.name(pair.primary), mib(pair.of_primary.held()))
            }
            None => continue,
        };
        let name = before.name(pair.replica);
        subjects.push(format!("replica={name}"));
        lines.push(format!("{name} has room for {}, but its primary {needed}.", room(&pair.own)));
        fitting = fitting.min(pair.own.room().unwrap_or(u64::MAX) - pair.own.disk);
    }
    if lines.is_empty() {
        return None;
    }
    let (problem, cure) = match stays_small {
        true => (
            "The plan gives a shard a replica that is too small. A replica does not evict, so it can run out of memory.".to_owned(),
            "Give each shard machines of one size",
        ),
        false => (
            format!(
                "The data does not fit the new machines. About {} would be evicted when they take over. Until then they are replicas, which \
                 do not evict, so they can run out of memory.",
                mib(excess.values().sum())
            ),
            "Use larger machines",
        ),
    };
    let problem = format!("{problem}\n  - {}", lines.join("\n  - "));
    Some(Risk::of_all(Harm::SmallReplica, subjects, problem).unless(format!(
        "{cure}, or first set maxmemory to {}mb on all nodes with `larder cluster config set`, which evicts what does not fit.",
        fitting >> 20
    )))
}

/// Names each shard that the plan forms or changes, and whose primary leaves memory of its replicas unused.
fn capped_shards(draft: &Draft) -> impl Iterator<Item = String> {
    let is_changed = |id: NodeId| {
        draft.steps.iter().any(|step| {
            matches!(*step, Step::Replicate { node, .. } | Step::FailOver(node, _) if node == id)
        })
    };
    draft.layout.owners().filter_map(move |primary| {
        let replicas = || draft.layout.replicas_of(primary.id);
        let largest = replicas().max_by_key(|it| it.memory.room())?;
        let is_new = replicas().chain([primary]).any(|it| is_changed(it.id));
        (is_new && primary.memory.is_smaller_than(&largest.memory)).then(|| {
            format!(
                "The shard of {} can hold only {}, the size of that node, although its replica {} has room for {}. To use all memory, \
                 give the shard machines of one size.",
                primary.address,
                room(&primary.memory),
                largest.address,
                room(&largest.memory)
            )
        })
    })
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
    pairs(before, draft).iter().filter_map(warning).chain(capped_shards(draft)).collect()
}

#[cfg(test)]
mod tests {
    use larder_cluster::SlotSet;
    use larder_cluster::layout::Address;

    use super::*;
    use crate::plan::FailoverMode;

    fn id(number: usize) -> NodeId {
        NodeId::parse(format!("{number:040}").as_bytes()).unwrap()
    }

    /// Nodes with their limit and use in MiB. The first has all slots.
    fn machines(sizes: &[(u64, u64)]) -> Layout {
        let mut layout = Layout::default();
        for (number, (limit, used)) in sizes.iter().enumerate() {
            let memory = Memory { limit: Some(limit << 20), used: used << 20, ..Memory::default() };
            let address = Address::new(format!("10.0.0.{number}"), 6379);
            layout.nodes.push(Node { memory, ..Node::new(id(number), address) });
        }
        layout.nodes[0].slots = SlotSet::all();
        layout
    }

    fn replicating(before: &Layout, node: usize, primary: usize) -> Draft {
        let mut draft = Draft::new(before.clone());
        draft.push(Step::Replicate { node: id(node), primary: id(primary) });
        draft
    }

    #[test]
    fn a_plan_says_once_that_the_smallest_machine_caps_its_shard() {
        let before = machines(&[(30, 0), (80, 0)]);
        let draft = replicating(&before, 1, 0);
        assert!(warnings(&before, &draft).concat().contains("can hold only 30.0 MiB"));
        assert!(warnings(&draft.layout, &Draft::new(draft.layout.clone())).is_empty());
    }

    #[test]
    fn a_move_to_smaller_machines_is_refused_for_what_it_evicts() {
        let before = machines(&[(80, 53), (30, 0), (30, 0)]);
        let mut draft = replicating(&before, 1, 0);
        draft.push(Step::Replicate { node: id(2), primary: id(0) });
        let said = |draft: &Draft| format!("{:?}", risk(&before, draft).unwrap());
        assert!(said(&draft).contains("machines of one size"));
        draft.push(Step::FailOver(id(1), FailoverMode::Coordinated));
        draft.push(Step::Forget(vec![id(0)]));
        let said = said(&draft);
        assert!(
            said.contains("About 23.0 MiB would be evicted") && said.contains("to 30mb"),
            "{said}"
        );
        assert!(!said.contains("one size"), "{said}");
    }

    #[test]
    fn a_replica_that_moves_to_a_primary_of_its_size_is_no_longer_outgrown() {
        let before = replicating(&machines(&[(80, 70), (30, 70), (30, 25)]), 1, 0).layout;
        let said =
            |draft: &Draft| crate::operation::steps::plan_of(&before, draft).warnings.concat();
        assert!(said(&Draft::new(before.clone())).contains("has outgrown"));
        assert!(!said(&replicating(&before, 1, 2)).contains("has outgrown"));
    }
}
