//! The largest keys, the size of each range of slots, and a sample of all keys, as `observe::key_scan` has found them.

use std::sync::Arc;

use larder_base::Slot;
use larder_diagnostics::masks::SharedPrefixes;
use larder_store::DbIndex;
use parking_lot::Mutex;

use super::commandlog::shortened_argument;
use crate::system::clock::Instant;

/// Slots are reported in ranges of this many.
pub const RANGE_SLOTS: usize = 64;
/// More keys are kept than are shown, because a user may not see all of them, and because a sample would miss them.
const KEYS_MAX: usize = 256;

/// The scan's state, shared between its thread and its readers.
#[derive(Default)]
pub struct BigKeys(pub Mutex<ScanState>);

/// What the scan has found, and whether it is still wanted.
#[derive(Default)]
pub struct ScanState {
    /// The time of the last request. The scan's thread runs as long as this is set.
    pub wanted: Option<Instant>,
    /// The last complete pass, or the first one as far as it has come.
    pub found: Arc<Sizes>,
    /// Whether a sample has been asked for since the last one was drawn.
    pub wants_sample: bool,
    /// The last sample, and when it was drawn.
    pub sample: Option<(Arc<Sample>, Instant)>,
}

/// A uniform sample of a node's keys.
pub struct Sample {
    /// The keys in random order, so that the first ones are a uniform sample too.
    pub keys: Vec<SampledKey>,
    /// The number of keys that they were drawn from.
    pub population: usize,
    /// The large keys that the scan has found. They are no part of `keys` and of `population`.
    pub large: Vec<SampledKey>,
    /// The prefixes that many of the keys have.
    pub prefixes: SharedPrefixes,
}

impl Sample {
    /// About the bytes that its keys take.
    pub fn memory(&self) -> usize {
        let names: usize = self.keys.iter().chain(&self.large).map(|key| key.name.capacity()).sum();
        names + (self.keys.capacity() + self.large.capacity()) * size_of::<SampledKey>()
    }
}

/// A key of a [`Sample`].
pub struct SampledKey {
    /// Its database.
    pub db: DbIndex,
    /// Its name, shortened as in the slow log.
    pub name: Vec<u8>,
    /// Its size, as MEMORY USAGE reports it.
    pub bytes: usize,
    /// Whether it expires.
    pub has_ttl: bool,
    /// Its idle time; `None` under an LFU policy.
    pub idle_seconds: Option<u64>,
}

/// The result of one pass over the keyspace.
#[derive(Clone, Debug, Default)]
pub struct Sizes {
    /// The largest keys, largest first.
    pub keys: Vec<BigKey>,
    /// Keys and bytes of each range of slots; empty before the first key.
    pub ranges: Vec<[usize; 2]>,
    /// Whether the pass has seen the whole keyspace.
    pub is_complete: bool,
}

/// A large key.
#[derive(Clone, Debug)]
pub struct BigKey {
    /// Its database.
    pub db: DbIndex,
    /// Its name, shortened as in the slow log.
    pub name: Vec<u8>,
    /// The type of its value.
    pub kind: &'static str,
    /// Its size, as MEMORY USAGE reports it.
    pub bytes: usize,
}

impl Sizes {
    /// Counts one key.
    pub fn add(
        &mut self,
        (db, slot): (DbIndex, u16),
        name: &[u8],
        kind: &'static str,
        bytes: usize,
    ) {
        self.ranges.resize(Slot::COUNT / RANGE_SLOTS, [0; 2]);
        if let Some([keys, total]) = self.ranges.get_mut(usize::from(slot) / RANGE_SLOTS) {
            (*keys, *total) = (*keys + 1, *total + bytes);
        }
        if self.keys.get(KEYS_MAX - 1).is_some_and(|smallest| smallest.bytes >= bytes) {
            return;
        }
        let name = shortened_argument(name);
        // A scan may visit a key twice while its table shrinks.
        self.keys.retain(|known| known.db != db || known.name != name);
        let at = self.keys.partition_point(|known| known.bytes >= bytes);
        self.keys.insert(at, BigKey { db, name, kind, bytes });
        self.keys.truncate(KEYS_MAX);
    }
}
