//! Which keys a server may evict, going by its options, and which keys lose their protection when they come under other options.
//! It must never change a node.

use std::collections::BTreeMap;

use larder_config::key_groups::{self, KeyGroups};
use larder_remote::{Connection, Error};
use larder_store::expendable::Expendable;
use larder_store::kept::{Keeping, Kept};

use crate::backup::counted;
use crate::info::{Evicts, Info};
use crate::replies;
use crate::replies::shown;

/// The name of the option with the policy.
pub const POLICY: &str = "maxmemory-policy";
/// The options that the rules follow from.
pub const OPTIONS: [&str; 4] =
    [POLICY, key_groups::OPTION, key_groups::KNOWN_OPTION, key_groups::ITEMS_OPTION];

/// The most prefixes that are told apart, and that a message lists.
const PREFIXES_MAX: usize = 1000;
const PREFIXES_SHOWN: usize = 12;

/// Which keys a full server may evict.
pub struct EvictionRules {
    pub(crate) evicts: Evicts,
    pub(crate) groups: KeyGroups,
    /// The known sessions and jobs are kept.
    pub(crate) keeps_known: bool,
    pub(crate) kept: Option<Kept>,
    pub(crate) expendable: Option<Expendable>,
}

/// What eviction asks of a key.
#[derive(Clone, Copy)]
pub struct Key<'a> {
    /// Its database.
    pub db: u8,
    /// Its name.
    pub name: &'a [u8],
    /// Whether it has a TTL.
    pub has_ttl: bool,
    /// Its kind of value.
    pub kind: ValueKind,
}

/// The kinds of values that eviction tells apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// A string that a memcached client has stored.
    Item,
    /// Any other string.
    String,
    /// Anything else.
    Other,
}

impl ValueKind {
    /// The kind that a reply of TYPE stands for.
    #[must_use]
    pub fn of_type(name: &str) -> ValueKind {
        if name == "string" { ValueKind::String } else { ValueKind::Other }
    }
}

impl EvictionRules {
    /// The rules of a server with these [`OPTIONS`]. It has `None` for those that it lacks.
    pub fn of(mut option: impl FnMut(&str) -> Option<String>) -> EvictionRules {
        let [policy, groups, known, items] = OPTIONS.map(|name| option(name).unwrap_or_default());
        let groups = KeyGroups::parse(&groups).unwrap_or_default();
        let is_adaptive = ["volatile-adaptive", "volatile-s3fifo"]
            .iter()
            .any(|it| policy.eq_ignore_ascii_case(it));
        let keeps_known = is_adaptive && known.eq_ignore_ascii_case("yes");
        let kept = Kept::new(&groups.rules(), keeps_known);
        let expendable = Expendable::new(&groups.rules(), items.eq_ignore_ascii_case("yes"));
        EvictionRules { evicts: Evicts::of(&policy), groups, keeps_known, kept, expendable }
    }

    /// Asks a server for its options. `None` if it refuses CONFIG.
    ///
    /// # Errors
    /// The connection fails.
    pub fn read(node: &mut Connection) -> Result<Option<EvictionRules>, Error> {
        let answers = node.pipeline(&OPTIONS.map(|name| vec!["CONFIG", "GET", name]))?;
        let value = |name: &str| answers.iter().find_map(|it| replies::field(it, name));
        Ok(value(POLICY).map(|_| EvictionRules::of(|name| value(name).map(replies::lossy))))
    }

    /// The rules in force on a server with this INFO. Without a limit it evicts nothing, and without CONFIG only its policy is known.
    ///
    /// # Errors
    /// The connection fails.
    pub fn in_force(node: &mut Connection, info: &Info) -> Result<EvictionRules, Error> {
        let by_info =
            |name: &str| (name == POLICY).then(|| info.text("maxmemory_policy").to_owned());
        let rules = EvictionRules::read(node)?.unwrap_or_else(|| EvictionRules::of(by_info));
        Ok(rules.with_limit(info.memory_limit().is_some()))
    }

    /// The same rules for a server that has a `maxmemory`, or has none.
    #[must_use]
    pub fn with_limit(self, has_limit: bool) -> EvictionRules {
        EvictionRules { evicts: if has_limit { self.evicts } else { Evicts::Nothing }, ..self }
    }

    /// The same rules with other groups.
    pub(crate) fn with_groups(&self, groups: &KeyGroups) -> EvictionRules {
        let has_items = self.expendable.as_ref().is_some_and(Expendable::has_items);
        EvictionRules {
            evicts: self.evicts,
            groups: groups.clone(),
            keeps_known: self.keeps_known,
            kept: Kept::new(&groups.rules(), self.keeps_known),
            expendable: Expendable::new(&groups.rules(), has_items),
        }
    }

