//! Invalidations that did not reach their server. While one is listed here, its key is not served from any cache of this
//! client. Knows no server: `cache::invalidation` repeats them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use larder_base::Slot;
use parking_lot::Mutex;

/// The memory for listed keys: about 100,000 of usual length. Beyond it, whole slots are listed instead.
const BYTES_MAX: usize = 16 << 20;
/// An application may create a cache for each of its tenants.
const CACHES_MAX: usize = 1000;
/// What a listed key takes besides its bytes.
const OVERHEAD: usize = 128;

/// The failed invalidations of one client.
#[derive(Default)]
pub(crate) struct Backlog {
    /// Whether anything is listed. Readers take no lock while nothing is.
    used: AtomicBool,
    /// The task that repeats invalidations has been started.
    pub(crate) attended: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    keys: BTreeMap<Vec<u8>, Owed>,
    bytes: usize,
    /// For each key prefix, the slots in which all keys with that prefix must be deleted.
    slots: BTreeMap<Vec<u8>, Slots>,
    /// The names of the listed tags, each with the number of its keys.
    names: HashMap<Vec<u8>, usize>,
    /// The prefixes of the caches that have entries with names.
    named: BTreeSet<Vec<u8>>,
    /// A key or tag has found no room, so any entry with names may be outdated.
    has_lost_names: bool,
    serial: u64,
}

/// Slots, each with the serial number of its last failure.
pub(crate) type Slots = HashMap<Slot, u64>;

/// What a server has yet to do to one key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owed {
    /// The beginning that all keys of its cache, or all tags of its scope, share.
    pub(crate) prefix: Vec<u8>,
    pub(crate) delete: bool,
    /// For the key of a tag's stamp: the names under which the server indexes that tag.
    pub(crate) names: Vec<String>,
    pub(crate) tombstone: Option<Tombstone>,
    /// Keys to delete afterwards, since they are loaded from this one.
    pub(crate) copies: Vec<Vec<u8>>,
    /// Tells a failure from a later one of the same key.
    pub(crate) serial: u64,
}

/// Removes values older than `version`, and keeps them out for `ttl` milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tombstone {
    pub(crate) version: u64,
    pub(crate) ttl: u64,
}

impl Backlog {
    /// Whether the server may still hold an invalidated value under this key.
    #[inline]
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.is_used() && self.state.lock().holds(key)
    }

    /// The same for an entry that the server indexes under this tag, or under the key of this part.
    pub(crate) fn holds_name(&self, name: &[u8]) -> bool {
        // A family stands for many names, and so does a key that was cut.
        let is_wide = name.ends_with(b":") || name.len() >= usize::from(u8::MAX);
        self.is_used() && {
            let state = self.state.lock();
            is_wide || state.has_lost_names || state.names.contains_key(name) || state.holds(name)
        }
    }

    /// Notes a cache that has entries with names.
    pub(crate) fn note_named(&self, prefix: Vec<u8>) {
        let mut state = self.state.lock();
        if state.named.len() < CACHES_MAX {
            state.named.insert(prefix);
        }
    }

    /// After names have found no room, lists all keys of the caches that use names.
    pub(crate) fn list_named(&self) {
        self.edit(|state| {
            if std::mem::take(&mut state.has_lost_names) {
                for prefix in state.named.clone() {
                    state.add_slots(&prefix, all_slots());
                }
            }
        });
    }

    pub(crate) fn is_used(&self) -> bool {
        self.used.load(Ordering::Acquire)
    }

    pub(crate) fn add(&self, key: Vec<u8>, owed: Owed) {
        self.edit(|state| state.add(key, owed));
    }

    /// Lists all keys with this prefix.
    pub(crate) fn add_all(&self, prefix: &[u8]) {
        self.edit(|state| state.add_slots(prefix, all_slots()));
    }

    /// Up to `max` listed keys that follow `after`.
    pub(crate) fn page(&self, after: Option<&[u8]>, max: usize) -> Vec<(Vec<u8>, Owed)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let state = self.state.lock();
        let listed = state.keys.range::<[u8], _>((from, Bound::Unbounded));
        listed.take(max).map(|(key, owed)| (key.clone(), owed.clone())).collect()
    }

    /// The server has done what `done` says. The key stays listed if it has failed again since; else its copies take
    /// its place.
    pub(crate) fn settle(&self, key: &[u8], done: &Owed) {
        self.edit(|state| {
            if state.keys.get(key).is_none_or(|owed| owed.serial != done.serial) {
                return;
            }
            for copy in state.remove(key).map(|owed| owed.copies).unwrap_or_default() {
                state.add(
                    copy,
                    Owed { prefix: done.prefix.clone(), delete: true, ..Owed::default() },
                );
            }
        });
    }

    /// The listed slots, by key prefix.
    pub(crate) fn slots(&self) -> BTreeMap<Vec<u8>, Slots> {
        self.state.lock().slots.clone()
    }

    /// All keys with this prefix have been deleted in these slots.
    pub(crate) fn settle_slots(&self, prefix: &[u8], done: &Slots) {
        self.edit(|state| {
            if let Some(slots) = state.slots.get_mut(prefix) {
                slots.retain(|slot, serial| done.get(slot) != Some(serial));
            }
            state.slots.retain(|_, slots| !slots.is_empty());
        });
    }

    /// Keys may be secrets, such as those of sessions, so only their number is logged.
    pub(crate) fn report_loss(&self) {
        let state = self.state.lock();
        let (keys, caches) = (state.keys.len(), state.slots.len());
        if keys + caches > 0 {
            tracing::error!(
                keys,
                caches,
                "failed invalidations are lost, so their entries stay until their TTLs end"
            );
        }
    }

    fn edit(&self, edit: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        edit(&mut state);
        let is_used = !state.keys.is_empty() || !state.slots.is_empty() || state.has_lost_names;
        self.used.store(is_used, Ordering::Release);
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.report_loss();
    }
}

