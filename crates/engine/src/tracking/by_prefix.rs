//! The listeners of broadcast tracking by their prefixes, so that a write visits only those whose keys it changes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// About what the index takes for a prefix of one listener, beside its text.
pub(super) const ENTRY_BYTES: usize = 256;

/// The listeners of one prefix.
pub(super) struct Listeners<T, S> {
    /// They are sorted by their places in memory.
    pub all: Vec<Arc<T>>,
    /// The caller's own. It is reset whenever a listener comes or goes.
    pub state: S,
}

pub(super) struct ByPrefix<T, S> {
    listeners: HashMap<Box<[u8]>, Listeners<T, S>>,
    /// The number of prefixes of each length. A key needs one lookup for each length.
    lengths: BTreeMap<usize, usize>,
}

impl<T, S> Default for ByPrefix<T, S> {
    fn default() -> ByPrefix<T, S> {
        ByPrefix { listeners: HashMap::new(), lengths: BTreeMap::new() }
    }
}

impl<T, S: Default> ByPrefix<T, S> {
    /// The number of different prefixes.
    pub(super) fn prefixes(&self) -> usize {
        self.listeners.len()
    }

    pub(super) fn add(&mut self, prefix: &[u8], listener: &Arc<T>) {
        let Listeners { all: list, state } =
            self.listeners.entry(prefix.into()).or_insert_with(|| {
                *self.lengths.entry(prefix.len()).or_default() += 1;
                Listeners { all: Vec::with_capacity(1), state: S::default() }
            });
        *state = S::default();
        if let Err(at) = list.binary_search_by_key(&Arc::as_ptr(listener), Arc::as_ptr) {
            list.insert(at, Arc::clone(listener));
        }
    }

    pub(super) fn remove(&mut self, prefix: &[u8], listener: &Arc<T>) {
        let Some(Listeners { all: list, state }) = self.listeners.get_mut(prefix) else { return };
        *state = S::default();
        let Ok(at) = list.binary_search_by_key(&Arc::as_ptr(listener), Arc::as_ptr) else { return };
        list.remove(at);
        if !list.is_empty() {
            return;
        }
        self.listeners.remove(prefix);
        if self.listeners.capacity() > 8 * self.listeners.len() {
            self.listeners.shrink_to_fit();
        }
        match self.lengths.get_mut(&prefix.len()) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.lengths.remove(&prefix.len()),
        }
    }

    /// The prefixes with which a key begins, from the shortest on, each with its listeners.
    pub(super) fn find<'s>(
        &'s self,
        key: &[u8],
    ) -> impl Iterator<Item = (&'s [u8], &'s Listeners<T, S>)> {
        let starts = self.lengths.keys().map_while(|length| key.get(..*length));
        let found = starts.filter_map(|start| self.listeners.get_key_value(start));
        found.map(|(prefix, listeners)| (&**prefix, listeners))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_exactly_the_listeners_of_its_prefixes() {
        let (mut index, [one, two]) = (ByPrefix::default(), [1, 2].map(Arc::new));
        let pairs = [("", &one), ("a", &one), ("b:", &one), ("a", &two), ("ab", &two)];
        pairs.iter().for_each(|(prefix, listener)| index.add(prefix.as_bytes(), listener));
        let found = |index: &ByPrefix<i32, ()>, key: &str| -> Vec<(usize, i32)> {
            let sum = |listeners: &[Arc<i32>]| listeners.iter().map(|it| **it).sum();
            index.find(key.as_bytes()).map(|(prefix, all)| (prefix.len(), sum(&all.all))).collect()
        };
        assert_eq!(found(&index, "abc"), [(0, 1), (1, 3), (2, 2)]);
        assert_eq!(found(&index, "b"), [(0, 1)]);
        index.remove(b"ab", &two);
        index.remove(b"b:", &two);
        assert_eq!(found(&index, "abc"), [(0, 1), (1, 3)]);
        assert_eq!(found(&index, "b:1"), [(0, 1), (2, 1)]);
        assert_eq!(index.prefixes(), 3);
        pairs.iter().for_each(|(prefix, listener)| index.remove(prefix.as_bytes(), listener));
        assert!(index.lengths.is_empty() && index.listeners.is_empty());
    }
}
