//! A sample of the latest hits, misses and evictions with the names of their keys, from which the status page computes rates by
//! key prefix. Nothing is recorded unless somebody has asked within the last minute.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use larder_store::DbIndex;
use parking_lot::Mutex;

use super::commandlog::shortened_argument;
use super::hot_keys::{LINGER, ticket};
use crate::system::clock::Instant;

/// The most events that are kept, and the most keys of a sample.
pub const SAMPLE_MAX: usize = 4096;
/// Older events do not count.
const WINDOW: Duration = Duration::from_secs(30);
/// The share of sampled evictions is halved whenever this many have been sampled within a second.
const EVICTION_SAMPLES_MAX: u64 = 512;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A read found it.
    Hit,
    /// A read did not find it.
    Miss,
    /// It was evicted.
    Eviction,
}

/// One sampled event.
#[derive(Clone, Debug)]
pub struct Event {
    /// The key's database.
    pub db: DbIndex,
    /// The key's name, shortened as in the slow log.
    pub name: Vec<u8>,
    /// What happened.
    pub kind: Kind,
    /// The number of events that it stands for.
    pub weight: u64,
    at: Instant,
}

/// The latest events, and the time that they cover.
pub struct Recent {
    /// The events, newest first.
    pub events: Vec<Event>,
    /// An event's weight divided by this is its rate.
    pub seconds: f64,
}

/// The recorder of a server.
#[derive(Default)]
pub struct KeyEvents {
    is_on: AtomicBool,
    log: Mutex<Option<Log>>,
    /// The memory of the log at the last tick.
    bytes: AtomicUsize,
}

struct Log {
    wanted: Instant,
    /// The events cover the time since then.
    since: Instant,
    events: VecDeque<Event>,
    /// One eviction in 2^shift is sampled.
    shift: u32,
    evictions: u64,
    /// The value of `evictions` at the last tick.
    evictions_before: u64,
    /// Evictions sampled since the last tick or the last change of `shift`.
    samples: u64,
}

impl KeyEvents {
    /// Whether events are wanted.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// About the bytes that the events take.
    pub fn memory(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Records a sampled read that stands for `weight` reads.
    pub fn count_read(&self, db: DbIndex, name: &[u8], kind: Kind, weight: u64) {
        if let Some(log) = &mut *self.log.lock() {
            log.push(db, name, kind, weight);
        }
    }

    /// Counts an eviction, and records it if it is in the sample.
    #[cold]
    pub fn count_eviction(&self, db: DbIndex, name: &[u8]) {
        let Some(log) = &mut *self.log.lock() else { return };
        log.evictions += 1;
        if ticket(log.evictions) <= u64::MAX >> log.shift {
            log.push(db, name, Kind::Eviction, 1 << log.shift);
            log.samples += 1;
            if log.samples >= EVICTION_SAMPLES_MAX {
                (log.shift, log.samples) = (log.shift + 1, 0);
            }
        }
    }

    /// Up to `count` of the latest events. If recording is off, this switches it on for a while.
    pub fn read(&self, count: usize, now: Instant) -> Recent {
        let mut log = self.log.lock();
        let log = log.get_or_insert_with(|| Log::new(now));
        log.wanted = now;
        self.is_on.store(true, Ordering::Relaxed);
        let age = |at: Instant| now.saturating_duration_since(at);
        let mut recent = log.events.iter().rev().take_while(|event| age(event.at) <= WINDOW);
        let events = recent.by_ref().take(count).cloned().collect();
        let since = recent.next().map_or(log.since, |left_out| left_out.at);
        Recent { events, seconds: age(since).min(WINDOW).as_secs_f64().max(0.1) }
    }

    /// Adapts the share of sampled evictions, and ends recording that nobody wants. To be called once a second.
    pub fn tick(&self, now: Instant) {
        let mut log = self.log.lock();
        log.take_if(|log| now.saturating_duration_since(log.wanted) > LINGER);
        self.is_on.store(log.is_some(), Ordering::Relaxed);
        self.bytes.store(log.as_ref().map_or(0, Log::memory), Ordering::Relaxed);
        if let Some(log) = &mut *log {
            let count = log.evictions - std::mem::replace(&mut log.evictions_before, log.evictions);
            (log.shift, log.samples) = ((count / (EVICTION_SAMPLES_MAX / 4)).max(1).ilog2(), 0);
        }
    }
}

impl Log {
    fn new(now: Instant) -> Log {
        let events = VecDeque::new();
        Log {
            wanted: now,
            since: now,
            events,
            shift: 0,
            evictions: 0,
            evictions_before: 0,
            samples: 0,
        }
    }

    fn memory(&self) -> usize {
        let names: usize = self.events.iter().map(|event| event.name.capacity()).sum();
        names + self.events.capacity() * size_of::<Event>()
    }

    fn push(&mut self, db: DbIndex, name: &[u8], kind: Kind, weight: u64) {
        if self.events.len() >= SAMPLE_MAX
            && let Some(oldest) = self.events.pop_front()
        {
            self.since = oldest.at;
        }
        let (name, at) = (shortened_argument(name), Instant::now());
        self.events.push_back(Event { db, name, kind, weight, at });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_evictions_is_estimated_from_a_bounded_sample() {
        let (recorder, now) = (KeyEvents::default(), Instant::now());
        recorder.read(0, now);
        for number in 0..100_000 {
            recorder.count_eviction(DbIndex(0), if number % 4 == 0 { b"a" } else { b"b" });
        }
        let events = recorder.read(usize::MAX, now).events;
        let quarter: u64 = events.iter().filter(|it| it.name == b"a").map(|it| it.weight).sum();
        assert!(events.len() <= SAMPLE_MAX && (23_000..27_000).contains(&quarter), "{quarter}");
        (0..2 * SAMPLE_MAX).for_each(|_| recorder.count_read(DbIndex(0), b"c", Kind::Hit, 8));
        assert_eq!(recorder.read(usize::MAX, now).events.len(), SAMPLE_MAX);
    }

    #[test]
    fn recording_is_off_until_it_is_wanted_and_ends_by_itself() {
        let (recorder, now) = (KeyEvents::default(), Instant::now());
        recorder.count_eviction(DbIndex(0), b"unwatched");
        assert!(!recorder.is_on());
        assert!(recorder.read(10, now).events.is_empty() && recorder.is_on());
        recorder.tick(now + LINGER * 2);
        assert!(!recorder.is_on());
    }
}
