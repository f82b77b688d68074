//! Changes of users and options on all nodes of a cluster, or on a standalone primary and its replicas. Larder nodes hold them
//! as the cluster's settings (`stored`). Other members get them node by node (`by_node`). It must never put a secret into a
//! plan or a message.

mod by_node;
mod change;
mod copies;
pub(crate) mod declared;
mod evictable;
mod groups;
mod held;
pub(super) mod joining;
mod listing;
mod min_replicas;
mod origins;
mod preconditions;
mod retired;
mod rotation;
mod safeguards;
pub(super) mod secret;
mod sentinels;
mod side_effects;
pub(super) mod stored;
mod trial;

use larder_cluster::NodeId;
use larder_config::{options, user_limits};

pub use self::change::Change;
pub use self::copies::{keep_settings, renew_settings};
pub(super) use self::evictable::subjects as eviction_subjects;
pub use self::groups::{add_key_group, remove_key_groups};
pub use self::held::deleted_users;
pub use self::listing::{Listed, list_options, list_users};
pub(crate) use self::origins::{Origin, chosen_options};
pub use self::rotation::{Rotation, rotate_password};
use super::failure::Failure;
use super::session::{Outcome, Plan, Session};
use super::{conditions, room};
use crate::definitions::{is_secret_option, main_name};
use crate::replies::lossy;

const DEFAULT_USER: &str = "default";
/// A step describes at most so many changes one by one.
const CHANGES_SHOWN: usize = 20;

/// How a change reaches the nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// It becomes part of the cluster's settings.
    Stored,
    /// Each node gets the commands of Redis.
    ByNode,
}

/// Checks a batch of changes, shows the plan, and makes them on all nodes.
///
/// # Errors
/// Those of [`plan_changes`], or a step fails.
pub fn change_settings(session: &mut Session, changes: &[Change]) -> Result<Outcome, Failure> {
    changes.iter().try_for_each(require_cluster_wide)?;
    lock(session)?;
    let plan = plan_changes(session, changes)?;
    session.execute(&plan)
}

/// The steps that make a batch of changes, after every node has checked it. The session must be locked.
///
/// # Errors
/// A node would refuse a rule or a value, the change would lock out the caller or replication, too few nodes answer, or
/// a protection would end without consent.
pub fn plan_changes(session: &mut Session, changes: &[Change]) -> Result<Plan<'static>, Failure> {
    plan_batch(session, changes, true)
}

/// Like [`plan_changes`], for a further batch of the same plan. The first batch has handed out the cluster's secret by then.
pub(crate) fn plan_further(
    session: &mut Session,
    changes: &[Change],
) -> Result<Plan<'static>, Failure> {
    plan_batch(session, changes, false)
}

fn plan_batch(
    session: &mut Session,
    changes: &[Change],
    gives_secret: bool,
) -> Result<Plan<'static>, Failure> {
    changes.iter().try_for_each(require_cluster_wide)?;
    let (way, mut plan) = choose_way(session)?;
    if changes.is_empty() {
        return Ok(plan);
    }
    let text = describe(session, changes)?;
    plan.warnings.extend(sentinels::warning(session, changes));
    let options = change::options(changes);
    plan.warnings.extend(min_replicas::warning(session, &options)?);
    for id in answering(session) {
        let options = options_after(session, id, changes)?;
        plan.warnings.extend(room::check_options(session, id, &options, None)?);
    }
    match way {
        Way::Stored => stored::extend(session, &mut plan, text, changes, gives_secret),
        Way::ByNode => by_node::extend(session, &mut plan, &text, changes),
    }
    .map_err(|failure| change::without_secrets(failure, changes))?;
    // No consent helps against the refusals above, so they come first.
    plan.warnings.extend(side_effects::check(session, changes)?);
    retired::guard(session, &mut plan, changes)?;
    Ok(plan)
}

