//! The floor of the adaptive policy as a property: in seeded mixes, no class of keys misses noticeably more often than under
//! exact LRU with half the memory. `SEED` chooses other mixes.

use std::collections::{BTreeMap, HashMap};

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::miniature::Miniature;
use super::sampling::Held;
use super::tests::Cache;
use super::{Policy, weight};
use crate::keyspace::DbIndex;
use crate::value::Hash;
use crate::view::Deadline;

const ROOM: usize = 2_000_000;
/// About the bytes that a key takes beside its value.
const OVERHEAD: usize = 32;
const TOLERANCE_POINTS: f64 = 2.0;
const STEPS_PER_SECOND: usize = 1000;

/// The number of a class, and of a key in it.
type Key = (usize, usize);

#[derive(Clone, Copy, Debug)]
enum Pattern {
    /// Reads of so many keys, which are stored if they miss. A skew of 1 is even, and a greater one prefers the first keys.
    Popular { keys: usize, skew: usize },
    /// Each key is written, and read once after so many further keys of its class.
    Delayed(usize),
    /// So many hashes, which gain a field at each use.
    Growing { keys: usize, skew: usize },
}

#[derive(Clone, Copy, Debug)]
struct Class {
    pattern: Pattern,
    bytes: usize,
    /// The class makes a request in one of so many steps.
    every: usize,
}

/// Popular keys that would fill this percentage of the memory.
fn rows(bytes: usize, percent: usize, skew: usize, every: usize) -> Class {
    let keys = (ROOM / 100 * percent / (bytes + OVERHEAD)).max(1);
    Class { pattern: Pattern::Popular { keys, skew }, bytes, every }
}

fn sessions(bytes: usize, delay: usize, every: usize) -> Class {
    Class { pattern: Pattern::Delayed(delay), bytes, every }
}

/// Exact LRU with half the memory.
#[derive(Default)]
struct Reference {
    entries: HashMap<Key, (u64, usize)>,
    order: BTreeMap<u64, Key>,
    bytes: usize,
    uses: u64,
}

impl Reference {
    /// Uses or stores a key, and returns whether it was there.
    fn touch(&mut self, key: Key, bytes: usize) -> bool {
        self.uses += 1;
        let old = self.entries.insert(key, (self.uses, bytes));
        if let Some((used, bytes)) = old {
            self.order.remove(&used);
            self.bytes -= bytes;
        }
        self.order.insert(self.uses, key);
        self.bytes += bytes;
        while self.bytes > ROOM / 2 {
            let (_, oldest) = self.order.pop_first().unwrap();
            self.bytes -= self.entries.remove(&oldest).unwrap().1;
        }
        old.is_some()
    }
}

/// A keyspace, the estimator's miniature of it and the reference, which all get the same requests.
struct Scene {
    cache: Cache,
    miniature: Miniature,
    reference: Reference,
    classes: Vec<Class>,
    sizes: HashMap<String, usize>,
    bytes: usize,
    steps: usize,
    evictions: usize,
    /// For each class its reads, and the misses of the keyspace, the miniature and the reference.
    counts: Vec<[usize; 4]>,
    rng: Rng,
}

impl Scene {
    fn new(policy: Policy, classes: &[Class], rng: &mut Rng) -> Scene {
        let (mut cache, mut miniature) = (Cache::new(policy, false), Miniature::new());
        (cache.batch, miniature.capacity) = (1 << rng.below(5), ROOM);
        Scene {
            cache,
            miniature,
            reference: Reference::default(),
            classes: classes.to_vec(),
            sizes: HashMap::new(),
            bytes: 0,
            steps: 0,
            evictions: 0,
            counts: vec![[0; 4]; classes.len()],
            rng: Rng::new(rng.next_u64()),
        }
    }

    /// Uses a key in the keyspace, or stores it. Returns whether it was there, and its size.
    fn use_key(&mut self, name: &[u8], class: Class) -> (bool, usize) {
        let Cache { keyspace, settings, now, .. } = &self.cache;
        let slot = larder_base::slot::Slot::of_key(name).get();
        let mut view = keyspace.view_slots(settings, DbIndex(0), &[slot], *now);
        let is_hit = view.record(name).is_some();
        if matches!(class.pattern, Pattern::Growing { .. }) {
            let mut hash = view.write_or_create::<Hash>(name).unwrap();
            hash.set(
                &self.steps.to_le_bytes(),
                &vec![b'x'; class.bytes],
                *now,
                &settings.thresholds,
            );
        } else if view.read_string(name).unwrap().is_none() {
            view.set_string(name, &vec![b'x'; class.bytes], Deadline::None);
        }
        (is_hit, weight(*view.record(name).unwrap()))
    }

