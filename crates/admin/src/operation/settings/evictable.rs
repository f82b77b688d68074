//! Finds the keys that a change of options makes evictable. It must never change a node.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::key_rule::{Effect, KeyRule};
use larder_cluster::NodeId;
use larder_config::key_groups::{ITEMS_OPTION, KNOWN_OPTION, prefix_word};
use larder_store::expendable::Expendable;

use crate::definitions::main_name;
use crate::eviction_rules::{EvictionRules, OPTIONS, POLICY};
use crate::info::{Evicts, Info};
use crate::kept;
use crate::keys::lasting::Lasting;
use crate::operation::consent::{Harm, Risk};
use crate::operation::exposure;
use crate::operation::failure::Failure;
use crate::operation::session::Session;
use crate::replies::shown;

/// The most keys that a warning shows.
const SAMPLES_SHOWN: usize = 8;

/// What a change does to the nodes that were added so far.
#[derive(Default)]
pub(super) struct Review {
    risks: Vec<Risk>,
    warnings: BTreeSet<String>,
    /// The new policy as a subject, and the keys that only the present one protects.
    exposed: (String, u64),
    /// The new rules with `evict`, and sampled strings that they make evictable.
    evict_rules: BTreeSet<String>,
    samples: Vec<Lasting>,
}

/// The rules of one node before and after the change.
struct Step<'o> {
    before: EvictionRules,
    after: EvictionRules,
    options: &'o [(String, String)],
}

impl<'o> Step<'o> {
    /// `None` if the new `options` are not about eviction.
    fn of(
        session: &mut Session,
        id: NodeId,
        options: &'o [(String, String)],
    ) -> Result<Option<Step<'o>>, Failure> {
        if OPTIONS.iter().all(|name| value(options, name).is_none()) {
            return Ok(None);
        }
        let mut present = BTreeMap::new();
        for name in OPTIONS {
            present.extend(session.option(id, name)?.map(|value| (name, value)));
        }
        let before = EvictionRules::of(|name| present.get(name).cloned());
        let after = EvictionRules::of(|name| value(options, name).or(present.get(name)).cloned());
        Ok(Some(Step { before, after, options }))
    }

    /// A changed option as the subject of a consent.
    fn subject(&self, name: &str) -> Option<String> {
        value(self.options, name).map(|value| format!("{name}={}", value.to_ascii_lowercase()))
    }

    /// The keys that the groups no longer keep. Built-in rules do not make up for a group, which holds under any policy.
    fn released(&self) -> Vec<String> {
        let (old, new) = (&self.before.groups, &self.after.groups);
        let parts = kept::released(old, new, false);
        if parts.is_empty() && self.after.keeps_known {
            kept::released(old, new, true)
        } else {
            parts
        }
    }
}

fn value<'o>(options: &'o [(String, String)], name: &str) -> Option<&'o String> {
    options.iter().rfind(|it| main_name(&it.0) == name).map(|it| &it.1)
}

/// What a consent must name to cover the keys that these new options make evictable on a node.
pub(in crate::operation) fn subjects(
    session: &mut Session,
    id: NodeId,
    options: &[(String, String)],
) -> Result<Vec<String>, Failure> {
    let step = Step::of(session, id, options)?;
    Ok(step.iter().flat_map(|it| it.subject(POLICY).into_iter().chain(it.released())).collect())
}

impl Review {
    /// Adds a node with the new values of its options.
    pub fn add(
        &mut self,
        session: &mut Session,
        id: NodeId,
        options: &[(String, String)],
    ) -> Result<(), Failure> {
        let Some(step) = Step::of(session, id, options)? else { return Ok(()) };
        let released = step.released();
        if !released.is_empty() {
            let problem = format!(
                "These keys are no longer kept, and can be evicted: {}. To keep them, leave their groups in key-groups, which is now '{}'. \
                 `larder cluster key-group add` adds a group without replacing the others.",
                released.join(", "),
                step.before.groups
            );
            self.risks.push(Risk::of_all(Harm::Eviction, released, problem));
        }
        let Some(info) = session.survey().info(id).filter(|it| !it.is_replica()).cloned() else {
            return Ok(());
        };
        self.add_switches(&step, &info);
        self.add_policy(&step, &info);
        self.add_evict_rules(session, id, &step)
    }

