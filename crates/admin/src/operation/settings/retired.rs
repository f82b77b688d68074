//! Guards the changes of a user that end a password or a proxy's login, as `rotate-password` guards its own.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use super::DEFAULT_USER;
use super::change::Change;
use crate::definitions::USERS;
use crate::operation::consent::{Harm, Risk};
use crate::operation::cut_off::{self, Among};
use crate::operation::failure::Failure;
use crate::operation::session::{Plan, Session};

const KEEP_PASSWORD: &str = "Keep the old password beside the new one until they have switched.";
const KEEP_USER: &str = "Give those proxies another user first.";

/// Refuses to end a login that clients use, or with consent adds the step that closes them.
pub(super) fn guard(
    session: &mut Session,
    plan: &mut Plan<'static>,
    changes: &[Change],
) -> Result<(), Failure> {
    let own = session.pool.access().user.clone().unwrap_or_else(|| DEFAULT_USER.to_owned());
    for change in changes {
        let (name, kept) = match change {
            Change::DeleteUser { name } => (name, None),
            Change::SetUser { name, rules } if is_off_after(rules) => (name, None),
            Change::SetUser { name, rules } if rules.iter().any(|it| removes_password(it)) => {
                let before = hashes(session, name)?;
                let after = hashes_after(before.clone(), rules);
                let Some(after) = after.filter(|it| !it.is_superset(&before)) else { continue };
                (name, Some(after.iter().map(|hash| format!("#{hash}")).collect()))
            }
            Change::UnsetUser { name } if !hashes(session, name)?.is_empty() => {
                plan.warnings.push(format!(
                    "User {name} gets the passwords of the nodes' files again, also one that a rotation has retired."
                ));
                (name, Some(vec![cut_off::OF_FILES.to_owned()]))
            }
            _ => continue,
        };
        // Deleting or disabling a user is meant to lock out its clients. Only a proxy's user is guarded, because all applications depend on it.
        let (among, cure) = match kept {
            None => (Among::Proxies, KEEP_USER),
            Some(_) if *name == own => (Among::Proxied, KEEP_PASSWORD),
            Some(_) => (Among::All, KEEP_PASSWORD),
        };
        let kept = kept.unwrap_or_default();
        if let Some(problem) = cut_off::holders(session, name, &kept, among)? {
            let risk = Risk::new(Harm::CutOff, format!("user={name}"), problem).unless(cure);
            plan.warnings.extend(session.require_consent([risk])?);
            plan.tasks.push(cut_off::close_holders(name, kept, among));
        }
    }
    Ok(())
}

/// The hashes of a user's passwords on any node.
fn hashes(session: &mut Session, user: &str) -> Result<BTreeSet<String>, Failure> {
    let survey = session.survey().clone();
    let nodes = USERS.read(&mut session.pool, &survey.answering())?;
    let rules = nodes.iter().filter_map(|(_, all)| all.get(user)).flat_map(|it| it.split(' '));
    Ok(rules.filter_map(|rule| rule.strip_prefix('#')).map(str::to_owned).collect())
}

fn is_any(rule: &str, words: &[&str]) -> bool {
    words.iter().any(|word| rule.eq_ignore_ascii_case(word))
}

fn is_off_after(rules: &[String]) -> bool {
    let last = rules.iter().rfind(|rule| is_any(rule, &["on", "off", "reset"]));
    last.is_some_and(|rule| !is_any(rule, &["on"]))
}

fn removes_password(rule: &str) -> bool {
    rule.starts_with(['<', '!']) || is_any(rule, &["reset", "resetpass", "nopass"])
}

/// `None` if the user then accepts any password.
fn hashes_after(before: BTreeSet<String>, rules: &[String]) -> Option<BTreeSet<String>> {
    let hash = |password: &str| hex::encode(Sha256::digest(password));
    let mut all = Some(before);
    for rule in rules {
        match rule.split_at_checked(1) {
            Some((">", password)) => _ = all.get_or_insert_default().insert(hash(password)),
            Some(("#", added)) => _ = all.get_or_insert_default().insert(added.to_owned()),
            Some(("<", password)) => _ = all.get_or_insert_default().remove(&hash(password)),
            Some(("!", removed)) => _ = all.get_or_insert_default().remove(removed),
            _ if is_any(rule, &["nopass"]) => all = None,
            _ if is_any(rule, &["reset", "resetpass"]) => all = Some(BTreeSet::new()),
            _ => {}
        }
    }
    all
}
