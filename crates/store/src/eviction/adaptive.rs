//! The adaptive policy: it evicts the key that costs the most bytes and time for each expected hit, and learns the hit rates
//! from the load. It knows keys only by their hashes, so the real cache and its miniatures use the same code.
//!
//! It combines hit density (Beckmann et al., "LHD", NSDI 2018) with a ghost of departed keys (Yang et al., SOSP 2023). Time is
//! logical: [`TICKS_PER_TURN`] ticks pass while as many keys are born as the cache holds. Whatever the model has learned, the
//! most recently used half of the bytes goes last (`floor`).
//!
//! A read writes only its record and its thread's counters. Births reach the shared state in batches, and samples once per
//! round. The locks come after those of slots, in this order: a batch, then `shared` or a set of the ghost.

mod counts;
mod floor;
mod ghost;
mod model;
mod ring;

use std::mem::take;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicUsize};
use std::sync::{Arc, OnceLock};

use larder_base::time::Millis;

use self::counts::{Counters, Counts};
pub use self::counts::{Samples, Sizes};
use self::floor::Floor;
pub use self::floor::Sighting;
use self::ghost::Ghost;
use self::model::{CLASSES, Evidence, Model, TICK_MASK, Usage};
pub use self::ring::KeyId;
use self::ring::Ring;
use crate::lock::Brief;
use crate::per_thread::{Padded, PerThread};

const TICKS_PER_TURN: usize = 1024;
/// The clock counts fractions of a tick in so many bits.
const FRACTION_WIDTH: u32 = 32;
/// The model is updated after so many ticks.
const PERIOD_TICKS: u32 = 256;
/// The keys that the floor protects have lower scores than this, and all others have higher ones.
const UNPROTECTED: u64 = 1 << 32;
/// Until the median age is known, all keys are protected, and so go in the order of LRU.
const UNKNOWN_MEDIAN: Range<u32> = 0..TICK_MASK + 1;
/// A round is repeated so often while it finds only keys of the more recent half.
pub const REDRAWS_MAX: usize = 16;
/// One huge key must not decide the median age. So a sample weighs at most this multiple of the mean size, and a key of the
/// ring at most this fraction of the cache.
const SAMPLE_WEIGHT_CAP: usize = 64;
const LISTED_WEIGHT_SHARE: usize = 16;
/// Sizes count up to this multiple of the mean. Without a cap, many more bytes would be missed.
const SIZE_CAP: usize = 8;
/// Keys above this multiple of the mean are too rare for the samples, so a ring lists them.
const LARGE: usize = 4;
/// The mean size is that of so many samples, or of so many births while nothing is evicted.
const SAMPLES_WINDOW: usize = 32 << 10;
const BIRTHS_WINDOW: usize = 1024;
/// A smaller cache is treated as if it had so many keys.
const KEYS_MIN: usize = 64;
const BATCH_MAX: usize = 64;
/// Recent ticks whose beginning is known.
const TIMES: u32 = 4096;

/// The policy's state for one cache. It takes no memory until it is used.
#[derive(Default)]
pub struct Adaptive {
    tick: AtomicU32,
    state: OnceLock<Box<State>>,
    times: OnceLock<Box<[AtomicI64]>>,
}

struct State {
    threads: PerThread<Thread>,
    /// The bits of [`Model::waits`].
    waits: [AtomicU32; CLASSES],
    mean_bytes: Padded<AtomicUsize>,
    /// The median age of the bytes is at least the first of these ages, and below the second.
    median: Padded<[AtomicU32; 2]>,
    shared: Padded<Brief<Shared>>,
}

#[derive(Default)]
struct Thread {
    events: OnceLock<Box<Padded<Events>>>,
    batch: Brief<Batch>,
}

#[derive(Default)]
struct Events {
    hits: Counters,
    /// Samples of the ghost.
    ghosts: Counters,
}

/// The births that one thread has not reported yet.
#[derive(Default)]
struct Batch {
    born: Sizes,
    large: Vec<KeyId>,
    /// The births by which the clock advances. A very large key counts as several, because it displaces many others.
    steps: usize,
    /// The batch is reported at this size, which is at most a tick's worth.
    limit: usize,
    /// The thread's own handle of the common ghost, from the first eviction on.
    ghost: Option<Arc<Ghost>>,
    departures: usize,
}