impl State {
    fn holds(&self, key: &[u8]) -> bool {
        let covers = |(prefix, slots): (&Vec<u8>, &Slots)| {
            key.starts_with(prefix) && slots.contains_key(&Slot::of_key(key))
        };
        self.keys.contains_key(key) || self.slots.iter().any(covers)
    }

    fn add(&mut self, key: Vec<u8>, mut owed: Owed) {
        if let Some(earlier) = self.remove(&key) {
            owed.delete |= earlier.delete;
            owed.tombstone = owed.tombstone.max(earlier.tombstone);
        }
        let bytes = weight(&key, &owed);
        if self.bytes + bytes > BYTES_MAX {
            self.has_lost_names = true;
            let keys = owed.copies.iter().chain([&key]);
            return self.add_slots(&owed.prefix, keys.map(|key| Slot::of_key(key)));
        }
        self.serial += 1;
        self.bytes += bytes;
        for name in &owed.names {
            *self.names.entry(name.clone().into_bytes()).or_default() += 1;
        }
        self.keys.insert(key, Owed { serial: self.serial, ..owed });
    }

    fn add_slots(&mut self, prefix: &[u8], slots: impl Iterator<Item = Slot>) {
        self.serial += 1;
        let listed = self.slots.entry(prefix.to_vec()).or_default();
        listed.extend(slots.map(|slot| (slot, self.serial)));
    }

    fn remove(&mut self, key: &[u8]) -> Option<Owed> {
        let owed = self.keys.remove(key)?;
        self.bytes -= weight(key, &owed);
        for name in owed.names.iter().map(String::as_bytes) {
            match self.names.get_mut(name) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.names.remove(name)),
            }
        }
        Some(owed)
    }
}

fn all_slots() -> impl Iterator<Item = Slot> {
    (0..=u16::MAX).map_while(Slot::new)
}

fn weight(key: &[u8], owed: &Owed) -> usize {
    let tag: usize = owed.names.iter().map(String::len).sum();
    OVERHEAD + key.len() + tag + owed.prefix.len() + owed.copies.iter().map(Vec::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deletion() -> Owed {
        Owed { prefix: b"c:".to_vec(), delete: true, ..Owed::default() }
    }

    #[test]
    fn a_key_stays_listed_until_its_last_failure_is_repaired() {
        let backlog = Backlog::default();
        let owed = Owed { copies: vec![b"c:copy".to_vec()], ..deletion() };
        backlog.add(b"c:k".to_vec(), owed.clone());
        let (_, first) = backlog.page(None, 9).remove(0);
        let tombstone = Some(Tombstone { version: 3, ttl: 1 });
        backlog.add(b"c:k".to_vec(), Owed { delete: false, tombstone, ..owed });
        backlog.settle(b"c:k", &first);
        assert!(backlog.holds(b"c:k") && !backlog.holds(b"c:other"));
        let (_, second) = backlog.page(None, 9).remove(0);
        assert!(second.delete && second.tombstone == tombstone);
        backlog.settle(b"c:k", &second);
        assert!(!backlog.holds(b"c:k") && backlog.holds(b"c:copy"));
        backlog.settle(b"c:copy", &backlog.page(None, 9)[0].1);
        assert!(!backlog.is_used());
    }

    #[test]
    fn slots_are_listed_when_memory_is_used_up() {
        let backlog = Backlog::default();
        backlog.add(vec![0; BYTES_MAX - OVERHEAD - 2], deletion());
        backlog.add(b"c:{a}1".to_vec(), deletion());
        assert_eq!(backlog.page(None, 9).len(), 1);
        assert!(backlog.holds(b"c:{a}1") && backlog.holds(b"c:{a}2"));
        assert!(!backlog.holds(b"c:{b}1") && !backlog.holds(b"d:{a}1"));
        let before = backlog.slots();
        backlog.add(b"c:{a}3".to_vec(), deletion());
        backlog.settle_slots(b"c:", &before[&b"c:"[..]]);
        assert!(backlog.holds(b"c:{a}3"), "it failed after the sweep began");
        backlog.settle_slots(b"c:", &backlog.slots()[&b"c:"[..]]);
        assert!(!backlog.holds(b"c:{a}3"));
        backlog.note_named(b"page:".to_vec());
        assert!(backlog.holds_name(b"c:{a}3"), "the values that were built from it are unknown");
        backlog.list_named();
        assert!(backlog.holds(b"page:1") && !backlog.holds_name(b"c:{a}3"));
    }
}
