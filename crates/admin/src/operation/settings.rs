//! `config set` and `rotate-password`: changes that all nodes get and keep. Both also work on a standalone primary and its
//! replicas. It must never put a secret into a plan or a message.

use larder_cluster::NodeId;

use super::failure::Failure;
use super::session::{Outcome, Plan, Session, Task};
use super::{conditions, room};
use crate::replies;

const DEFAULT_USER: &str = "default";
/// Options that would break a cluster if all nodes had the same value.
const PER_NODE: [&str; 6] = ["port", "tls-port", "cluster-port", "bind", "dir", "unixsocket"];

/// A change of password.
#[derive(Clone, Copy)]
pub struct Rotation<'a> {
    /// The user whose password changes.
    pub user: &'a str,
    /// The new password.
    pub password: &'a str,
    /// Leaves the old passwords valid, so that clients can switch at their own pace.
    pub keeps_old: bool,
}

/// Whether the value of an option must not be shown.
#[must_use]
pub fn is_secret_option(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["pass", "auth", "secret"].iter().any(|ending| name.ends_with(ending))
}

/// Sets options on every node, replicas first, and saves them in the nodes' configuration files.
///
/// # Errors
/// A node is unreachable, lacks an option, refuses a value, or cannot write its file.
pub fn set_config(session: &mut Session, options: &[(String, String)]) -> Result<Outcome, Failure> {
    for (name, _) in options {
        let name = name.to_ascii_lowercase();
        if name == "requirepass" {
            let failure = Failure::new(
                "Setting requirepass node by node would lock out replicas and clients.",
            );
            return Err(failure.advise("Use `larder cluster rotate-password`."));
        }
        let is_own = name.starts_with("cluster-announce-") || name.starts_with("replica-announce-");
        if is_own || PER_NODE.contains(&name.as_str()) {
            let failure = Failure::new(format!("Each node needs its own value of {name}."));
            return Err(failure
                .advise("Send CONFIG SET and CONFIG REWRITE to each node with `larder cli`."));
        }
    }
    let (nodes, mut plan) = begin(session)?;
    for id in nodes {
        let mut changes = Vec::new();
        for (name, value) in options {
            let Some(old) = session.option(id, name)? else {
                let failure = Failure::new(format!(
                    "Node {} has no option {name}.",
                    session.layout().name(id)
                ));
                return Err(failure.advise("`larder sample-config` lists the options."));
            };
            changes.push(match is_secret_option(name) {
                true => name.clone(),
                false => format!("{name} to '{value}' (now '{old}')"),
            });
        }
        plan.warnings.extend(room::check_options(session, id, options)?);
        let text = format!("On {}, set {}", session.layout().name(id), changes.join(", "));
        plan.tasks.push(Task::new(text, move |session| {
            let pairs = options.iter().flat_map(|(name, value)| [name.as_str(), value.as_str()]);
            session.call(id, &["CONFIG", "SET"].into_iter().chain(pairs).collect::<Vec<_>>()).map_err(|failure| {
                failure.or_advise("The nodes of the earlier steps have the new value. Run the command again with a value that all accept.")
            })?;
            save_config(session, id)
        }));
    }
    session.execute(&plan)
}

/// Locks a cluster whose nodes must all answer. Returns the nodes, replicas first, and a plan with the warnings that apply.
fn begin<'a>(session: &mut Session) -> Result<(Vec<NodeId>, Plan<'a>), Failure> {
    session.lock()?;
    session.require_inspected(|_| true)?;
    if let Some(problem) = conditions::all_answer(session.survey()) {
        let advice = "It would miss the change. Start it, or take it out with `larder cluster remove`. Then run the command again.";
        return Err(Failure::new(problem).advise(advice));
    }
    let mut nodes: Vec<_> = session.layout().nodes.iter().collect();
    nodes.sort_by_key(|node| node.is_primary());
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let volatile: Vec<NodeId> =
        ids.iter().copied().filter(|id| !has_config_file(session, *id)).collect();
    let mut plan = Plan::default();
    if !session.options.saves_files {
        plan.warnings.push(
            "The change is not saved. Also make it in the nodes' files or arguments before they restart."
                .to_owned(),
        );
    } else if !volatile.is_empty() {
        plan.warnings.push(format!(
            "These nodes run without a configuration file, and keep the change only until they restart: {}.",
            session.layout().names(&volatile)
        ));
    }
    Ok((ids, plan))
}

