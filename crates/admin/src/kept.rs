//! The keys that a node cannot evict: those that `key-groups` keeps, and those without a TTL under a volatile policy.
//! It must never know connections.

use std::collections::BTreeSet;

use larder_base::key_rule::{Effect, KeyRule};
use larder_cluster::layout::Unevictable;
use larder_config::key_groups::{KeyGroups, prefix_word};
use larder_store::expendable::Expendable;
use larder_store::kept::{Keeping, Kept, known};
use serde::Serialize;

use crate::info::Info;
use crate::keys::whole;

/// From this share of a node's room on, kept keys need an operator.
const WARNING_SHARE: f64 = 0.8;

/// How much a node cannot evict.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct KeptFigures {
    /// The number of keys.
    pub keys: u64,
    /// Their size in both tiers.
    pub bytes: u64,
    /// The part of that size which stays only for lack of a TTL.
    pub bytes_without_ttl: u64,
    /// Their share of the room for data, if the node has a limit.
    pub share: Option<f64>,
}

impl Info {
    /// How much the node cannot evict; nothing for other products. Without eviction, only `key-groups` counts.
    #[must_use]
    pub fn kept(&self) -> KeptFigures {
        let [keys, grouped] = ["kept_keys", "kept_data"].map(|name| self.number(name).unwrap_or(0));
        let keys = self.number("unevictable_keys").unwrap_or(keys);
        let bytes = self.number("unevictable_data").unwrap_or(grouped);
        let share = self.memory_limit().map(|limit| {
            let memory = limit.saturating_sub(self.fixed_bytes(limit));
            let room = memory.saturating_add(self.storage().map_or(0, |tier| tier.capacity()));
            // In a tiny cache the estimate of the overhead can exceed the limit.
            bytes as f64 / room.max(limit.div_ceil(8)) as f64
        });
        KeptFigures { keys, bytes, bytes_without_ttl: bytes.saturating_sub(grouped), share }
    }

    /// The keys that the node cannot evict, if they will soon fill it.
    #[must_use]
    pub fn mostly_unevictable(&self) -> Option<Unevictable> {
        let KeptFigures { bytes, bytes_without_ttl, share, .. } = self.kept();
        share.filter(|share| *share > WARNING_SHARE).map(|share| Unevictable {
            percent: whole(100.0 * share).min(100),
            lacks_ttl: bytes_without_ttl > bytes / 2,
            prefixes: Vec::new(),
            group: None,
        })
    }
}

/// The rules in a value of the option, without the built-in ones; `None` if it keeps nothing.
pub(crate) fn rules(option: &str) -> Option<Kept> {
    Kept::new(&KeyGroups::parse(option).ok()?.rules(), false)
}

/// The rules with `evict` in a value of the option; `None` if it has none.
pub(crate) fn expendable(option: &str) -> Option<Expendable> {
    Expendable::new(&KeyGroups::parse(option).ok()?.rules(), false)
}

/// Whether a new value of `key-groups` keeps fewer keys, or some of them only within a smaller share.
pub(crate) fn keeps_less(old: &str, new: &str) -> bool {
    let (Ok(old), Ok(new)) = (KeyGroups::parse(old), KeyGroups::parse(new)) else { return true };
    !released(&old, &new, false).is_empty()
}

/// The percentage of the memory up to which a key is kept: 0 if it is not, and 100 if it always is.
pub(crate) fn kept_percent(rules: Option<&Kept>, db: u8, key: &[u8]) -> u8 {
    match rules.and_then(|rules| Some((rules, rules.keeping(db, key)?))) {
        None => 0,
        Some((_, Keeping::Always)) => 100,
        Some((rules, Keeping::InShare(at))) => rules.shares().get(at).map_or(0, |it| it.percent),
    }
}

/// A name that a rule selects, and that no rule for a longer prefix does.
pub(crate) fn example(rule: &KeyRule<'_>) -> Vec<u8> {
    [if rule.is_anywhere { b"\xff".as_slice() } else { b"" }, rule.prefix].concat()
}

/// The keys that the `old` value of `key-groups` keeps, and the `new` one does not or only within a smaller share, each part in the
/// words of a rule. `with_known` includes the built-in rules in both.
pub(crate) fn released(old: &KeyGroups, new: &KeyGroups, with_known: bool) -> Vec<String> {
    let [before, after] = [old, new].map(|groups| Kept::new(&groups.rules(), with_known));
    // A key is kept exactly as the longest of these prefixes that it has.
    let known = known::rules().filter(|_| with_known).collect::<Vec<KeyRule<'_>>>();
    let rules = old.rules().into_iter().chain(new.rules()).chain(known);
    let prefixes: BTreeSet<KeyRule<'_>> =
        rules.map(|rule| KeyRule { db: None, effect: Effect::None, ..rule }).collect();
    let (mut found, mut parts) = (Vec::<(Vec<u8>, u8)>::new(), Vec::new());
    for rule in prefixes {
        let key = example(&rule);
        let is_named = |db: &u8| found.iter().any(|(it, own)| own == db && key.starts_with(it));
        let percent = |rules: &Option<Kept>, db| kept_percent(rules.as_ref(), db, &key);
        let lost = (0..=u8::MAX).filter(|db| percent(&after, *db) < percent(&before, *db));
        let lost: Vec<u8> = lost.filter(|db| !is_named(db)).collect();
        let Some(left) = lost.iter().map(|db| percent(&after, *db)).min() else { continue };
        let mut words = Vec::from_iter(
            (!rule.prefix.is_empty()).then(|| prefix_word(rule.prefix, rule.is_anywhere)),
        );
        // More databases than rules can name mean that the rule names none.
        if lost.len() <= usize::from(u8::MAX / 2) {
            words.extend(lost.iter().map(|db| format!("db={db}")));
        }
        words.extend((left > 0).then(|| format!("above {left}%")));
        found.extend(lost.into_iter().map(|db| (key.clone(), db)));
        parts.push(words.join(" "));
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_keys_that_lose_their_protection_are_named() {
        let old = KeyGroups::parse("jobs prefix=a keep queues db=2 keep").unwrap();
        for (new, parts) in [
            ("all prefix=a prefix=b keep other db=2 keep logs prefix=c db=1", &[][..]),
            ("", &["db=2", "prefix=a"]),
            ("jobs prefix=a keep=20% queues db=2 keep", &["prefix=a above 20%"]),
            ("queues db=2 keep", &["prefix=a"]),
            ("jobs prefix=a keep more prefix=b keep", &["db=2"]),
            ("jobs prefix=a keep queues db=2 keep logs prefix=ab db=1", &["prefix=ab db=1"]),
        ] {
            assert_eq!(released(&old, &KeyGroups::parse(new).unwrap(), false), parts, "{new}");
        }
    }

    #[test]
    fn groups_may_grow_and_change_their_names() {
        let old = "jobs prefix=a keep";
        assert!(!keeps_less(old, "queues prefix=b prefix=a keep more db=1 keep"));
        for new in
            ["", "jobs prefix=a", "jobs prefix=a db=0 keep", "jobs prefix=a keep logs prefix=ab"]
        {
            assert!(keeps_less(old, new), "{new}");
        }
    }
}
