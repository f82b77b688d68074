//! What a change of the settings takes away in passing. Ending a protection needs consent, and anything else gets a warning. Each
//! sentence says how to keep what would go. It must never change a node.

use std::collections::{BTreeMap, BTreeSet};

use larder_cluster::NodeId;
use larder_config::key_groups::{self, KeyGroups};
use larder_store::expendable::Expendable;

use super::change::Change;
use super::held::{Held, users_of_files};
use super::{DEFAULT_USER, answering, options_after, safeguards};
use crate::definitions::main_name;
use crate::info::Evicts;
use crate::kept;
use crate::keys::lasting::Lasting;
use crate::operation::consent::{Consents, Harm};
use crate::operation::exposure;
use crate::operation::failure::Failure;
use crate::operation::session::Session;
use crate::restore::values::shown;

const POLICY: &str = "maxmemory-policy";
/// The most keys that a warning shows.
const SAMPLES_SHOWN: usize = 8;

/// Refuses a batch of changes that ends a protection without consent, and returns the warnings for any other.
pub(super) fn check(
    session: &mut Session,
    changes: &[Change],
    consents: Consents,
) -> Result<Vec<String>, Failure> {
    let mut ended = safeguards::of_users(session, changes)?;
    let evictable = |sentence| (Harm::Eviction, sentence);
    let (mut warnings, mut exposed) = (BTreeSet::new(), 0);
    let mut samples = Vec::new();
    for id in answering(session) {
        let options = options_after(session, id, changes)?;
        ended.extend(safeguards::of_options(session, id, &options)?);
        let policy = options.iter().find(|(name, _)| main_name(name) == POLICY).map(|it| &it.1);
        let sets_limit = options.iter().any(|it| main_name(&it.0) == "maxmemory" && it.1 != "0");
        for (name, new) in &options {
            match main_name(name).as_str() {
                key_groups::OPTION => {
                    let old = session.option(id, key_groups::OPTION)?.unwrap_or_default();
                    // The node itself refuses a value that cannot be read.
                    let (Ok(old), Ok(new)) = (KeyGroups::parse(&old), KeyGroups::parse(new)) else {
                        continue;
                    };
                    ended.extend(about_kept_keys(&old, &new).map(evictable));
                    warnings.extend(about_evict(session, id, [&old, &new], policy, &mut samples)?);
                }
                POLICY => exposed += exposed_by_policy(session, id, new, sets_limit),
                _ => {}
            }
        }
    }
    ended.extend((exposed > 0).then(|| {
        evictable(format!(
            "The new maxmemory-policy can evict about {exposed} keys that the present one protects. To keep them, leave the policy as it \
             is, or first name them in `larder cluster key-group add` with `keep`."
        ))
    }));
    ended.extend(about_samples(&samples).map(evictable));
    warnings.extend(consents.require(ended)?);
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

fn about_kept_keys(old: &KeyGroups, new: &KeyGroups) -> Option<String> {
    let released = kept::released(old, new);
    (!released.is_empty()).then(|| {
        format!(
            "These keys are no longer kept, and can be evicted: {}. To keep them, leave their groups in key-groups, which is now '{old}'. \
             `larder cluster key-group add` adds a group without replacing the others.",
            released.join(", ")
        )
    })
}

/// Warns of a group with `evict` that is dropped or has no effect. Adds a primary's sampled strings that become evictable to `samples`.
fn about_evict(
    session: &mut Session,
    id: NodeId,
    [old, new]: [&KeyGroups; 2],
    new_policy: Option<&String>,
    samples: &mut Vec<Lasting>,
) -> Result<Option<String>, Failure> {
    let [before, after] = [old, new].map(|groups| Expendable::new(groups.evict_rules()));
    let Some(info) = session.survey().info(id).filter(|it| !it.is_replica() && before != after)
    else {
        return Ok(None);
    };
    let evicts =
        new_policy.map_or(info.evicts(), |policy| Evicts::of(&policy.to_ascii_lowercase()));
    let new_rules = new.evict_rules();
    let drops_some = old.evict_rules().iter().any(|rule| rule.2 && !new_rules.contains(rule));
    if evicts == Evicts::KeysWithTtl && after.is_some() {
        let address = session.node(id)?.address.clone();
        let sample = Lasting::sample(session.pool.connection(&address)?, new)?;
        samples.extend(
            sample
                .into_iter()
                .filter(|key| key.is_in(after.as_ref()) && !key.is_in(before.as_ref())),
        );
    }
    Ok(match evicts {
        Evicts::KeysWithTtl if drops_some => Some(format!(
            "A rule with `evict` is removed, so its strings without a TTL can fill the memory. To prevent that, leave it in key-groups, which is now '{old}'."
        )),
        Evicts::Nothing if after.is_some() => {
            Some("A group with `evict` has no effect under noeviction. Set maxmemory-policy to volatile-adaptive.".to_owned())
        }
        Evicts::Nothing | Evicts::KeysWithTtl | Evicts::AnyKey => None,
    })
}

/// Shows different prefixes first, because the keys that must stay are usually few among many cache entries.
fn about_samples(samples: &[Lasting]) -> Option<String> {
    let mut by_prefix: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for key in samples {
        by_prefix.entry((key.db, key.prefix())).or_default().insert((key.db, &key.name));
    }
    let rounds = (0..SAMPLES_SHOWN)
        .flat_map(|round| by_prefix.values().filter_map(move |keys| keys.iter().nth(round)));
    let names: Vec<String> = rounds
        .take(SAMPLES_SHOWN)
        .map(|(db, name)| format!("'{}' (db {db})", shown(name)))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "Strings without a TTL become evictable, such as {}. To keep some of them, first name those in `larder cluster key-group add` with `keep`.",
            names.join(", ")
        )
    })
}

/// The keys of a primary that only its present policy protects. While no limit is set, no policy evicts anything.
fn exposed_by_policy(session: &Session, id: NodeId, new: &str, sets_limit: bool) -> u64 {
    let info = session.survey().info(id).filter(|info| !info.is_replica());
    info.filter(|info| {
        info.evicts() != Evicts::Nothing || info.memory_limit().is_some() || sets_limit
    })
    .map_or(0, |info| exposure::exposed(info, Evicts::of(&new.to_ascii_lowercase()), false))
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
