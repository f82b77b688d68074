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

/// The clients with remaining writes, in the order of their hang-ups.
#[derive(Default)]
pub struct Departed(Vec<Entry>);

struct Entry {
    client: u64,
    writes: Writes,
    /// The streams that carry its forwarded requests, some of which come back to this node.
    streams: Vec<u64>,
}

impl Departed {
    /// Enters a client.
    pub fn add(&mut self, client: u64, writes: Writes) {
        if !writes.is_empty() {
            self.0.push(Entry { client, writes, streams: Vec::new() });
        }
    }

    /// The client's writes have run, or never will.
    pub fn remove(&mut self, client: u64) {
        self.0.retain(|it| it.client != client);
    }

    /// Whether no write has to wait.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, client: u64) -> bool {
        self.0.iter().any(|it| it.client == client)
    }

    /// Lets these streams write in a client's place. Its own writes would otherwise wait for it.
    pub fn set_streams(&mut self, client: u64, streams: Vec<u64>) {
        if let Some(entry) = self.0.iter_mut().find(|it| it.client == client) {
            entry.streams = streams;
        }
    }

    /// The last client whose writes must run before these writes of another one, which may be a stream.
    pub fn ahead_of(&self, client: u64, stream: Option<u64>, writes: &Writes) -> Option<u64> {
        let is_own =
            |it: &Entry| it.client == client || stream.is_some_and(|id| it.streams.contains(&id));
        let earlier = self.0.iter().take_while(|it| !is_own(it));
        earlier.filter(|it| it.writes.overlap(writes)).last().map(|it| it.client)
    }
}
