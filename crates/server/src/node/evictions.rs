//! The statistics of eviction: how many keys each policy evicted, and how long they had been idle.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use larder_store::eviction::census::KeptTotals;
use larder_store::eviction::estimate::SIZES;
use larder_store::eviction::recent::Recent;
use larder_store::eviction::shares::Shares;
use larder_store::eviction::{Eviction, Policy, Pool};
use larder_store::per_thread::PerThread;
use parking_lot::Mutex;

use crate::config::EvictionPolicy;
use crate::system::clock::Instant;

/// Powers of two of milliseconds.
const AGES: usize = 40;

const POLICIES: usize = 10;

thread_local! {
    /// The excess over `maxmemory` that this worker leaves to the others for the rest of its turn.
    pub static TOLERATED: Cell<usize> = const { Cell::new(0) };
}

/// What was evicted, by policy.
pub struct Evictions {
    /// The estimated hit ratios with other amounts of memory.
    pub hit_ratios: Mutex<Option<[f64; SIZES.len()]>>,
    /// The recent reads, and what other amounts of memory would miss and evict.
    pub recent: Mutex<Option<Recent<{ SIZES.len() }>>>,
    /// The keys that cannot be evicted, as last counted.
    pub kept: Mutex<KeptTotals>,
    /// The key groups that have a share.
    pub shares: Shares,
    pub(crate) evictors: PerThread<Mutex<Option<Box<Evictor>>>>,
    pub(crate) by_policy: [Book; POLICIES],
    excess: Mutex<Excess>,
}

/// What a thread keeps from one eviction to the next.
pub(crate) struct Evictor {
    pub pool: Pool,
    /// The same for the keys of a group that is above its share.
    pub excess_pool: Pool,
    /// A moving average of the bytes that a victim frees.
    pub usual_bytes: usize,
    /// When its last eviction began, and the bytes that it freed.
    pub last: Option<(Instant, usize)>,
}

impl Default for Evictor {
    fn default() -> Evictor {
        Evictor {
            pool: Pool::default(),
            excess_pool: Pool::default(),
            usual_bytes: 1024,
            last: None,
        }
    }
}

/// The idle times of some victims, which are added to the shared statistics together.
pub(crate) struct Ages([u64; AGES]);

impl Ages {
    pub const NONE: Ages = Ages([0; AGES]);

    pub fn add(&mut self, idle_ms: u64) {
        let width = usize::try_from(u64::BITS - idle_ms.leading_zeros()).unwrap_or(0);
        if let Some(count) = self.0.get_mut(width.min(AGES - 1)) {
            *count += 1;
        }
    }
}

/// For how long more memory was used than allowed, whatever went.
#[derive(Default)]
pub(crate) struct Excess {
    since: Option<Instant>,
    before: Duration,
}

pub(crate) struct Book {
    pub(crate) count: AtomicU64,
    /// How long the keys had not been used: number of those below 2^n milliseconds, and not below 2^(n-1).
    ages: [AtomicU64; AGES],
}

impl Default for Evictions {
    fn default() -> Evictions {
        let book =
            || Book { count: AtomicU64::new(0), ages: std::array::from_fn(|_| AtomicU64::new(0)) };
        let by_policy = std::array::from_fn(|_| book());
        Evictions {
            hit_ratios: Mutex::default(),
            recent: Mutex::default(),
            kept: Mutex::default(),
            shares: Shares::default(),
            evictors: PerThread::default(),
            by_policy,
            excess: Mutex::default(),
        }
    }
}

/// The policies that evict, in the order of the statistics.
pub(crate) const NAMED: [(EvictionPolicy, Policy, bool); POLICIES - 1] = [
    (EvictionPolicy::VolatileLru, Policy::LeastRecent, true),
    (EvictionPolicy::VolatileLfu, Policy::LeastFrequent, true),
    (EvictionPolicy::VolatileRandom, Policy::Random, true),
    (EvictionPolicy::VolatileTtl, Policy::NextToExpire, true),
    (EvictionPolicy::AllKeysLru, Policy::LeastRecent, false),
    (EvictionPolicy::AllKeysLfu, Policy::LeastFrequent, false),
    (EvictionPolicy::AllKeysRandom, Policy::Random, false),
    (EvictionPolicy::AllKeysAdaptive, Policy::Adaptive, false),
    (EvictionPolicy::VolatileAdaptive, Policy::Adaptive, true),
];

