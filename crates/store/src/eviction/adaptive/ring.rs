//! The ring lists large keys, which are too rare for the samples. Eviction looks at them in turn.

use std::collections::{HashSet, VecDeque};

use rustc_hash::FxBuildHasher;

/// Finds a key again without its name.
#[derive(Clone, Copy, Debug)]
pub struct KeyId {
    pub hash: u64,
    pub slot: u16,
    pub db: u8,
}

impl KeyId {
    fn fingerprint(self) -> u64 {
        self.hash ^ u64::from(self.db)
    }
}

/// Lists each key once, so that the floor counts its bytes once.
#[derive(Default)]
pub struct Ring {
    queue: VecDeque<KeyId>,
    /// The keys of the queue, and those that are lent.
    listed: HashSet<u64, FxBuildHasher>,
}

impl Ring {
    pub fn len(&self) -> usize {
        self.listed.len()
    }

    /// Lists a key of a cache with so many `keys`, and drops others if the ring is full. False if the key was listed already.
    pub fn add(&mut self, key: KeyId, keys: usize) -> bool {
        if !self.listed.insert(key.fingerprint()) {
            return false;
        }
        self.queue.push_back(key);
        for dropped in self.queue.drain(..self.queue.len().saturating_sub(keys / 16 + 16)) {
            self.listed.remove(&dropped.fingerprint());
        }
        true
    }

    /// Takes the next keys out. The caller passes each to [`Ring::give_back`].
    pub fn lend(&mut self, count: usize) -> impl Iterator<Item = KeyId> {
        self.queue.drain(..count.min(self.queue.len()))
    }

    pub fn give_back(&mut self, key: KeyId, exists: bool) {
        if exists {
            self.queue.push_back(key);
        } else {
            self.listed.remove(&key.fingerprint());
        }
    }
}
