//! The keys that the option `key-groups` exempts from eviction. It must never know connections.

use std::collections::BTreeSet;

use larder_config::key_groups::KeyGroups;
use larder_store::kept::Kept;
use serde::Serialize;

use crate::info::Info;

/// From this share of a node's room on, kept keys need an operator.
const WARNING_SHARE: f64 = 0.8;

/// How much a node keeps.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct KeptFigures {
    /// The number of keys.
    pub keys: u64,
    /// Their size in both tiers.
    pub bytes: u64,
    /// Their share of the room for data, if the node has a limit.
    pub share: Option<f64>,
}

impl Info {
    /// How much the node keeps; nothing for other products.
    #[must_use]
    pub fn kept(&self) -> KeptFigures {
        let [keys, bytes] = ["kept_keys", "kept_data"].map(|name| self.number(name).unwrap_or(0));
        let share = self.memory_limit().map(|limit| {
            let memory = limit.saturating_sub(self.fixed_bytes(limit));
            let room = memory.saturating_add(self.storage().map_or(0, |tier| tier.capacity()));
            // In a tiny cache the estimate of the overhead can exceed the limit.
            bytes as f64 / room.max(limit.div_ceil(8)) as f64
        });
        KeptFigures { keys, bytes, share }
    }

    /// Whether kept keys will soon fill the node.
    #[must_use]
    pub fn is_mostly_kept(&self) -> bool {
        self.kept().share.is_some_and(|share| share > WARNING_SHARE)
    }
}

/// The rules in a value of the option; `None` if it keeps nothing.
pub(crate) fn rules(option: &str) -> Option<Kept> {
    Kept::new(KeyGroups::parse(option).ok()?.rules())
}

/// Whether a new value of `key-groups` lacks a rule that keeps keys, or adds one that may exempt some.
pub(crate) fn keeps_less(old: &str, new: &str) -> bool {
    let (Ok(old), Ok(new)) = (KeyGroups::parse(old), KeyGroups::parse(new)) else { return true };
    let [old, new] = [&old, &new].map(|groups| BTreeSet::from_iter(groups.rules()));
    old.difference(&new).any(|(_, _, keeps)| *keeps)
        || new.difference(&old).any(|(_, _, keeps)| !keeps)
}

#[cfg(test)]
mod tests {
    use super::*;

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
