//! Makes a change on each node with the commands of Redis, and has each node save it in its own files. It must never start
//! before every node has checked the change.

use larder_cluster::NodeId;
use larder_config::user_limits::{self, LimitsByUser, UserLimits};

use super::change::{self, Change};
use super::held::Held;
use super::{answering, trial};
use crate::definitions::USERS;
use crate::operation::failure::Failure;
use crate::operation::session::{Plan, Session, Task};

/// The options that one node is to get, and those that it has.
struct Options {
    node: NodeId,
    new: Vec<(String, String)>,
    old: Vec<(String, String)>,
}

/// A warning if some nodes will lose the change when they restart.
pub(super) fn about_saving(session: &Session) -> Option<String> {
    if !session.options.saves_files {
        return Some(
            "The change is not saved. Also make it in the nodes' files or arguments before they restart.".to_owned(),
        );
    }
    let mut volatile = answering(session);
    volatile.retain(|id| !has_config_file(session, *id));
    (!volatile.is_empty()).then(|| {
        format!(
            "These nodes run without a configuration file, and keep the change only until they restart: {}.",
            session.layout().names(&volatile)
        )
    })
}

/// A warning if stored settings override the files in which the change is saved.
pub(super) fn about_stored(
    session: &mut Session,
    changes: &[Change],
) -> Result<Option<String>, Failure> {
    let held = Held::read(session)?;
    Ok(changes.iter().any(|change| held.decides(change)).then(|| {
        "The cluster's settings hold another value, to which a Larder node returns when it restarts. Repeat the command \
         once it can store the change."
            .to_owned()
    }))
}

/// A warning for each user that a change expects and that no node has, since its name may be mistyped.
pub(super) fn about_unknown_users(
    session: &mut Session,
    changes: &[Change],
) -> Result<Vec<String>, Failure> {
    let expected = changes.iter().filter_map(|change| match change {
        Change::SetUser { name, rules } if change::acl_rules(rules).is_none() => Some(name),
        Change::DeleteUser { name } => Some(name),
        _ => None,
    });
    let mut expected: Vec<&String> = expected.collect();
    if !expected.is_empty() {
        let survey = session.survey().clone();
        let users = USERS.read(&mut session.pool, &survey.answering())?;
        expected.retain(|name| users.iter().all(|(_, own)| !own.contains_key(*name)));
    }
    Ok(expected.iter().map(|name| format!("No node that answers has a user {name}.")).collect())
}

/// Checks the changes on every node, and adds the steps that make and save them. `text` describes them.
pub(super) fn extend(
    session: &mut Session,
    plan: &mut Plan<'static>,
    text: &str,
    changes: &[Change],
) -> Result<(), Failure> {
    if changes.iter().any(Change::is_unset) {
        return Err(Failure::new(
            "A user or an option can be unset only where all nodes hold the cluster's settings.",
        )
        .advise("Give it the wanted value with `larder cluster user set` or `config set`."));
    }
    let (nodes, mut options) = (answering(session), Vec::new());
    for &node in &nodes {
        let mut new = change::options(changes);
        new.extend(new_limits(session, node, changes, &mut plan.warnings)?);
        trial::options(session, node, &new)?;
        let mut old = Vec::new();
        for (name, _) in &new {
            old.push((name.clone(), session.option(node, name)?.unwrap_or_default()));
        }
        options.push(Options { node, new, old });
    }
    plan.warnings.extend(trial::users(session, &nodes, changes)?);
    plan.warnings.extend(about_stored(session, changes)?);
    plan.warnings.extend(about_unknown_users(session, changes)?);
    let changes = changes.to_vec();
    let has_users =
        changes.iter().any(|it| matches!(it, Change::SetUser { .. } | Change::DeleteUser { .. }));
    plan.tasks.push(Task::new(text, move |session| {
        set_options(session, &options)
            .and_then(|()| {
                answering(session).iter().try_for_each(|id| set_users(session, *id, &changes))
            })
            .map_err(|failure| change::without_secrets(failure, &changes))
    }));
    if session.options.saves_files {
        plan.tasks.push(Task::new("Save the change in each node's files", move |session| {
            let save = if has_users { save_users } else { save_config };
            nodes.iter().try_for_each(|id| save(session, *id))
        }));
    }
    Ok(())
}

