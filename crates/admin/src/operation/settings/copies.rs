//! `settings keep` and `settings renew`: the commands that give all nodes the whole settings of one node. It must never show what
//! it passes on, which includes the secret.

use larder_cluster::NodeId;
use larder_cluster::layout::{Address, Difference};

use super::held::{entries_beyond, newest};
use super::preconditions::{diverged, have_diverged, require_larder};
use super::{answering, joining, lock, secret};
use crate::info::SettingsState;
use crate::operation::conditions;
use crate::operation::failure::Failure;
use crate::operation::session::{Outcome, Plan, Session, Task};
use crate::survey::Survey;

/// Gives a primary and all its replicas the settings of the node that the session began with. `unlinked` are replicas that
/// their primary does not know.
///
/// # Errors
/// The nodes are a cluster, or one of them does not answer or cannot store the settings.
pub fn keep_settings(session: &mut Session, unlinked: &[Address]) -> Result<Outcome, Failure> {
    if !session.layout().is_standalone {
        return Err(Failure::new(
            "The members of a cluster merge their settings, so there are none to choose from.",
        )
        .advise("Correct a value with `larder cluster user set` or `config set`."));
    }
    joining::invite(session, unlinked)?;
    begin(session)?;
    let (source, mut plan) = (session.survey().seed, Plan::default());
    joining::require_settings(session, source)?;
    if unequal(session.survey()).is_none() {
        if have_diverged(session.survey()) {
            return Err(diverged().advise(
                "That replica is not linked to the primary. Add its address to the command.",
            ));
        }
        return Ok(Outcome::NothingToDo);
    }
    for id in answering(session) {
        if session.survey().settings_state(id) == Some(SettingsState::NoSecret) {
            continue;
        }
        let lost = entries_beyond(session, id, Some(source))?;
        if !lost.is_empty() {
            let (node, lost) = (session.layout().name(id), Difference::list(&lost));
            plan.warnings
                .push(format!("Node {node} loses its own settings for these names: {lost}."));
        }
    }
    plan.tasks.extend(secret::task(session, &[])?);
    let text = format!("Give all nodes the settings of {}", session.layout().name(source));
    plan.tasks.push(Task::new(text, move |session| copy(session, source, &[b"SETTINGS", b"DUMP"])));
    session.execute(&plan)
}

/// Gives the settings a new ID and a new secret, so that a copy of a cluster and its original no longer exchange any.
///
/// # Errors
/// A node does not answer or cannot store the settings.
pub fn renew_settings(session: &mut Session) -> Result<Outcome, Failure> {
    begin(session)?;
    let mut plan = Plan::default();
    plan.tasks.extend(joining::supply_members(session)?);
    let survey = session.survey();
    let source = newest(survey).unwrap_or(survey.seed);
    // An interrupted run leaves two IDs on equal entries, and this run must be able to finish it.
    if survey.layout.is_standalone {
        for id in answering(session) {
            if !entries_beyond(session, id, Some(source))?.is_empty() {
                return Err(diverged());
            }
        }
    }
    let mut infos = session.survey().states.values().filter_map(|state| state.info.as_ref());
    let is_configured = infos.any(|info| info.text("settings_secret") == "configured");
    let mut request = ["SETTINGS", "DUMP", "RENEW"].map(|word| word.as_bytes().to_vec()).to_vec();
    let text = if is_configured {
        plan.warnings.push(
            "The secret is configured, and stays. Change cluster-secret in the files of all nodes."
                .to_owned(),
        );
        "Give the settings a new ID on all nodes"
    } else {
        request.push(secret::new_secret()?);
        "Give the settings a new ID and a new secret on all nodes"
    };
    plan.tasks.push(Task::new(text, move |session| {
        copy(session, source, &request.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }));
    session.execute(&plan)
}

fn begin(session: &mut Session) -> Result<(), Failure> {
    lock(session)?;
    if let Some(problem) = conditions::all_answer(session.survey()) {
        return Err(Failure::new(problem).advise(
            "All nodes must take part. Start that node. If it has another password, set LARDER_NODE_PASSWORD to that.",
        ));
    }
    require_larder(session)
}

/// The primary comes first, or its replicas would take its former settings again.
fn copy(session: &mut Session, source: NodeId, request: &[&[u8]]) -> Result<(), Failure> {
    let dump = session.call(source, request)?;
    let dump =
        dump.as_bytes().ok_or_else(|| Failure::new("The reply to SETTINGS DUMP is no string."))?;
    session.wait_until(|survey| {
        let mut nodes = survey.layout.nodes.iter();
        let node =
            nodes.find(|it| survey.settings_state(it.id) == Some(SettingsState::NoSecret))?;
        Some(format!("Node {} has no settings yet.", node.address))
    })?;
    for id in answering(session).into_iter().rev() {
        session.call(id, &[b"SETTINGS", b"RESTORE".as_slice(), dump])?;
    }
    session.wait_until(unequal)
}

fn unequal(survey: &Survey) -> Option<String> {
    let digest = |id| survey.info(id).map(|info| info.text("settings_digest"));
    let node =
        survey.answering().into_iter().find(|node| digest(node.id) != digest(survey.seed))?;
    Some(format!("Node {} has other settings.", node.address))
}
