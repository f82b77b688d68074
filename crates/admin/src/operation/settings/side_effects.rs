//! Warns of what a change of the settings takes away in passing: the protection of keys, the AOF, or a user. Each warning says how to
//! keep it. It must never change a node.

use std::collections::BTreeSet;

use larder_cluster::NodeId;
use larder_config::key_groups::{self, KeyGroups};

use super::change::Change;
use super::held::{Held, users_of_files};
use super::{DEFAULT_USER, answering, options_after};
use crate::definitions::main_name;
use crate::info::Evicts;
use crate::kept;
use crate::operation::failure::Failure;
use crate::operation::protection;
use crate::operation::session::Session;

/// The warnings for any batch of changes.
pub(super) fn warnings(session: &mut Session, changes: &[Change]) -> Result<Vec<String>, Failure> {
    let (mut warnings, mut exposed) = (BTreeSet::new(), 0);
    for id in answering(session) {
        for (name, new) in options_after(session, id, changes)? {
            match main_name(&name).as_str() {
                key_groups::OPTION => warnings.extend(about_groups(session, id, &new)?),
                "appendonly" => warnings.extend(about_aof(session, id, &new)?),
                "maxmemory-policy" => exposed += exposed_by_policy(session, id, &new),
                _ => {}
            }
        }
    }
    warnings.extend((exposed > 0).then(|| {
        format!(
            "The new maxmemory-policy can evict about {exposed} keys that the present one protects. To keep them, leave the policy as it \
             is, or first name them in `larder cluster key-group add` with `keep`."
        )
    }));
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

fn about_groups(session: &mut Session, id: NodeId, new: &str) -> Result<Option<String>, Failure> {
    let old = session.option(id, key_groups::OPTION)?.unwrap_or_default();
    // The node itself refuses a value that cannot be read.
    let (Ok(old), Ok(new)) = (KeyGroups::parse(&old), KeyGroups::parse(new)) else {
        return Ok(None);
    };
    let released = kept::released(&old, &new);
    Ok((!released.is_empty()).then(|| {
        format!(
            "These keys are no longer kept, and can be evicted: {}. To keep them, leave their groups in key-groups, which is now '{old}'. \
             `larder cluster key-group add` adds a group without replacing the others.",
            released.join(", ")
        )
    }))
}

fn about_aof(session: &mut Session, id: NodeId, new: &str) -> Result<Option<String>, Failure> {
    let ends = new.eq_ignore_ascii_case("no")
        && session.option(id, "appendonly")?.is_some_and(|old| old == "yes");
    Ok(ends.then(|| {
        "The nodes stop writing their AOF, so a restart loses all writes since the last snapshot, or all data if `save` is empty. \
         To keep the AOF, leave appendonly at yes."
            .to_owned()
    }))
}

/// The keys of a primary that only its present policy protects. Without a limit, `noeviction` is only the default and no decision.
fn exposed_by_policy(session: &Session, id: NodeId, new: &str) -> u64 {
    let info = session.survey().info(id).filter(|info| !info.is_replica());
    info.filter(|info| info.evicts() != Evicts::Nothing || info.memory_limit().is_some())
        .map_or(0, |info| protection::exposed(info, Evicts::of(&new.to_ascii_lowercase()), false))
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
