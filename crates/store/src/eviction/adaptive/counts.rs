//! What the adaptive policy counts between two updates of its model.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::floor::Sighting;
use super::model::{CLASSES, Usage};
use super::ring::KeyId;

/// A number for each class, and a last one for events without a class.
#[derive(Debug)]
pub struct Counts(pub [u32; CLASSES + 1]);

impl Default for Counts {
    fn default() -> Counts {
        Counts([0; CLASSES + 1])
    }
}

impl Counts {
    pub fn add(&mut self, others: impl IntoIterator<Item = u32>) {
        self.0.iter_mut().zip(others).for_each(|(sum, more)| *sum = sum.wrapping_add(more));
    }

    pub fn total(&self) -> f32 {
        self.0.iter().map(|count| *count as f32).sum()
    }

    /// Becomes the sum of the counters, and returns by how much that has grown.
    pub fn catch_up<'c>(&mut self, counters: impl Iterator<Item = &'c Counters>) -> Counts {
        let mut growth = std::mem::take(self);
        counters.for_each(|own| self.add(own.0.iter().map(|count| count.load(Relaxed))));
        for (before, now) in growth.0.iter_mut().zip(self.0) {
            // Two threads that share their counters can set one back.
            *before = now.wrapping_sub(*before).cast_signed().max(0).cast_unsigned();
        }
        growth
    }
}

/// One thread's running counts. Other threads only read them, so counting needs no atomic addition.
pub struct Counters([AtomicU32; CLASSES + 1]);

impl Default for Counters {
    fn default() -> Counters {
        Counters(std::array::from_fn(|_| AtomicU32::new(0)))
    }
}

impl Counters {
    /// The sum wraps, as the counts do.
    pub fn sum(&self) -> u32 {
        self.0.iter().map(|count| count.load(Relaxed)).fold(0, u32::wrapping_add)
    }

    #[inline]
    pub fn count(&self, class: usize) {
        if let Some(count) = self.0.get(class) {
            count.store(count.load(Relaxed).wrapping_add(1), Relaxed);
        }
    }
}

/// The number and the sizes of some keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes {
    pub keys: usize,
    pub bytes: usize,
    /// Further keys, which a group keeps.
    pub kept: usize,
}

impl Sizes {
    /// Adds others, and forgets so much of the past that about `window` keys count.
    pub fn blend(&mut self, others: Sizes, window: usize) {
        while self.keys > window || self.kept / 1024 > window {
            *self = Sizes { keys: self.keys / 2, bytes: self.bytes / 2, kept: self.kept / 2 };
        }
        self.keys += others.keys;
        self.bytes += others.bytes;
        self.kept += others.kept;
    }
}

/// The samples of one round of eviction.
#[derive(Debug, Default)]
pub struct Samples {
    pub classes: Counts,
    pub sizes: Sizes,
    /// The age and bytes of each sample that is not large.
    pub(super) small: Vec<(u32, f32)>,
    pub(super) large: Vec<(KeyId, Sighting)>,
    pub(super) large_above: usize,
}

impl Samples {
    #[inline]
    pub fn count(&mut self, usage: Usage, bytes: usize, key: impl FnOnce() -> KeyId) {
        if let Some(count) = self.classes.0.get_mut(usage.class()) {
            *count += 1;
        }
        self.sizes.keys += 1;
        self.sizes.bytes += bytes;
        if bytes > self.large_above {
            self.large.push((key(), Sighting { age: usage.age, bytes }));
        } else {
            // A signed number converts in one instruction.
            self.small.push((usage.age, bytes.cast_signed() as f32));
        }
    }
}
