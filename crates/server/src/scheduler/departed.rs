//! The keys that clients which have hung up are still going to write. Later writes to those keys
//! wait, so that a request whose client has timed out cannot overwrite a newer value.

use std::collections::HashSet;

/// The keys that some requests may write.
pub enum Writes {
    /// The keys with these hashes.
    Keys(HashSet<u64>),
    /// Any key.
    Unknown,
}

impl Default for Writes {
    fn default() -> Writes {
        Writes::Keys(HashSet::new())
    }
}

impl Writes {
    /// Adds the keys of one write. A write that names none may change any.
    pub fn add(&mut self, hashes: impl ExactSizeIterator<Item = u64>) {
        const KEYS_MAX: usize = 16_384;
        match self {
            Writes::Keys(keys) if (1..=KEYS_MAX - keys.len()).contains(&hashes.len()) => {
                keys.extend(hashes)
            }
            _ => *self = Writes::Unknown,
        }
    }

    /// Whether nothing is written.
    pub fn is_empty(&self) -> bool {
        matches!(self, Writes::Keys(keys) if keys.is_empty())
    }

    fn overlap(&self, other: &Writes) -> bool {
        match (self, other) {
            (Writes::Keys(own), Writes::Keys(other)) => !own.is_disjoint(other),
            _ => !self.is_empty() && !other.is_empty(),
        }
    }
}

/// Client IDs with their remaining writes, in the order of the hang-ups.
#[derive(Default)]
pub struct Departed(Vec<(u64, Writes)>);

impl Departed {
    /// Enters a client.
    pub fn add(&mut self, client: u64, writes: Writes) {
        if !writes.is_empty() {
            self.0.push((client, writes));
        }
    }

    /// The client's writes have run, or never will.
    pub fn remove(&mut self, client: u64) {
        self.0.retain(|(other, _)| *other != client);
    }

    /// Whether no write has to wait.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, client: u64) -> bool {
        self.0.iter().any(|(other, _)| *other == client)
    }

    /// The last client whose writes must run before these writes of another one.
    pub fn ahead_of(&self, client: u64, writes: &Writes) -> Option<u64> {
        let earlier = self.0.iter().take_while(|(other, _)| *other != client);
        earlier.filter(|(_, theirs)| theirs.overlap(writes)).last().map(|(other, _)| *other)
    }
}
