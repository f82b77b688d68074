//! Rebuilds the shards whose nodes have all returned without their files, and rescues a cache whose keepers have. It must never
//! take a node for lost because it is silent.

use std::time::Duration;

use larder_cluster::NodeId;
use larder_cluster::layout::Node;

use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::settings::joining;
use super::{conditions, keepers, repair, steps};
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

/// Overrides such keepers. No node can prove that a former process has ended, so this first waits until any lease that those processes
/// may hold or have granted is over, and until they would have been heard.
pub(super) fn rescue(session: &mut Session, accepts_loss: bool) -> Result<Outcome, Failure> {
    /// The longest grant is one node timeout.
    const SILENT_TIMEOUTS: u32 = 3;
    if !accepts_loss {
        return Err(Failure::new("Most keepers have returned without their files.").advise(
            "To go on with the data that the other nodes have, add --accept-loss, or acceptLoss in the file.",
        ));
    }
    let mut timeout_ms = 0;
    for id in session.survey().answering().iter().map(|node| node.id).collect::<Vec<_>>() {
        let own = session.option(id, "cluster-node-timeout")?.and_then(|it| it.parse().ok());
        timeout_ms = timeout_ms.max(own.unwrap_or(0));
    }
    let (before, silence) =
        (last_answers(session.survey()), Duration::from_millis(timeout_ms) * SILENT_TIMEOUTS);
    if !session.options.dry_run {
        session.operator.note(&format!(
            "Most keepers have returned without their files. Waiting {} s to be sure that their former processes are gone.",
            silence.as_secs()
        ));
        std::thread::sleep(silence);
        session.refresh()?;
        if last_answers(session.survey()) != before {
            return Err(Failure::passing("A keeper that seemed to be gone has been heard again."));
        }
    }
    repair::fix(session, true)
}

/// When each node that answers has last had an answer from each keeper that does not.
fn last_answers(survey: &Survey) -> Vec<(NodeId, NodeId, i64)> {
    let silent =
        survey.layout.nodes.iter().filter(|it| it.is_keeper && survey.info(it.id).is_none());
    let answers = silent.flat_map(|keeper| {
        let views =
            survey.states.iter().filter_map(|(id, state)| Some((*id, state.line(keeper.id)?)));
        views.map(|(id, line)| (keeper.id, id, line.pong_received))
    });
    answers.filter(|(.., moment)| *moment > 0).collect()
}

/// Lets an empty node take over each lost shard. `new` are the declared nodes that are no members yet.
pub(super) fn rebuild(
    session: &mut Session,
    declared: &[NodeId],
    new: &[NodeId],
    accepts_loss: bool,
) -> Result<Outcome, Failure> {
    let names = session.layout().names(&find(session.survey(), declared));
    let failure = Failure::new(format!("All nodes of the shard of {names} have lost their files."));
    let fix =
        format!("Give its keys up with `larder cluster fix {} --accept-loss`.", session.seed());
    if !session.layout().has_keepers() {
        return Err(failure.advise(fix));
    }
    keepers::require_majority(session.layout())?;
    if !accepts_loss {
        return Err(failure.advise(
            "Start one of them with its files. To go on without that shard's keys, add --accept-loss, or acceptLoss in the file.",
        ));
    }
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
    for owner in find(survey, declared) {
        let heir = empty.clone().find(|node| node.primary() == Some(owner)).or_else(|| idle.next());
        let heir =
            heir.ok_or_else(|| failure.clone().advise("Declare an empty node to take its place."))?;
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
