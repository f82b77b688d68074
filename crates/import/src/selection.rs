//! Which keys an import or a comparison is about, and where they belong on the target. It must never do I/O.

use larder_base::{DatabaseSet, glob};
use larder_cluster::SlotSet;

/// Glob patterns that select keys.
#[derive(Clone, Debug, Default, Hash)]
pub struct Patterns {
    /// A key must match one of them, unless there are none.
    pub matching: Vec<Vec<u8>>,
    /// A key must match none of them.
    pub excluded: Vec<Vec<u8>>,
}

/// A key in a database of the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub db: u64,
    pub name: Vec<u8>,
}

/// The keys of one command, or of one shard's worker.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    pub patterns: Patterns,
    /// `None`: all databases, each into the one with its number.
    pub only_db: Option<DatabasePair>,
    /// `None`: all slots.
    pub slots: Option<SlotSet>,
    /// The databases whose keys all count as those of slot 0.
    pub unsharded: DatabaseSet,
}

#[derive(Clone, Copy, Debug, Hash)]
pub struct DatabasePair {
    pub source: u64,
    pub target: u64,
}

impl Selection {
    /// The part that a shard holds.
    pub fn within(&self, slots: &SlotSet, unsharded: DatabaseSet) -> Selection {
        let slots = Some(slots.clone()).filter(|it| *it != SlotSet::all());
        Selection { slots, unsharded, ..self.clone() }
    }

    /// The same keys of the source, under the numbers that their databases have on the target.
    pub fn renumbered(&self) -> Selection {
        let selected = self.unsharded.iter().map(u64::from).filter(|db| self.has_db(*db));
        let unsharded = selected.filter_map(|db| u8::try_from(self.target_db(db)).ok()).collect();
        Selection { unsharded, ..self.clone() }
    }

    pub fn has_name(&self, key: &[u8]) -> bool {
        let Patterns { matching, excluded } = &self.patterns;
        let fits = |pattern: &Vec<u8>| glob::matches(pattern, key);
        (matching.is_empty() || matching.iter().any(fits)) && !excluded.iter().any(fits)
    }

    /// Whether a key of a selected database has a selected name and slot.
    pub fn has_key(&self, db: u64, key: &[u8]) -> bool {
        let has_slot = |slots: &SlotSet| slots.contains(self.unsharded.routing_slot(db, key));
        self.has_name(key) && self.slots.as_ref().is_none_or(has_slot)
    }

    pub fn has_db(&self, db: u64) -> bool {
        self.only_db.is_none_or(|only| only.source == db)
    }

    pub fn has(&self, db: u64, key: &[u8]) -> bool {
        self.has_db(db) && self.has_key(db, key)
    }

    pub fn target_db(&self, source_db: u64) -> u64 {
        self.only_db.map_or(source_db, |only| only.target)
    }

    /// The source's database whose keys belong in this one of the target, if there is one.
    pub fn source_db(&self, target_db: u64) -> Option<u64> {
        match self.only_db {
            None => Some(target_db),
            Some(only) => (only.target == target_db).then_some(only.source),
        }
    }

    pub fn has_patterns(&self) -> bool {
        !self.patterns.matching.is_empty() || !self.patterns.excluded.is_empty()
    }

    /// Whether it covers a whole server, so that nothing on the target is another's.
    pub fn is_everything(&self) -> bool {
        !self.has_patterns() && self.only_db.is_none()
    }

    /// The one pattern that all selected keys match, so that the server can filter.
    pub fn only_pattern(&self) -> Option<&[u8]> {
        match self.patterns.matching.as_slice() {
            [pattern] => Some(pattern),
            _ => None,
        }
    }

    /// The bytes that all selected keys begin with.
    pub fn prefix(&self) -> &[u8] {
        let pattern = self.only_pattern().unwrap_or_default();
        pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
    }

    /// A key for trying out commands, which a user with rights for the selected keys may name.
    pub fn trial_key(&self) -> Vec<u8> {
        [self.prefix(), b"larder-import-trial"].concat()
    }
}
