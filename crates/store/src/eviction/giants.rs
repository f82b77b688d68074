//! Slots that a hash tag swells far beyond the others. A draw by slots would hardly ever meet their keys, so eviction lists
//! them, and draws from them by their sizes. It knows only numbers of keys.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The giants of one database at one moment.
#[derive(Debug, Default)]
pub struct Giants {
    /// Their slots in ascending order, each with the keys of all giants up to and including it.
    slots: Vec<(u16, usize)>,
    /// The slots with more than an eighth of the keys, each with its own.
    pub dominant: Vec<(u16, usize)>,
    /// The keys of the whole database.
    pub all_keys: usize,
    /// A slot with more keys is a giant.
    pub threshold: usize,
    /// How many keys had come and gone by then.
    changes: u64,
    has_missed_one: AtomicBool,
    is_being_renewed: AtomicBool,
}

impl Giants {
    /// Finds them by the keys of each of the `occupied` slots. Those of a locked slot are unknown, and follow from `all_keys`.
    pub fn find(
        sizes: impl Iterator<Item = (u16, Option<usize>)>,
        occupied: usize,
        all_keys: usize,
        changes: u64,
    ) -> Giants {
        let threshold = 16 + (8 * (all_keys / occupied.max(1))).min(all_keys / 8);
        let mut unseen = all_keys;
        let listed: Vec<_> = sizes
            .inspect(|(_, keys)| unseen = unseen.saturating_sub(keys.unwrap_or(0)))
            .filter(|(_, keys)| keys.is_none_or(|keys| keys > threshold))
            .collect();
        let locked = listed.iter().filter(|(_, keys)| keys.is_none()).count();
        let mut giants = Giants { all_keys, threshold, changes, ..Giants::default() };
        for (slot, keys) in listed {
            let keys = keys.unwrap_or(unseen / locked.max(1));
            if keys > threshold {
                giants.slots.push((slot, giants.keys() + keys));
                giants.dominant.extend((keys > all_keys / 8).then_some((slot, keys)));
            }
        }
        giants.all_keys = all_keys.max(giants.keys());
        giants
    }

    /// The keys of all giants.
    pub fn keys(&self) -> usize {
        self.slots.last().map_or(0, |(_, keys)| *keys)
    }

    pub fn has(&self, slot: u16) -> bool {
        self.slots.binary_search_by_key(&slot, |(slot, _)| *slot).is_ok()
    }

    /// The slot of one of the [`Giants::keys`].
    pub fn slot_of(&self, key: usize) -> Option<u16> {
        self.slots.get(self.slots.partition_point(|(_, end)| *end <= key)).map(|(slot, _)| *slot)
    }

    /// Notes the size of a slot that is not listed.
    #[inline]
    pub fn note_other(&self, keys: usize) {
        if keys > 2 * self.threshold {
            self.has_missed_one.store(true, Relaxed);
        }
    }

    /// Whether the caller must find the giants again. Other threads go on with this list meanwhile, unless it is far too old.
    pub fn claim_renewal(&self, changes: u64) -> bool {
        let (since, allowed) = (changes.saturating_sub(self.changes), self.all_keys as u64 / 4);
        let is_due = since > allowed || self.has_missed_one.load(Relaxed);
        is_due && (!self.is_being_renewed.swap(true, Relaxed) || since > 2 * allowed)
    }
}
