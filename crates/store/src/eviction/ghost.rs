//! The ghost queue of S3-FIFO: fingerprints of about as many evicted keys as the cache holds.
//!
//! It is first in, first out within small sets. Each set has its lock beside it, so an operation touches one cache line.

use crate::lock::Brief;

/// With its lock, a set takes half of a cache line.
const WAYS: usize = 15;

#[derive(Default)]
#[repr(align(32))]
struct Set(Brief<[u16; WAYS]>);

/// A ghost of a fixed size. The default one remembers nothing.
#[derive(Default)]
pub(super) struct Ghost {
    sets: Box<[Set]>,
}

impl Ghost {
    /// An empty ghost for a cache of so many keys, if this one is too small or far too large for that.
    pub fn resized(&self, keys: usize) -> Option<Ghost> {
        let wanted = (keys / (WAYS + 1)).max(4).next_power_of_two();
        let fits = (wanted..=wanted.saturating_mul(4)).contains(&self.sets.len());
        (!fits).then(|| Ghost { sets: (0..wanted).map(|_| Set::default()).collect() })
    }

    /// Remembers a key that is evicted.
    pub fn add(&self, hash: u64) {
        if let Some(set) = self.set(hash) {
            let mut set = set.0.lock();
            set.copy_within(..WAYS - 1, 1);
            let [newest, ..] = &mut *set;
            *newest = fingerprint(hash);
        }
    }

    /// Whether a key is remembered; it is forgotten then.
    pub fn take(&self, hash: u64) -> bool {
        let Some(set) = self.set(hash) else { return false };
        let (mut set, wanted) = (set.0.lock(), fingerprint(hash));
        set.iter_mut().find(|known| **known == wanted).map(std::mem::take).is_some()
    }

    /// The memory that an operation on this key touches, for prefetching.
    pub fn address_of(&self, hash: u64) -> Option<*const u8> {
        self.set(hash).map(|set| std::ptr::from_ref(set).cast())
    }

    fn set(&self, hash: u64) -> Option<&Set> {
        let mask = u64::try_from(self.sets.len()).ok()?.checked_sub(1)?;
        self.sets.get(usize::try_from(hash & mask).ok()?)
    }
}

/// 16 bits that the set does not tell; 0 stands for no key.
fn fingerprint(hash: u64) -> u16 {
    u16::try_from(hash >> 40 & 0xffff).unwrap_or(0).max(1)
}
