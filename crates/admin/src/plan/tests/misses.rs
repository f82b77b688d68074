//! The planner against a model of full LRU caches in their steady state. The model knows every key's rate, and the planner gets
//! only what nodes report: the bytes of the slots, and noisy estimates for five sizes.
//!
//! A cache evicts a key that has been unused for one *characteristic time*, which is the same for all its keys (Che, Tung and Wang,
//! IEEE JSAC 2002).

use std::collections::BTreeMap;
use std::rc::Rc;

use larder_base::Rng;

use super::*;

const SLOTS_PER_SHARD: u16 = 40;
const NOISE: f64 = 0.05;
/// The popularity of a tenant's keys falls in so many steps, each with eight times the keys of the one before.
const CLASSES: i32 = 4;

/// The keys of one application, which are spread over slots.
struct Tenant {
    /// For each class, its bytes and the reads per second of each of its keys.
    classes: Vec<(f64, f64)>,
    key_bytes: f64,
    /// Bytes per second that are written and never read.
    flood: f64,
    ttl: f64,
    /// Its share in each slot.
    slots: BTreeMap<u16, f64>,
}

impl Tenant {
    fn reads(&self) -> f64 {
        self.classes.iter().map(|(bytes, rate)| bytes / self.key_bytes * rate).sum()
    }

    fn at(&self, time: f64) -> Point {
        let evicted = if time < self.ttl { self.flood } else { 0.0 };
        let mut sum = Point { bytes: self.flood * time.min(self.ttl), evicted, misses: 0.0 };
        for (bytes, rate) in &self.classes {
            // A key stays until its first long gap between reads, or until it expires, and returns with its next read.
            let until_gap = (rate * time).min(200.0).exp_m1() / rate;
            let is_evicted = if time < self.ttl { -(-self.ttl / until_gap).exp_m1() } else { 0.0 };
            let stay = (-until_gap * (-self.ttl / until_gap).exp_m1()).min(self.ttl);
            let cycle = stay + 1.0 / rate;
            sum.bytes += bytes * stay / cycle;
            sum.evicted += bytes * is_evicted / cycle;
            sum.misses += bytes / self.key_bytes / cycle;
        }
        sum
    }
}

struct Model {
    tenants: Vec<Tenant>,
    capacities: Vec<f64>,
    rng: Rng,
}

fn between(rng: &mut Rng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(rng.unit_f64())
}

impl Model {
    fn draw(seed: u64) -> (Model, Layout) {
        let rng = &mut Rng::new(seed);
        let shards = 2 + u16::try_from(rng.below(4)).unwrap();
        let is_unequal = rng.below(3) == 0;
        let capacity = |_| if is_unequal { between(rng, 5e8, 2e9) } else { 1e9 };
        let capacities: Vec<f64> = (0..shards).map(capacity).collect();
        let (mut layout, _) = with_nodes(Layout::default(), &vec![0; shards.into()]);
        for (node, first) in layout.nodes.iter_mut().zip((0..).step_by(SLOTS_PER_SHARD.into())) {
            node.slots = SlotSet::of_range(first..=first + SLOTS_PER_SHARD - 1);
        }
        let tenants =
            (0..2 + rng.below(3)).map(|number| draw_tenant(rng, shards, number)).collect();
        (Model { tenants, capacities, rng: Rng::new(!seed) }, layout)
    }

    fn shares(&self, slots: &SlotSet) -> Vec<f64> {
        let share =
            |tenant: &Tenant| slots.iter().filter_map(|it| tenant.slots.get(&it.get())).sum();
        self.tenants.iter().map(share).collect()
    }

    /// The characteristic time of a cache with these shares of the tenants, and its state.
    fn settle(&self, shares: &[f64], capacity: f64) -> (f64, Point) {
        let at = |time| {
            let mut sum = Point { bytes: 0.0, evicted: 0.0, misses: 0.0 };
            for (share, point) in shares.iter().zip(self.tenants.iter().map(|it| it.at(time))) {
                sum.bytes += share * point.bytes;
                sum.evicted += share * point.evicted;
                sum.misses += share * point.misses;
            }
            sum
        };
        let (mut low, mut high) = (1e-2_f64, 1e8_f64);
        if at(high).bytes <= capacity {
            return (high, Point { evicted: 0.0, ..at(high) });
        }
        for _ in 0..20 {
            let middle = (low * high).sqrt();
            *if at(middle).bytes > capacity { &mut high } else { &mut low } = middle;
        }
        (low, at(low))
    }

    fn hit_ratio(&self, caches: impl Iterator<Item = (SlotSet, f64)>) -> f64 {
        let misses =
            caches.map(|(slots, capacity)| self.settle(&self.shares(&slots), capacity).1.misses);
        1.0 - misses.sum::<f64>() / self.tenants.iter().map(Tenant::reads).sum::<f64>()
    }

    fn hit_ratio_of(&self, layout: &Layout) -> f64 {
        self.hit_ratio(layout.nodes.iter().map(|it| it.slots.clone()).zip(self.capacities.clone()))
    }

