//! The hit ratio that the cache would have with more or less memory, from one miniature of it for each size.

use std::sync::atomic::Ordering::Relaxed;

use larder_base::time::Millis;

use super::miniature::Miniature;
use super::recent::{Recent, Tally, Window};
use super::sampling::{ALL, Access, Held, Sampled, Sampler, lot_of};
use crate::keyspace::DbIndex;
use crate::record::RecordRef;
use crate::settings::Settings;

/// The sizes that are estimated, in percent of the real one.
pub const SIZES: [usize; 5] = [25, 50, 100, 200, 400];
/// The place of the real size among them.
const REAL: usize = 2;
/// With fewer sampled reads there is no estimate.
const READS_MIN: usize = 1000;
/// After so many, the counts are halved, so that the estimate follows the load.
const READS_MAX: usize = 500_000;

/// What the estimator needs to know at each turn.
#[derive(Clone, Copy)]
pub struct Conditions<'s> {
    /// For the eviction policy.
    pub settings: &'s Settings,
    /// Bytes for data at each of the [`SIZES`].
    pub room: [usize; SIZES.len()],
    /// How many keys of the sample the real size should hold.
    pub keys_wanted: usize,
    /// How many sampled accesses a turn may cost. Each eviction from a miniature counts as one too.
    pub accesses_max: usize,
    /// The time since the last turn.
    pub seconds: f64,
}

/// See the head of this file.
pub struct Estimator {
    caches: [Miniature; SIZES.len()],
    threshold: u32,
    tally: Tally<{ SIZES.len() }>,
    window: Window<{ SIZES.len() }>,
    /// Changes places with the sampler's queue.
    batch: Vec<Sampled>,
    /// The size of the real cache's data, if it is known.
    data_bytes: Option<usize>,
}

impl Default for Estimator {
    fn default() -> Estimator {
        Estimator {
            caches: SIZES.map(|_| Miniature::new()),
            threshold: ALL,
            tally: Tally::default(),
            window: Window::default(),
            batch: Vec::new(),
            data_bytes: None,
        }
    }
}

impl Sampler {
    /// Queues an access to a key of the sample.
    #[cold]
    pub(crate) fn note(
        &self,
        settings: &Settings,
        db: DbIndex,
        hash: u64,
        now: Millis,
        access: Access<RecordRef<'_>>,
    ) {
        let held = |record: RecordRef<'_>| Held {
            bytes: u32::try_from(Held::footprint(record)).unwrap_or(u32::MAX),
            deadline: record.deadline().unwrap_or(Millis(i64::MAX)),
            is_kept: settings.keeps(db, record),
            is_expendable: settings.is_expendable(db, record),
        };
        let access = match access {
            Access::Hit(record) => Access::Hit(held(record)),
            Access::Write(record) => Access::Write(held(record)),
            Access::Miss => Access::Miss,
            Access::Delete => Access::Delete,
        };
        self.push(db.0, hash, now, access);
    }

    /// Ends the sampling, when its estimator goes.
    pub fn stop(&self) {
        self.threshold.store(0, Relaxed);
        *self.queue.lock() = Vec::new();
    }
}

