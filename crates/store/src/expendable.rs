//! The rules by which a volatile policy may evict strings that have no deadline: those of a group with `evict`, and the items of
//! memcached clients.

use std::hash::BuildHasher;

use larder_base::key_rule::{Effect, KeyRule};
use rustc_hash::FxBuildHasher;

use crate::kept::Kept;
use crate::note;

/// Which strings need no deadline to be evicted. A kept key stays all the same.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Expendable {
    /// The rules match as those of kept keys do, with `evict` in the place of `keep`.
    groups: Option<Kept>,
    has_items: bool,
}

impl Expendable {
    /// Takes the rules of `key-groups`, and whether memcached items are included. `None` if no string is.
    pub fn new(rules: &[KeyRule<'_>], has_items: bool) -> Option<Expendable> {
        let rules = rules.iter().map(|rule| KeyRule {
            effect: if rule.effect == Effect::Evict { Effect::Keep } else { Effect::None },
            ..*rule
        });
        let groups = Kept::new(&rules.collect::<Vec<_>>(), false);
        (has_items || groups.is_some()).then_some(Expendable { groups, has_items })
    }

    /// Whether a group includes the string with this name.
    pub fn has_string(&self, db: u8, key: &[u8]) -> bool {
        self.groups.as_ref().is_some_and(|groups| groups.has(db, key))
    }

    /// Whether any group includes strings.
    #[inline]
    pub(crate) fn has_groups(&self) -> bool {
        self.groups.is_some()
    }

    /// Whether it includes the items of memcached clients.
    pub fn has_items(&self) -> bool {
        self.has_items
    }

    /// A number that tells these rules from others.
    pub fn fingerprint(&self) -> u64 {
        FxBuildHasher.hash_one(self)
    }

    /// Whether a database can have such strings.
    pub fn has_some_of(&self, db: u8) -> bool {
        (self.has_items && db == 0 && note::has_lasting_items())
            || self.groups.as_ref().is_some_and(|groups| groups.has_some_of(db))
    }
}
