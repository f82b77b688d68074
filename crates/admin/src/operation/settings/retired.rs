//! Guards the changes of a user that replace its passwords, as `rotate-password` guards its own.

use super::DEFAULT_USER;
use super::change::Change;
use crate::definitions::USERS;
use crate::operation::consent::{Harm, Risk};
use crate::operation::cut_off;
use crate::operation::failure::Failure;
use crate::operation::session::{Plan, Session};

/// Refuses to retire a password that clients use, or with consent adds the step that closes them.
pub(super) fn guard(
    session: &mut Session,
    plan: &mut Plan<'static>,
    changes: &[Change],
) -> Result<(), Failure> {
    let own = session.pool.access().user.clone().unwrap_or_else(|| DEFAULT_USER.to_owned());
    for change in changes {
        let Change::SetUser { name, rules } = change else { continue };
        // This tool's own connections would count.
        let Some(kept) = replacing_passwords(rules).filter(|_| *name != own) else { continue };
        if has_password(session, name)?
            && let Some(problem) = cut_off::holders(session, name, &kept)?
        {
            let risk = Risk::new(Harm::CutOff, format!("user={name}"), problem)
                .unless("Keep the old password beside the new one until they have switched.");
            plan.warnings.extend(session.require_consent([risk])?);
            plan.tasks.push(cut_off::close_holders(name, kept));
        }
    }
    Ok(())
}

fn has_password(session: &mut Session, user: &str) -> Result<bool, Failure> {
    let survey = session.survey().clone();
    let nodes = USERS.read(&mut session.pool, &survey.answering())?;
    let rules = nodes.iter().filter_map(|(_, all)| all.get(user));
    Ok(rules.flat_map(|it| it.split(' ')).any(|rule| rule.starts_with('#')))
}

/// The passwords that rules put in place of all present ones. `None` if they keep those, or name none in plain text.
fn replacing_passwords(rules: &[String]) -> Option<Vec<String>> {
    let is_reset =
        |rule: &&String| ["reset", "resetpass"].iter().any(|word| rule.eq_ignore_ascii_case(word));
    let later: Vec<&String> = rules.iter().rev().take_while(|rule| !is_reset(rule)).collect();
    let is_plain = !later.iter().any(|it| it.starts_with('#') || it.eq_ignore_ascii_case("nopass"));
    let kept =
        Vec::from_iter(later.iter().filter_map(|it| it.strip_prefix('>')).map(str::to_owned));
    (later.len() < rules.len() && is_plain && !kept.is_empty()).then_some(kept)
}
