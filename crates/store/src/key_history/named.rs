//! A sample of the latest misses with their causes and the names of their keys, from which the status page computes the causes by key
//! prefix. No name is held unless somebody has asked within the last minute.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use larder_base::rng::Rng;
use larder_base::time::Millis;
use parking_lot::Mutex;

use super::Cause;
use crate::db_index::DbIndex;

const MISSES_MAX: usize = 2048;
const NAME_BYTES_MAX: usize = 160;
const LINGER_MS: i64 = 60_000;
const WINDOW_MS: i64 = 120_000;

/// One sampled miss.
#[derive(Clone, Debug)]
pub struct NamedMiss {
    /// The key's database.
    pub db: DbIndex,
    /// The start of the key's name.
    pub name: Box<[u8]>,
    /// Why it missed.
    pub cause: Cause,
    /// The number of misses that it stands for.
    pub weight: u64,
    time: Millis,
}

#[derive(Default)]
struct Sample {
    misses: Vec<NamedMiss>,
    asked: Millis,
    now: Millis,
}

/// The sample of one server.
#[derive(Default)]
pub struct NamedMisses {
    /// A lighter miss is taken only by chance, and then gets this weight. 0 while nobody asks.
    weight_min: AtomicU64,
    sample: Mutex<Sample>,
    /// The memory of the sample when it was last read.
    bytes: AtomicUsize,
}

/// Makes room for further misses without changing the expected sums. Returns the new least weight.
fn thin_out(misses: &mut Vec<NamedMiss>, count_max: usize, mut weight_min: u64) -> u64 {
    let mut rng = Rng::new(misses.iter().map(|it| it.weight).fold(0, u64::wrapping_add));
    while misses.len() > count_max {
        weight_min = weight_min.saturating_mul(2);
        misses.retain_mut(|miss| {
            let stays = rng.next_u64() % weight_min < miss.weight;
            miss.weight = miss.weight.max(weight_min);
            stays
        });
    }
    weight_min
}

impl NamedMisses {
    #[inline]
    pub(super) fn is_wanted(&self) -> bool {
        self.weight_min.load(Relaxed) != 0
    }

    #[cold]
    pub(super) fn offer(
        &self,
        db: DbIndex,
        key: &[u8],
        (cause, weight): (Cause, u64),
        ticket: u64,
    ) {
        let weight_min = self.weight_min.load(Relaxed);
        if ticket.checked_rem(weight_min).is_none_or(|lot| lot >= weight) {
            return;
        }
        let name = key.get(..NAME_BYTES_MAX).unwrap_or(key).into();
        let Sample { misses, now, .. } = &mut *self.sample.lock();
        if !self.is_wanted() {
            return;
        }
        misses.push(NamedMiss { db, name, cause, weight: weight.max(weight_min), time: *now });
        if misses.len() == MISSES_MAX {
            self.weight_min.store(thin_out(misses, MISSES_MAX / 4 * 3, weight_min), Relaxed);
        }
    }

    /// Up to `count` misses that stand for those of the last two minutes. If none are being sampled, that begins now.
    pub fn read(&self, count: usize, now: Millis) -> Vec<NamedMiss> {
        let mut misses = {
            let mut sample = self.sample.lock();
            (sample.asked, sample.now) = (now, now);
            self.weight_min.fetch_max(1, Relaxed);
            let names: usize = sample.misses.iter().map(|miss| miss.name.len()).sum();
            self.bytes.store(names + sample.misses.capacity() * size_of::<NamedMiss>(), Relaxed);
            if count == 0 { Vec::new() } else { sample.misses.clone() }
        };
        thin_out(&mut misses, count, 1);
        misses
    }

    /// About the bytes that it takes.
    pub fn memory(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn review(&self, now: Millis) {
        let mut sample = self.sample.lock();
        if now.since(sample.asked).saturating_abs() > LINGER_MS {
            *sample = Sample::default();
            self.weight_min.store(0, Relaxed);
            self.bytes.store(0, Relaxed);
            return;
        }
        sample.now = now;
        sample.misses.retain(|miss| now.since(miss.time) <= WINDOW_MS);
        if sample.misses.len() < MISSES_MAX / 4 {
            self.weight_min.store(self.weight_min.load(Relaxed).div_ceil(2), Relaxed);
        }
    }
}