/// What the data must know of a policy.
pub fn eviction_of(policy: EvictionPolicy, samples: u32) -> Option<Eviction> {
    let (_, policy, volatile_only) = NAMED.iter().find(|(named, ..)| *named == policy)?;
    let samples = usize::try_from(samples).unwrap_or(5).clamp(1, 64);
    Some(Eviction { policy: *policy, volatile_only: *volatile_only, samples })
}

/// What was evicted by one policy.
pub struct Evicted {
    /// The policy's name.
    pub policy: &'static str,
    /// Keys.
    pub count: u64,
    /// Milliseconds without use below which half, and 99 % of them had stayed (upper bounds, powers of two).
    pub ages_ms: [u64; 2],
}

impl Evictions {
    /// The bytes that this thread keeps for eviction; 0 while another thread of its shard uses them.
    pub fn own_bytes(&self) -> usize {
        let kept = self.evictors.own().try_lock();
        kept.and_then(|kept| kept.as_ref().map(|it| it.pool.memory() + it.excess_pool.memory()))
            .unwrap_or(0)
    }

    pub(crate) fn note(&self, policy: EvictionPolicy, ages: &Ages) {
        let at = NAMED.iter().position(|(named, ..)| *named == policy);
        let Some(book) = at.and_then(|at| self.by_policy.get(at)) else { return };
        for (sum, count) in book.ages.iter().zip(ages.0).filter(|(_, count)| *count > 0) {
            book.count.fetch_add(count, Ordering::Relaxed);
            sum.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Whether there is too much at this moment, when what can go has gone; to be told some times a second.
    pub fn watch(&self, exceeds: bool, now: Instant) {
        let mut excess = self.excess.lock();
        match excess.since {
            None if exceeds => excess.since = Some(now),
            Some(since) if !exceeds => {
                excess.before += now.saturating_duration_since(since);
                excess.since = None;
            }
            _ => {}
        }
    }

    /// Milliseconds with too much: in all, and since it is so again.
    pub fn exceeded_ms(&self, now: Instant) -> [u64; 2] {
        let excess = self.excess.lock();
        let current =
            excess.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        [excess.before + current, current]
            .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    /// What was evicted, by the policies that evicted anything.
    pub fn by_policy(&self) -> Vec<Evicted> {
        let recorder = NAMED.iter().zip(&self.by_policy);
        let used = recorder.filter_map(|((policy, ..), book)| {
            let count = book.count.load(Ordering::Relaxed);
            (count > 0).then(|| Evicted {
                policy: policy.name(),
                count,
                ages_ms: [50, 99].map(|percent| book.percentile(percent)),
            })
        });
        used.collect()
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        *self.excess.lock() = Excess::default();
        for book in &self.by_policy {
            book.count.store(0, Ordering::Relaxed);
            book.ages.iter().for_each(|age| age.store(0, Ordering::Relaxed));
        }
    }
}

impl Book {
    fn percentile(&self, percent: u64) -> u64 {
        let total: u64 = self.ages.iter().map(|age| age.load(Ordering::Relaxed)).sum();
        let (mut seen, wanted) = (0, (total * percent).div_ceil(100));
        for (width, age) in self.ages.iter().enumerate() {
            seen += age.load(Ordering::Relaxed);
            if seen >= wanted {
                return (1u64 << width) - 1;
            }
        }
        u64::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_told_by_powers_of_two() {
        let evictions = Evictions::default();
        let mut ages = Ages::NONE;
        (0..100).for_each(|idle| ages.add(idle * 10));
        evictions.note(EvictionPolicy::AllKeysLru, &ages);
        let told = evictions.by_policy();
        let [only] = told.as_slice() else { panic!("one policy") };
        assert_eq!((only.policy, only.count, only.ages_ms), ("allkeys-lru", 100, [511, 1023]));
        evictions.reset();
        assert!(evictions.by_policy().is_empty());
    }

    #[test]
    fn time_above_the_limit_adds_up() {
        let evictions = Evictions::default();
        let begin = Instant::now();
        let at = |ms: u64| begin + Duration::from_millis(ms);
        for (ms, exceeds) in [(0, false), (100, true), (200, true), (300, false), (400, false)] {
            evictions.watch(exceeds, at(ms));
        }
        assert_eq!(evictions.exceeded_ms(at(500)), [200, 0]);
        evictions.watch(true, at(500));
        assert_eq!(evictions.exceeded_ms(at(600)), [300, 100]);
        evictions.reset();
        assert_eq!(evictions.exceeded_ms(at(700)), [0, 0]);
    }
}
