//! Changes the settings that the cluster holds: every node that answers checks a batch, one node stores it with the majority,
//! and the others follow. It must never write a node's own files.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use larder_cluster::NodeId;
use larder_cluster::bus::flags;
use larder_cluster::layout::Node;
use larder_remote::Error;

use super::change::{self, Change};
use super::held::Held;
use super::{answering, by_node, preconditions, secret};
use crate::definitions::ask;
use crate::info::{Info, SettingsState};
use crate::operation::conditions;
use crate::operation::failure::Failure;
use crate::operation::session::{Plan, Session, Task};
use crate::replies::{self, lossy};
use crate::survey::Survey;

/// Longer than a node waits for the majority.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Nodes that have just been given the secret need a moment to prove it to each other.
const QUORUM_PATIENCE: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(200);
/// A node that answers the tool but has no change by then is cut off from the others.
const SPREAD_PATIENCE: Duration = Duration::from_secs(30);

/// Refuses a cluster that cannot decide a change, and a node that runs but keeps the tool out.
pub(in crate::operation) fn require_majority(session: &Session) -> Result<(), Failure> {
    let (survey, layout) = (session.survey(), session.layout());
    session.require_inspected(|node| survey.state(node.id).is_some_and(|it| it.is_refusing))?;
    let problem = match layout.is_standalone {
        true => layout.owners().find_map(|primary| conditions::silence(survey, primary.id)),
        false => layout.lost_majority(),
    };
    problem.map_or(Ok(()), |problem| {
        Err(Failure::new(problem)
            .advise("A change needs those nodes. Start them, or promote their replicas. Then run the command again."))
    })
}

/// What happens to the nodes that do not answer.
pub(super) fn about_silent(session: &Session, silent: &[NodeId]) -> Option<String> {
    let survey = session.survey();
    let names = Some(survey.layout.names(silent)).filter(|names| !names.is_empty())?;
    let has_secret = |node: &&Node| survey.info(node.id).is_some_and(Info::has_cluster_secret);
    Some(match survey.answering().iter().any(has_secret) {
        true => format!("These nodes do not answer, and get the change when they return: {names}."),
        false => format!(
            "These nodes do not answer, and will lack the cluster's new secret: {names}. Unless their masterauth may read it, \
             they serve no data after their return until `larder cluster add` has given it to them."
        ),
    })
}

/// Checks the changes on every node, and adds the steps that store them. `text` describes them.
pub(super) fn extend(
    session: &mut Session,
    plan: &mut Plan<'static>,
    text: String,
    changes: &[Change],
    gives_secret: bool,
) -> Result<(), Failure> {
    let held = Held::read(session)?;
    let is_idle = |it: &Change| it.is_unset() && !held.decides(it);
    if changes.iter().all(is_idle) {
        session.operator.note("The cluster's settings do not hold this name.");
        return Ok(());
    }
    if changes.iter().any(|it| matches!(it, Change::UnsetUser { .. })) {
        preconditions::require_larder(session)?;
    }
    plan.warnings.extend(check(session, changes)?);
    plan.warnings.extend(by_node::about_unknown_users(session, changes)?);
    if gives_secret {
        plan.tasks.extend(secret::task(session, &[])?);
    }
    plan.tasks.push(task(text, changes.to_vec()));
    Ok(())
}

/// Has every node that answers check the changes. Returns the nodes' warnings.
pub(super) fn check(session: &mut Session, changes: &[Change]) -> Result<Vec<String>, Failure> {
    let request = request(session, "CHECK", changes)?;
    check_on(session, &answering(session), &request)
}

/// Sends SETTINGS CHECK to these nodes. Returns their warnings.
pub(super) fn check_on(
    session: &mut Session,
    ids: &[NodeId],
    request: &[String],
) -> Result<Vec<String>, Failure> {
    let layout = session.layout().clone();
    let nodes: Vec<&Node> = ids.iter().filter_map(|id| layout.node(*id)).collect();
    let mut warnings: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for (id, reply) in ask(&mut session.pool, &nodes, |node| node.call(request)).map_err(refusal)? {
        replies::items(&reply)
            .iter()
            .for_each(|it| warnings.entry(lossy(it)).or_default().push(id));
    }
    Ok(warnings.iter().map(|(text, ids)| format!("On {}: {text}", layout.names(ids))).collect())
}

/// The step that stores a batch, and waits until the nodes that answer apply it.
pub(super) fn task(text: impl Into<String>, changes: Vec<Change>) -> Task<'static> {
    Task::new(text, move |session| {
        if let Some(obstacle) = store_and_wait(session, &changes)? {
            session
                .operator
                .note(&format!("The change is stored, and spreads by itself. {obstacle}"));
        }
        Ok(())
    })
}

/// The same for a batch on which the next step relies, so that it fails if a node that serves lacks it.
pub(super) fn task_for_all(text: String, changes: Vec<Change>) -> Task<'static> {
    Task::new(text, move |session| match store_and_wait(session, &changes)? {
        Some(obstacle) => Err(Failure::new(obstacle)
            .advise("Its log tells why. Repair or stop that node, and run the command again.")),
        None => Ok(()),
    })
}

/// Returns what is still missing after the wait.
fn store_and_wait(session: &mut Session, changes: &[Change]) -> Result<Option<String>, Failure> {
    let id = store(session, changes).map_err(|it| change::without_secrets(it, changes))?;
    let patience = SPREAD_PATIENCE.min(session.options.timeout);
    Ok(session.wait_at_most(patience, |survey| spread(survey, id)))
}

