//! A cache of hashes that evicts as the real one does, by the same bits and scores. With a sample of the keys and the same
//! share of the memory, it misses as often as the real cache would (Waldspurger et al., "Cache Modeling and Optimization
//! using Miniature Simulations", USENIX ATC 2017).
#![expect(clippy::indexing_slicing, reason = "the index holds the positions of the entries")]

use std::collections::{HashMap, VecDeque};

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::bits::{self, Moment, Times};
use super::ghost::Ghost;
use super::s3fifo::{SMALL_SHARE, TICKS_A_ROUND, USES_MIN};
use super::sampling::Held;
use super::{Eviction, POOL, Policy, score};
use crate::settings::Settings;

#[derive(Clone, Copy)]
struct Entry {
    hash: u64,
    held: Held,
    bits: u32,
}

impl Entry {
    fn deadline(&self) -> Option<Millis> {
        Some(self.held.deadline).filter(|when| when.0 < i64::MAX)
    }
}

/// See the head of this file.
pub(super) struct Miniature {
    pub capacity: usize,
    bytes: usize,
    entries: Vec<Entry>,
    index: HashMap<u64, usize>,
    /// The best candidates with their scores, the best one last.
    pool: Vec<(u64, u64)>,
    /// S3-FIFO's queues, and its logical time in 65,536ths of a tick.
    small: VecDeque<u64>,
    ghost: Ghost,
    clock: u64,
    rng: Rng,
    draws: u16,
}

impl Miniature {
    pub fn new() -> Miniature {
        Miniature {
            capacity: 0,
            bytes: 0,
            entries: Vec::new(),
            index: HashMap::new(),
            pool: Vec::new(),
            small: VecDeque::new(),
            ghost: Ghost::default(),
            clock: 0,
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

    fn moment(&self, now: Millis) -> Moment<'static> {
        let tick = u32::try_from(self.clock >> 16 & u64::from(u32::MAX)).unwrap_or(0);
        Moment { now, tick, times: Times(&[]) }
    }

    pub fn contains(&self, hash: u64, now: Millis) -> bool {
        self.index.get(&hash).is_some_and(|at| self.entries[*at].held.deadline > now)
    }

    /// Uses a key, and returns whether it is there.
    pub fn read(&mut self, hash: u64, now: Millis, settings: &Settings) -> bool {
        let Some(&at) = self.index.get(&hash) else { return false };
        if self.entries[at].held.deadline <= now {
            self.remove(hash);
            return false;
        }
        let (moment, entry) = (self.moment(now), &mut self.entries[at]);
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
            if !self.remove(victim.unwrap_or(hash)) {
                break;
            }
        }
    }

    fn add(&mut self, hash: u64, held: Held, now: Millis, settings: &Settings) {
        // The real cache removes what has expired without waiting for a read.
        for _ in 0..2 {
            if let Some(due) = self.draw().filter(|entry| entry.held.deadline <= now) {
                self.remove(due.hash);
            }
        }
        let has_queues = settings.eviction.is_some_and(|it| it.policy == Policy::S3Fifo);
        let remembered = has_queues && self.ghost.take(hash);
        self.clock += (TICKS_A_ROUND << 16) / self.len().max(64) as u64;
        if has_queues && !remembered {
            self.small.push_back(hash);
            if self.small.len() > 2 * self.len() / SMALL_SHARE + 8 {
                self.small.pop_front();
            }
        }
        let bits = settings.eviction_bits.fresh(self.moment(now), remembered);
        self.index.insert(hash, self.entries.len());
        self.entries.push(Entry { hash, held, bits });
    }

    /// Whether it was there.
    pub fn remove(&mut self, hash: u64) -> bool {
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
        self.small.retain(|hash| is_sampled(*hash));
        self.entries.shrink_to(2 * self.len());
        self.index.shrink_to(2 * self.len());
    }

    fn draw(&mut self) -> Option<Entry> {
        self.entries.get(self.rng.below_usize(self.entries.len().max(1))).copied()
    }

    fn victim(&mut self, eviction: Eviction, now: Millis, settings: &Settings) -> Option<u64> {
        /// Draws for each sample, where only keys with a deadline count.
        const TRIES: usize = 16;
        let may_go = |entry: &Entry| !eviction.volatile_only || entry.deadline().is_some();
        if let Some(unused) = self.take_unused(may_go, now) {
            return Some(unused);
        }
        for _ in 0..eviction.samples {
            let Some(entry) = (0..TRIES).find_map(|_| self.draw().filter(may_go)) else { break };
            if eviction.policy == Policy::Random {
                return Some(entry.hash);
            }
            let score =
                score(eviction.policy, entry.bits, entry.deadline(), self.moment(now), settings);
            if self.pool.iter().all(|(_, hash)| *hash != entry.hash) {
                let at = self.pool.partition_point(|(other, _)| *other <= score);
                self.pool.insert(at, (score, entry.hash));
                self.pool.drain(..self.pool.len().saturating_sub(POOL));
            }
        }
        let mut best_first = std::iter::from_fn(|| self.pool.pop()).map(|(_, hash)| hash);
        best_first.find(|hash| self.index.contains_key(hash))
    }

    /// The oldest key of S3-FIFO's small queue that was not used, while that queue is over its share.
    fn take_unused(&mut self, may_go: impl Fn(&Entry) -> bool, now: Millis) -> Option<u64> {
        while self.small.len() > self.len() / SMALL_SHARE {
            let (hash, tick, keys) = (self.small.pop_front()?, self.moment(now).tick, self.len());
            let Some(entry) = self.index.get(&hash).map(|at| &mut self.entries[*at]) else {
                continue;
            };
            if !bits::is_small(entry.bits) || !may_go(entry) {
                continue;
            }
            if bits::uses(entry.bits) < USES_MIN {
                if let Some(resized) = self.ghost.resized(keys) {
                    self.ghost = resized;
                }
                self.ghost.add(hash);
                return Some(hash);
            }
            entry.bits = bits::promoted(tick);
        }
        None
    }
}
