//! The arithmetic of the adaptive policy: how long a key will wait for its next hit, given its uses and its age. It knows no
//! key and no thread.

const TICK_WIDTH: u32 = 21;
/// No age is greater.
pub const TICK_MASK: u32 = (1 << TICK_WIDTH) - 1;
const USES_MAX: u32 = 7;
/// Ages fall into buckets: 0 to 7 ticks, 8 to 15, 16 to 31 and so on.
const BUCKETS: u32 = 16;
/// A class is a number of uses together with a bucket.
pub const CLASSES: usize = ((USES_MAX + 1) * BUCKETS) as usize;
/// Uses that follow each other within so many ticks count as one.
const BURST_TICKS: u32 = 16;
/// The weight that the past keeps at the end of each period.
const DECAY: f32 = 0.9;
/// The initial guess of a hit rate weighs as much as this many hits.
const GUESS_HITS: f32 = 4.0;

/// What is known of a key's past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub uses: u32,
    /// Ticks since the last use.
    pub age: u32,
}

impl Usage {
    pub const NEW: Usage = Usage { uses: 0, age: 0 };

    #[inline]
    pub fn from_bits(bits: u32, tick: u32) -> Usage {
        Usage { uses: bits >> TICK_WIDTH & USES_MAX, age: tick.wrapping_sub(bits) & TICK_MASK }
    }

    /// The eviction bits after a use at this tick.
    #[inline]
    pub fn bits_after_use(self, tick: u32) -> u32 {
        let uses = (self.uses + u32::from(self.age >= BURST_TICKS)).min(USES_MAX);
        uses << TICK_WIDTH | tick & TICK_MASK
    }

    #[inline]
    fn bucket(self) -> u32 {
        ((self.age | 4).ilog2() - 2).min(BUCKETS - 1)
    }

    #[inline]
    pub fn class(self) -> usize {
        (self.uses * BUCKETS + self.bucket()) as usize
    }

    /// How far the age has got through its bucket, from 0 to 1. `None` in the last bucket, which has no end.
    #[inline]
    pub fn progress(self) -> Option<f32> {
        let (start, width) = span(self.bucket());
        (self.bucket() < BUCKETS - 1).then(|| (self.age as f32 - start) / width)
    }
}

/// The first age of a bucket, and its width.
#[inline]
fn span(bucket: u32) -> (f32, f32) {
    let start = (4u32 << bucket) as f32;
    if bucket == 0 { (0.0, 8.0) } else { (start, start) }
}

/// The hits of a class, and the ticks that all keys together have spent in it.
#[derive(Clone, Copy, Default)]
pub struct Evidence {
    pub hits: f32,
    pub ticks: f32,
}

/// The recent evidence of all classes.
pub struct Model([Evidence; CLASSES]);

impl Default for Model {
    fn default() -> Model {
        Model([Evidence::default(); CLASSES])
    }
}

impl Model {
    /// Adds one period's evidence, in the order of the classes.
    pub fn learn(&mut self, period: impl Iterator<Item = Evidence>) {
        for (sum, new) in self.0.iter_mut().zip(period) {
            sum.hits = DECAY * sum.hits + new.hits;
            sum.ticks = DECAY * sum.ticks + new.ticks;
        }
    }

    /// For each class, the ticks in the cache that one hit costs.
    pub fn waits(&self) -> [f32; CLASSES] {
        let mut waits = [0.0; CLASSES];
        let rows = self.0.chunks(BUCKETS as usize).zip(waits.chunks_mut(BUCKETS as usize));
        for (uses, (row, waits)) in (0..=USES_MAX).zip(rows) {
            let (mut hits, mut ticks) = (0.0, 0.0);
            for (bucket, (seen, wait)) in (0..BUCKETS).zip(row.iter().zip(waits)).rev() {
                let (start, width) = span(bucket);
                let guess = 0.15 * (uses as f32).max(0.25) / (start + width / 2.0 + 8.0);
                let rate = (seen.hits + GUESS_HITS) / (seen.ticks + GUESS_HITS / guess);
                let hit_here = -(-rate * width).exp_m1();
                // Older ages count only if they pay better, as for a key that is read once after a delay.
                let carried = if hits > rate * ticks { 1.0 - hit_here } else { 0.0 };
                hits = hit_here + carried * hits;
                ticks = hit_here / rate + carried * ticks;
                *wait = ticks / hits;
            }
        }
        waits
    }
}
