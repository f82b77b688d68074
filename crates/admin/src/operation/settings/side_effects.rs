//! What a change of the settings takes away in passing. Ending a protection needs consent, and anything else gets a warning. Each
//! sentence says how to keep what would go. It must never change a node.

use std::collections::BTreeSet;

use super::change::Change;
use super::held::{Held, users_of_files};
use super::{DEFAULT_USER, answering, evictable, options_after, safeguards};
use crate::operation::failure::Failure;
use crate::operation::session::Session;

/// Refuses a batch of changes that ends a protection without consent, and returns the warnings for any other.
pub(super) fn check(session: &mut Session, changes: &[Change]) -> Result<Vec<String>, Failure> {
    let mut ended = safeguards::of_users(session, changes)?;
    let mut review = evictable::Review::default();
    for id in answering(session) {
        let options = options_after(session, id, changes)?;
        ended.extend(safeguards::of_options(session, id, &options)?);
        review.add(session, id, &options)?;
    }
    let (risks, mut warnings): (_, BTreeSet<String>) = review.finish();
    warnings.extend(session.require_consent(ended.into_iter().chain(risks)).map_err(
        |refusal| Failure {
            problem: format!("This change ends a protection. {refusal}"),
            ..refusal
        },
    )?);
    warnings.extend(about_unset_users(session, changes)?);
    Ok(warnings.into_iter().collect())
}

/// The further warnings for changes that come from a declaration, which removes whatever it does not name.
pub(super) fn of_declaration(
    session: &mut Session,
    changes: &[Change],
) -> Result<Vec<String>, Failure> {
    let held = Held::read(session)?.options;
    let warning = |change: &Change| match change {
        Change::DeleteUser { name } => Some(format!(
            "The user {name} is not declared, so it is deleted and its connections are closed. To keep it, add it to the declared users."
        )),
        Change::UnsetOption { name } => Some(format!(
            "The option {name} is not declared, so it returns to the value in each node's files. To keep '{}', add it to the declared options.",
            held.get(name)?
        )),
        Change::SetUser { .. } | Change::UnsetUser { .. } | Change::SetOption { .. } => None,
    };
    Ok(changes.iter().filter_map(warning).collect())
}

fn about_unset_users(session: &mut Session, changes: &[Change]) -> Result<Vec<String>, Failure> {
    let unset = changes.iter().filter_map(|change| match change {
        Change::UnsetUser { name } if name != DEFAULT_USER => Some(name),
        _ => None,
    });
    let mut unset: Vec<&String> = unset.collect();
    if !unset.is_empty() {
        let (held, of_files) = (Held::read(session)?.users, users_of_files(session)?);
        unset.retain(|name| {
            held.get(*name).is_some_and(Option::is_some) && !of_files.contains(name)
        });
    }
    let warning = |name| {
        format!(
            "The nodes' files do not declare the user {name}, so it is deleted. To keep it, leave it in the settings."
        )
    };
    Ok(unset.into_iter().map(warning).collect())
}
