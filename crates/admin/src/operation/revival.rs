//! `fix`, the one command for a cluster that is down. It finds out which cure applies, and calls the code that `apply` and `failover`
//! have for it. It must never give up data without consent.

use std::time::Duration;

use larder_cluster::NodeId;
use larder_cluster::layout::{Address, Node};

use super::consent::{Consents, Harm, Risk};
use super::failure::Failure;
use super::repair::{self, Promotion};
use super::session::{Outcome, Plan, Session, Task};
use super::{keepers, lost_shards, membership, steps};
use crate::incomplete::{self, Mark};
use crate::plan::{self, FailoverMode};
use crate::survey::Survey;

/// The field of INFO with the node that is switching the keepers on.
const FOUNDER: &str = "cluster_keepers_founder";

/// Brings a cluster back that is down, and repairs its slots and members. `spare` are empty nodes that may take the place of a lost
/// shard. With nothing else to do, it accepts data that is marked as incomplete.
///
/// # Errors
/// The cure would lose data and has no consent, no node can take a lost shard, or a step fails.
pub fn fix(session: &mut Session, spare: &[Address]) -> Result<Outcome, Failure> {
    let mut outcomes = Vec::new();
    if !session.layout().is_standalone {
        session.lock()?;
        steps::settle(session)?;
        outcomes.push(end_switch(session)?);
        // Without a majority of the keepers, `fix_members` chooses the best copies itself.
        if keepers::require_majority(session.layout()).is_ok() {
            outcomes.extend(promote_replicas(session)?);
            outcomes.push(rebuild_shards(session, spare)?);
        }
        if outcomes.contains(&Outcome::DryRun) {
            return Ok(Outcome::DryRun);
        }
        outcomes.push(repair::fix_members(session)?);
    } else if incomplete::reason(session.survey()).is_none() {
        session.require_cluster()?;
    }
    match outcomes.into_iter().rfind(|it| *it != Outcome::NothingToDo) {
        Some(outcome) => Ok(outcome),
        None => accept_incomplete(session),
    }
}

/// Releases the nodes that wait for one which has failed while it was switching the keepers on. They hold no election until then.
fn end_switch(session: &mut Session) -> Result<Outcome, Failure> {
    let survey = session.survey();
    let founder_of = |node: &Node| NodeId::parse(survey.info(node.id)?.text(FOUNDER).as_bytes());
    let awaited =
        |node: &Node| Some((node.id, founder_of(node).filter(|id| survey.info(*id).is_none())?));
    let waiting: Vec<(NodeId, NodeId)> = survey.layout.nodes.iter().filter_map(awaited).collect();
    let Some(name) = waiting.first().map(|(_, founder)| survey.layout.name(*founder)) else {
        return Ok(Outcome::NothingToDo);
    };
    let problem = format!(
        "Node {name} has failed while it was switching the keepers on. If it still runs, two primaries could take writes."
    );
    let warnings = session.require_consent([Risk::of_all(Harm::Loss, Vec::new(), problem)
        .unless("Start it, or make sure that it is off.")])?;
    let task =
        Task::new(format!("Give up the switch to keepers that {name} has begun"), |session| {
            waiting
                .iter()
                .try_for_each(|(id, _)| session.call(*id, &["CLUSTER", "KEEPERS", "OFF"]).map(drop))
        });
    session.execute(&Plan { tasks: vec![task], warnings })
}

/// Promotes the best replica of each primary that does not answer. In no-loss mode only a member may take over, which `fix_members` checks.
fn promote_replicas(session: &mut Session) -> Result<Vec<Outcome>, Failure> {
    let (survey, layout) = (session.survey(), session.layout());
    // Without keepers, a shard that has no copy goes to the other shards, of which none may be left.
    let is_last = !layout.has_keepers() && layout.owners().all(|it| survey.info(it.id).is_none());
    let heir = |owner: &Node| {
        let empty =
            layout.replicas_of(owner.id).filter(|node| lost_shards::has_no_copy(survey, node));
        let heir =
            plan::best_heir(layout, owner.id, &empty.map(|node| node.id).collect::<Vec<_>>())
                .or_else(|| plan::best_heir(layout, owner.id, &[]).filter(|_| is_last))?;
        Some((layout.name(owner.id), heir))
    };
    let silent =
        layout.owners().filter(|owner| !layout.is_no_loss && survey.info(owner.id).is_none());
    let heirs: Vec<(String, NodeId)> = silent.filter_map(heir).collect();
    let risks = heirs.iter().map(|(name, heir)| {
        let loss = match layout.node(*heir).is_some_and(|it| lost_shards::has_no_copy(survey, it)) {
            true => "it has no keys",
            false => "writes that it has not received are lost",
        };
        let problem = format!(
            "Primary {name} does not answer. Its replica {} can take over, but {loss}.",
            layout.name(*heir)
        );
        Risk::of_all(Harm::Loss, Vec::new(), problem)
            .unless("Start the primary with its files, which loses nothing.")
    });
    session.require_consent(risks)?;
    let promote = |(_, heir): &(String, NodeId)| {
        let has_majority = session.layout().lost_majority().is_none();
        let mode = if has_majority { FailoverMode::Force } else { FailoverMode::Takeover };
        repair::failover(session, &Promotion::To(heir.to_string()), mode)
    };
    heirs.iter().map(promote).collect()
}