#[derive(Default)]
struct Shared {
    clock: u64,
    period_began: u32,
    /// The ticks of this period that uses have caused. They bring no samples, so they do not count towards its end.
    ticks_by_uses: u32,
    /// The last tick that [`Adaptive::age_by_uses`] has seen, and the sum of the threads' hits when it first saw that tick.
    uses_seen: (u32, u32),
    /// Keys in the policy's scope, and the births until they are counted again.
    in_scope: usize,
    count_in: usize,
    /// Recent births for which no value has moved to disk.
    unspilled: usize,
    sizes: Sizes,
    /// There were samples in this period or the last.
    is_evicting: bool,
    large: Ring,
    floor: Floor,
    ghost_entries: usize,
    sampled: Counts,
    /// The sums of the threads' counters when the period began.
    hits: Counts,
    ghosts: Counts,
    model: Model,
}

impl Thread {
    #[inline]
    fn events(&self) -> &Events {
        self.events.get_or_init(Box::default)
    }
}

impl Shared {
    /// About how many keys may be evicted.
    fn keys(&self) -> usize {
        let Sizes { keys, kept, .. } = self.sizes;
        (self.in_scope.saturating_mul(keys + 1) / (keys + kept + 1)).max(KEYS_MIN)
    }
}

impl State {
    fn new() -> Box<State> {
        let state = Box::new(State {
            threads: PerThread::default(),
            waits: Model::default().waits().map(|wait| AtomicU32::new(wait.to_bits())),
            mean_bytes: Padded::default(),
            median: Padded::default(),
            shared: Padded::default(),
        });
        state.publish_median(UNKNOWN_MEDIAN);
        state
    }

    fn publish_median(&self, ages: Range<u32>) {
        let [from, to] = &*self.median;
        from.store(ages.start, Relaxed);
        to.store(ages.end, Relaxed);
    }

    fn forget_median(&self, shared: &mut Shared) {
        shared.floor = Floor::default();
        self.publish_median(UNKNOWN_MEDIAN);
    }

    /// The size above which a key belongs in the ring. No key does while the mean is unknown.
    #[inline]
    fn large_above(&self) -> usize {
        match self.mean_bytes.load(Relaxed) {
            0 => usize::MAX,
            mean => LARGE * mean,
        }
    }

    /// Counts a round's samples for the floor. Large ones join the ring, which thus learns of keys that have grown.
    fn note_ages(&self, shared: &mut Shared, samples: &Samples, tick: u32) {
        let (keys, cap) = (shared.keys(), SAMPLE_WEIGHT_CAP * self.mean_bytes.load(Relaxed));
        let Shared { floor, large, .. } = shared;
        floor.sampled.count_draws(samples.sizes.keys);
        samples.small.iter().for_each(|(age, bytes)| floor.sampled.add(*age, *bytes));
        for (key, seen) in &samples.large {
            if large.add(*key, keys) {
                floor.sampled.add(seen.age, seen.bytes.min(cap) as f32);
            }
        }
        if let Some(ages) = floor.renew(tick, keys, large.len()) {
            self.publish_median(ages);
        }
    }

    fn note_sizes(&self, shared: &mut Shared, sizes: Sizes, window: usize) {
        shared.sizes.blend(sizes, window);
        let mean = shared.sizes.bytes / shared.sizes.keys.max(1);
        if mean.abs_diff(self.mean_bytes.load(Relaxed)) > mean / 64 {
            self.mean_bytes.store(mean, Relaxed);
        }
    }

    /// Updates the model, unless the period had too few samples.
    fn end_period(&self, shared: &mut Shared, ticks: f32) {
        let events = || self.threads.used().filter_map(|thread| thread.events.get());
        let hits = shared.hits.catch_up(events().map(|it| &it.hits));
        let ghosts = shared.ghosts.catch_up(events().map(|it| &it.ghosts));
        let (sampled, keys) = (take(&mut shared.sampled), shared.keys() as f32);
        shared.is_evicting = sampled.total() > 0.0;
        if !shared.is_evicting {
            self.forget_median(shared);
        }
        if sampled.total() < keys / 8.0 {
            return;
        }
        let per_sample = ticks * keys / sampled.total();
        let per_ghost = ticks * shared.ghost_entries as f32 / ghosts.total().max(1.0);
        let classes = hits.0.into_iter().zip(sampled.0).zip(ghosts.0);
        shared.model.learn(classes.map(|((hits, samples), ghosts)| Evidence {
            hits: hits as f32,
            ticks: samples as f32 * per_sample + ghosts as f32 * per_ghost,
        }));
        for (published, wait) in self.waits.iter().zip(shared.model.waits()) {
            published.store(wait.to_bits(), Relaxed);
        }
    }
}