/// The limits in force on a node; `None` if it has no limits per user.
pub(super) fn limits_of(
    session: &mut Session,
    id: NodeId,
) -> Result<Option<LimitsByUser>, Failure> {
    let text = session.option(id, user_limits::OPTION)?;
    text.map(|text| LimitsByUser::parse(&text).map_err(Failure::new)).transpose()
}

/// The option with all limits of a node, if the changes alter it.
fn new_limits(
    session: &mut Session,
    id: NodeId,
    changes: &[Change],
    warnings: &mut Vec<String>,
) -> Result<Option<(String, String)>, Failure> {
    let present = limits_of(session, id)?;
    let mut limits = present.clone().unwrap_or_default();
    for change in changes {
        match change {
            Change::SetUser { name, rules } => {
                let own = change::with_limits(limits.get(name.as_bytes()), rules)?;
                limits.set(name.as_bytes(), own);
            }
            Change::DeleteUser { name } => limits.set(name.as_bytes(), UserLimits::default()),
            Change::SetOption { .. } | Change::UnsetOption { .. } | Change::UnsetUser { .. } => {}
        }
    }
    let text = limits.to_string();
    let Some(present) = present else {
        let name = session.layout().name(id);
        warnings.extend(
            (!text.is_empty()).then(|| format!("Node {name} cannot enforce limits per user.")),
        );
        return Ok(None);
    };
    Ok((text != present.to_string()).then(|| (user_limits::OPTION.to_owned(), text)))
}

/// Some values fail only when they take effect, such as the path of a certificate. The earlier nodes then get their old ones back.
fn set_options(session: &mut Session, all: &[Options]) -> Result<(), Failure> {
    for (done, options) in all.iter().enumerate() {
        let Err(failure) = config_set(session, options.node, &options.new) else { continue };
        let earlier = all.iter().take(done);
        let kept = earlier.filter(|it| config_set(session, it.node, &it.old).is_err());
        let kept: Vec<NodeId> = kept.map(|it| it.node).collect();
        return Err(failure.or_advise(match kept.is_empty() {
            true => {
                "All nodes have their old values. Run the command with a value that all accept."
                    .to_owned()
            }
            false => format!("These nodes keep the new value: {}.", session.layout().names(&kept)),
        }));
    }
    Ok(())
}

fn config_set(
    session: &mut Session,
    id: NodeId,
    options: &[(String, String)],
) -> Result<(), Failure> {
    if !options.is_empty() {
        session.call(id, &change::config_set_words(options))?;
    }
    Ok(())
}

fn set_users(session: &mut Session, id: NodeId, changes: &[Change]) -> Result<(), Failure> {
    for change in changes {
        match change {
            Change::SetUser { name, rules } => {
                if let Some(rules) = change::acl_rules(rules) {
                    let head = ["ACL", "SETUSER", name].map(str::to_owned);
                    session.call(id, &[&head, rules.as_slice()].concat())?;
                }
            }
            Change::DeleteUser { name } => drop(session.call(id, &["ACL", "DELUSER", name])?),
            Change::SetOption { .. } | Change::UnsetOption { .. } | Change::UnsetUser { .. } => {}
        }
    }
    Ok(())
}

pub(super) fn is_set(session: &mut Session, id: NodeId, option: &str) -> Result<bool, Failure> {
    Ok(session.option(id, option)?.is_some_and(|value| !value.is_empty()))
}

fn has_config_file(session: &Session, id: NodeId) -> bool {
    session.survey().info(id).is_some_and(|info| !info.text("config_file").is_empty())
}

/// Saves the users wherever the node keeps them, and its options.
pub(super) fn save_users(session: &mut Session, id: NodeId) -> Result<(), Failure> {
    if is_set(session, id, "aclfile")? {
        save(session, id, &["ACL", "SAVE"])?;
    }
    save_config(session, id)
}

pub(super) fn save_config(session: &mut Session, id: NodeId) -> Result<(), Failure> {
    if has_config_file(session, id) {
        save(session, id, &["CONFIG", "REWRITE"])?;
    }
    Ok(())
}

/// Sends a command that writes one of the node's files, unless the operator has turned saving off.
fn save(session: &mut Session, id: NodeId, command: &[&str]) -> Result<(), Failure> {
    if session.options.saves_files {
        session.call(id, command).map_err(|failure| {
            failure.or_advise(
                "The node uses the new value but has not saved it. Make its file writable and run the command again, \
                 or add --no-save if the file is meant to be read-only.",
            )
        })?;
    }
    Ok(())
}
