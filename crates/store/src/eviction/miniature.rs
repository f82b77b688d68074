//! A cache of hashes that evicts as the real one does, by the same bits and scores. With a sample of the keys and the same
//! share of the memory, it misses as often as the real cache would (Waldspurger et al., "Cache Modeling and Optimization
//! using Miniature Simulations", USENIX ATC 2017).
#![expect(clippy::indexing_slicing, reason = "the index holds the positions of the entries")]

use std::collections::HashMap;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

use super::adaptive::{Adaptive, KeyId, REDRAWS_MAX, Samples, Sighting};
use super::bits::Moment;
use super::sampling::Held;
use super::{Eviction, POOL, Policy, score};
use crate::settings::{EvictionBits, Settings};

#[derive(Clone, Copy)]
struct Entry {
    hash: u64,
    held: Held,
    bits: u32,
}

impl Entry {
    fn may_go(&self, eviction: Eviction) -> bool {
        !self.held.is_kept
            && (!eviction.volatile_only || self.deadline().is_some() || self.held.is_expendable)
    }

    fn deadline(&self) -> Option<Millis> {
        Some(self.held.deadline).filter(|when| when.0 < i64::MAX)
    }
}

/// See the head of this file.
pub(super) struct Miniature {
    pub capacity: usize,
    pub bytes: usize,
    /// The bytes that it has evicted before their deadlines. The reader resets this.
    pub evicted: usize,
    /// The number of keys that it has evicted. The reader resets this too.
    pub victims: usize,
    entries: Vec<Entry>,
    /// Its keys are keyed hashes already, so clients cannot make them collide.
    index: HashMap<u64, usize, FxBuildHasher>,
    /// The best candidates with their scores, the best one last.
    pool: Vec<(u64, Entry)>,
    adaptive: Adaptive,
    rng: Rng,
    draws: u16,
}

impl Miniature {
    pub fn new() -> Miniature {
        Miniature {
            capacity: 0,
            bytes: 0,
            evicted: 0,
            victims: 0,
            entries: Vec::new(),
            index: HashMap::default(),
            pool: Vec::new(),
            adaptive: Adaptive::default(),
            rng: Rng::new(1),
            draws: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= self.capacity / 8 * 7
    }

    fn moment(&self, now: Millis) -> Moment<'_> {
        Moment { now, adaptive: &self.adaptive }
    }

    pub fn contains(&self, hash: u64, now: Millis) -> bool {
        self.index.get(&hash).is_some_and(|at| self.entries[*at].held.deadline > now)
    }

    /// Uses a key, and returns whether it is there.
    pub fn read(&mut self, hash: u64, now: Millis, settings: &Settings) -> bool {
        let Some(&at) = self.index.get(&hash) else { return false };
        if self.entries[at].held.deadline <= now {
            self.depart(hash, false, settings);
            return false;
        }
        let (moment, entry) = (Moment { now, adaptive: &self.adaptive }, &mut self.entries[at]);
        entry.bits = settings.eviction_bits.touched(entry.bits, moment, settings, &mut self.draws);
        true
    }

    /// Stores a key, or brings its size and deadline up to date, and makes room.
    pub fn write(&mut self, hash: u64, held: Held, now: Millis, settings: &Settings) {
        self.bytes += held.bytes as usize;
        match self.index.get(&hash) {
            Some(&at) => {
                self.bytes -= std::mem::replace(&mut self.entries[at].held, held).bytes as usize
            }
            None => self.add(hash, held, now, settings),
        }
        while self.bytes > self.capacity {
            // Where nothing may be evicted, the write is refused.
            let victim =
                settings.eviction.and_then(|eviction| self.victim(eviction, now, settings));
            let Some(victim) = self.get(victim.unwrap_or(hash)) else { break };
            self.evicted += if victim.held.deadline > now { victim.held.bytes as usize } else { 0 };
            self.victims += 1;
            self.depart(victim.hash, true, settings);
        }
    }

    fn add(&mut self, hash: u64, held: Held, now: Millis, settings: &Settings) {
        // The real cache removes what has expired without waiting for a read.
        for _ in 0..2 {
            if let Some(due) = self.draw().filter(|entry| entry.held.deadline <= now) {
                self.depart(due.hash, false, settings);
            }
        }
        let mut entry = Entry { hash, held, bits: settings.eviction_bits.fresh(self.moment(now)) };
        if settings.eviction.is_some_and(|it| it.policy == Policy::Adaptive && entry.may_go(it)) {
            let key = KeyId { hash, slot: 0, db: 0 };
            entry.bits = self.adaptive.born(key, held.bytes as usize, None, || self.len());
        }
        self.index.insert(hash, self.entries.len());
        self.entries.push(entry);
    }

