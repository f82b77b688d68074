//! Hot keys, the keys that take most bandwidth, and the request rate of each slot, estimated from a sample of the commands.
//!
//! The sampled share adapts to the load, so the cost has a fixed upper bound. Eviction has no part in it.
//!
//! A fixed share would be too costly under load, or blind on a quiet server. The test on the hot path is the one that the slot
//! statistics need anyway.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use larder_base::Slot;
use larder_store::DbIndex;
use larder_store::keyspace::Located;
use parking_lot::Mutex;

use super::peaks::{Peak, Peaks};
use super::top_keys::{FADE, TopKey, TopKeys, fade};
use crate::system::clock::{self, Instant};

/// At most one command in 2^3 is sampled, and at least one in 2^24.
const SHIFT_MIN: u32 = 3;
const SHIFT_MAX: u32 = 24;
/// The share is halved whenever this many keys have been sampled within a second.
const SAMPLES_MAX: u32 = 1024;
/// A longer request has only so many of its keys sampled.
pub const KEYS_MAX: usize = 32;
/// The bandwidth of a command of this size is sampled by its bytes.
pub const LARGE_BYTES: u64 = 16 << 10;
/// One of this size is always in that sample.
const CERTAIN_BYTES: u64 = 64 << 10;
const PEAKS_PER_TICK: usize = 20;
/// Sampling that a request has switched on goes on this long.
pub const LINGER: Duration = Duration::from_secs(60);

/// The sampler of a server.
#[derive(Default)]
pub struct HotKeys {
    /// Commands whose ticket is lower get a closer look. 0 while neither sampling nor slot statistics are on.
    gate: AtomicU64,
    /// Commands whose ticket is lower are sampled.
    threshold: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_always_on: bool,
    passes_all: bool,
    /// Hits and misses are recorded, which needs a look at the counters after every command.
    records_events: bool,
    wanted: Option<Instant>,
    /// Present while sampling is on.
    counts: Option<Counts>,
}

struct Counts {
    /// One command in 2^shift is sampled.
    shift: u32,
    /// Keys sampled since the last tick or the last change of `shift`.
    samples: u32,
    /// The requests that the samples since the last tick stand for.
    requests: u64,
    ticked: Instant,
    /// The time that the counts cover up to the last tick, faded as they are.
    seconds: f64,
    by_requests: TopKeys,
    by_bytes: TopKeys,
    /// The bytes per second of keys, by database and name.
    peaks: Peaks<(u8, Vec<u8>)>,
    slots: Vec<f64>,
    /// As of the last tick.
    busiest: Option<(usize, f64, f64)>,
}

/// The estimates at one moment.
#[derive(Debug, Default)]
pub struct Rates {
    /// The hot keys, hottest first.
    pub keys: Vec<TopKey>,
    /// The keys that take or took most bandwidth, by their peaks.
    pub heavy: Vec<(TopKey, Peak)>,
    /// Requests per second, by slot.
    pub slots: Vec<f64>,
}

