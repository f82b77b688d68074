//! The largest keys and the size of each range of slots, as a scan of the keyspace has found them. `observe::key_scan` scans.

use std::sync::Arc;
use std::time::Instant;

use larder_base::Slot;
use larder_store::DbIndex;
use parking_lot::Mutex;

use super::commandlog::shortened_argument;

/// Slots are reported in ranges of this many.
pub const RANGE_SLOTS: usize = 64;
/// More keys are kept than are shown, because a user may not see all of them.
const KEYS_MAX: usize = 64;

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
