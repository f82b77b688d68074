//! Chooses the values that go to disk, and exchanges records for stubs. It writes nothing: the caller writes a batch between
//! the two steps, while no slot is locked.
//!
//! A sweep walks through all slots like the hand of a clock. It scores each value as the eviction policy would, and takes
//! those that score as badly as the worst third of the latest ones. Values thus reach the disk in the order of their slots,
//! which is the order in which a snapshot reads them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use larder_base::time::Millis;
use larder_tier::{Address, Batch, Entry};

use super::SHARED_BYTES_MIN;
use crate::cursor::Cursor;
use crate::eviction::{self, Policy};
use crate::keyspace::{DbIndex, Keyspace, Located};
use crate::record::stub::Stub;
use crate::record::{Record, RecordRef};
use crate::settings::{EvictionBits, Settings};
use crate::value::ValueRef;

/// The latest scores from which the threshold is computed, and how often that happens.
const SCORES: usize = 256;
const REVIEW_EVERY: usize = 64;
/// Buckets that are visited under one lock of a slot.
const BUCKETS_TOGETHER: usize = 32;

/// Which values may go to disk.
#[derive(Clone, Copy)]
pub struct Admission<'a> {
    /// Smaller values stay.
    pub value_bytes_min: usize,
    /// Keys that are larger together with their values stay.
    pub entry_bytes_max: usize,
    /// Keys that expire before this moment stay.
    pub lives_until: Millis,
    /// Even the values that are used most may go.
    pub takes_all: bool,
    /// Whether a request is about to use the key with this hash.
    pub is_pinned: &'a dyn Fn(u64) -> bool,
}

/// The position of the sweep, and what it has seen.
#[derive(Default)]
pub struct Sweep {
    cursor: Cursor,
    scores: Scores,
    /// The values of the present round that the admission allows.
    candidates: usize,
    /// The large strings that have been chosen, with their keys. Each gets a batch of its own.
    large: Vec<Chosen>,
}

type Chosen = (Box<[u8]>, Weak<Vec<u8>>);

#[derive(Default)]
struct Scores {
    latest: Vec<u64>,
    count: usize,
    threshold: Option<u64>,
}

/// Where the value of a key is.
pub enum Presence<T> {
    /// In memory, or the key does not exist.
    Memory,
    /// On disk.
    Disk(T),
    /// Unknown, because another thread holds the slot.
    Busy,
}

impl Sweep {
    /// Adds values to the batch until it has `bytes`, or a round through all keys ends. Then it returns the number of values in
    /// that round that could have gone.
    pub fn gather(
        &mut self,
        keyspace: &Keyspace,
        settings: &Settings,
        now: Millis,
        admission: Admission<'_>,
        batch: &mut Batch,
        bytes: usize,
    ) -> Option<usize> {
        let Sweep { cursor, scores, candidates, large } = self;
        let policy = match settings.eviction_bits {
            EvictionBits::LastAccess => Policy::LeastRecent,
            EvictionBits::Frequency => Policy::LeastFrequent,
            EvictionBits::Usage => Policy::Adaptive,
        };
        let moment = keyspace.moment(now);
        let keys = keyspace.stored_databases().map(|db| keyspace.len(db)).sum();
        while batch.len() < bytes {
            if !large.is_empty() && !batch.is_empty() {
                break;
            }
            if let Some((key, value)) = large.pop() {
                let Some(value) = value.upgrade() else { continue };
                *batch = Batch::of_shared(&key, value);
                break;
            }
            // The shadow database lies behind the others, and stays in memory.
            if cursor.database() >= keyspace.databases() {
                *cursor = Cursor::default();
                scores.review();
                return Some(std::mem::take(candidates));
            }
            let mut buckets = 0;
            let may_go_on = || {
                buckets += 1;
                buckets < BUCKETS_TOGETHER
            };
            cursor.step(keyspace, may_go_on, |table, bucket| {
                if batch.len() >= bytes || !large.is_empty() {
                    // The next batch begins with this bucket.
                    return true;
                }
                *bucket += 1;
                table.exchange(*bucket - 1, |mut record| {
                    record.set_was_read(false);
                    let record = record.as_ref();
                    record.flat_len().filter(|len| admission.allows(record, *len))?;
                    let bits = record.eviction_bits();
                    // Each probe of a cold filter reads all of it, so a busy one stays even if nothing else could go.
                    if is_filter(record)
                        && !admission.takes_all
                        && settings.eviction_bits.is_busy(bits, moment, settings)
                    {
                        return None;
                    }
                    // Its score must not raise the threshold, or writers that hold pins would wait for values that are never due.
                    if (admission.is_pinned)(keyspace.hasher().hash(record.key())) {
                        return None;
                    }
                    let score = eviction::score(policy, bits, None, moment, settings);
                    let is_due = scores.is_due(score) || admission.takes_all;
                    *candidates += 1;
                    // A bucket of large values must not make a batch of any size.
                    if is_due && batch.len() < 2 * bytes {
                        match record.value() {
                            Some(ValueRef::Text(text)) if text.len() >= SHARED_BYTES_MIN => {
                                large.push((record.key().into(), Arc::downgrade(text)));
                            }
                            _ => batch.push(record.key(), &record.flat()?.parts()),
                        }
                        if policy == Policy::Adaptive {
                            keyspace.adaptive().spilled(now, keys);
                        }
                    }
                    None
                })
            });
        }
        None
    }
}