    /// The options that decide about the known sessions and jobs, and about memcached items.
    fn add_switches(&mut self, step: &Step<'_>, info: &Info) {
        let Step { before, after, .. } = step;
        let ends_known =
            before.keeps_known && !after.keeps_known && after.evicts != Evicts::Nothing;
        let by_policy = || step.subject(POLICY).filter(|_| info.keys_with_ttl() > 0);
        if let Some(subject) = step.subject(KNOWN_OPTION).or_else(by_policy).filter(|_| ends_known)
        {
            let problem = format!(
                "The sessions and jobs of well-known frameworks can then be evicted, because only volatile-adaptive with {KNOWN_OPTION} \
                 keeps them. To keep yours, first name them in `larder cluster key-group add` with `keep`."
            );
            self.risks.push(Risk::new(Harm::Eviction, subject, problem));
        }
        let has_items =
            |it: &EvictionRules| it.expendable.as_ref().is_some_and(Expendable::has_items);
        let exposes_items = has_items(after) && !has_items(before) && info.keys() > 0;
        if let Some(subject) = step.subject(ITEMS_OPTION).filter(|_| exposes_items) {
            let problem = "Items that memcached clients have stored without an expiry become evictable. To keep some of them, first \
                           name those in `larder cluster key-group add` with `keep`.";
            self.risks.push(Risk::new(Harm::Eviction, subject, problem));
        }
    }

    /// Counts the keys that only the present policy protects. While no limit is set, no policy evicts anything.
    fn add_policy(&mut self, step: &Step<'_>, info: &Info) {
        let sets_limit = value(step.options, "maxmemory").is_some_and(|limit| limit != "0");
        let was_idle = info.evicts() == Evicts::Nothing;
        let matters = !was_idle || info.memory_limit().is_some() || sets_limit;
        let Some(subject) = step.subject(POLICY).filter(|_| matters) else { return };
        // The census counts no expendable strings under noeviction, so any key without a TTL may be one.
        let has_expendable =
            was_idle && step.after.evicts == Evicts::KeysWithTtl && step.after.expendable.is_some();
        let evicts = if has_expendable { Evicts::AnyKey } else { step.after.evicts };
        self.exposed = (subject, self.exposed.1 + exposure::exposed(info, evicts, false));
    }

    /// Warns of a group with `evict` that is dropped or has no effect, and samples the strings that become evictable.
    fn add_evict_rules(
        &mut self,
        session: &mut Session,
        id: NodeId,
        step: &Step<'_>,
    ) -> Result<(), Failure> {
        let [old, new] = [&step.before, &step.after].map(|it| it.groups.rules());
        let [before, after] = [&old, &new].map(|rules| Expendable::new(rules, false));
        if before == after {
            return Ok(());
        }
        let only_in = |one: &[KeyRule<'_>], other: &[KeyRule<'_>], effect| -> Vec<String> {
            one.iter()
                .filter(|rule| rule.effect == effect && !other.contains(rule))
                .map(words)
                .collect()
        };
        if step.after.evicts == Evicts::KeysWithTtl && after.is_some() {
            let address = session.node(id)?.address.clone();
            let sample =
                Lasting::sample(session.pool.connection(&address)?, step.after.kept.as_ref())?;
            let is_new = |key: &Lasting| key.is_in(after.as_ref()) && !key.is_in(before.as_ref());
            self.samples.extend(sample.into_iter().filter(is_new));
            // Removing a plain group can uncover a wider one with `evict`.
            let causes = [only_in(&new, &old, Effect::Evict), only_in(&old, &new, Effect::None)];
            self.evict_rules.extend(causes.concat().into_iter().map(|rule| rule + " evict"));
        }
        self.warnings.extend(match step.after.evicts {
            Evicts::KeysWithTtl if !only_in(&old, &new, Effect::Evict).is_empty() => Some(format!(
                "A rule with `evict` is removed, so its strings without a TTL can fill the memory. To prevent that, leave it in key-groups, which is now '{}'.",
                step.before.groups
            )),
            Evicts::Nothing if after.is_some() => {
                Some("A group with `evict` has no effect under noeviction. Set maxmemory-policy to volatile-adaptive.".to_owned())
            }
            Evicts::Nothing | Evicts::KeysWithTtl | Evicts::AnyKey => None,
        });
        Ok(())
    }

    /// The risks, and the warnings that need no consent.
    pub fn finish(mut self) -> (Vec<Risk>, BTreeSet<String>) {
        if let (subject, keys @ 1..) = self.exposed {
            let problem = format!(
                "The new maxmemory-policy can evict about {keys} keys that the present one protects. To keep them, leave the policy as it \
                 is, or first name them in `larder cluster key-group add` with `keep`."
            );
            self.risks.push(Risk::new(Harm::Eviction, subject, problem));
        }
        let subjects = self.evict_rules.into_iter().collect();
        self.risks.extend(
            about_samples(&self.samples).map(|it| Risk::of_all(Harm::Eviction, subjects, it)),
        );
        (self.risks, self.warnings)
    }
}

/// The words that select a rule's keys.
fn words(rule: &KeyRule<'_>) -> String {
    let prefix = (!rule.prefix.is_empty()).then(|| prefix_word(rule.prefix, rule.is_anywhere));
    Vec::from_iter(prefix.into_iter().chain(rule.db.map(|db| format!("db={db}")))).join(" ")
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
