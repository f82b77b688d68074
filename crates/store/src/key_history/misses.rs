//! The causes of one shard's misses. The cause of a miss is the last removal of its key.
//!
//! A small table has the keys that miss most often, and their misses are counted exactly. The other misses are estimated from a sample
//! by hash, in which a few such keys would outweigh all others. The sample remembers each of its removed keys for at least an hour, and
//! narrows until they fit. A key that it lacks has therefore not been seen within that time.

use std::collections::HashMap;

use larder_base::time::Millis;
use rustc_hash::FxBuildHasher;

use super::rings::{Rings, Stamp};
use crate::db_index::DbIndex;

const CAUSES: usize = 5;
const MEMORY_MINUTES: u16 = 60;
/// All shards together have room for twice the thousand keys that miss most often.
const HOT_SETS: usize = 16;
const HOT_WAYS: usize = 4;
/// From so many misses on, a key leaves the sample even if the table has not seen its removal.
const HOT_MISSES: u8 = 16;
/// Its removal is then looked for among so many entries of each ring.
const SEARCH_DEPTH: usize = 256;
/// Narrowing a larger sample would hold the shard's lock for too long.
const BUCKETS_MAX: usize = 1 << 14;
/// The other bits of a tag must still tell the sampled keys apart.
const SHIFT_MAX: u32 = 16;
/// Fewer sampled misses say nothing about the causes of the others.
const SAMPLES_MIN: u64 = 100;

/// Why a read did not find its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The key had expired.
    Expired,
    /// The key was evicted.
    Evicted,
    /// The key was deleted or invalidated.
    Deleted,
    /// The server has not held the key for at least an hour.
    NotSeen,
    /// The server cannot tell.
    Unknown,
}

impl Cause {
    /// All causes, in the order of the arrays that count them.
    pub const ALL: [Cause; CAUSES] =
        [Cause::Expired, Cause::Evicted, Cause::Deleted, Cause::NotSeen, Cause::Unknown];

    /// Its name in metrics and replies.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Expired => "expired",
            Cause::Evicted => "evicted",
            Cause::Deleted => "deleted",
            Cause::NotSeen => "not_seen",
            Cause::Unknown => "unknown",
        }
    }

    #[inline]
    fn count(self, counts: &mut [u64; CAUSES], weight: u64) {
        if let Some(count) = counts.get_mut(self as usize) {
            *count = count.wrapping_add(weight);
        }
    }
}

/// Counts of misses by [`Cause`].
#[derive(Clone, Copy, Debug, Default)]
pub struct MissCounts {
    exact: [u64; CAUSES],
    /// The number of the other misses.
    others: u64,
    /// How many of those were sampled, and how many misses the samples stand for.
    samples: u64,
    weights: [u64; CAUSES],
}

impl MissCounts {
    fn combine(&self, other: &MissCounts, how: fn(u64, u64) -> u64) -> MissCounts {
        let each = |mut counts: [u64; CAUSES], others: [u64; CAUSES]| {
            counts.iter_mut().zip(others).for_each(|(count, other)| *count = how(*count, other));
            counts
        };
        MissCounts {
            exact: each(self.exact, other.exact),
            others: how(self.others, other.others),
            samples: how(self.samples, other.samples),
            weights: each(self.weights, other.weights),
        }
    }

    pub(super) fn add(&mut self, other: &MissCounts) {
        *self = self.combine(other, u64::saturating_add);
    }

    pub(super) fn since(&self, earlier: &MissCounts) -> MissCounts {
        self.combine(earlier, u64::saturating_sub)
    }

    /// An estimate for each cause that never falls, as a counter needs it.
    pub fn totals(&self) -> [u64; CAUSES] {
        self.combine(&MissCounts { exact: self.weights, ..*self }, u64::saturating_add).exact
    }

