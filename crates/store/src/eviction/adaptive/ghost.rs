//! The ghost: the usage of about as many departed keys as the cache holds. It shows which hits a longer stay would have had.
//!
//! It is first in, first out within small sets. Each set has its lock beside it, so an operation touches one cache line.

use super::model::Usage;
use crate::lock::Brief;

/// With its lock, a set fills a cache line.
const WAYS: usize = 15;
/// An entry has 15 bits of fingerprint, the tick of the last use without its lowest 3 bits, and 3 bits of uses. 0 is no entry.
const FINGERPRINT_SHIFT: u32 = 17;
const USES_MASK: u32 = 7;
const TICK_MASK: u32 = (1 << FINGERPRINT_SHIFT) - 1 - USES_MASK;

#[derive(Default)]
#[repr(align(64))]
struct Set(Brief<[u32; WAYS]>);

/// A ghost of a fixed size.
pub struct Ghost {
    sets: Box<[Set]>,
}

impl Ghost {
    pub fn new(entries: usize) -> Ghost {
        Ghost { sets: (0..entries.div_ceil(WAYS)).map(|_| Set::default()).collect() }
    }

    /// Remembers a key. Returns the entry that was at the place `probe` of its set, as a sample of the ghost's contents.
    pub fn add(&self, hash: u64, usage: Usage, tick: u32, probe: usize) -> Option<Usage> {
        let mut set = self.set(hash)?.0.lock();
        let sample = set.get(probe % WAYS).copied().filter(|entry| *entry != 0);
        set.copy_within(..WAYS - 1, 1);
        let ([newest, ..], used_at) = (&mut *set, tick.wrapping_sub(usage.age) & TICK_MASK);
        *newest = fingerprint(hash) << FINGERPRINT_SHIFT | used_at | usage.uses;
        sample.map(|entry| usage_of(entry, tick))
    }

    /// Removes a key, and returns what was remembered of it.
    pub fn take(&self, hash: u64, tick: u32) -> Option<Usage> {
        let (mut set, wanted) = (self.set(hash)?.0.lock(), fingerprint(hash));
        let at = set.iter().position(|entry| entry >> FINGERPRINT_SHIFT == wanted)?;
        set.get_mut(at..)?.rotate_left(1);
        let [.., found] = &mut *set;
        Some(usage_of(std::mem::take(found), tick))
    }

    /// The memory that an operation on this key touches, for prefetching.
    pub fn address_of(&self, hash: u64) -> Option<*const u8> {
        self.set(hash).map(|set| std::ptr::from_ref(set).cast())
    }

    fn set(&self, hash: u64) -> Option<&Set> {
        // The keys of a miniature agree in some bits of their hashes, so all bits are mixed.
        let mixed = u128::from(hash.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.sets.get(usize::try_from((mixed * self.sets.len() as u128) >> 64).ok()?)
    }
}

fn usage_of(entry: u32, tick: u32) -> Usage {
    Usage { uses: entry & USES_MASK, age: tick.wrapping_sub(entry & TICK_MASK) & TICK_MASK }
}

fn fingerprint(hash: u64) -> u32 {
    u32::try_from(hash >> 40 & 0x7fff).unwrap_or(0).max(1)
}