/// Returns the node that has stored the batch.
fn store(session: &mut Session, changes: &[Change]) -> Result<NodeId, Failure> {
    submit(session, |session, full| {
        Ok((coordinator(session, full)?, request(session, "CHANGE", changes)?))
    })
}

/// Sends SETTINGS CHANGE until a node has stored it, and returns that node. `next` gives the node and the words of each attempt,
/// and is told which nodes have full disks.
pub(in crate::operation) fn submit(
    session: &mut Session,
    next: impl Fn(&mut Session, &[NodeId]) -> Result<(NodeId, Vec<String>), Failure>,
) -> Result<NodeId, Failure> {
    let (begun, mut full) = (Instant::now(), Vec::new());
    loop {
        let (id, request) = next(session, &full)?;
        let address = session.node(id)?.address.clone();
        let result = session.pool.connection(&address).and_then(|connection| {
            connection.set_timeout(CHANGE_TIMEOUT);
            connection.call(&request)
        });
        let Err(error) = result else { return Ok(id) };
        if error.has_code("IOERR") && !full.contains(&id) {
            full.push(id);
            continue;
        }
        let may_pass = ["NOQUORUM", "TRYAGAIN", "LOADING"].iter().any(|code| error.has_code(code));
        if !may_pass || begun.elapsed() > QUORUM_PATIENCE.min(session.options.timeout) {
            return Err(refusal(error));
        }
        session.operator.progress(&format!("Waiting. {error}"));
        std::thread::sleep(RETRY);
        session.refresh()?;
    }
}

/// Outside a cluster the primary decides. Any member can in a cluster, and the operator's choice matters if only that node
/// lets the operator in. Nodes whose disks are `full` come last.
fn coordinator(session: &Session, full: &[NodeId]) -> Result<NodeId, Failure> {
    let survey = session.survey();
    let mut nodes = survey.answering();
    match survey.layout.is_standalone {
        true => nodes.retain(|node| node.is_primary()),
        false => nodes.sort_by_key(|node| {
            let state = survey.settings_state(node.id);
            let is_behind = matches!(
                state,
                Some(
                    SettingsState::Comparing | SettingsState::Unconfirmed | SettingsState::NoSecret
                )
            );
            (full.contains(&node.id), is_behind, node.id != survey.seed)
        }),
    }
    nodes
        .first()
        .map(|node| node.id)
        .ok_or_else(|| Failure::passing("The primary does not answer."))
}

/// Every node that both the tool and `source` reach has the settings of `source`.
pub(in crate::operation) fn spread(survey: &Survey, source: NodeId) -> Option<String> {
    let digest = |id| survey.info(id).map(|info| info.text("settings_digest"));
    let is_cut_off = |id| {
        let line = survey.state(source).and_then(|state| state.line(id));
        line.is_some_and(|line| line.flags & flags::FAIL != 0)
    };
    let applies = |id| survey.settings_state(id) != Some(SettingsState::Ignored);
    let wanted = digest(source)?;
    let mut nodes =
        survey.answering().into_iter().filter(|it| applies(it.id) && !is_cut_off(it.id));
    let node = nodes.find(|node| digest(node.id) != Some(wanted))?;
    Some(format!("Node {} does not have the change yet.", node.address))
}

/// The words of SETTINGS CHECK or SETTINGS CHANGE.
fn request(session: &mut Session, verb: &str, changes: &[Change]) -> Result<Vec<String>, Failure> {
    let mut words = vec!["SETTINGS".to_owned(), verb.to_owned()];
    let mut add = |more: &[&str]| words.extend(more.iter().map(|word| (*word).to_owned()));
    for change in changes {
        match change {
            Change::SetUser { name, rules } => {
                if let Some(rules) = change::acl_rules(rules) {
                    add(&["USER", name, &rules.len().to_string()]);
                    rules.iter().for_each(|rule| add(&[rule]));
                }
                if change::has_limits(rules) {
                    let present = by_node::limits_of(session, coordinator(session, &[])?)?;
                    let present = present.unwrap_or_default().get(name.as_bytes());
                    add(&["LIMITS", name, &change::with_limits(present, rules)?.to_string()]);
                }
            }
            Change::DeleteUser { name } => add(&["DELUSER", name]),
            Change::UnsetUser { name } => add(&["UNSETUSER", name]),
            Change::SetOption { name, value } => add(&["OPTION", name, value]),
            Change::UnsetOption { name } => add(&["UNSET", name]),
        }
    }
    Ok(words)
}

/// An error of SETTINGS with its cure.
fn refusal(error: Error) -> Failure {
    const CURES: [(&str, &str); 7] = [
        ("DIVERGED", preconditions::KEEP_ADVICE),
        ("ERR", "Correct the command, and run it once more."),
        ("LOCKOUT", change::LOCKOUT_ADVICE),
        ("MIXED", "Start that member, so that the change can be made node by node, or remove it."),
        (
            "NOQUORUM",
            "Check that most primaries, or most keepers, run and reach each other. Then run the command again.",
        ),
        (
            "UNCERTAIN",
            "The change may still spread. Run the command again when most primaries reach each other.",
        ),
        (
            "IOERR",
            "Make the node's data folder writable and run the command again, or add --no-save.",
        ),
    ];
    let cure = CURES.iter().find(|(code, _)| error.has_code(code));
    let failure = Failure::from(error);
    match cure {
        Some((_, advice)) => failure.advise(*advice),
        None => failure,
    }
}
