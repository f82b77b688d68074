//! Sets of keys whose memory is bounded. It must never do I/O.

use std::collections::{BTreeMap, HashSet};

use larder_base::Slot;
use twox_hash::XxHash3_64;

use crate::selection::Key;

/// What a key takes in a table besides its name, roughly.
const ENTRY_BYTES: usize = 96;
const FILTER_WORDS: usize = 1 << 14;

pub fn weight(key: &Key) -> usize {
    key.name.len() + ENTRY_BYTES
}

/// A set that stops growing at its limit, and remembers that it is incomplete from then on.
#[derive(Debug)]
pub struct KeySet {
    keys: HashSet<Key>,
    bytes: usize,
    bytes_max: usize,
    has_overflowed: bool,
}

impl KeySet {
    pub fn new(bytes_max: usize) -> KeySet {
        KeySet { keys: HashSet::new(), bytes: 0, bytes_max, has_overflowed: false }
    }

    pub fn insert(&mut self, key: Key) {
        let bytes = self.bytes + weight(&key);
        if bytes > self.bytes_max {
            self.has_overflowed |= !self.keys.contains(&key);
        } else if self.keys.insert(key) {
            self.bytes = bytes;
        }
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.keys.contains(key)
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_overflowed
    }

    /// `None` if some keys are missing.
    pub fn all(&self) -> Option<Vec<&Key>> {
        (!self.has_overflowed).then(|| self.keys.iter().collect())
    }

    pub fn is_half_full(&self) -> bool {
        self.bytes > self.bytes_max / 2
    }

    /// Empties the set.
    pub fn take(&mut self) -> KeySet {
        std::mem::replace(self, KeySet::new(self.bytes_max))
    }

    /// The names in each database, with those of a slot together. `None` if some keys are missing.
    pub fn into_databases(self) -> Option<BTreeMap<u64, Vec<Vec<u8>>>> {
        let mut databases: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
        for key in self.keys {
            databases.entry(key.db).or_default().push(key.name);
        }
        databases
            .values_mut()
            .for_each(|names| names.sort_by_cached_key(|name| Slot::of_key(name).get()));
        (!self.has_overflowed).then_some(databases)
    }
}

/// A set of names in fixed memory. It may hold names that were never inserted, and it loses none.
#[derive(Debug, Default)]
pub struct KeyFilter(Vec<u64>);

impl KeyFilter {
    pub fn insert(&mut self, name: &[u8]) {
        self.0.resize(FILTER_WORDS, 0);
        let (word, bit) = place(name);
        if let Some(word) = self.0.get_mut(word) {
            *word |= bit;
        }
    }

    pub fn may_contain(&self, name: &[u8]) -> bool {
        !self.0.is_empty() && {
            let (word, bit) = place(name);
            self.0.get(word).is_some_and(|word| word & bit != 0)
        }
    }
}

fn place(name: &[u8]) -> (usize, u64) {
    let [low, high, bit, ..] = XxHash3_64::oneshot(name).to_le_bytes();
    (usize::from(u16::from_le_bytes([low, high])) % FILTER_WORDS, 1 << (bit % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_that_has_dropped_a_key_says_so_until_it_is_taken() {
        let key = |number: u8| Key { db: u64::from(number % 2), name: vec![number] };
        let mut set = KeySet::new(3 * weight(&key(0)));
        [0, 1, 2, 1, 2].into_iter().for_each(|number| set.insert(key(number)));
        assert_eq!(
            set.take().into_databases().unwrap().values().map(Vec::len).collect::<Vec<_>>(),
            [2, 1]
        );
        (0..4).for_each(|number| set.insert(key(number)));
        assert!(set.take().into_databases().is_none());
        assert!(set.is_empty());
    }
}
