//! `user list` and `config get`: what is in force on the nodes that answer, and whether the cluster's settings decide it. It
//! must never return a password, its hash or a secret option.

use std::collections::{BTreeMap, BTreeSet};

use larder_cluster::NodeId;
use larder_cluster::layout::Definitions;
use serde::Serialize;

use super::by_node;
use super::held::Held;
use crate::definitions::{ByNode, USERS, ask, comparable_rules, is_secret_option, option_values};
use crate::operation::failure::Failure;
use crate::operation::session::Session;

/// One value of a user or an option. A name has several rows if the nodes differ.
#[derive(Clone, Debug, Serialize)]
pub struct Listed {
    /// The user or the option.
    pub name: String,
    /// The rules or the value, with secrets hidden; `None` on nodes that lack the name.
    pub value: Option<String>,
    /// Whether the cluster's settings hold the name. Otherwise each node's files decide.
    pub is_stored: bool,
    /// The addresses of the nodes with this value.
    pub nodes: Vec<String>,
}

/// All users with their rules and limits.
///
/// # Errors
/// A node refuses ACL LIST or CONFIG GET.
pub fn list_users(session: &mut Session) -> Result<Vec<Listed>, Failure> {
    let (held, survey) = (Held::read(session)?, session.survey().clone());
    let mut all = USERS.read(&mut session.pool, &survey.answering())?;
    for (id, users) in &mut all {
        let limits = by_node::limits_of(session, *id)?.unwrap_or_default();
        for (name, rules) in users {
            let all = format!("{} {}", comparable_rules(rules, false), limits.get(name.as_bytes()));
            all.trim_end().clone_into(rules);
        }
    }
    let hidden = |_: &str, rules: &str| {
        let words = rules.split(' ').map(|word| if word.starts_with('#') { "#****" } else { word });
        words.collect::<Vec<_>>().join(" ")
    };
    Ok(rows(session, &all, hidden, |name| held.users.contains_key(name)))
}

/// The options that match one of the patterns; without patterns, those that the cluster's settings hold.
///
/// # Errors
/// A node refuses CONFIG GET, or no node has such an option.
pub fn list_options(session: &mut Session, patterns: &[String]) -> Result<Vec<Listed>, Failure> {
    let (held, survey) = (Held::read(session)?, session.survey().clone());
    let names: Vec<String> = held.options.keys().cloned().collect();
    let wanted = if patterns.is_empty() { names.as_slice() } else { patterns };
    let all = ask(&mut session.pool, &survey.answering(), |connection| {
        let mut values = Definitions::new();
        for pattern in wanted {
            values.extend(option_values(&connection.call(&["CONFIG", "GET", pattern])?));
        }
        Ok(values)
    })?;
    let hidden = |name: &str, value: &str| match is_secret_option(name) && !value.is_empty() {
        true => "****".to_owned(),
        false => value.to_owned(),
    };
    let rows = rows(session, &all, hidden, |name| held.options.contains_key(name));
    if rows.is_empty() && !patterns.is_empty() {
        let failure = Failure::new(format!("No option matches {}.", patterns.join(" or ")));
        return Err(failure.advise("`larder sample-config` lists the options."));
    }
    Ok(rows)
}

/// Groups the nodes by value, the largest group first.
fn rows(
    session: &Session,
    all: &ByNode,
    hidden: impl Fn(&str, &str) -> String,
    is_stored: impl Fn(&str) -> bool,
) -> Vec<Listed> {
    let names: BTreeSet<&String> = all.iter().flat_map(|(_, own)| own.keys()).collect();
    let mut rows = Vec::new();
    for name in names {
        let mut groups: BTreeMap<Option<&String>, Vec<NodeId>> = BTreeMap::new();
        all.iter().for_each(|(id, own)| groups.entry(own.get(name)).or_default().push(*id));
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_key(|(_, nodes)| std::cmp::Reverse(nodes.len()));
        rows.extend(groups.into_iter().map(|(value, nodes)| Listed {
            name: name.clone(),
            value: value.map(|value| hidden(name, value)),
            is_stored: is_stored(name),
            nodes: nodes.iter().map(|id| session.layout().name(*id)).collect(),
        }));
    }
    rows
}
