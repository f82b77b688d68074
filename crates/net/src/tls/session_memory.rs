//! The memory of all cached TLS sessions of the process. Caches are replaced with their certificates, so the sum is kept here.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

static USED: AtomicUsize = AtomicUsize::new(0);
static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Bytes that the sessions take.
pub fn used() -> usize {
    USED.load(Relaxed)
}

/// Above this, a cache drops its oldest sessions.
pub fn limit(bytes: usize) {
    LIMIT.store(bytes, Relaxed);
}

pub(super) fn is_exceeded() -> bool {
    used() > LIMIT.load(Relaxed)
}

/// A session that counts for as long as it exists.
pub(super) struct Counted(Box<[u8]>);

impl Counted {
    /// Its ID twice, and its places in the table and the queue.
    const OVERHEAD_BYTES: usize = 256;

    pub(super) fn new(session: Vec<u8>) -> Counted {
        USED.fetch_add(session.len() + Self::OVERHEAD_BYTES, Relaxed);
        Counted(session.into())
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        self.0.to_vec()
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        USED.fetch_sub(self.0.len() + Self::OVERHEAD_BYTES, Relaxed);
    }
}