impl Adaptive {
    #[inline]
    fn state(&self) -> &State {
        self.state.get_or_init(State::new)
    }

    #[inline]
    fn tick(&self) -> u32 {
        self.tick.load(Relaxed)
    }

    /// What a record's bits mean now.
    #[inline]
    pub fn usage(&self, bits: u32) -> Usage {
        Usage::from_bits(bits, self.tick())
    }

    /// The bits of a key without a past.
    pub fn fresh(&self) -> u32 {
        Usage::NEW.bits_after_use(self.tick())
    }

    /// The bits of a key that has this past.
    pub fn aged(&self, uses: u32, age: u32) -> u32 {
        Usage { uses, age: 0 }.bits_after_use(self.tick().wrapping_sub(age))
    }

    /// Counts a read or an overwrite, and returns the key's new bits. Further uses within a tick tell nothing new.
    #[inline(always)]
    pub fn used(&self, bits: u32) -> u32 {
        let usage = self.usage(bits);
        if usage.age == 0 { bits } else { self.count_hit(usage) }
    }

    #[inline(never)]
    fn count_hit(&self, usage: Usage) -> u32 {
        self.state().threads.own().events().hits.count(usage.class());
        usage.bits_after_use(self.tick())
    }

    /// Counts a key that enters the policy's scope, and returns its bits. `in_scope` is asked now and then for the number of
    /// such keys. Without `now`, idle times stay unknown.
    pub fn born(
        &self,
        key: KeyId,
        bytes: usize,
        now: Option<Millis>,
        in_scope: impl FnOnce() -> usize,
    ) -> u32 {
        let state = self.state();
        let mut batch = state.threads.own().batch.lock();
        batch.born.keys += 1;
        batch.born.bytes += bytes;
        batch.steps += 1;
        let large_above = state.large_above();
        if bytes > large_above {
            batch.large.push(key);
            batch.steps += bytes / large_above / 2;
        }
        if batch.steps >= batch.limit {
            self.report(&mut batch, now, in_scope);
        }
        let past = batch.ghost.as_ref().and_then(|ghost| ghost.take(key.hash, self.tick()));
        past.map_or_else(|| self.fresh(), |usage| self.count_hit(usage))
    }

    fn report(&self, batch: &mut Batch, now: Option<Millis>, in_scope: impl FnOnce() -> usize) {
        let (state, born) = (self.state(), take(&mut batch.born));
        let shared = &mut *state.shared.lock();
        shared.count_in = shared.count_in.saturating_sub(born.keys);
        if shared.count_in == 0 {
            shared.in_scope = in_scope();
            shared.count_in = (shared.in_scope / 16).min(4 * BATCH_MAX);
        }
        if !shared.is_evicting {
            state.note_sizes(shared, born, BIRTHS_WINDOW);
        }
        let keys = shared.keys();
        for key in batch.large.drain(..) {
            shared.large.add(key, keys);
        }
        shared.unspilled = (shared.unspilled + born.keys).min(keys / 16);
        batch.limit = (keys / TICKS_PER_TURN).min(BATCH_MAX);
        self.advance(shared, take(&mut batch.steps).min(keys), keys, now);
    }

    /// Ends the tick if a quarter of the `keys` have been used in it. Where no key is born, as when all reads hit or only
    /// collections grow, all keys would otherwise come to have the same age.
    pub fn age_by_uses(&self, now: Millis, keys: usize) {
        let state = self.state();
        let shared = &mut *state.shared.lock();
        let events = state.threads.used().filter_map(|thread| thread.events.get());
        let hits = events.map(|it| it.hits.sum()).fold(0, u32::wrapping_add);
        let (tick, before) = shared.uses_seen;
        let is_crowded = hits.wrapping_sub(before) as usize > keys / 4;
        if is_crowded {
            shared.ticks_by_uses += 1;
            self.advance(shared, 1, TICKS_PER_TURN, Some(now));
        }
        if tick != self.tick() {
            shared.uses_seen = (self.tick(), hits);
        }
    }

