//! How eviction treats a slot that is locked. It waits for as long as a short command takes, because all keys may be in that
//! slot. Once such a wait has failed, it passes over locked slots for a while.

use std::time::Duration;

use larder_base::time::Millis;

use crate::lock::{Brief, BriefGuard};

/// The longest wait for a slot.
pub const SLOT_WAIT: Duration = Duration::from_micros(50);
/// For how long no slot is waited for after a wait has failed.
const IMPATIENT_MS: i64 = 10;

#[derive(Debug, Default)]
pub(super) struct Patience {
    failed_at: Option<Millis>,
    /// A slot was passed over.
    pub has_skipped: bool,
}

impl Patience {
    #[inline]
    pub fn lock<'s, T>(&mut self, slot: &'s Brief<T>, now: Millis) -> Option<BriefGuard<'s, T>> {
        slot.try_lock().or_else(|| self.wait(slot, now))
    }

    #[cold]
    fn wait<'s, T>(&mut self, slot: &'s Brief<T>, now: Millis) -> Option<BriefGuard<'s, T>> {
        if !self.failed_at.is_some_and(|then| (0..IMPATIENT_MS).contains(&now.since(then))) {
            if let Some(guard) = slot.try_lock_for(SLOT_WAIT) {
                return Some(guard);
            }
            self.failed_at = Some(now);
        }
        self.has_skipped = true;
        None
    }
}