    /// The best estimate for each cause. With too few samples, the misses that were not counted exactly are unknown.
    pub fn estimates(&self) -> [u64; CAUSES] {
        let mut estimates = self.exact;
        if self.samples < SAMPLES_MIN {
            Cause::Unknown.count(&mut estimates, self.others);
            return estimates;
        }
        let all: u128 = self.weights.into_iter().map(u128::from).sum();
        for (cause, weight) in Cause::ALL.into_iter().zip(self.weights) {
            let part = u128::from(self.others) * u128::from(weight) / all.max(1);
            cause.count(&mut estimates, u64::try_from(part).unwrap_or(self.others));
        }
        estimates
    }
}

/// A clock that wraps after 45 days.
#[derive(Clone, Copy, Default)]
pub(super) struct Minute(u16);

impl Minute {
    pub fn of(now: Millis) -> Minute {
        let [low, high, ..] = (now.0 / 60_000).to_le_bytes();
        Minute(u16::from_le_bytes([low, high]))
    }

    /// Whether the sample must still remember what happened at this minute.
    fn is_recent(self, now: Minute) -> bool {
        now.0.wrapping_sub(self.0) <= MEMORY_MINUTES
    }
}

/// The last removal of a sampled key.
#[derive(Clone, Copy)]
struct Sampled {
    minute: Minute,
    db: DbIndex,
    cause: Cause,
}

/// A key that misses often. The default is a free place.
#[derive(Clone, Copy, Default)]
struct Hot {
    tag: u32,
    /// When it entered the table.
    minute: Minute,
    db: DbIndex,
    /// Its recent misses, less those of the keys that competed for its place.
    misses: u8,
    /// The sample must never decide this for some keys only, because their misses would then count once instead of for many.
    cause: Option<Cause>,
}

type HotSet = [Hot; HOT_WAYS];

#[derive(Default)]
pub(super) struct Misses {
    counts: MissCounts,
    minute: Minute,
    /// Empty until the first miss.
    hot: Vec<HotSet>,
    sample: HashMap<u32, Sampled, FxBuildHasher>,
    sample_max: usize,
    /// The sample has the keys whose tags begin with so many zeros.
    shift: u32,
    /// The same for the keys whose misses count. After the sample has widened, this follows once its new keys are remembered long enough.
    counted_shift: u32,
    widened: Minute,
    /// When keys of a database, or of all, were last removed unseen.
    blind_spots: Vec<(Option<DbIndex>, Minute)>,
    /// No key was removed unseen after this, so a later entry of the rings is its key's last removal.
    last_unseen: Stamp,
}