    fn request(&mut self, key: Key, is_read: bool) {
        let name = format!("{}:{}", key.0, key.1);
        let (is_hit, bytes) = self.use_key(name.as_bytes(), self.classes[key.0]);
        let Cache { keyspace, settings, now, .. } = &self.cache;
        let hash = keyspace.hasher().hash(name.as_bytes());
        let is_estimated_hit = self.miniature.read(hash, *now, settings);
        let held = Held {
            bytes: bytes.try_into().unwrap(),
            deadline: Millis(i64::MAX),
            is_kept: false,
            is_expendable: false,
        };
        self.miniature.write(hash, held, *now, settings);
        let events = [true, !is_hit, !is_estimated_hit, !self.reference.touch(key, bytes)];
        for (count, event) in self.counts[key.0].iter_mut().zip(events) {
            *count += usize::from(event && is_read);
        }
        self.bytes = self.bytes + bytes - self.sizes.insert(name, bytes).unwrap_or(0);
        while self.bytes > ROOM {
            self.bytes -= self.sizes.remove(&self.cache.evict().unwrap()).unwrap();
            self.evictions += 1;
        }
    }

    fn step(&mut self) {
        self.steps += 1;
        self.cache.now.0 += 1;
        if self.steps.is_multiple_of(STEPS_PER_SECOND) {
            self.cache.keyspace.age_by_uses(&self.cache.settings, self.cache.now);
        }
        for number in 0..self.classes.len() {
            let Class { pattern, every, .. } = self.classes[number];
            match pattern {
                _ if !self.steps.is_multiple_of(every) => {}
                Pattern::Popular { keys, skew } | Pattern::Growing { keys, skew } => {
                    let key = (0..skew).fold(keys - 1, |last, _| self.rng.below_usize(last + 1));
                    self.request((number, key), true);
                }
                Pattern::Delayed(delay) => {
                    self.request((number, self.steps / every + delay), false);
                    self.request((number, self.steps / every), true);
                }
            }
        }
    }

    /// Runs until the memory is nearly full.
    fn fill(&mut self) {
        while self.bytes < ROOM / 20 * 19 && self.evictions == 0 {
            self.step();
        }
    }

    /// Runs so many steps, judges each class by them, and returns the hit ratio.
    fn check(&mut self, steps: usize) -> f64 {
        self.counts.fill([0; 4]);
        self.evictions = 0;
        (0..steps).for_each(|_| self.step());
        assert!(self.evictions > 0, "nothing was evicted: {:?}", self.classes);
        for (class, [reads, misses @ ..]) in self.classes.iter().zip(&self.counts) {
            let [real, estimated, floor] =
                misses.map(|it| 100.0 * it as f64 / (*reads).max(1) as f64);
            assert!(
                real.max(estimated) <= floor + TOLERANCE_POINTS,
                "{class:?} missed {real:.1} % of {reads} reads, in the miniature {estimated:.1} %, \
                 and under LRU with half the memory {floor:.1} %. The mix: {:?}",
                self.classes
            );
        }
        let sum = |at: usize| self.counts.iter().map(|counts| counts[at] as f64).sum::<f64>();
        1.0 - sum(1) / sum(0)
    }
}

fn seeded() -> Rng {
    Rng::new(std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap()))
}

/// Small rows, pages, and two kinds of sessions. The rows would fill this percentage of the memory.
fn mix(percent: usize, rng: &mut Rng) -> [Class; 4] {
    let mut between = |least: usize, most: usize| least + rng.below_usize(most - least + 1);
    [
        rows(between(60, 400), percent, between(1, 4), 1),
        rows(500 << between(0, 5), between(5, 60), between(1, 3), between(10, 60)),
        sessions(between(1000, 6000), between(2, 80), between(20, 60)),
        sessions(between(10, 300), between(10, 400), between(5, 40)),
    ]
}

