//! Warns of a change that may lock out the Sentinels. They keep their open connections, so the damage would show only at the next
//! restart or failover.

use std::collections::BTreeSet;

use super::change::{Change, acl_rules};
use crate::definitions::ask;
use crate::operation::session::Session;

/// A warning if Sentinels are logged in as a user that loses a password or a right.
pub(super) fn warning(session: &mut Session, changes: &[Change]) -> Option<String> {
    let narrowed: BTreeSet<&str> = changes.iter().filter_map(narrowed_user).collect();
    if narrowed.is_empty() || !session.layout().is_standalone {
        return None;
    }
    let survey = session.survey().clone();
    let lists = ask(&mut session.pool, &survey.answering(), |node| {
        node.text(&["CLIENT", "LIST", "TYPE", "pubsub"])
    });
    let lists = match lists {
        Ok(lists) => lists,
        Err(error) => return Some(format!("Sentinels may depend on these users. {error}")),
    };
    let sentinels = lists
        .iter()
        .flat_map(|(_, list)| list.lines())
        .filter(|line| line.contains(" name=sentinel-"));
    let mut users =
        sentinels.filter_map(|line| line.split(' ').find_map(|it| it.strip_prefix("user=")));
    let user = users.find(|user| narrowed.contains(user))?;
    Some(format!(
        "Sentinels log in as user {user}. If they lose their password or their rights, they cannot fail over. Give each \
         Sentinel a login that stays valid first, with SENTINEL SET NAME auth-pass."
    ))
}

/// The user from which a change may take something away. A first password does, since it ends `nopass`.
fn narrowed_user(change: &Change) -> Option<&str> {
    let only_adds = |rule: &String| {
        rule.starts_with(['+', '~', '%', '&', '(']) || rule.eq_ignore_ascii_case("on")
    };
    match change {
        Change::SetUser { name, rules } => {
            (!acl_rules(rules)?.iter().all(only_adds)).then_some(name)
        }
        Change::DeleteUser { name } | Change::UnsetUser { name } => Some(name),
        Change::SetOption { .. } | Change::UnsetOption { .. } => None,
    }
}