    fn noisy(&mut self, value: f64) -> f64 {
        value * (1.0 + NOISE * (2.0 * self.rng.unit_f64() - 1.0))
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "sizes in bytes")]
    fn measure(&mut self, layout: &Layout) -> Weights {
        let mut weights = Weights::default();
        for (node, capacity) in layout.nodes.iter().zip(self.capacities.clone()) {
            weights
                .limits
                .insert(node.id, Limits { capacity: Some(capacity as u64), busy_load: 0.6 });
            let shares = self.shares(&node.slots);
            let (time, now) = self.settle(&shares, capacity);
            let held: Vec<f64> = self.tenants.iter().map(|it| it.at(time).bytes).collect();
            for slot in node.slots.iter() {
                let parts = self.tenants.iter().zip(&held);
                let bytes =
                    parts.filter_map(|(it, held)| Some(it.slots.get(&slot.get())? * held)).sum();
                weights.bytes.insert(slot, self.noisy(bytes) as u64);
            }
            let points = [0.25, 0.5, 1.0, 2.0, 4.0].map(|size| {
                let Point { bytes, evicted, misses } = self.settle(&shares, size * capacity).1;
                Point { bytes, evicted: self.noisy(evicted), misses: self.noisy(misses) }
            });
            let reads =
                shares.iter().zip(&self.tenants).map(|(share, it)| share * it.reads()).sum();
            weights.sources.push(Source {
                slots: node.slots.clone(),
                kept_share: 0.0,
                fullness: if now.evicted > 0.0 { Fullness::Evicting } else { Fullness::Room },
                estimate: Estimate::Warm(Curve::new(&points, now.bytes, reads)),
            });
        }
        weights
    }

    fn rebalance(&mut self, layout: &Layout) -> Draft {
        let mut draft = Draft::new(layout.clone());
        draft.weights = Rc::new(self.measure(layout));
        rebalance(&mut draft);
        draft
    }
}

/// The first tenant has no hash tags. The others have tags of unequal size, most of which can lie in one shard, or are one hot key
/// or a flood.
fn draw_tenant(rng: &mut Rng, shards: u16, number: u64) -> Tenant {
    let (bytes, reads) = (between(rng, 3e8, 2e9) * f64::from(shards), between(rng, 2e3, 2e4));
    let (key_bytes, skew) = (between(rng, 500.0, 8000.0), rng.unit_f64());
    let weights = (0..CLASSES).map(|class| (8_f64.powi(class), 8_f64.powi(class).powf(1.0 - skew)));
    let sums = weights.clone().fold((0.0, 0.0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    let class = |(keys, read): (f64, f64)| {
        let bytes = bytes * keys / sums.0;
        (bytes, reads * read / sums.1 / (bytes / key_bytes))
    };
    let ttl = if rng.below(2) == 0 { between(rng, 300.0, 86_400.0) } else { 1e7 };
    let mut tenant = Tenant {
        classes: weights.map(class).collect(),
        key_bytes,
        flood: 0.0,
        ttl,
        slots: BTreeMap::new(),
    };
    let (all, home) = (shards * SLOTS_PER_SHARD, u16::try_from(rng.below(shards.into())).unwrap());
    let crowding = between(rng, 1.0, 12.0);
    for slot in 0..all {
        let size =
            between(rng, 1.0, 6.0) * if slot / SLOTS_PER_SHARD == home { crowding } else { 1.0 };
        tenant.slots.insert(slot, if number == 0 { 1.0 } else { size });
    }
    match rng.below(5) {
        0 if number > 0 => (tenant.classes, tenant.flood) = (Vec::new(), between(rng, 1e6, 3e7)),
        1 if number > 0 => {
            tenant.classes = vec![(key_bytes, reads)];
            tenant.slots = BTreeMap::from([(home * SLOTS_PER_SHARD, 1.0)]);
        }
        _ => {}
    }
    let sum: f64 = tenant.slots.values().sum();
    tenant.slots.values_mut().for_each(|share| *share /= sum);
    tenant
}

#[test]
fn a_rebalance_never_lowers_the_hit_ratio_and_comes_near_one_server() {
    let seeds = std::env::var("LARDER_SIM_SEEDS").map_or(100, |text| text.parse().unwrap());
    let (mut losses, mut restless, mut late, mut behind, mut gained) = (Vec::new(), 0, 0, 0, 0);
    for seed in 0..seeds {
        let (mut model, layout) = Model::draw(seed);
        let balanced = model.rebalance(&layout).layout;
        let (before, after) = (model.hit_ratio_of(&layout), model.hit_ratio_of(&balanced));
        let single = model
            .hit_ratio([(SlotSet::of_range(0..=999), model.capacities.iter().sum())].into_iter());
        let again = model.rebalance(&balanced);
        let last = model.hit_ratio_of(&again.layout);
        losses.extend(
            (after < before - 0.005 || last < after - 0.005).then_some((seed, before, after, last)),
        );
        let has_moved = balanced != layout;
        restless += u64::from(!again.steps.is_empty() && has_moved);
        // A gain near the least one can be found by one noisy measurement and not by another.
        late += u64::from(!again.steps.is_empty() && !has_moved);
        behind += u64::from(after < single - 0.03);
        gained += u64::from(after > before + 0.01);
    }
    println!(
        "of {seeds} seeds, {gained} gain, {restless} move twice, {late} only the second time, and {behind} stay behind one server"
    );
    assert_eq!(losses, []);
    assert!(
        restless * 100 <= seeds
            && late * 25 <= seeds
            && behind * 50 <= seeds
            && gained * 5 >= seeds
    );
}