impl Estimator {
    /// Plays what was sampled since the last turn, in which there were so many hits and misses of any keys, and adapts the
    /// sample.
    pub fn turn(
        &mut self,
        sampler: &Sampler,
        [hits, misses]: [u64; 2],
        conditions: Conditions<'_>,
    ) {
        std::mem::swap(&mut self.batch, &mut sampler.queue.lock());
        let accesses = self.batch.len() + sampler.dropped.swap(0, Relaxed);
        let is_complete = accesses == self.batch.len();
        // Of a turn whose queue overflowed, only the share that was played counts.
        let played = if is_complete { 1.0 } else { self.batch.len() as f64 / accesses as f64 };
        let mut turn = Tally {
            seconds: conditions.seconds * played,
            reads: (hits + misses) as f64 * played,
            real_misses: [misses as f64 * played, 0.0],
            ..Tally::default()
        };
        let mut batch = std::mem::take(&mut self.batch);
        self.resize(conditions);
        batch.drain(..).for_each(|sampled| self.play(sampled, &mut turn, conditions.settings));
        self.batch = batch;
        let weight = self.weight();
        turn.evicted =
            self.caches.each_mut().map(|it| std::mem::take(&mut it.evicted) as f64 * weight);
        let real = &self.caches[REAL];
        self.window.add(&turn, real.is_full().then_some((REAL, real.bytes as f64 * weight)));
        self.tally.add(&turn);
        if self.tally.sampled_reads > READS_MAX {
            self.tally.halve();
        }
        let victims = self.caches.iter_mut().map(|it| std::mem::take(&mut it.victims));
        let cost = accesses + victims.sum::<usize>();
        self.adapt(cost, conditions);
        sampler.threshold.store(self.threshold, Relaxed);
    }

    /// The number of keys that a key of the sample stands for.
    fn weight(&self) -> f64 {
        f64::from(ALL) / f64::from(self.threshold)
    }

    fn resize(&mut self, conditions: Conditions<'_>) {
        for (cache, room) in self.caches.iter_mut().zip(conditions.room) {
            let share = room as u128 * u128::from(self.threshold) / u128::from(ALL);
            cache.capacity = usize::try_from(share).unwrap_or(usize::MAX);
        }
    }

    /// Shrinks the sample while it costs too much, and lets it grow again when it has become too small to tell much.
    fn adapt(&mut self, cost: usize, conditions: Conditions<'_>) {
        let [.., largest] = &self.caches;
        let keys = self.caches[REAL].len().max(largest.len() / 4);
        let excess = (cost / conditions.accesses_max).max(keys / (2 * conditions.keys_wanted));
        if excess > 0 {
            let threshold = (self.threshold >> (excess.ilog2() + 1).min(20)).max(1);
            self.caches.iter_mut().for_each(|cache| cache.retain(|hash| lot_of(hash) < threshold));
            self.threshold = threshold;
        } else if self.caches[REAL].is_full()
            && keys < conditions.keys_wanted / 8
            && (1..conditions.accesses_max / 8).contains(&cost)
        {
            self.threshold = (2 * self.threshold).min(ALL);
        }
    }

    fn play(
        &mut self,
        Sampled { hash, now, access }: Sampled,
        turn: &mut Tally<{ SIZES.len() }>,
        settings: &Settings,
    ) {
        if lot_of(hash) >= self.threshold {
            return;
        }
        let [.., largest] = &self.caches;
        // A key that was cached before it joined the sample.
        let is_older = matches!(access, Access::Hit(_)) && !largest.contains(hash, now);
        let weight = self.weight();
        turn.sampled_reads += usize::from(matches!(access, Access::Hit(_) | Access::Miss));
        turn.real_misses[1] += if matches!(access, Access::Miss) { weight } else { 0.0 };
        for (at, (cache, misses)) in self.caches.iter_mut().zip(&mut turn.misses).enumerate() {
            match access {
                Access::Hit(held) => {
                    // A smaller cache that is still filling would have held its share of the older keys.
                    let would_hold = |data: usize| {
                        let share = cache.capacity as f64 * weight / data.max(1) as f64;
                        !cache.is_full() && ((hash % 1021) as f64) < share * 1021.0
                    };
                    let was_held =
                        is_older && (at >= REAL || self.data_bytes.is_some_and(would_hold));
                    let is_hit = cache.read(hash, now, settings) || was_held;
                    *misses += if is_hit { 0.0 } else { weight };
                    // The application would have loaded and stored what it missed.
                    cache.write(hash, held, now, settings);
                }
                Access::Miss => {
                    *misses += if cache.read(hash, now, settings) { 0.0 } else { weight }
                }
                Access::Write(held) => cache.write(hash, held, now, settings),
                Access::Delete => drop(cache.depart(hash, false, settings)),
            }
        }
    }

