//! Rebuilds the shards whose nodes have all returned without their files. It must never
//! take a node for lost because it is silent.

use larder_cluster::NodeId;
use larder_cluster::layout::Node;

use super::consent::{Harm, Risk};
use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::settings::joining;
use super::{conditions, keepers, steps};
use crate::info::Info;
use crate::plan::Step;
use crate::survey::Survey;

/// The primaries of the shards of which no copy is left.
pub(super) fn find(survey: &Survey, declared: &[NodeId]) -> Vec<NodeId> {
    let layout = &survey.layout;
    let is_lost = |owner: &&Node| {
        // An interrupted run may have made an empty node a replica already.
        let has_nothing = |node: &Node| {
            is_replaced(survey, node, declared) || (node.has_never_synced && is_empty(survey, node))
        };
        is_replaced(survey, owner, declared) && layout.replicas_of(owner.id).all(has_nothing)
    };
    layout.owners().filter(is_lost).map(|owner| owner.id).collect()
}

fn is_empty(survey: &Survey, node: &Node) -> bool {
    survey.info(node.id).is_some_and(|info| Info::keys(info) == 0 && info.text("loading") != "1")
}

/// Whether a node holds no data that its shard could go on with.
pub(super) fn has_no_copy(survey: &Survey, node: &Node) -> bool {
    survey.info(node.id).is_none() || (node.has_never_synced && is_empty(survey, node))
}

/// Whether a declared node answers in the place of `old`. A host name counts before the address, which containers swap.
fn is_replaced(survey: &Survey, old: &Node, declared: &[NodeId]) -> bool {
    let host_name = |id| {
        let lines = survey.states.values().filter_map(|state| state.line(id));
        lines.map(|line| line.hostname.clone()).find(|name| !name.is_empty())
    };
    if survey.info(old.id).is_some() || declared.contains(&old.id) {
        return false;
    }
    let name = host_name(old.id);
    declared.iter().filter_map(|id| survey.layout.node(*id)).any(|new| match name {
        Some(_) => host_name(new.id) == name && [0, new.address.port].contains(&old.address.port),
        // The members drop the address of a node when another one answers there.
        None => !old.address.is_known() || new.address == old.address,
    })
}

/// Whether a cluster without an AOF has lost its majority for good, because most keepers have returned under new IDs.
pub(super) fn have_keepers_lost_folders(survey: &Survey, declared: &[NodeId]) -> bool {
    let keepers = || survey.layout.nodes.iter().filter(|node| node.is_keeper);
    let has_aof =
        |node: &Node| survey.info(node.id).is_some_and(|it| it.text("aof_enabled") == "1");
    2 * keepers().filter(|node| is_replaced(survey, node, declared)).count() > keepers().count()
        && !survey.layout.is_no_loss
        && !survey.layout.nodes.iter().any(has_aof)
}

/// The subject of the standing consent by which a cache without persistence heals after any loss.
pub const MEMORY_ONLY: &str = "memory-only";

/// Refuses to give up the data of these nodes without consent. `what` names them as subjects.
pub(super) fn require_consent(
    session: &mut Session,
    (what, ids): (&str, &[NodeId]),
    problem: String,
    cure: &str,
) -> Result<(), Failure> {
    let mut has_persistence = false;
    for id in session.survey().answering().iter().map(|node| node.id).collect::<Vec<_>>() {
        has_persistence |= session
            .survey()
            .info(id)
            .is_some_and(|it| it.text("aof_enabled") == "1")
            || session.option(id, "save").ok().flatten().is_none_or(|points| !points.is_empty());
    }
    let standing = Risk::new(Harm::Loss, MEMORY_ONLY, "");
    if !has_persistence && session.require_consent([standing]).is_ok() {
        return Ok(());
    }
    let subjects = ids.iter().map(|id| format!("{what}={:.8}", id.as_str())).collect();
    session.require_consent([Risk::of_all(Harm::Loss, subjects, problem).unless(cure)]).map(drop)
}

/// Lets an empty node take over each `lost` shard. `new` are the declared nodes that are no members yet.
pub(super) fn rebuild(
    session: &mut Session,
    lost: &[NodeId],
    declared: &[NodeId],
    new: &[NodeId],
) -> Result<Outcome, Failure> {
    let names = session.layout().names(lost);
    let problem = format!(
        "All nodes of the shard of {names} have lost their files or do not answer, so its keys would be given up."
    );
    let (failure, seed) = (Failure::new(problem.clone()), session.seed().clone());
    if !session.layout().has_keepers() {
        return Err(failure
            .advise(format!("Give its keys up with `larder cluster fix {seed} --accept-loss`.")));
    }
    keepers::require_majority(session.layout())?;
    require_consent(session, ("shard", lost), problem, "Start one of them with its files.")?;
    session.lock()?;
    let joining = joining::prepare(session, new)?;
    let (survey, layout) = (session.survey(), session.layout());
    let mut plan = Plan { tasks: Vec::from_iter(joining.before), warnings: joining.warnings };
    plan.tasks.extend((!new.is_empty()).then(|| steps::task(layout, Step::Join(new.to_vec()))));
    plan.tasks.extend(joining.after);
    let empty =
        layout.nodes.iter().filter(|node| declared.contains(&node.id) && is_empty(survey, node));
    let mut idle =
        empty.clone().filter(|node| node.is_primary() && node.slots.is_empty() && !node.is_witness);
    for owner in lost.iter().copied() {
        if !layout.owners().any(|node| node.id == owner) || survey.info(owner).is_some() {
            return Err(Failure::passing("The cluster has changed while it was inspected."));
        }
        let heir = empty.clone().find(|node| node.primary() == Some(owner)).or_else(|| idle.next());
        let heir =
            heir.ok_or_else(|| {
            failure.clone().advise(format!(
                "An empty node must take its place. Start one, and run `larder cluster fix {seed} --accept-loss --with NODE`, or declare it for `apply`."
            ))
        })?;
        let (name, id, address) = (layout.name(owner), heir.id, heir.address.clone());
        plan.warnings.push(format!("The keys of the shard of {name} are lost for good."));
        plan.tasks.push(Task::new(
            format!("Serve the shard of {name} from the empty node {address}"),
            move |session| {
                session.wait_until(|survey| conditions::has_roster(survey, id))?;
                session.insist(&address, &["CLUSTER", "REPLICATE", owner.as_str()], |it| {
                    it.contains("Unknown node")
                })?;
                session.call(id, &["CLUSTER", "FAILOVER", "TAKEOVER", "ACCEPT-LOSS"]).map(drop)
            },
        ));
    }
    let outcome = session.execute(&plan)?;
    if outcome == Outcome::NothingToDo {
        return Err(Failure::passing("The cluster has changed while it was inspected."));
    }
    if outcome == Outcome::Done {
        session.wait_until(conditions::serving)?;
    }
    Ok(outcome)
}