    /// Whether a key group or a built-in rule keeps the key with this name.
    #[must_use]
    pub fn keeps(&self, db: u8, name: &[u8]) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.has(db, name))
    }

    /// The position and the percentage of the share within which a key is kept, if it has a TTL.
    #[must_use]
    pub fn share_of(&self, db: u8, name: &[u8]) -> Option<(usize, u8)> {
        let kept = self.kept.as_ref().filter(|_| self.evicts != Evicts::Nothing)?;
        let Keeping::InShare(position) = kept.keeping(db, name)? else { return None };
        Some((position, kept.shares().get(position)?.percent))
    }

    /// The share within which these rules keep a key that the `former` rules never evict.
    #[must_use]
    pub fn limits(&self, former: &EvictionRules, key: Key<'_>) -> Option<(usize, u8)> {
        let was_safe = || !former.may_evict(key) && former.share_of(key.db, key.name).is_none();
        self.share_of(key.db, key.name).filter(|_| key.has_ttl && was_safe())
    }

    /// Whether a full server may evict the key.
    #[must_use]
    pub fn may_evict(&self, key: Key<'_>) -> bool {
        let is_expendable = |rules: &Expendable| match key.kind {
            ValueKind::Item if rules.has_items() && key.db == 0 => true,
            ValueKind::Item | ValueKind::String => rules.has_string(key.db, key.name),
            ValueKind::Other => false,
        };
        let is_covered = match self.evicts {
            Evicts::Nothing => false,
            Evicts::KeysWithTtl => {
                key.has_ttl || self.expendable.as_ref().is_some_and(is_expendable)
            }
            Evicts::AnyKey => true,
        };
        is_covered && !self.keeps(key.db, key.name)
    }

    /// Whether a key without a TTL can be evicted although it is no memcached item.
    #[must_use]
    pub fn evicts_more_than_items(&self) -> bool {
        self.evicts == Evicts::AnyKey || Expendable::new(&self.groups.rules(), false).is_some()
    }

    /// Whether these rules may evict any key with a TTL, and any without one, that the `former` rules protect.
    #[must_use]
    pub fn may_expose(&self, former: &EvictionRules) -> [bool; 2] {
        let keeps_less = former.kept.is_some() && former.kept != self.kept;
        let with_ttl = former.evicts == Evicts::Nothing || keeps_less;
        let without_ttl = match (self.evicts, former.evicts) {
            (Evicts::KeysWithTtl, _) if self.expendable.is_none() => false,
            (Evicts::KeysWithTtl, Evicts::KeysWithTtl) => {
                keeps_less || self.expendable != former.expendable
            }
            (_, Evicts::AnyKey) => keeps_less,
            _ => true,
        };
        [with_ttl, without_ttl].map(|may| may && self.evicts != Evicts::Nothing)
    }
}

/// The prefixes of keys that their source has protected from eviction, and that a target could evict.
#[derive(Default)]
pub struct Exposed {
    /// The number of keys for each database and prefix.
    prefixes: BTreeMap<(u8, Vec<u8>), u64>,
    keys: u64,
    /// The bytes of the keys in each share.
    shared: BTreeMap<usize, u64>,
    exceeds_share: bool,
}

impl Exposed {
    /// Counts a key under the first part of its name, or under its whole name if that has only one.
    pub fn add(&mut self, db: u8, name: &[u8]) {
        let ends = name.iter().enumerate().skip(1).find(|(_, byte)| b":/|".contains(byte));
        let stem = || name.iter().position(u8::is_ascii_digit).filter(|at| *at > 0);
        let len = ends.map(|(at, _)| at + 1).or_else(stem).unwrap_or(name.len());
        let prefix = (db, name.iter().take(len).copied().collect());
        if self.prefixes.len() < PREFIXES_MAX || self.prefixes.contains_key(&prefix) {
            *self.prefixes.entry(prefix).or_default() += 1;
        }
        self.keys += 1;
    }

    /// Counts a key of so many `bytes` if it no longer fits into its share of the target's `memory`.
    pub fn add_to_share(
        &mut self,
        (db, name): (u8, &[u8]),
        bytes: u64,
        share: (usize, u8),
        memory: u64,
    ) {
        let total = self.shared.entry(share.0).or_default();
        *total = total.saturating_add(bytes);
        if *total > memory / 100 * u64::from(share.1) {
            self.exceeds_share = true;
            self.add(db, name);
        }
    }

    /// Whether it has counted no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    /// What would happen, and how to prevent it. `is_whole` says that all keys were looked at.
    #[must_use]
    pub fn problem_and_cure(&self, is_whole: bool) -> [String; 2] {
        let mut rows: Vec<_> = self.prefixes.iter().collect();
        rows.sort_by_key(|(_, keys)| std::cmp::Reverse(**keys));
        let row = |((db, prefix), keys): &(&(u8, Vec<u8>), &u64)| {
            format!("\n  - '{}' in database {db}: {}", shown(prefix), counted(**keys, "key"))
        };
        let mut listed: String = rows.iter().take(PREFIXES_SHOWN).map(row).collect();
        if rows.len() > PREFIXES_SHOWN {
            listed += "\n  - further prefixes, which `larder keys` shows";
        }
        let (least, keys) = (if is_whole { "" } else { "at least " }, counted(self.keys, "key"));
        let shares = match self.exceeds_share {
            true => {
                " Some exceed their group's share: raise maxmemory, or the share with `keep=N%`."
            }
            false => "",
        };
        [
            format!(
                "Once it is full, the target could evict {least}{keys} that the source is not known to evict. Their names begin with:{listed}"
            ),
            format!(
                "Keep those that are no cache entries with `larder cluster key-group add ADDRESS NAME prefix=TEXT keep`.{shares}"
            ),
        ]
    }
}
