//! Finds the changes of options and users that make writes less durable, or let strangers in. It must never change a node.

use std::collections::BTreeSet;

use larder_cluster::NodeId;

use super::DEFAULT_USER;
use super::change::{Change, acl_rules};
use super::held::open_users_of_files;
use crate::definitions::{USERS, main_name};
use crate::operation::consent::{Harm, Risk};
use crate::operation::failure::Failure;
use crate::operation::session::Session;

/// An option that protects, its values from the weakest to the strongest, and what a weaker one means.
const GUARDS: [(&str, &[&str], Harm, &str); 8] = [
    (
        "appendonly",
        &["no", "yes"],
        Harm::Loss,
        "The nodes stop writing their AOF, so a restart loses all writes since the last snapshot, or all data if `save` is empty. \
         The present AOF stays on each node's disk with its data, until you run `larder discard-aof appendonlydir` in that node's data folder.",
    ),
    (
        "appendfsync",
        &["no", "everysec", "always"],
        Harm::Loss,
        "The nodes sync their AOF less often, so a power cut loses more writes.",
    ),
    (
        "protected-mode",
        &["no", "private", "yes"],
        Harm::OpenAccess,
        "More hosts can connect whenever the default user has no password.",
    ),
    (
        "cluster-require-secret",
        &["no", "auto", "yes"],
        Harm::OpenAccess,
        "Unknown hosts may be able to join through the cluster bus.",
    ),
    (
        "acl-filter-listings",
        &["no", "yes"],
        Harm::OpenAccess,
        "Users can list the names of keys and channels that are not theirs.",
    ),
    (
        "tls-auth-clients",
        &["no", "optional", "yes"],
        Harm::OpenAccess,
        "TLS clients can connect without a certificate.",
    ),
    ("tls-replication", &["no", "yes"], Harm::OpenAccess, "Replication is no longer encrypted."),
    (
        "tls-regions",
        &["no", "yes"],
        Harm::OpenAccess,
        "Links to other regions are no longer encrypted.",
    ),
];

/// The protections that these new values of options end on one node.
pub(super) fn of_options(
    session: &mut Session,
    id: NodeId,
    options: &[(String, String)],
) -> Result<Vec<Risk>, Failure> {
    let new = |name: &str| options.iter().rfind(|it| main_name(&it.0) == name).map(|it| &*it.1);
    let mut after = |name: &str| match new(name) {
        Some(value) => Ok(value.to_ascii_lowercase()),
        None => session.option(id, name).map(Option::unwrap_or_default),
    };
    let ends_snapshots = new("save").is_some_and(|points| points.trim().is_empty());
    let (has_aof, has_tls) = match options.is_empty() {
        true => return Ok(Vec::new()),
        false => (after("appendonly")? == "yes", !matches!(&*after("tls-port")?, "" | "0")),
    };
    let mut ended = Vec::new();
    for name in ["shutdown-on-sigterm", "shutdown-on-sigint"] {
        let skips_save = |flags: &str| flags.to_ascii_lowercase().contains("nosave");
        if new(name).is_some_and(skips_save)
            && !has_aof
            && session.option(id, "save")?.is_some_and(|points| !points.is_empty())
            && !session.option(id, name)?.as_deref().is_some_and(skips_save)
        {
            let sentence = format!(
                "With nosave in {name}, a stop loses the writes since the last snapshot. To prevent that, set appendonly yes first."
            );
            ended.push(Risk::new(Harm::Loss, format!("{name}=nosave"), sentence));
        }
    }
    for (name, values, harm, effect) in GUARDS {
        let is_idle = (name == "appendfsync" && !has_aof) || (name.starts_with("tls-") && !has_tls);
        let Some(new) = new(name).filter(|_| !is_idle) else { continue };
        let old = session.option(id, name)?.unwrap_or_default();
        let rank = |value: &str| values.iter().position(|it| it.eq_ignore_ascii_case(value));
        // The node itself refuses a value that cannot be read.
        if rank(new).is_some() && rank(new) < rank(&old) {
            let problem = format!("{effect} To prevent that, leave {name} at {old}.");
            ended.push(Risk::new(harm, format!("{name}={}", new.to_ascii_lowercase()), problem));
        }
    }
    if ends_snapshots && !has_aof && session.option(id, "save")?.is_some_and(|it| !it.is_empty()) {
        let sentence = "The nodes stop saving snapshots and have no AOF, so a restart loses their writes. To prevent that, set appendonly yes first.";
        ended.push(Risk::new(Harm::Loss, "save=", sentence));
    }
    Ok(ended)
}

/// The users that need no password after the changes, where one is needed now.
pub(super) fn of_users(
    session: &mut Session,
    changes: &[Change],
) -> Result<BTreeSet<Risk>, Failure> {
    let mut opened = Vec::new();
    for change in changes {
        match change {
            Change::SetUser { name, rules } if ends_with_nopass(rules) => opened.push(name),
            Change::UnsetUser { name } if open_users_of_files(session)?.contains(name) => {
                opened.push(name)
            }
            _ => {}
        }
    }
    if !opened.is_empty() {
        let survey = session.survey().clone();
        let nodes = USERS.read(&mut session.pool, &survey.answering())?;
        let has_password = |rules: &String| rules.split(' ').any(|rule| rule.starts_with('#'));
        // A new user is a way in if strangers have none yet.
        let is_protected = |name: &str| {
            nodes
                .iter()
                .any(|(_, all)| all.get(name).or(all.get(DEFAULT_USER)).is_some_and(has_password))
        };
        opened.retain(|name| is_protected(name));
    }
    let sentence = |name| format!("The user {name} can then log in without a password.");
    Ok(opened
        .into_iter()
        .map(|name| Risk::new(Harm::OpenAccess, format!("user={name}"), sentence(name)))
        .collect())
}

/// Whether the last of the rules about passwords is `nopass`.
fn ends_with_nopass(rules: &[String]) -> bool {
    let rules = acl_rules(rules).unwrap_or_default();
    let mut rules = rules.iter().rev().map(|rule| rule.to_ascii_lowercase());
    let is_about_passwords = |rule: &String| {
        rule.starts_with(['>', '#']) || ["nopass", "resetpass", "reset"].contains(&rule.as_str())
    };
    rules.find(is_about_passwords).is_some_and(|rule| rule == "nopass")
}