/// The options that the changes touch, with the values that they will have on a node. An unset option is left out if the node
/// does not tell the value to which it returns.
pub(super) fn options_after(
    session: &mut Session,
    id: NodeId,
    changes: &[Change],
) -> Result<Vec<(String, String)>, Failure> {
    let (mut options, address) = (change::options(changes), session.node(id)?.address.clone());
    for change in changes {
        let Change::UnsetOption { name } = change else { continue };
        match session.pool.call(&address, &["SETTINGS", "FILEGET", name]) {
            Ok(value) => options.extend(value.as_bytes().map(|_| (name.clone(), lossy(&value)))),
            Err(error) if error.reply().is_some() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(options)
}

/// A node that is silent does not stop a change, so it should not slow down every survey either.
fn lock(session: &mut Session) -> Result<(), Failure> {
    session.expect_silence();
    session.lock()
}

/// The nodes that answer, replicas first.
fn answering(session: &Session) -> Vec<NodeId> {
    session.survey().answering().iter().rev().map(|node| node.id).collect()
}

fn require_cluster_wide(change: &Change) -> Result<(), Failure> {
    let refuse = |problem: String, advice: &str| Err(Failure::new(problem).advise(advice));
    match change {
        Change::SetOption { name, .. } if main_name(name) == "requirepass" => refuse(
            "Setting requirepass alone would lock out replicas and clients.".to_owned(),
            "Use `larder cluster rotate-password`.",
        ),
        Change::SetOption { name, .. } | Change::UnsetOption { name }
            if main_name(name) == user_limits::OPTION =>
        {
            refuse(
                "Limits are set for each user.".to_owned(),
                "Use `larder cluster user set ADDRESS NAME max-connections=N max-rate=N`.",
            )
        }
        Change::SetOption { name, .. } if options::is_per_node(name) => refuse(
            format!("Each node needs its own value of {name}."),
            "Send CONFIG SET and CONFIG REWRITE to each node with `larder cli`.",
        ),
        Change::DeleteUser { name } if name == DEFAULT_USER => refuse(
            "The user default cannot be deleted.".to_owned(),
            "Switch it off with `larder cluster user set ADDRESS default off`.",
        ),
        _ => Ok(()),
    }
}

/// Returns the way, and an empty plan with the warnings that apply to any change.
fn choose_way(session: &mut Session) -> Result<(Way, Plan<'static>), Failure> {
    if obstacle(session).is_none() {
        preconditions::require_no_divergence(session)?;
    }
    let (survey, mut plan) = (session.survey(), Plan::default());
    let Some(reason) = obstacle(session) else {
        stored::require_majority(session)?;
        let silent = survey.layout.nodes.iter().filter(|node| survey.info(node.id).is_none());
        let silent: Vec<NodeId> = silent.map(|node| node.id).collect();
        plan.warnings.extend(stored::about_silent(session, &silent));
        return Ok((Way::Stored, plan));
    };
    session.require_inspected(|_| true)?;
    if let Some(problem) = conditions::all_answer(survey) {
        return Err(Failure::new(format!("{problem} {reason}")).advise(
            "That node would miss the change. Start it, or take it out with `larder cluster remove`. Then run the command again.",
        ));
    }
    plan.warnings.push(reason);
    plan.warnings.extend(by_node::about_saving(session));
    Ok((Way::ByNode, plan))
}

/// Why a change cannot become part of the cluster's settings.
fn obstacle(session: &Session) -> Option<String> {
    let survey = session.survey();
    let unable = survey.answering().into_iter().find(|it| survey.settings_state(it.id).is_none());
    let cause = if !session.options.saves_files {
        "--no-save stores nothing".to_owned()
    } else if let Some(node) = unable {
        let product = survey.info(node.id)?.product();
        format!("{} runs {product}, which cannot hold the cluster's settings", node.address)
    } else if survey.layout.owners().next().is_none() {
        "the cluster has no slots yet".to_owned()
    } else {
        return None;
    };
    Some(format!("The change is made node by node, because {cause}."))
}

/// The changes as one order. It also refuses an option that a node lacks.
fn describe(session: &mut Session, changes: &[Change]) -> Result<String, Failure> {
    let mut parts = Vec::new();
    for change in changes.iter().take(CHANGES_SHOWN) {
        parts.push(match change {
            Change::SetUser { name, rules } => {
                let rules: Vec<String> = rules.iter().map(|rule| change::shown(rule)).collect();
                format!("set user {name} to `{}`", rules.join(" "))
            }
            Change::DeleteUser { name } => format!("delete user {name}"),
            Change::UnsetUser { name } => format!("leave user {name} to each node's files"),
            Change::SetOption { name, value } => {
                let now = present_values(session, name)?.join("' or '");
                match is_secret_option(name) {
                    true => format!("set {name}"),
                    false => format!("set {name} to '{value}' (now '{now}')"),
                }
            }
            Change::UnsetOption { name } => {
                present_values(session, name)?;
                format!("leave {name} to each node's files")
            }
        });
    }
    let more = changes.len() - parts.len();
    parts.extend((more > 0).then(|| format!("and make {more} more changes")));
    Ok(format!("On all nodes, {}", parts.join(", ")))
}

fn present_values(session: &mut Session, name: &str) -> Result<Vec<String>, Failure> {
    let mut values = Vec::new();
    for id in answering(session) {
        let Some(value) = session.option(id, name)? else {
            let problem = format!("Node {} has no option {name}.", session.layout().name(id));
            let meant = larder_config::meant::option(name).filter(|meant| *meant != name);
            return Err(Failure::new(problem).advise(match meant {
                Some(meant) => format!("Did you mean {meant}?"),
                None => "`larder sample-config` lists the options.".to_owned(),
            }));
        };
        if !values.contains(&value) {
            values.push(value);
        }
    }
    Ok(values)
}