fn has_config_file(session: &Session, id: NodeId) -> bool {
    session.survey().info(id).is_some_and(|info| !info.text("config_file").is_empty())
}

fn save_config(session: &mut Session, id: NodeId) -> Result<(), Failure> {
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

/// Changes a user's password in three rounds, each of which leaves every node able to log in to every other. The session's
/// pool should know the new password as its second one, because an interrupted run may have retired the old one in places.
///
/// # Errors
/// A node is unreachable, lacks the user, or cannot save the change.
pub fn rotate_password(session: &mut Session, rotation: Rotation<'_>) -> Result<Outcome, Failure> {
    let Rotation { user, password, keeps_old } = rotation;
    let (nodes, mut plan) = begin(session)?;
    let (mut protected, mut replicating) = (Vec::new(), Vec::new());
    for id in &nodes {
        if needs_password(session, *id, user)? {
            protected.push(*id);
        }
        let login = session.option(*id, "masteruser")?.filter(|name| !name.is_empty());
        if login.as_deref().unwrap_or(DEFAULT_USER) == user {
            replicating.push(*id);
        }
    }
    if keeps_old && protected.len() < nodes.len() {
        let failure =
            Failure::new(format!("User {user} has no password, so there is none to keep."));
        return Err(failure
            .advise("Give the clients the new password, and run the command without --keep-old."));
    }
    if !protected.is_empty() {
        plan.tasks.push(Task::new(
            format!("Accept the new password of user {user} beside the old one"),
            move |session| {
                protected
                    .iter()
                    .try_for_each(|id| set_user(session, *id, &[user, &format!(">{password}")]))
            },
        ));
    }
    if !replicating.is_empty() {
        plan.tasks.push(Task::new(
            "Replicate with the new password (masterauth)",
            move |session| {
                replicating.iter().try_for_each(|id| {
                    session.call(*id, &["CONFIG", "SET", "masterauth", password])?;
                    save_config(session, *id)
                })
            },
        ));
    }
    if !keeps_old {
        plan.warnings.push(
            "Open connections stay logged in, but new ones need the new password. --keep-old gives clients time to switch."
                .to_owned(),
        );
        plan.tasks.push(Task::new("Accept only the new password", move |session| {
            retire(session, &nodes, rotation)
        }));
    }
    session.execute(&plan)
}

fn needs_password(session: &mut Session, id: NodeId, user: &str) -> Result<bool, Failure> {
    let reply = session.call(id, &["ACL", "GETUSER", user])?;
    let Some(flags) = replies::field(&reply, "flags") else {
        let failure =
            Failure::new(format!("Node {} has no user {user}.", session.layout().name(id)));
        return Err(failure.advise(
            "Create the user on every node with ACL SETUSER, or name another with --for-user.",
        ));
    };
    Ok(replies::items(flags).iter().all(|flag| replies::text(flag) != "nopass"))
}

fn retire(session: &mut Session, nodes: &[NodeId], rotation: Rotation<'_>) -> Result<(), Failure> {
    let Rotation { user, password, .. } = rotation;
    if !session.operator.confirm("Do all clients have the new password?") {
        let failure = Failure::new("The old password is still accepted.");
        return Err(failure.advise("Run the command again when all clients have the new password."));
    }
    for id in nodes {
        // The option would bring the old password back at the next start. With an ACL file it may be unused.
        if user == DEFAULT_USER
            && (is_set(session, *id, "requirepass")? || !is_set(session, *id, "aclfile")?)
        {
            session.call(*id, &["CONFIG", "SET", "requirepass", password])?;
        }
        set_user(session, *id, &[user, "resetpass", &format!(">{password}")])?;
    }
    Ok(())
}

fn is_set(session: &mut Session, id: NodeId, option: &str) -> Result<bool, Failure> {
    Ok(session.option(id, option)?.is_some_and(|value| !value.is_empty()))
}

fn set_user(session: &mut Session, id: NodeId, arguments: &[&str]) -> Result<(), Failure> {
    session.call(id, &[&["ACL", "SETUSER"], arguments].concat())?;
    if is_set(session, id, "aclfile")? {
        save(session, id, &["ACL", "SAVE"])?;
    }
    save_config(session, id)
}
