//! The sums that the tree keeps for each prefix. Each key enters with a weight: the number of keys that it stands for.

use crate::misses::{Cause, Shares};

/// The causes of a prefix are unknown while their 95 % margin is wider than this.
const CAUSE_MARGIN_MAX: f64 = 0.1;
/// They are also unknown with fewer misses.
const MISSES_MIN: f64 = 20.0;

/// The upper bounds of the classes of idle times, in seconds. A last class holds all longer times.
pub const IDLE_BOUNDS: [u64; 7] = [10, 60, 600, 3600, 6 * 3600, 86_400, 7 * 86_400];

/// What a server said about one key.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// Its size, as MEMORY USAGE reports it.
    pub bytes: u64,
    /// Whether it expires.
    pub has_ttl: bool,
    /// The seconds since its last use; `None` if the server does not keep or tell them.
    pub idle_seconds: Option<u64>,
}

/// Something that happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A read found it.
    Hit,
    /// A read did not find it.
    Miss,
    /// It was evicted.
    Eviction,
}

/// Estimated totals of the keys below one prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct Figures {
    /// The keys and events that were really seen.
    pub samples: u64,
    pub sampled_keys: u64,
    pub keys: Estimate,
    pub bytes: Estimate,
    pub keys_without_ttl: f64,
    /// Keys by class of [`IDLE_BOUNDS`].
    pub idle: [f64; IDLE_BOUNDS.len() + 1],
    pub hits: f64,
    pub misses: f64,
    pub evictions: f64,
    /// A second sample of the misses, in the order of [`Cause::ALL`].
    pub causes: [Estimate; Cause::ALL.len()],
}

/// A Horvitz-Thompson estimate of a total, with its variance for keys that are drawn independently.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Estimate {
    pub total: f64,
    variance: f64,
}

impl Estimate {
    fn of(amount: f64, weight: f64) -> Estimate {
        let variance = weight * (weight - 1.0).max(0.0) * amount * amount;
        Estimate { total: weight * amount, variance }
    }

    fn add(&mut self, other: Estimate) {
        self.total += other.total;
        self.variance += other.variance;
    }

    /// Whether each of its keys stands only for itself.
    pub fn is_exact(self) -> bool {
        self.variance == 0.0
    }

    /// Half the width of the 95 % confidence interval of this part's share in `whole`.
    pub fn margin_in(self, whole: Estimate) -> f64 {
        let share = ratio(self.total, whole.total);
        let others = (whole.variance - self.variance).max(0.0);
        let variance = self.variance * (1.0 - share).powi(2) + others * share.powi(2);
        ratio(1.96 * variance.sqrt(), whole.total)
    }
}

/// A quotient that is 0 if there is nothing to divide by.
pub(super) fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

impl Figures {
    pub fn of_key(key: Measured, weight: f64) -> Figures {
        let class = key.idle_seconds.map(|idle| IDLE_BOUNDS.partition_point(|it| *it <= idle));
        Figures {
            samples: 1,
            sampled_keys: 1,
            keys: Estimate::of(1.0, weight),
            bytes: Estimate::of(key.bytes as f64, weight),
            keys_without_ttl: if key.has_ttl { 0.0 } else { weight },
            idle: std::array::from_fn(|at| if class == Some(at) { weight } else { 0.0 }),
            ..Figures::default()
        }
    }

    pub fn of_event(event: Event, rate: f64) -> Figures {
        let one = Figures { samples: 1, ..Figures::default() };
        match event {
            Event::Hit => Figures { hits: rate, ..one },
            Event::Miss => Figures { misses: rate, ..one },
            Event::Eviction => Figures { evictions: rate, ..one },
        }
    }

    pub fn of_miss(cause: Cause, weight: f64) -> Figures {
        let estimate =
            |it| if it == cause { Estimate::of(1.0, weight) } else { Estimate::default() };
        Figures { samples: 1, causes: Cause::ALL.map(estimate), ..Figures::default() }
    }

    /// `None` with too few samples.
    pub fn miss_causes(&self) -> Option<Shares> {
        let mut all = Estimate::default();
        self.causes.iter().for_each(|cause| all.add(*cause));
        // The margin of a share of one half, which is the widest.
        let margin = ratio(0.98 * all.variance.sqrt(), all.total);
        Shares::of(self.causes.map(|cause| cause.total))
            .filter(|_| all.total >= MISSES_MIN && margin <= CAUSE_MARGIN_MAX)
    }

    pub fn add(&mut self, other: &Figures) {
        self.causes.iter_mut().zip(other.causes).for_each(|(sum, misses)| sum.add(misses));
        self.samples += other.samples;
        self.sampled_keys += other.sampled_keys;
        self.keys.add(other.keys);
        self.bytes.add(other.bytes);
        self.keys_without_ttl += other.keys_without_ttl;
        self.idle.iter_mut().zip(other.idle).for_each(|(sum, keys)| *sum += keys);
        self.hits += other.hits;
        self.misses += other.misses;
        self.evictions += other.evictions;
    }

    /// The largest share that these keys have in `whole` by any measure. A prefix that is only ever missed has no keys, and
    /// matters nevertheless.
    pub fn importance_in(&self, whole: &Figures) -> f64 {
        let shares = [
            ratio(self.keys.total, whole.keys.total),
            ratio(self.bytes.total, whole.bytes.total),
            ratio(self.hits + self.misses, whole.hits + whole.misses),
            ratio(self.evictions, whole.evictions),
        ];
        shares.into_iter().fold(0.0, f64::max)
    }
}