/// Gives each shard without a copy to an empty node. Without keepers, `fix_members` gives its slots to the other shards instead.
fn rebuild_shards(session: &mut Session, spare: &[Address]) -> Result<Outcome, Failure> {
    let (survey, layout) = (session.survey(), session.layout());
    let is_lost = |owner: &&Node| {
        survey.info(owner.id).is_none()
            && layout.replicas_of(owner.id).all(|it| lost_shards::has_no_copy(survey, it))
    };
    let lost: Vec<&Node> =
        layout.owners().filter(|_| layout.has_keepers()).filter(is_lost).collect();
    // A machine that has returned without seeds answers at its former address, as a cluster of its own.
    let former: Vec<Address> =
        lost.iter().map(|node| node.address.clone()).filter(Address::is_known).collect();
    let lost: Vec<NodeId> = lost.iter().map(|node| node.id).collect();
    if lost.is_empty() {
        if !spare.is_empty() {
            session.operator.note("No shard needs an empty node, so --with is not used.");
        }
        return Ok(Outcome::NothingToDo);
    }
    let mut declared: Vec<NodeId> = survey.answering().iter().map(|node| node.id).collect();
    let mut newcomers = membership::inspect(session, spare)?;
    newcomers.extend(
        former
            .iter()
            .filter(|it| !spare.contains(it))
            .filter_map(|it| session.pool.inspect_alone(it).ok()),
    );
    newcomers.retain(|(node, _)| session.node(node.id).is_err());
    membership::require_newcomers(session, &newcomers)?;
    newcomers.iter().for_each(|(node, _)| session.invite(node.id, &node.address));
    let new: Vec<NodeId> = newcomers.iter().map(|(node, _)| node.id).collect();
    declared.extend(&new);
    lost_shards::rebuild(session, &lost, &declared, &new)
}

/// Takes away the mark of a restore or an import that has not ended.
fn accept_incomplete(session: &mut Session) -> Result<Outcome, Failure> {
    let Some(reason) = incomplete::reason(session.survey()) else {
        return Ok(Outcome::NothingToDo);
    };
    session.lock()?;
    let problem = format!(
        "The data is incomplete, because {reason} has not ended. Once that is accepted, backups replace the complete ones."
    );
    let risk =
        Risk::of_all(Harm::Loss, Vec::new(), problem).unless("Run that command again to its end.");
    let warnings = session.require_consent([risk])?;
    let task =
        Task::new("Accept the data as it is", |session| Mark::new(&reason, true).clear(session));
    session.execute(&Plan { tasks: vec![task], warnings })
}

/// Overrides keepers that have returned under new IDs. No node can prove that a former process has ended, so this first waits until any lease that those processes
/// may hold or have granted is over, and until they would have been heard.
pub(super) fn rescue(session: &mut Session) -> Result<Outcome, Failure> {
    /// The longest grant is one node timeout.
    const SILENT_TIMEOUTS: u32 = 3;
    let (survey, problem) =
        (session.survey(), "Most keepers have returned without their files.".to_owned());
    let gone = survey.layout.nodes.iter().filter(|it| it.is_keeper && survey.info(it.id).is_none());
    let gone: Vec<NodeId> = gone.map(|node| node.id).collect();
    let cure = "The cluster can go on with the data that the other nodes have.";
    lost_shards::require_consent(session, ("keeper", &gone), problem, cure)?;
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
    session.with_consents(Consents::default().with(Harm::Loss, true), repair::fix_members)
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