#[inline]
fn tag_of(hash: u64) -> u32 {
    let [.., a, b, c, d] = hash.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

#[inline]
fn set_of(hash: u64) -> usize {
    let [_, second, ..] = hash.to_le_bytes();
    usize::from(second) % HOT_SETS
}

/// A bucket of the sample has a control byte, and an eighth of the buckets stay free.
const BUCKET_BYTES: usize = size_of::<(u32, Sampled)>() + 1;

impl Misses {
    pub fn limit(&mut self, bytes: usize) {
        let buckets = bytes.saturating_sub(HOT_SETS * size_of::<HotSet>()) / BUCKET_BYTES;
        self.sample_max = (1 << buckets.clamp(1, BUCKETS_MAX).ilog2()) / 8 * 7;
        if bytes == 0 {
            self.begin(self.last_unseen, false);
        } else if self.sample.capacity() > self.sample_max {
            self.make_room();
        }
    }

    pub fn memory(&self) -> usize {
        self.hot.capacity() * size_of::<HotSet>() + self.sample.capacity() / 7 * 8 * BUCKET_BYTES
    }

    pub fn counts(&self) -> &MissCounts {
        &self.counts
    }

    pub fn reset_counts(&mut self) {
        self.counts = MissCounts::default();
    }

    /// Forgets all keys. `is_blind`: the server holds keys, so others may have been removed before.
    pub fn begin(&mut self, last_unseen: Stamp, is_blind: bool) {
        let minute = Minute::of(last_unseen.time());
        let blind_spots = Vec::from_iter(is_blind.then_some((None, minute)));
        let (counts, sample_max) = (self.counts, self.sample_max);
        *self =
            Misses { counts, minute, sample_max, blind_spots, last_unseen, ..Misses::default() };
    }

    /// The keys of a database were removed without a note for each.
    pub fn forget(&mut self, db: DbIndex, stamp: Stamp) {
        let minute = Minute::of(stamp.time());
        (self.minute, self.last_unseen) = (minute, stamp);
        self.sample.retain(|_, it| it.db != db);
        let hot = self.hot.iter_mut().flatten();
        hot.filter(|it| it.db == db).for_each(|it| *it = Hot::default());
        self.blind_spots.retain(|(of, _)| *of != Some(db));
        self.blind_spots.push((Some(db), minute));
    }

    /// Returns whether the sample may have grown.
    #[inline(always)]
    pub fn note_removal(&mut self, db: DbIndex, hash: u64, cause: Cause) -> bool {
        let tag = tag_of(hash);
        if let Some(set) = self.hot.get_mut(set_of(hash))
            && let Some(hot) = set.iter_mut().find(|it| it.tag == tag)
        {
            hot.cause = Some(cause);
        }
        is_sampled(tag, self.shift) && self.remember(tag, db, cause)
    }

    #[inline(never)]
    fn remember(&mut self, tag: u32, db: DbIndex, cause: Cause) -> bool {
        let is_full = self.sample.len() == self.sample.capacity();
        // A map with the holes of removed keys would double rather than fill them.
        if is_full && self.sample.len() > self.sample_max / 2 {
            self.make_room();
        }
        if is_sampled(tag, self.shift) {
            self.sample.insert(tag, Sampled { minute: self.minute, db, cause });
        }
        is_full
    }

    /// Drops the keys that are old enough, and narrows the sample if that is not enough.
    #[cold]
    fn make_room(&mut self) {
        let (now, wanted) = (self.minute, self.sample_max / 4 * 3);
        if self.sample.len() > wanted {
            self.sample.retain(|_, it| it.minute.is_recent(now));
        }
        while self.sample.len() > wanted && self.shift < SHIFT_MAX {
            self.shift += 1;
            self.counted_shift = self.counted_shift.max(self.shift);
            self.sample.retain(|tag, _| is_sampled(*tag, self.shift));
        }
        if self.sample.len() > wanted {
            self.sample.clear();
            self.blind_spots = vec![(None, now)];
        }
        let mut rebuilt = HashMap::with_capacity_and_hasher(self.sample_max, FxBuildHasher);
        rebuilt.extend(self.sample.drain());
        self.sample = rebuilt;
    }

    /// Widens the sample again after a time of many removals.
    pub fn widen_sample(&mut self) {
        if self.shift < self.counted_shift || self.shift == 0 {
            return;
        }
        let recent = self.sample.values().filter(|it| it.minute.is_recent(self.minute)).count();
        let steps = (self.sample_max / 2 / recent.max(1)).checked_ilog2().unwrap_or(0);
        (self.shift, self.widened) = (self.shift.saturating_sub(steps), self.minute);
    }

    /// Lets the keys that no longer miss give way to others.
    pub fn age(&mut self, now: Minute) {
        self.minute = now;
        self.blind_spots.retain(|(_, minute)| minute.is_recent(now));
        if !self.widened.is_recent(now) {
            self.counted_shift = self.shift;
        }
        for hot in self.hot.iter_mut().flatten() {
            hot.misses /= 2;
            if hot.cause == Some(Cause::Unknown) && !hot.minute.is_recent(now) {
                hot.cause = Some(Cause::NotSeen);
            }
        }
    }

    /// Allocates the table of hot keys at the first miss, and returns true then.
    #[inline]
    pub fn prepare(&mut self) -> bool {
        let is_first = self.hot.is_empty();
        if is_first {
            self.hot = vec![HotSet::default(); HOT_SETS];
        }
        is_first
    }

    /// Counts a miss. Returns its cause and the number of misses that it stands for, unless other misses stand for it.
    #[inline]
    pub fn count(
        &mut self,
        db: DbIndex,
        hash: u64,
        known: Option<Cause>,
        rings: &Rings,
    ) -> Option<(Cause, u64)> {
        if let Some(cause) = known.or_else(|| self.exact_cause(db, hash, rings)) {
            cause.count(&mut self.counts.exact, 1);
            return Some((cause, 1));
        }
        self.counts.others = self.counts.others.wrapping_add(1);
        let (cause, weight) = (self.sampled_cause(db, tag_of(hash))?, 1 << self.counted_shift);
        cause.count(&mut self.counts.weights, weight);
        self.counts.samples += 1;
        Some((cause, weight))
    }

    /// A number that differs from miss to miss, as if by chance.
    pub fn ticket(&self, hash: u64) -> u64 {
        let count = self.counts.exact.into_iter().fold(self.counts.others, u64::wrapping_add);
        count.wrapping_add(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> u32::BITS
    }

    #[inline]
    fn exact_cause(&mut self, db: DbIndex, hash: u64, rings: &Rings) -> Option<Cause> {
        let (tag, minute) = (tag_of(hash), self.minute);
        let set = self.hot.get_mut(set_of(hash))?;
        let mut is_hot = false;
        if let Some(hot) = set.iter_mut().find(|it| it.tag == tag) {
            hot.misses = hot.misses.saturating_add(1);
            if hot.cause.is_some() {
                return hot.cause;
            }
            is_hot = hot.misses >= HOT_MISSES;
        } else {
            let [a, b, c, d] = set;
            let weakest = weaker(weaker(a, b), weaker(c, d));
            match weakest.misses {
                0 => *weakest = Hot { tag, minute, db, misses: 1, cause: None },
                _ => weakest.misses -= 1,
            }
        }
        if is_hot {
            return self.find_cause_of_hot(db, hash, rings);
        }
        if self.counted_shift == 0 { self.sampled_cause(db, tag) } else { None }
    }

    #[cold]
    fn find_cause_of_hot(&mut self, db: DbIndex, hash: u64, rings: &Rings) -> Option<Cause> {
        let tag = tag_of(hash);
        let recorded = || {
            let (_, entry) = rings.find(hash, SEARCH_DEPTH)?;
            let is_last = entry.stamp() > self.last_unseen || !self.is_blind(db);
            is_last.then(|| entry.reason().cause())
        };
        let cause = self.sampled_cause(db, tag).or_else(recorded);
        let hot = self.hot.get_mut(set_of(hash))?.iter_mut().find(|it| it.tag == tag)?;
        hot.cause = cause.or(Some(Cause::Unknown));
        hot.cause
    }

    /// `None` if the key is not in the sample.
    #[inline]
    fn sampled_cause(&self, db: DbIndex, tag: u32) -> Option<Cause> {
        is_sampled(tag, self.counted_shift).then(|| match self.sample.get(&tag) {
            Some(removal) => removal.cause,
            None if self.is_blind(db) => Cause::Unknown,
            None => Cause::NotSeen,
        })
    }

    #[inline]
    fn is_blind(&self, db: DbIndex) -> bool {
        self.blind_spots.iter().any(|(of, _)| of.is_none_or(|of| of == db))
    }
}

#[inline(always)]
fn is_sampled(tag: u32, shift: u32) -> bool {
    tag <= u32::MAX.wrapping_shr(shift)
}

#[inline(always)]
fn weaker<'h>(one: &'h mut Hot, other: &'h mut Hot) -> &'h mut Hot {
    if other.misses < one.misses { other } else { one }
}