#[test]
fn every_class_of_a_mix_has_the_floor_from_the_first_eviction_on() {
    let (mut rng, mut lowest) = (seeded(), 1f64);
    for percent in [10, 40, 100, 200, 600, 6000] {
        let mut scene = Scene::new(Policy::Adaptive, &mix(percent, &mut rng), &mut rng);
        scene.fill();
        scene.check(12_000);
        lowest = lowest.min(scene.check(30_000));
    }
    assert!(lowest <= 0.5, "the lowest hit ratio was {lowest}");
}

#[test]
fn the_floor_holds_where_nearly_all_reads_hit() {
    let classes = [rows(200, 25, 1, 1), sessions(8000, 20, 1000)];
    let mut scene = Scene::new(Policy::Adaptive, &classes, &mut seeded());
    (10_000..18_000).for_each(|unused| scene.request((0, unused), false));
    scene.check(30_000);
    assert!(scene.check(200_000) >= 0.999);
}

#[test]
fn the_floor_holds_where_a_few_keys_have_most_of_the_bytes() {
    let classes = [rows(10, 10, 1, 1), sessions(20_000, 12, 100), rows(20_000, 100, 3, 300)];
    let mut scene = Scene::new(Policy::Adaptive, &classes, &mut seeded());
    scene.fill();
    scene.check(60_000);
}

#[test]
fn one_huge_key_has_the_floor_and_leaves_it_to_the_others() {
    for every in [100, 15_000] {
        let classes = [rows(200, 400, 3, 1), sessions(2000, 15, 50), rows(ROOM / 4, 25, 1, every)];
        let mut scene = Scene::new(Policy::Adaptive, &classes, &mut seeded());
        scene.fill();
        scene.check(40_000);
    }
}

#[test]
fn the_floor_holds_while_collections_grow() {
    for keys in [100, 2000] {
        let growing = Class { pattern: Pattern::Growing { keys, skew: 2 }, bytes: 200, every: 3 };
        let classes = [growing, rows(100, 10, 2, 1), rows(5000, 5, 1, 20)];
        let mut scene = Scene::new(Policy::Adaptive, &classes, &mut seeded());
        scene.fill();
        scene.check(8000);
        scene.check(20_000);
    }
}

/// A replica has taken over a full sync, and has seen no read and no eviction.
#[test]
fn the_floor_holds_after_a_promotion() {
    let mut rng = seeded();
    let mut scene = Scene::new(Policy::Adaptive, &mix(300, &mut rng), &mut rng);
    for key in 0.. {
        scene.request((0, key), false);
        if scene.bytes > ROOM - 1000 {
            break;
        }
    }
    let loaded = std::mem::replace(&mut scene.cache, Cache::new(Policy::Adaptive, false));
    scene.cache.keyspace.adopt(&loaded.keyspace);
    scene.check(12_000);
}

#[test]
fn the_floor_holds_after_a_change_of_policy() {
    let mut rng = seeded();
    for policy in [Policy::LeastRecent, Policy::Random, Policy::LeastFrequent] {
        let classes = [rows(200, 400, 3, 1), sessions(2000, 40, 50)];
        let mut scene = Scene::new(policy, &classes, &mut rng);
        scene.fill();
        let Cache { keyspace, settings, now, .. } = &mut scene.cache;
        let old = std::mem::replace(settings, Cache::new(Policy::Adaptive, false).settings);
        keyspace.change_eviction_bits(old.eviction_bits, settings.eviction_bits, *now);
        scene.check(10_000);
    }
}

/// All keys are read, and later only a few. No key is born meanwhile, so only the reads can tell which are the recent ones.
#[test]
fn a_flood_after_a_time_without_births_spares_the_keys_in_use() {
    let mut scene = Scene::new(Policy::Adaptive, &[rows(200, 90, 1, 1)], &mut seeded());
    (0..2).flat_map(|_| 0..8000).for_each(|key| scene.request((0, key), false));
    scene.classes = vec![rows(200, 10, 1, 1)];
    (0..10_000).for_each(|_| scene.step());
    (10_000..13_000).for_each(|key| scene.request((0, key), false));
    let recent = (0..800).filter(|key| scene.sizes.contains_key(&format!("0:{key}"))).count();
    assert!(scene.evictions > 1000 && recent >= 784, "{recent} of 800 are left");
}