fn is_filter(record: RecordRef<'_>) -> bool {
    record.get::<larder_bloom::Filter>().is_some()
}

impl Admission<'_> {
    fn allows(&self, record: RecordRef<'_>, len: usize) -> bool {
        len >= self.value_bytes_min
            && len + record.key().len() <= self.entry_bytes_max
            && record.deadline().is_none_or(|when| when >= self.lives_until)
    }
}

impl Scores {
    fn is_due(&mut self, score: u64) -> bool {
        match self.latest.get_mut(self.count % SCORES) {
            Some(place) => *place = score,
            None => self.latest.push(score),
        }
        self.count += 1;
        if self.count.is_multiple_of(REVIEW_EVERY) {
            self.review();
        }
        self.threshold.is_some_and(|threshold| score >= threshold)
    }

    fn review(&mut self) {
        let mut sorted = self.latest.clone();
        sorted.sort_unstable();
        self.threshold = sorted.get(sorted.len() * 2 / 3).copied();
    }
}

impl Keyspace {
    /// Finds out where the value of a key is. `see` gets the address of a cold one while the slot is still locked.
    pub fn presence<T>(
        &self,
        db: DbIndex,
        at: Located,
        key: &[u8],
        patience: Duration,
        see: impl FnOnce(Address) -> T,
    ) -> Presence<T> {
        let Some(slot) = self.find(db, at.slot) else { return Presence::Memory };
        let Some(data) = slot.with(|it| it.try_lock().or_else(|| it.try_lock_for(patience))) else {
            return Presence::Busy;
        };
        let stub = data.table.find(at.hash, key).and_then(|place| data.table.at(place).stub());
        stub.map_or(Presence::Memory, |stub| Presence::Disk(see(stub.address)))
    }

    /// Replaces a value by a stub, now that it was written to `address`. False if the key has another value by now, or is
    /// pinned.
    pub fn make_cold(
        &self,
        entry: Entry<'_>,
        address: Address,
        is_pinned: &dyn Fn(u64) -> bool,
    ) -> bool {
        self.exchange(entry.key, is_pinned, |record| {
            let flat = record.flat().filter(|flat| flat.equals(entry.value))?;
            Some(record.to_stub(&flat, address))
        })
    }

    /// Whether the stub of a key has this address. A slot that is held for long counts as a no.
    pub fn refers_to(&self, key: &[u8], address: Address) -> bool {
        let mut refers = false;
        self.exchange(key, &|_| false, |record| {
            refers |= record.cold_address() == Some(address);
            None
        });
        refers
    }

    /// Points the stub of a key to a copy of its entry. False if it has another address by now, or is pinned.
    pub fn readdress(
        &self,
        key: &[u8],
        old: Address,
        new: Address,
        is_pinned: &dyn Fn(u64) -> bool,
    ) -> bool {
        self.exchange(key, is_pinned, |record| {
            let stub: Stub = record.stub().filter(|stub| stub.address == old)?;
            Some(record.with_stub(stub.moved_to(new)))
        })
    }

    /// Shows copies of the stubs that refer to a segment, while no slot is locked. It looks at every key.
    pub fn visit_stubs_in(&self, segment: u16, mut visit: impl FnMut(RecordRef<'_>)) {
        let (mut cursor, mut found) = (Cursor::default(), Vec::new());
        while cursor.database() < self.databases() {
            cursor.step(
                self,
                || false,
                |table, bucket| {
                    *bucket += 1;
                    table.exchange(*bucket - 1, |record| {
                        let record = record.as_ref();
                        if record.cold_address().is_some_and(|at| at.segment == segment) {
                            found.push(record.copy_as(record.key()));
                        }
                        None
                    })
                },
            );
            found.drain(..).for_each(|stub| visit(stub.as_ref()));
        }
    }

    /// Offers the record of a key in each database to `change`, until that returns one to take its place. Entries name no
    /// database, because SWAPDB and a full sync move tables between them.
    fn exchange(
        &self,
        key: &[u8],
        is_pinned: &dyn Fn(u64) -> bool,
        mut change: impl FnMut(RecordRef<'_>) -> Option<Record>,
    ) -> bool {
        let at = self.locate(key);
        for db in (0..=u8::MAX).take(self.databases()).map(DbIndex) {
            let Some(mut data) = self.lock_physical_soon(db, at.slot) else { continue };
            let Some(place) = data.table.find(at.hash, key) else { continue };
            if is_pinned(at.hash) {
                return false;
            }
            if let Some(record) = change(data.table.at(place)) {
                let mark = data.table.mark(place);
                let old = data.table.replace(place, record, mark);
                drop(data);
                drop(old);
                return true;
            }
        }
        false
    }
}