    /// Takes over from another policy, whose records have rising bits up to `newest`. Read as ticks, they keep their order.
    pub fn succeed(&self, newest: u32, now: Millis) {
        let (state, tick) = (self.state(), newest + 1);
        let shared = &mut *state.shared.lock();
        (shared.clock, shared.period_began) = (u64::from(tick) << FRACTION_WIDTH, tick);
        (shared.ticks_by_uses, shared.count_in) = (0, 0);
        self.tick.store(tick, Relaxed);
        self.times(now).iter().for_each(|time| time.store(now.0, Relaxed));
        state.forget_median(shared);
    }

    /// Counts a value that moves to disk. Reads alone can turn over the memory above a storage tier, and keys must age then too.
    pub fn spilled(&self, now: Millis, keys: usize) {
        let shared = &mut *self.state().shared.lock();
        match shared.unspilled.checked_sub(1) {
            Some(left) => shared.unspilled = left,
            None => self.advance(shared, 1, keys.max(KEYS_MIN), Some(now)),
        }
    }

    /// Lets the fraction `part / whole` of a turn pass.
    fn advance(&self, shared: &mut Shared, part: usize, whole: usize, now: Option<Millis>) {
        let step = (((TICKS_PER_TURN * part) as u64) << FRACTION_WIDTH) / whole as u64;
        shared.clock = shared.clock.wrapping_add(step);
        let tick = u32::try_from(shared.clock >> FRACTION_WIDTH).unwrap_or(0);
        let passed = tick.wrapping_sub(self.tick());
        if passed == 0 {
            return;
        }
        if let Some(now) = now {
            let places = (0..passed.min(TIMES)).map(|back| tick.wrapping_sub(back) % TIMES);
            let times = places.filter_map(|at| self.times(now).get(at as usize));
            times.for_each(|time| time.store(now.0, Relaxed));
        }
        self.tick.store(tick, Relaxed);
        // Protected keys stay protected until new samples tell otherwise.
        let [_, protected] = &*self.state().median;
        protected.store(protected.load(Relaxed).saturating_add(passed), Relaxed);
        let period = tick.wrapping_sub(shared.period_began);
        if period.saturating_sub(shared.ticks_by_uses) >= PERIOD_TICKS {
            (shared.period_began, shared.ticks_by_uses) = (tick, 0);
            self.state().end_period(shared, period as f32);
        }
    }

    fn times(&self, first: Millis) -> &[AtomicI64] {
        self.times.get_or_init(|| (0..TIMES).map(|_| AtomicI64::new(first.0)).collect())
    }

    /// The milliseconds since the tick began that lies `age` ticks back, or since the oldest known one did.
    pub fn ms_since(&self, age: u32, now: Millis) -> u64 {
        let at = self.tick().wrapping_sub(age.min(TIMES - 1)) % TIMES;
        let began = self.times.get().and_then(|times| times.get(at as usize));
        began.and_then(|it| u64::try_from(now.since(Millis(it.load(Relaxed)))).ok()).unwrap_or(0)
    }

    /// Remembers a key that was evicted, or that was deleted or has expired after some use.
    pub fn departed(&self, hash: u64, bits: u32, is_evicted: bool) {
        let usage = self.usage(bits);
        if !is_evicted && usage.uses == 0 {
            return;
        }
        let thread = self.state().threads.own();
        let mut batch = thread.batch.lock();
        batch.departures = batch.departures.wrapping_add(1);
        if let Some(ghost) = &batch.ghost {
            let sample = ghost.add(hash, usage, self.tick(), batch.departures);
            thread.events().ghosts.count(sample.map_or(CLASSES, Usage::class));
        }
    }

    /// The memory that a key's departure will touch, for prefetching.
    pub fn ghost_address(&self, hash: u64) -> Option<*const u8> {
        self.state().threads.own().batch.lock().ghost.as_ref()?.address_of(hash)
    }

