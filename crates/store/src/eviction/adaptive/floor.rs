//! The floor of the adaptive policy: the most recently used half of the bytes goes last. LRU with half the memory would hold
//! just those keys, so no kind of key fares worse than there. This file estimates the age at which that half ends.
//!
//! A few large keys can hold most of the bytes and hardly ever be sampled. So the ring's keys are counted apart from all others,
//! and each of the two histograms is scaled to the number of keys that it stands for.

use std::ops::Range;

/// A bucket is the exponent and the first four bits of an age as a float, which makes 16 buckets for each doubling.
const BUCKET_SHIFT: u32 = 19;
const BUCKETS: usize = 21 * 16 + 1;
/// The median is renewed after so many samples. A small cache changes faster, so there some ticks and fewer samples will do.
const RENEWAL_SAMPLES: usize = 1024;
const RENEWAL_TICKS: u32 = 32;
const RENEWAL_SAMPLES_MIN: usize = 64;
/// The weight that the past keeps at each renewal.
const DECAY: f32 = 0.75;

/// The age and size of one key. The default counts as a draw that has found no bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sighting {
    pub age: u32,
    pub bytes: usize,
}

/// The bytes that recent draws from some keys have found, by age.
pub struct Histogram {
    bytes: [f32; BUCKETS],
    draws: f32,
    new_draws: usize,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { bytes: [0.0; BUCKETS], draws: 0.0, new_draws: 0 }
    }
}

impl Histogram {
    pub fn count_draws(&mut self, draws: usize) {
        self.new_draws += draws;
    }

    #[inline]
    pub fn add(&mut self, age: u32, bytes: f32) {
        let bucket = (age as f32 + 1.0).to_bits().wrapping_sub(1f32.to_bits()) >> BUCKET_SHIFT;
        if let Some(sum) = self.bytes.get_mut(bucket as usize) {
            *sum += bytes;
        }
    }

    /// Lets the past fade, and returns the bytes of all `keys` in each bucket.
    fn renew(&mut self, keys: usize) -> impl Iterator<Item = f32> + Clone {
        self.draws = DECAY * (self.draws + std::mem::take(&mut self.new_draws) as f32);
        // Less than a byte is dropped, because arithmetic on subnormal floats is slow.
        self.bytes.iter_mut().for_each(|sum| *sum = if *sum < 1.0 { 0.0 } else { DECAY * *sum });
        let scale = keys as f32 / self.draws.max(DECAY);
        self.bytes.iter().map(move |bytes| bytes * scale)
    }
}

/// What is known about the ages of the evictable bytes.
#[derive(Default)]
pub struct Floor {
    /// Draws from all keys. A key that the ring lists adds no bytes here.
    pub sampled: Histogram,
    /// Draws from the ring.
    pub listed: Histogram,
    renewed_at: u32,
}

impl Floor {
    /// If a renewal is due, returns the bucket of ages that holds the median byte.
    pub fn renew(&mut self, tick: u32, keys: usize, listed: usize) -> Option<Range<u32>> {
        let is_old = tick.wrapping_sub(self.renewed_at) >= RENEWAL_TICKS;
        let is_hurried = is_old && self.sampled.draws > 0.0;
        if self.sampled.new_draws < if is_hurried { RENEWAL_SAMPLES_MIN } else { RENEWAL_SAMPLES } {
            return None;
        }
        self.renewed_at = tick;
        let buckets = self.sampled.renew(keys).zip(self.listed.renew(listed)).map(|(a, b)| a + b);
        let mut left = buckets.clone().sum::<f32>() / 2.0;
        let (median, _) = (0..).zip(buckets).find(|(_, bytes)| {
            left -= bytes;
            left < 0.0
        })?;
        Some(first_age(median)..first_age(median + 1))
    }
}

fn first_age(bucket: u32) -> u32 {
    ((16 + bucket % 16) << (bucket / 16)).div_ceil(16) - 1
}