    /// The hit ratio at each of the [`SIZES`]; `None` until there were enough reads.
    pub fn hit_ratios(&self) -> Option<[f64; SIZES.len()]> {
        let Tally { reads, sampled_reads, .. } = self.tally;
        let misses = self.tally.corrected_misses(READS_MIN as f64 * self.weight());
        (sampled_reads >= READS_MIN && reads > 0.0)
            .then(|| misses.map(|it| (1.0 - it / reads).max(0.0)))
    }

    /// The recent rates; `None` until there were some reads.
    pub fn recent(&self) -> Option<Recent<{ SIZES.len() }>> {
        let bytes = self.caches.each_ref().map(|cache| cache.bytes as f64 * self.weight());
        self.window.recent(bytes, READS_MIN as f64 * self.weight())
    }

    /// Forgets the reads so far, but not the keys.
    pub fn reset(&mut self) {
        self.tally = Tally::default();
    }

    /// The real cache holds so many bytes of data, which it may have got without any access, as a replica does.
    pub fn note_data(&mut self, bytes: usize) {
        self.data_bytes = Some(bytes);
    }

    /// The cache has got other slots, so the recent rates no longer describe it.
    pub fn note_other_slots(&mut self) {
        self.window.unsettle();
    }
}

impl Held {
    /// The bytes of a key in both tiers, with the allocator's rounding and its share of its table.
    pub(super) fn footprint(record: RecordRef<'_>) -> usize {
        let shallow = record.shallow_size();
        larder_heap::footprint(shallow) - shallow + super::weight(record)
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;
    use larder_base::rng::Rng;
    use larder_base::time::Millis;

    use super::*;
    use crate::eviction::{Eviction, Policy};
    use crate::{Deadline, Keyspace};

    /// Even reads of 8,000 keys hit as often as the share of them that fits, under every policy.
    #[test]
    fn even_reads_hit_in_proportion_to_the_memory() {
        for policy in [Policy::LeastRecent, Policy::LeastFrequent, Policy::Random, Policy::Adaptive]
        {
            let eviction = Eviction { policy, volatile_only: false, samples: 5 };
            let settings = Settings {
                eviction: Some(eviction),
                eviction_bits: eviction.bits(),
                ..Settings::default()
            };
            // A key takes 100 bytes. The real cache here never evicts, which the miniatures cannot tell.
            let room = SIZES.map(|percent| 1600 * percent);
            let conditions = Conditions {
                settings: &settings,
                room,
                keys_wanted: 200,
                accesses_max: 1000,
                seconds: 1.0,
            };
            let (keyspace, mut rng) = (Keyspace::new(KeyHasher::new(1, 2), 1), Rng::new(1));
            let (mut estimator, mut reads) = (Estimator::default(), [0; 2]);
            for turn in 0..600 {
                estimator.turn(keyspace.sampler(), reads, conditions);
                if turn == 200 {
                    estimator.reset();
                }
                let mut view = keyspace.view_all(&settings, DbIndex(0), Millis(turn * 1000));
                for _ in 0..100 {
                    let key = format!("{:04}", rng.below(8000));
                    if view.read_string(key.as_bytes()).unwrap().is_none() {
                        view.set_string(key.as_bytes(), &[b'x'; 78], Deadline::None);
                    }
                }
                reads = [view.tally.hits, view.tally.misses];
            }
            assert!(estimator.threshold <= ALL / 4, "the sample has shrunk");
            let [quarter, half, ..] = estimator.hit_ratios().unwrap();
            assert!(
                (quarter - 0.05).abs() < 0.05 && (half - 0.1).abs() < 0.05,
                "{policy:?}: {quarter}, {half}"
            );
        }
    }
}
