//! The keys that a node cannot evict: those that `key-groups` keeps, and those without a TTL under a volatile policy.
//! It must never know connections.

use std::collections::BTreeSet;

use larder_cluster::layout::Unevictable;
use larder_config::key_groups::{KeyGroups, escape};
use larder_store::expendable::Expendable;
use larder_store::kept::Kept;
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

/// The rules in a value of the option; `None` if it keeps nothing.
pub(crate) fn rules(option: &str) -> Option<Kept> {
    Kept::new(KeyGroups::parse(option).ok()?.rules())
}

/// The rules with `evict` in a value of the option; `None` if it has none.
pub(crate) fn expendable(option: &str) -> Option<Expendable> {
    Expendable::new(KeyGroups::parse(option).ok()?.evict_rules())
}

/// Whether a new value of `key-groups` lacks a rule that keeps keys, or adds one that may exempt some.
pub(crate) fn keeps_less(old: &str, new: &str) -> bool {
    let (Ok(old), Ok(new)) = (KeyGroups::parse(old), KeyGroups::parse(new)) else { return true };
    let [old, new] = [&old, &new].map(|groups| BTreeSet::from_iter(groups.rules()));
    old.difference(&new).any(|(_, _, keeps)| *keeps)
        || new.difference(&old).any(|(_, _, keeps)| !keeps)
}

/// The keys that the `old` value of `key-groups` keeps and the `new` one does not, each part in the words of a rule.
pub(crate) fn released(old: &KeyGroups, new: &KeyGroups) -> Vec<String> {
    let [before, after] = [old, new].map(|groups| Kept::new(groups.rules()));
    let keeps = |rules: &Option<Kept>, db, key| rules.as_ref().is_some_and(|it| it.has(db, key));
    // A key is kept exactly if the longest of these prefixes that it begins with is kept.
    let prefixes: BTreeSet<&[u8]> =
        [old, new].iter().flat_map(|it| it.rules()).map(|it| it.0).collect();
    let (mut found, mut parts) = (Vec::<(&[u8], u8)>::new(), Vec::new());
    for prefix in prefixes {
        let is_named = |db: &u8| found.iter().any(|(it, own)| own == db && prefix.starts_with(it));
        let lost =
            (0..=u8::MAX).filter(|db| keeps(&before, *db, prefix) && !keeps(&after, *db, prefix));
        let lost: Vec<u8> = lost.filter(|db| !is_named(db)).collect();
        if lost.is_empty() {
            continue;
        }
        let mut words =
            Vec::from_iter((!prefix.is_empty()).then(|| format!("prefix={}", escape(prefix))));
        // More databases than rules can name mean that the rule names none.
        if lost.len() <= usize::from(u8::MAX / 2) {
            words.extend(lost.iter().map(|db| format!("db={db}")));
        }
        found.extend(lost.into_iter().map(|db| (prefix, db)));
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
            ("queues db=2 keep", &["prefix=a"]),
            ("jobs prefix=a keep more prefix=b keep", &["db=2"]),
            ("jobs prefix=a keep queues db=2 keep logs prefix=ab db=1", &["prefix=ab db=1"]),
        ] {
            assert_eq!(released(&old, &KeyGroups::parse(new).unwrap()), parts, "{new}");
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