    /// The higher, the sooner a key goes.
    #[inline]
    pub fn score(&self, usage: Usage, bytes: usize) -> u64 {
        let (state, age) = (self.state(), u64::from(usage.age));
        let mean = state.mean_bytes.load(Relaxed).max(1);
        let [_, protected] = &*state.median;
        if usage.age < protected.load(Relaxed) {
            // The ring offers large keys far more often than others, so they must not lose ties too.
            return age << 1 | u64::from(bytes <= LARGE * mean);
        }
        let (Some(progress), Some([from, to, ..])) =
            (usage.progress(), state.waits.get(usage.class()..))
        else {
            return 1 << 40 | age;
        };
        let [from, to] = [from, to].map(|wait| f32::from_bits(wait.load(Relaxed)));
        let cost = bytes.min(SIZE_CAP * mean) as f32 * (from + (to - from) * progress);
        // Positive floats have the order of their bits.
        UNPROTECTED | u64::from(cost.to_bits())
    }

    /// At least half of the bytes have this score or a higher one. Further samples are better than a victim below it.
    pub fn least_due_score(&self) -> u64 {
        let [from, _] = &*self.state().median;
        u64::from(from.load(Relaxed)) << 1
    }

    /// Begins a round of about so many samples.
    pub fn begin_round(&self, samples: usize) -> Samples {
        let small = Vec::with_capacity(samples + samples / 2);
        Samples { small, large_above: self.state().large_above(), ..Samples::default() }
    }

    /// Counts a round's samples of the `in_scope` keys. Then it shows the next large key to `offer` for each of the round's
    /// victims. That returns `None` if the key is gone.
    pub fn end_round(
        &self,
        samples: &Samples,
        in_scope: usize,
        victims: usize,
        mut offer: impl FnMut(KeyId) -> Option<Sighting>,
    ) {
        let state = self.state();
        let mut shared = state.shared.lock();
        (shared.in_scope, shared.is_evicting) = (in_scope, true);
        shared.sampled.add(samples.classes.0);
        let keys = shared.keys();
        state.note_sizes(&mut shared, samples.sizes, SAMPLES_WINDOW.min(4 * keys));
        state.note_ages(&mut shared, samples, self.tick());
        let keys = shared.keys();
        let mut large: Vec<_> = shared.large.lend(victims).map(|key| (key, None)).collect();
        let ghost_fits = (keys / 3 * 2..=keys * 2).contains(&shared.ghost_entries);
        if !ghost_fits {
            shared.ghost_entries = keys;
        }
        drop(shared);
        if !ghost_fits {
            let ghost = Arc::new(Ghost::new(keys));
            state.threads.all().for_each(|it| it.batch.lock().ghost = Some(Arc::clone(&ghost)));
        }
        if large.is_empty() {
            return;
        }
        for (key, seen) in &mut large {
            *seen = offer(*key);
        }
        let cap = state.mean_bytes.load(Relaxed).saturating_mul(keys) / LISTED_WEIGHT_SHARE;
        let shared = &mut *state.shared.lock();
        shared.floor.listed.count_draws(large.len());
        for (key, seen) in large {
            shared.large.give_back(key, seen.is_some());
            if let Some(seen) = seen.filter(|seen| seen.bytes > samples.large_above) {
                shared.floor.listed.add(seen.age, seen.bytes.min(cap) as f32);
            }
        }
    }

    /// Continues with the time and the large keys of another cache, whose records this one has taken over.
    pub fn adopt(&self, other: &Adaptive) {
        let Some(theirs) = other.state.get() else { return };
        let Shared { clock, period_began, in_scope, large, .. } = take(&mut *theirs.shared.lock());
        let ours = &mut *self.state().shared.lock();
        *ours = Shared { clock, period_began, in_scope, large, ticks_by_uses: 0, ..take(ours) };
        self.state().forget_median(ours);
        self.tick.store(other.tick(), Relaxed);
        if let Some(theirs) = other.times.get() {
            for (ours, theirs) in self.times(Millis(0)).iter().zip(theirs) {
                ours.store(theirs.load(Relaxed), Relaxed);
            }
        }
    }
}
