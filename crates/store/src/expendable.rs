//! The rules by which a volatile policy may evict strings that have no deadline. Like those of `kept`, they go by a key's name and
//! database, so a record stores nothing for them.

use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;

use crate::kept::Kept;

/// The rules of `key-groups`, of which at least one has `evict`. They match as those of [`Kept`] do.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Expendable(Kept);

impl Expendable {
    /// Takes rules of a prefix, a database and whether they have `evict`. `None` if no rule has it.
    pub fn new(rules: Vec<(&[u8], Option<u8>, bool)>) -> Option<Expendable> {
        Kept::new(rules).map(Expendable)
    }

    /// Whether a string with this name needs no deadline to be evicted. A kept key stays all the same.
    pub fn has_string(&self, db: u8, key: &[u8]) -> bool {
        self.0.has(db, key)
    }

    /// A number that tells these rules from others.
    pub fn fingerprint(&self) -> u64 {
        FxBuildHasher.hash_one(self)
    }

    /// Whether a database can have such strings.
    pub(crate) fn has_some_of(&self, db: u8) -> bool {
        self.0.has_some_of(db)
    }
}
