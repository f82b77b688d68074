//! Gives a joining region the group's rules for shared keys. The eviction of a shared key deletes it in all regions, so one region
//! that lacks a rule would undo the protection of all.

use larder_base::key_rule::{Effect, KeyRule};
use larder_config::key_groups::{self, KeyGroups, prefix_word};
use larder_regions::{Mode, Settings};
use larder_store::kept::{Kept, known};

use super::{Found, Operation};
use crate::eviction_rules::{EvictionRules, Key, ValueKind};
use crate::operation::{Change, Confirmed, Failure, Harm, Risk, Session, change_settings};
use crate::replies::shown;
use crate::{Address, kept};

/// The name of the group for rules that a region takes over.
const GROUP: &str = "shared";

impl Operation<'_> {
    /// Adds to the plan of each joining region the key groups that it lacks. Returns the warnings.
    pub(super) fn plan_key_groups(
        &mut self,
        group: &Settings,
        found: &mut [Found],
    ) -> Result<Vec<String>, Failure> {
        let shared = group.prefixes.iter().filter(|(_, mode)| *mode == Mode::Shared);
        let shared: Vec<&[u8]> = shared.map(|(prefix, _)| prefix.as_slice()).collect();
        let mut rules = Vec::new();
        for primary in found.iter().filter(|_| !shared.is_empty()).map(|it| it.primaries.first()) {
            let Some(primary) = primary else { return Ok(Vec::new()) };
            rules.push(EvictionRules::in_force(
                self.pool.connection(&primary.address)?,
                &primary.info,
            )?);
        }
        let (names, mut risks) =
            (Vec::from_iter(found.iter().map(|it| it.name.clone())), Vec::new());
        let is_joining = Vec::from_iter(found.iter().map(Found::is_joining));
        let is_new_group = found.iter().any(|it| it.is_founder);
        for (at, (region, own)) in found.iter_mut().zip(&rules).enumerate() {
            // In a new group, the first region has yet to get the rules of the others too.
            if !is_new_group && is_joining.get(at) != Some(&true) {
                continue;
            }
            let mut groups = own.groups.clone();
            for theirs in &rules {
                groups = adopt(groups, own.keeps_known, theirs, &shared).map_err(|reason| {
                    Failure::new(format!("Region {} cannot keep the shared keys that the other regions keep: {reason}.", region.name))
                        .advise("Give all regions the same key groups for the shared prefixes.")
                })?;
            }
            let after = own.with_groups(&groups);
            for (name, theirs) in names.iter().zip(&rules) {
                risks.extend(exposed_prefix(&after, theirs, &shared).map(|prefix| {
                    let problem = format!(
                        "A full {} could evict shared keys with the prefix '{}' that {name} never evicts, and that deletes them in all regions.",
                        region.name,
                        shown(prefix)
                    );
                    Risk::of_all(Harm::Loss, Vec::new(), problem)
                        .unless("Give the regions the same maxmemory-policy, or keep that prefix with a key group.")
                }));
            }
            if groups != own.groups {
                region.keys.text += &format!(
                    "; set its key groups to '{groups}', which keep the shared keys as the other regions do"
                );
                region.keys.groups = Some(groups);
            }
        }
        self.options.consents.require(None, risks)
    }

    /// Stores the key groups of the region of a primary, and checks that they are in force.
    pub(super) fn set_key_groups(
        &mut self,
        address: &Address,
        groups: &KeyGroups,
    ) -> Result<(), Failure> {
        self.has_begun = true;
        let pool = self.pool.with_same_logins();
        let mut session = Session::open(pool, address, self.options, Box::new(Confirmed))?;
        let change =
            Change::SetOption { name: key_groups::OPTION.to_owned(), value: groups.to_string() };
        change_settings(&mut session, &[change])?;
        match EvictionRules::read(self.pool.connection(address)?)? {
            Some(rules) if rules.groups == *groups => Ok(()),
            _ => Err(Failure::new(format!(
                "The command line of {address} overrides its new key groups."
            ))
            .advise(format!("Start its nodes without --key-groups, or with '{groups}'."))),
        }
    }
}

/// The `groups` of a region, with a rule for each part of the `shared` prefixes that `theirs` keep better.
fn adopt(
    mut groups: KeyGroups,
    keeps_known: bool,
    theirs: &EvictionRules,
    shared: &[&[u8]],
) -> Result<KeyGroups, String> {
    let known: Vec<KeyRule<'_>> = known::rules().filter(|_| theirs.keeps_known).collect();
    let rules = theirs.groups.rules().into_iter().chain(known);
    for rule in rules.filter(|rule| rule.keeps() && rule.db.is_none_or(|db| db == 0)) {
        for prefix in shared {
            let (selected, example) = match rule.is_anywhere {
                true => (rule.prefix, [*prefix, &kept::example(&rule)].concat()),
                false if prefix.starts_with(rule.prefix) => (*prefix, prefix.to_vec()),
                false if rule.prefix.starts_with(prefix) => (rule.prefix, rule.prefix.to_vec()),
                false => continue,
            };
            let percent = |rules: Option<&Kept>| kept::kept_percent(rules, 0, &example);
            let wanted = percent(theirs.kept.as_ref());
            if percent(Kept::new(&groups.rules(), keeps_known).as_ref()) >= wanted {
                continue;
            }
            let (name, keep) = match rule.effect {
                Effect::KeepShare { group, .. } if wanted < 100 => {
                    (format!("{GROUP}-{group}"), format!("keep={wanted}%"))
                }
                _ => (GROUP.to_owned(), "keep".to_owned()),
            };
            let prefix = (!selected.is_empty()).then(|| prefix_word(selected, rule.is_anywhere));
            let name = if prefix.is_some() { name } else { name + "-all" };
            let words: Vec<&str> = prefix.as_deref().into_iter().chain(["db=0", &keep]).collect();
            groups = groups.with(&name, &words)?;
        }
    }
    Ok(groups)
}

/// A shared prefix whose keys `own` may evict although `theirs` never do.
fn exposed_prefix<'p>(
    own: &EvictionRules,
    theirs: &EvictionRules,
    shared: &[&'p [u8]],
) -> Option<&'p [u8]> {
    shared.iter().copied().find(|name| {
        let keys =
            [true, false].map(|has_ttl| Key { db: 0, name, has_ttl, kind: ValueKind::String });
        keys.into_iter().any(|key| own.may_evict(key) && !theirs.may_evict(key))
    })
}
