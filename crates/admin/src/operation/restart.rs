//! `restart`: restarts every node in turn while the cluster serves. It must never stop a node that owns slots, unless the
//! operator has allowed that.
//!
//! A restart empties a node's script cache. Two empty scripts therefore record on the nodes themselves which of them an
//! interrupted run has yet to restart.

use std::time::{Duration, Instant};

use larder_base::sort::CompactSort;
use larder_cluster::NodeId;
use larder_cluster::layout::{Health, Node};

use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::{conditions, cut_off, restart_risks, steps};
use crate::plan::{self, Draft, FailoverMode, Step};
use crate::replies;
use crate::survey::Survey;

/// A script and its SHA-1. This one is loaded on every node that is to be restarted.
const PENDING: (&str, &str) =
    ("-- larder cluster restart: this node is pending", "6bca848b815352db430edaadb57dca0e477e38c0");
/// Loaded only once all nodes have the first. Without it, a node that lacks the first may just not have been reached.
const MARKED: (&str, &str) =
    ("-- larder cluster restart: all nodes are marked", "5b048603b6f2986b6c609327a814605c69655bba");
/// A node that has run for longer, besides the time that the run itself may have taken, is restarted whatever the marks say.
const RECENT: Duration = Duration::from_secs(3600);

/// Stops a node and starts it again.
type Restarter<'a> = &'a dyn Fn(&Node) -> Result<(), Failure>;

/// How nodes are restarted.
#[derive(Clone, Copy, Default)]
pub struct RestartOptions<'a> {
    /// Without it, each node gets SHUTDOWN, and its supervisor has to start it again.
    pub restarter: Option<Restarter<'a>>,
    /// Also restarts primaries that have no replica, and nodes whose proxies cannot connect again.
    pub allows_downtime: bool,
    /// Also restarts the nodes that an interrupted run has restarted.
    pub starts_over: bool,
}

/// Restarts the replicas, and then each primary after a handover. With several shards, a primary takes its role back, so that
/// the primaries stay spread over the zones.
///
/// # Errors
/// A node is down or does not come back, or a primary has no replica.
pub fn restart(session: &mut Session, options: RestartOptions<'_>) -> Result<Outcome, Failure> {
    session.require_cluster()?;
    session.lock()?;
    // An interrupted run may have left a node on its way back.
    let silence = session.wait_at_most(steps::SETTLE, conditions::all_answer);
    session.require_inspected(|_| true)?;
    if let Some(problem) = silence.filter(|_| options.restarter.is_none()) {
        let advice = "Start that node, or take it out with `larder cluster remove`. Then run the command again.";
        return Err(Failure::new(problem).advise(advice));
    }
    let mut draft = steps::begin(session)?;
    let layout = session.layout().clone();
    let mut pending = pending(session, options.starts_over)?;
    pending.compact_sort_by_key(|node| (!node.health.is_down(), node.owns_slots()));
    let mut plan = Plan::default();
    if pending.len() < layout.nodes.len() {
        plan.warnings.push(format!(
            "An interrupted run has restarted {} of the {} nodes. They are skipped unless you add --start-over.",
            layout.nodes.len() - pending.len(),
            layout.nodes.len()
        ));
    }
    plan.warnings.extend(restart_risks::check(session, &pending, restart_risks::Order::InTurn)?);
    match cut_off::stranded_proxies(session)? {
        Some(problem) if !options.allows_downtime => {
            return Err(Failure::new(problem).advise(
                "Their logs say why. Give them the present folder `proxy` of the profile, or add --allow-downtime.",
            ));
        }
        problem => plan.warnings.extend(problem),
    }
    plan.tasks.extend(draft.steps.drain(..).map(|step| steps::task(&layout, step)));
    let ids: Vec<NodeId> = pending.iter().map(|node| node.id).collect();
    plan.tasks.push(Task::new(
        "Mark the nodes, so that an interrupted run can continue",
        move |session| {
            mark(session, &ids);
            Ok(())
        },
    ));
    let hands_back = layout.owners().count() > 1;
    let mut restarted = Draft::new(draft.layout);
    for node in &pending {
        let heir = plan::best_heir(&layout, node.id, &[]).filter(|_| node.owns_slots());
        if node.owns_slots() && heir.is_none() {
            plan.warnings.push(downtime(node, options)?);
        }
        let hand_over = |to| steps::task(&layout, Step::FailOver(to, FailoverMode::Coordinated));
        let (id, run_id) = (node.id, run_id(session.survey(), node.id));
        plan.tasks.extend(heir.map(hand_over));
        plan.tasks.push(Task::new(format!("Restart {}", layout.name(id)), move |session| {
            restart_node(session, id, run_id.as_deref(), options)
        }));
        match heir {
            Some(_) if hands_back => plan.tasks.push(hand_over(id)),
            Some(heir) => restarted.layout.fail_over(heir),
            None => {}
        }
    }
    // An interrupted run may have missed a handback.
    restarted.layout.nodes.iter_mut().for_each(|node| node.health = Health::Up);
    plan::spread_primaries(&mut restarted);
    let rest = steps::plan_of(&layout, &restarted);
    plan.tasks.extend(rest.tasks);
    plan.warnings.extend(rest.warnings);
    steps::execute_and_settle(session, &plan)
}

fn downtime(node: &Node, options: RestartOptions<'_>) -> Result<String, Failure> {
    let problem = format!(
        "Primary {} has no replica, so its slots are down while it restarts.",
        node.address
    );
    match options.allows_downtime {
        true => Ok(problem),
        false => Err(Failure::new(problem)
            .advise("Give it a replica with `larder cluster add`, or add --allow-downtime.")),
    }
}