    fn get(&self, hash: u64) -> Option<Entry> {
        self.index.get(&hash).map(|at| self.entries[*at])
    }

    /// Removes a key and tells the policy. Returns whether it was there.
    pub fn depart(&mut self, hash: u64, is_evicted: bool, settings: &Settings) -> bool {
        if settings.eviction_bits == EvictionBits::Usage
            && let Some(entry) = self.get(hash).filter(|entry| !entry.held.is_kept)
        {
            self.adaptive.departed(hash, entry.bits, is_evicted);
        }
        self.remove(hash)
    }

    /// Whether it was there.
    fn remove(&mut self, hash: u64) -> bool {
        let Some(at) = self.index.remove(&hash) else { return false };
        self.bytes -= self.entries.swap_remove(at).held.bytes as usize;
        if let Some(moved) = self.entries.get(at) {
            self.index.insert(moved.hash, at);
        }
        true
    }

    /// Forgets the keys that have left the sample.
    pub fn retain(&mut self, is_sampled: impl Fn(u64) -> bool) {
        let gone = self.entries.iter().map(|entry| entry.hash).filter(|hash| !is_sampled(*hash));
        for hash in gone.collect::<Vec<_>>() {
            self.remove(hash);
        }
        self.entries.shrink_to(2 * self.len());
        self.index.shrink_to(2 * self.len());
    }

    fn draw(&mut self) -> Option<Entry> {
        self.entries.get(self.rng.below_usize(self.entries.len().max(1))).copied()
    }

    fn victim(&mut self, eviction: Eviction, now: Millis, settings: &Settings) -> Option<u64> {
        for redraws_left in (0..=REDRAWS_MAX).rev() {
            self.fill_pool(eviction, now, settings);
            if self.pool.is_empty() {
                break;
            }
            let has_floor = eviction.policy == Policy::Adaptive && redraws_left > 0;
            let least = if has_floor { self.adaptive.least_due_score() } else { 0 };
            while let Some((_, best)) = self.pool.pop_if(|(score, _)| *score >= least) {
                if self.get(best.hash).is_some_and(|entry| entry.bits == best.bits) {
                    return Some(best.hash);
                }
            }
        }
        None
    }

    /// Runs one round.
    fn fill_pool(&mut self, eviction: Eviction, now: Millis, settings: &Settings) {
        /// Draws for each sample, where only some keys may go.
        const TRIES: usize = 16;
        let is_adaptive = eviction.policy == Policy::Adaptive;
        let mut samples = if is_adaptive {
            self.adaptive.begin_round(eviction.samples)
        } else {
            Samples::default()
        };
        let mut drawn = SmallVec::<[Entry; 8]>::new();
        for _ in 0..TRIES * eviction.samples {
            let Some(entry) = self.draw() else { return };
            if !entry.may_go(eviction) {
                samples.sizes.kept += 1;
                continue;
            }
            if is_adaptive {
                let key = || KeyId { hash: entry.hash, slot: 0, db: 0 };
                samples.count(self.adaptive.usage(entry.bits), entry.held.bytes as usize, key);
            }
            drawn.push(entry);
            if drawn.len() == eviction.samples || eviction.policy == Policy::Random {
                break;
            }
        }
        if is_adaptive {
            self.adaptive.end_round(&samples, self.len(), 1, |key| {
                let large = self.get(key.hash).filter(|entry| entry.may_go(eviction))?;
                drawn.push(large);
                let age = self.adaptive.usage(large.bits).age;
                Some(Sighting { age, bytes: large.held.bytes as usize })
            });
        }
        for entry in drawn {
            let score = match eviction.policy {
                Policy::Adaptive => {
                    self.adaptive.score(self.adaptive.usage(entry.bits), entry.held.bytes as usize)
                }
                policy => score(policy, entry.bits, entry.deadline(), self.moment(now), settings),
            };
            let is_worse = self.pool.len() == POOL && score < self.pool[0].0;
            if !is_worse && self.pool.iter().all(|(_, other)| other.hash != entry.hash) {
                let at = self.pool.partition_point(|(other, _)| *other <= score);
                self.pool.insert(at, (score, entry));
                self.pool.drain(..self.pool.len().saturating_sub(POOL));
            }
        }
    }
}