/// Multiples of the golden ratio spread evenly over every residue class, so a repeating pattern of commands is sampled fairly.
#[inline]
pub fn ticket(command_number: u64) -> u64 {
    command_number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl HotKeys {
    /// Whether a worker's command with this number needs a closer look, for sampling or for the slot statistics. Both share
    /// this one test on the hot path.
    #[inline]
    pub fn looks_at(&self, command_number: u64) -> bool {
        let gate = self.gate.load(Ordering::Relaxed);
        gate != 0 && ticket(command_number) < gate
    }

    /// Whether that command is in the sample.
    pub fn samples(&self, command_number: u64) -> bool {
        ticket(command_number) < self.threshold.load(Ordering::Relaxed)
    }

    /// Whether a command with at least [`LARGE_BYTES`] is in the sample. Its chance grows with its size, because a few such
    /// commands can take all the bandwidth.
    pub fn samples_large(&self, command_number: u64, bytes: u64) -> bool {
        self.threshold.load(Ordering::Relaxed) != 0
            && ticket(command_number) / (u64::MAX / CERTAIN_BYTES) <= bytes
    }

    /// Counts the bytes of such a command.
    pub fn count_large<'k>(
        &self,
        db: DbIndex,
        keys: impl ExactSizeIterator<Item = (&'k [u8], Located)>,
        bytes: u64,
    ) {
        let Some(counts) = &mut self.state.lock().counts else { return };
        let step = keys.len().div_ceil(KEYS_MAX).max(1);
        let each = bytes.max(CERTAIN_BYTES) as f64 / keys.len().div_ceil(step).max(1) as f64;
        keys.step_by(step).for_each(|(name, at)| counts.by_bytes.add(db, name, at, each));
    }

    /// The number of commands that a sampled one stands for.
    pub fn weight(&self) -> u64 {
        u64::MAX.checked_div(self.threshold.load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// Switches sampling on, and lets every command pass the gate, for as long as `key_events` records.
    pub fn serve_events(&self, records_events: bool) {
        let mut state = self.state.lock();
        state.records_events = records_events;
        self.apply(&mut state);
    }

    /// `is_always_on`: sampling does not wait for a request. `passes_all`: the slot statistics want to see every command.
    pub fn configure(&self, is_always_on: bool, passes_all: bool) {
        let mut state = self.state.lock();
        (state.is_always_on, state.passes_all) = (is_always_on, passes_all);
        self.apply(&mut state);
    }

    /// Counts the keys of a sampled command, which share its bytes evenly. A worker never waits here: the sample is dropped if
    /// another thread counts.
    pub fn count<'k>(
        &self,
        db: DbIndex,
        keys: impl ExactSizeIterator<Item = (&'k [u8], Located)>,
        bytes: u64,
    ) {
        let Some(mut state) = self.state.try_lock() else { return };
        let Some(counts) = &mut state.counts else { return };
        let step = keys.len().div_ceil(KEYS_MAX).max(1);
        let weight = u32::try_from(step).unwrap_or(u32::MAX).saturating_mul(1 << counts.shift);
        let first = counts.samples as usize % step;
        let each = (bytes < LARGE_BYTES).then_some(bytes as f64 / keys.len().max(1) as f64);
        for (name, at) in keys.skip(first).step_by(step) {
            counts.add(db, name, at, weight);
            if let Some(bytes) = each {
                counts.by_bytes.add(db, name, at, bytes * f64::from(weight));
            }
        }
        if counts.samples >= SAMPLES_MAX {
            (counts.shift, counts.samples) = ((counts.shift + 1).min(SHIFT_MAX), 0);
            self.apply(&mut state);
        }
    }

    /// Fades the counts and adapts the share to the load. To be called once a second.
    pub fn tick(&self, now: Instant) {
        let mut state = self.state.lock();
        state.wanted.take_if(|wanted| now.saturating_duration_since(*wanted) > LINGER);
        if let Some(counts) = &mut state.counts {
            counts.tick(now);
        }
        self.apply(&mut state);
    }

    /// The current estimates. If sampling is off, this switches it on for a while.
    pub fn read(&self, now: Instant) -> Rates {
        let mut state = self.state.lock();
        state.wanted = Some(now);
        self.apply(&mut state);
        state.counts.as_ref().map(|counts| counts.rates(now)).unwrap_or_default()
    }

    /// The slot with the most requests, their rate, and their share of all. This does not switch sampling on.
    pub fn busiest_slot(&self) -> Option<(usize, f64, f64)> {
        self.state.lock().counts.as_ref()?.busiest
    }

    fn apply(&self, state: &mut State) {
        let is_on = state.is_always_on || state.records_events || state.wanted.is_some();
        if is_on != state.counts.is_some() {
            state.counts = is_on.then(Counts::new);
        }
        let threshold = state.counts.as_ref().map_or(0, |counts| u64::MAX >> counts.shift);
        self.threshold.store(threshold, Ordering::Relaxed);
        let passes_all = state.passes_all || state.records_events;
        self.gate.store(if passes_all { u64::MAX } else { threshold }, Ordering::Relaxed);
    }
}

impl Counts {
    fn new() -> Counts {
        Counts {
            shift: SHIFT_MIN,
            samples: 0,
            requests: 0,
            ticked: Instant::now(),
            seconds: 0.0,
            by_requests: TopKeys::default(),
            by_bytes: TopKeys::default(),
            peaks: Peaks::default(),
            slots: vec![0.0; Slot::COUNT],
            busiest: None,
        }
    }

    fn add(&mut self, db: DbIndex, name: &[u8], at: Located, weight: u32) {
        self.samples += 1;
        self.requests += u64::from(weight);
        if let Some(slot) = self.slots.get_mut(usize::from(at.slot)) {
            *slot += f64::from(weight);
        }
        self.by_requests.add(db, name, at, weight.into());
    }

    fn tick(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.ticked).as_secs_f64();
        (self.ticked, self.seconds) = (now, (self.seconds + elapsed) * FADE);
        self.by_requests.fade();
        self.by_bytes.fade();
        let heaviest = self.by_bytes.ranked(self.seconds);
        let heaviest = heaviest.into_iter().take(PEAKS_PER_TICK);
        self.peaks.note(heaviest.map(|key| ((key.db.0, key.name), key.rate)), clock::now());
        let (mut all, mut most) = (0.0, (0, 0.0));
        for (slot, count) in self.slots.iter_mut().enumerate().filter(|(_, count)| **count > 0.0) {
            fade(count);
            all += *count;
            most = if *count > most.1 { (slot, *count) } else { most };
        }
        self.busiest = (all > 0.0).then(|| (most.0, most.1 / self.seconds.max(0.1), most.1 / all));
        // At the same load, the next second has between a quarter and half of the most samples.
        let ratio = std::mem::take(&mut self.requests) / u64::from(SAMPLES_MAX / 4);
        (self.shift, self.samples) = (ratio.max(1).ilog2().clamp(SHIFT_MIN, SHIFT_MAX), 0);
    }

    fn rates(&self, now: Instant) -> Rates {
        let elapsed = now.saturating_duration_since(self.ticked).as_secs_f64();
        let seconds = (self.seconds + elapsed).max(0.1);
        let present = self.by_bytes.ranked(seconds);
        let heavy = self.peaks.ranked().map(|((db, name), peak)| {
            let key = present.iter().find(|key| key.db.0 == *db && key.name == *name);
            let rate = key.map_or(0.0, |key| key.rate);
            (TopKey { db: DbIndex(*db), name: name.clone(), rate }, peak)
        });
        Rates {
            keys: self.by_requests.ranked(seconds),
            heavy: heavy.collect(),
            slots: self.slots.iter().map(|count| count / seconds).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_base::hash::KeyHasher;
    use larder_store::Keyspace;

    use super::*;

    /// Plays `rate` commands in each of some seconds, and returns the estimates and the most samples of one second.
    fn play(rate: u64, seconds: u64, key_of: impl Fn(u64) -> u64) -> (Rates, u32) {
        let (hot, keyspace) = (HotKeys::default(), Keyspace::new(KeyHasher::new(1, 2), 1));
        hot.configure(true, false);
        let (mut now, mut most) = (Instant::now(), 0);
        for second in 0..seconds {
            let mut samples = 0;
            for number in (second * rate..(second + 1) * rate).filter(|n| hot.looks_at(*n)) {
                let name = key_of(number).to_string().into_bytes();
                hot.count(DbIndex(0), [(&*name, keyspace.locate(&name))].into_iter(), 100);
                samples += 1;
            }
            now += Duration::from_secs(1);
            hot.tick(now);
            // The first second finds the share.
            most = if second == 0 { 0 } else { most.max(samples) };
        }
        (hot.read(now), most)
    }

    #[test]
    fn a_hot_key_is_found_among_unique_keys_at_a_bounded_cost() {
        for (rate, period) in [(400, 4), (200_000, 16), (200_000, 50)] {
            let (rates, most) =
                play(rate, 12, |number| if number % period == 1 { 0 } else { number });
            let wanted = (rate / period) as f64;
            assert_eq!(rates.keys.iter().map(|key| &*key.name).collect::<Vec<_>>(), [b"0"]);
            assert!((rates.keys[0].rate / wanted - 1.0).abs() < 0.2, "{:?}", rates.keys);
            assert!((rates.slots[Slot::of_key(b"0").index()] / wanted - 1.0).abs() < 0.2);
            assert!((rates.slots.iter().sum::<f64>() / rate as f64 - 1.0).abs() < 0.1);
            assert!((rates.heavy[0].0.rate / wanted / 100.0 - 1.0).abs() < 0.2);
            assert!(most <= SAMPLES_MAX, "{most}");
        }
    }

    #[test]
    fn sampling_is_off_until_it_is_wanted_and_ends_by_itself() {
        let (hot, now) = (HotKeys::default(), Instant::now());
        let looks = || (1..=100).filter(|number| hot.looks_at(*number)).count();
        assert_eq!(looks(), 0);
        hot.read(now);
        assert!((11..=14).contains(&looks()));
        hot.tick(now + LINGER * 2);
        assert_eq!(looks(), 0);
        hot.configure(false, true);
        assert_eq!((looks(), (1..=100).any(|number| hot.samples(number))), (100, false));
    }
}