/// The nodes that are still to be restarted.
fn pending(session: &mut Session, starts_over: bool) -> Result<Vec<Node>, Failure> {
    let nodes = session.layout().nodes.clone();
    let recent = nodes
        .iter()
        .map(|node| session.patience_for(node.id))
        .fold(RECENT, Duration::saturating_add);
    let (mut unfinished, mut is_continued) = (Vec::new(), false);
    for node in &nodes {
        // A user who may not run SCRIPT restarts all nodes each time.
        let reply = session.call(node.id, &["SCRIPT", "EXISTS", PENDING.1, MARKED.1]).ok();
        let has =
            |at: usize| reply.as_ref().and_then(|it| replies::items(it).get(at)?.as_integer());
        let uptime =
            session.survey().info(node.id).and_then(|info| info.number("uptime_in_seconds"));
        is_continued |= has(1) == Some(1);
        if has(0) != Some(0) || uptime.is_none_or(|seconds| seconds > recent.as_secs()) {
            unfinished.push(node.clone());
        }
    }
    if let Some(node) = nodes.iter().find(|node| !node.address.is_known()) {
        let problem = format!("The cluster has lost the address of node {}.", node.id);
        return Err(Failure::new(problem)
            .advise("Start that node, or take it out with `larder cluster fix`."));
    }
    Ok(if is_continued && !starts_over { unfinished } else { nodes })
}

fn mark(session: &mut Session, ids: &[NodeId]) {
    let ids: Vec<NodeId> =
        ids.iter().copied().filter(|id| session.survey().info(*id).is_some()).collect();
    let is_marked = [PENDING.0, MARKED.0]
        .iter()
        .all(|script| ids.iter().all(|id| session.call(*id, &["SCRIPT", "LOAD", script]).is_ok()));
    if !is_marked {
        session.operator.note("A node refuses SCRIPT LOAD, so an interrupted run will start over.");
    }
}

fn run_id(survey: &Survey, id: NodeId) -> Option<String> {
    survey.info(id).map(|info| info.text("run_id").to_owned())
}

/// `old_run` is the node's run ID when the plan was made; `None` if it was down.
fn restart_node(
    session: &mut Session,
    id: NodeId,
    old_run: Option<&str>,
    options: RestartOptions<'_>,
) -> Result<(), Failure> {
    let name = session.layout().name(id);
    let not_back = |survey: &Survey| {
        let is_new = run_id(survey, id).is_some_and(|run| Some(run.as_str()) != old_run);
        (!is_new).then(|| format!("Node {name} is not back yet."))
    };
    if old_run.is_some() {
        session.wait_until(|survey| {
            conditions::all_answer(survey)
                .or_else(|| conditions::calm(survey, &[]))
                .or_else(|| conditions::sound_disks(survey, |_| true))
                .or_else(|| conditions::complete_aof(survey, id))
        })?;
    }
    if not_back(session.survey()).is_some() {
        let patience = session.patience_for(id);
        stop(session, id, options)?;
        await_exit(session, id, patience, not_back);
    }
    session.wait_until(not_back).map_err(|failure| {
        failure.advise(format!(
            "Start {name} with its old files, and run the command again. If no supervisor restarts your nodes, add --exec."
        ))
    })?;
    session.wait_until(|survey| {
        conditions::silence(survey, id)
            .or_else(|| conditions::in_sync(survey, &[], |node| node.id == id))
    })
}

/// Waits for as long as the old process holds its port without answering, which it does during its final snapshot.
fn await_exit(
    session: &mut Session,
    id: NodeId,
    patience: Duration,
    not_back: impl Fn(&Survey) -> Option<String>,
) {
    let begun = Instant::now();
    session.wait_at_most(patience, |survey| {
        let state = survey.state(id)?;
        let is_stopping =
            state.is_silent || (state.info.is_some() && begun.elapsed() < steps::SETTLE);
        not_back(survey).filter(|_| is_stopping)?;
        Some(format!(
            "Node {} is shutting down. Its log shows how far its last save is.",
            survey.layout.name(id)
        ))
    });
}

fn stop(session: &mut Session, id: NodeId, options: RestartOptions<'_>) -> Result<(), Failure> {
    let node = session.node(id)?.clone();
    let is_redirecting =
        |survey: &Survey| survey.info(id).is_some_and(|it| !it.text("errorstat_MOVED").is_empty());
    if is_redirecting(session.survey()) {
        steps::await_quiet(session, std::slice::from_ref(&node.address));
        session.refresh()?;
    }
    if session.node(id)?.owns_slots() {
        if session.layout().replicas_of(id).any(|replica| !replica.health.is_down()) {
            return Err(Failure::passing(format!(
                "Node {} has become a primary meanwhile.",
                node.address
            )));
        }
        downtime(&node, options)?;
    }
    if let Some(restarter) = options.restarter {
        if node.owns_slots() && session.option(id, "appendonly")?.as_deref() != Some("yes") {
            // The command may stop a node that is not set up to save.
            let patience = session.patience_for(id);
            let connection = session.pool.connection(&node.address)?;
            connection.set_timeout(patience);
            connection.call(&["SAVE"])?;
        }
        return restarter(&node);
    }
    let words: &[&str] = if node.owns_slots() { &["SHUTDOWN", "SAVE"] } else { &["SHUTDOWN"] };
    match session.pool.call(&node.address, words) {
        Err(error) if error.reply().is_some() => Err(error.into()),
        // A node that shuts down closes the connection without a reply.
        _ => Ok(()),
    }
}
