//! What happens while long work holds a slot with a large share of the keys. Evicting from the other slots instead would take
//! their hottest keys. So memory may first exceed `maxmemory` a little, then writes wait, and only then do other keys go.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use larder_store::{DbIndex, Keyspace};
use parking_lot::Mutex;

use crate::system::clock::Instant;

/// Writes go on until memory exceeds `maxmemory` by this fraction of it.
pub const EXCESS_SHARE: usize = 64;
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The wait for such a slot.
#[derive(Default)]
pub struct HeldVictims {
    /// Spares the usual eviction the lock.
    is_set: AtomicBool,
    wait: Mutex<Option<(Instant, DbIndex, u16)>>,
}

impl HeldVictims {
    /// Makes writes wait for a slot. False if they have waited long enough.
    pub fn wait_for(&self, db: DbIndex, slot: u16) -> bool {
        let mut wait = self.wait.lock();
        let since = wait.map_or_else(Instant::now, |(since, ..)| since);
        *wait = Some((since, db, slot));
        self.is_set.store(true, Relaxed);
        since.elapsed() < WAIT_MAX
    }

    /// Ends the wait after an eviction, unless the slot is still held.
    pub fn end_if_free(&self, keyspace: &Keyspace) {
        if self.is_set.load(Relaxed) {
            let mut wait = self.wait.lock();
            *wait = wait.filter(|(_, db, slot)| keyspace.is_held(*db, *slot));
            self.is_set.store(wait.is_some(), Relaxed);
        }
    }

    /// Whether writes must wait now.
    #[inline]
    pub fn holds_writes(&self, keyspace: &Keyspace) -> bool {
        self.is_set.load(Relaxed)
            && self.wait.lock().is_some_and(|(since, db, slot)| {
                since.elapsed() < WAIT_MAX && keyspace.is_held(db, slot)
            })
    }
}
