//! Draws the samples of one round of eviction.
//!
//! A sample costs a cache miss for its slot, one for its bucket and one for its record. So a round visits many slots together, in
//! steps that each prefetch what the next one reads, and takes all records of a few neighbouring buckets from each slot. The keyed
//! hash spreads keys over buckets, so neighbours are as independent as separate draws. Every visit reads the same fraction of its
//! slot, which makes all keys equally likely.
//!
//! A record that turns out to be kept gets a mark that says so, and later samples pass over it without a cache miss. The mark is
//! only a hint: the census corrects it after a change of the rules, and the searches that follow fruitless samples ignore it.

use std::ops::Range;

use larder_base::rng::Rng;
use smallvec::SmallVec;

use super::adaptive::{KeyId, Samples, Sighting};
use super::giants::Giants;
use super::patience::Patience;
use super::{Choice, Policy, weight};
use crate::expiry::{self, FIRST_KEPT, KEPT_FOREVER};
use crate::keyspace::{DbIndex, SlotGuard};
use crate::table::{Identity, Marks, Place, Table};

/// Records that a visit to an average slot takes.
const RUN: usize = 8;
/// Slots whose cache misses overlap.
const VISITS_TOGETHER: usize = 16;
/// Bounds a visit where few of a slot's keys may be evicted.
const BUCKETS_MAX: usize = 128;
/// Where records are spared, most of them usually are. A round may then make this many times its usual visits.
const SPARING_EFFORT: usize = 8;
/// Bounds a search where records are spared, since no count tells which slots have others.
const SPARING_BUCKETS_MAX: usize = 16 << 10;

/// A record that may be evicted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// The higher, the sooner it goes.
    pub score: u64,
    pub db: DbIndex,
    pub slot: u16,
    pub record: Identity,
    /// Its eviction bits when it was scored.
    pub bits: u32,
}

/// Some neighbouring buckets of a slot. The first bucket follows the last.
struct Visit {
    slot: u16,
    buckets: Range<usize>,
}

/// One round's samples. `db` is the database that it reads at present.
pub(super) struct Draw<'a> {
    pub choice: &'a Choice<'a>,
    pub db: DbIndex,
    pub patience: &'a mut Patience,
    pub samples: Samples,
    pub rng: &'a mut Rng,
    pub found: &'a mut Vec<Candidate>,
    /// How many records a visit takes for each that it wants, because the others are kept.
    pub stretch: usize,
    pub scrutiny: Scrutiny,
}

/// How a draw tells kept keys from others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scrutiny {
    /// By their marks alone. No kept key was met of late, so only victims are compared with the rules.
    Marks,
    /// By their marks, and else by the rules.
    MarksAndRules,
    /// By the rules alone.
    Rules,
}

/// Records in a record's mark whether it is kept.
pub(super) fn mark_keeping(table: &mut Table, place: Place, is_kept: bool) {
    let wake = crate::view::wake(table.at(place));
    table.set_mark(place, expiry::with_keeping(table.mark(place), wake, is_kept));
}

impl<'a> Draw<'a> {
    /// The records that were drawn. Kept ones count, so that the other keys of their database are not drawn more often.
    pub fn drawn(&self) -> usize {
        self.found.len() + self.samples.sizes.kept
    }

    /// Draws about `wanted` records. It draws fewer where those in the policy's scope are rare or their slots are locked.
    pub fn sample(&mut self, wanted: usize, giants: &Giants) {
        let (keyspace, db) = (self.choice.keyspace, self.db);
        let slots = keyspace.occupied_count(db).max(1);
        let from_giants = self.share(wanted, giants.keys(), giants.all_keys);
        self.sample_giants(from_giants, giants);
        let ordinary = giants.all_keys - giants.keys();
        let goal = self.drawn() + wanted - from_giants;
        let run = RUN * self.stretch;
        let per_visit = (ordinary / slots).clamp(1, run);
        let effort = self.choice.spares.map_or(1, |_| SPARING_EFFORT);
        let mut visits_left = 2 * effort * (VISITS_TOGETHER + wanted);
        while self.drawn() < goal && visits_left > 0 {
            let count = (goal - self.drawn()).div_ceil(per_visit).min(VISITS_TOGETHER);
            visits_left = visits_left.saturating_sub(count);
            let drawn: SmallVec<[u16; VISITS_TOGETHER]> = (0..count)
                .filter_map(|_| keyspace.random_occupied(db, self.rng))
                .inspect(|slot| keyspace.prefetch_head(db, *slot))
                .collect();
            let mut visits = SmallVec::<[Visit; VISITS_TOGETHER]>::new();
            for slot in drawn {
                let Some(data) = self.try_lock(slot).filter(|_| !giants.has(slot)) else {
                    continue;
                };
                let in_slot = data.in_scope(self.choice.needs_deadline(self.db));
                giants.note_other(in_slot);
                if in_slot > 0 {
                    // A new giant gives no more than the largest ordinary slot.
                    let whole = ordinary.max(in_slot * slots / 8);
                    visits.push(self.plan(slot, &data.table, run * slots, whole));
                }
            }
            self.read(&visits);
        }
    }

    fn sample_giants(&mut self, mut wanted: usize, giants: &Giants) {
        while wanted > 0 {
            let run = wanted.min(2 * RUN * self.stretch);
            wanted -= run;
            let Some(slot) = giants.slot_of(self.rng.below_usize(giants.keys())) else { return };
            let Some(mut data) = self.lock(slot) else { continue };
            let keys = data.in_scope(self.choice.needs_deadline(self.db));
            if keys > 0 {
                let Visit { buckets, .. } = self.plan(slot, &data.table, run, keys);
                self.read_locked(slot, buckets, &mut data.table);
            }
        }
    }

    /// A slot with more than so many keys that is held for long. Without its keys, the samples would be no fair choice.
    pub fn held_giant(&mut self, giants: &Giants, keys_min: usize) -> Option<u16> {
        let large = giants.dominant.iter().filter(|(_, keys)| *keys > keys_min);
        large.map(|(slot, _)| *slot).find(|slot| {
            !self.choice.keyspace.is_hidden(self.db, *slot) && self.lock(*slot).is_none()
        })
    }

    /// Adds one of the adaptive policy's large keys. Returns `None` if it is gone, and no bytes if it cannot be evicted now.
    pub fn offer(&mut self, KeyId { hash, slot, db }: KeyId) -> Option<Sighting> {
        let (choice, db) = (self.choice, DbIndex(db));
        self.db = db;
        let Some(data) = self.try_lock(slot) else { return Some(Sighting::default()) };
        let place = data.table.find_by_hash(hash, choice.keyspace.hasher());
        let (record, identity) = data.table.identify(place?)?;
        if !choice.may_take(db, record) {
            return Some(Sighting::default());
        }
        let (adaptive, bits) = (choice.keyspace.adaptive(), record.eviction_bits());
        let (usage, bytes) = (adaptive.usage(bits), weight(record));
        let score = adaptive.score(usage, bytes);
        self.found.push(Candidate { score, db, slot, record: identity, bits });
        Some(Sighting { age: usage.age, bytes })
    }

    /// Scores some buckets of a slot that the caller holds.
    pub fn read_locked(&mut self, slot: u16, buckets: Range<usize>, table: &mut Table) {
        table.prefetch_heads(buckets.clone(), self.marks()[0]);
        self.score(&Visit { slot, buckets }, table, self.marks());
    }

    /// Chooses the fraction `part / whole` of a table's buckets, and prefetches them.
    fn plan(&mut self, slot: u16, table: &Table, part: usize, whole: usize) -> Visit {
        let all = table.buckets();
        let count = self.share(all, part, whole).min(all).min(BUCKETS_MAX);
        let first = self.rng.below_usize(all);
        table.prefetch_buckets(first..first + count);
        Visit { slot, buckets: first..first + count }
    }

    /// `amount * part / whole`, rounded up or down by chance so that it is right on average.
    fn share(&mut self, amount: usize, part: usize, whole: usize) -> usize {
        amount.saturating_mul(part).saturating_add(self.rng.below_usize(whole)) / whole.max(1)
    }

    /// The marks of the records to read, and of those that count as kept without that. Only records with a deadline, or with
    /// fields that have one, bear a mark of expiry.
    fn marks(&self) -> [Marks; 2] {
        let (first, last) = match self.choice.needs_deadline(self.db) {
            true => (1, KEPT_FOREVER - 1),
            false => (0, KEPT_FOREVER),
        };
        let last_read = if self.scrutiny == Scrutiny::Rules { last } else { FIRST_KEPT - 1 };
        [Marks(first, last_read), Marks(FIRST_KEPT, last)]
    }

    /// Prefetches the records of all visits, and then scores them.
    fn read(&mut self, visits: &[Visit]) {
        let marks = self.marks();
        for visit in visits {
            if let Some(data) = self.try_lock(visit.slot) {
                data.table.prefetch_heads(visit.buckets.clone(), marks[0]);
            }
        }
        for visit in visits {
            if let Some(mut data) = self.try_lock(visit.slot) {
                self.score(visit, &mut data.table, marks);
            }
        }
    }

    fn score(&mut self, visit: &Visit, table: &mut Table, marks: [Marks; 2]) {
        let Draw { choice, db, rng, found, samples, scrutiny, .. } = self;
        let moment = choice.keyspace.moment(choice.now);
        let mut kept = SmallVec::<[Place; 8]>::new();
        let marked = table.sample(visit.buckets.clone(), marks, |record, place, identity| {
            if !choice.eviction.covers(choice.settings, *db, record) {
                samples.sizes.kept += usize::from(marks[0].0 == 0);
                return;
            }
            if *scrutiny != Scrutiny::Marks && choice.is_exempt(*db, record) {
                samples.sizes.kept += 1;
                kept.extend(choice.excess_of.is_none().then_some(place));
                return;
            }
            if choice.spares.is_some_and(|spares| spares(record)) {
                return;
            }
            let bits = record.eviction_bits();
            let score = if choice.eviction.policy == Policy::Adaptive {
                let (usage, bytes) = (moment.adaptive.usage(bits), weight(record));
                samples.count(usage, bytes, || {
                    let hash = choice.keyspace.hasher().hash(record.key());
                    KeyId { hash, slot: visit.slot, db: db.0 }
                });
                moment.adaptive.score(usage, bytes)
            } else {
                choice.score(record, moment).unwrap_or_else(|| rng.next_u64())
            };
            found.push(Candidate { score, db: *db, slot: visit.slot, record: identity, bits });
        });
        samples.sizes.kept += marked;
        kept.into_iter().for_each(|place| mark_keeping(table, place, true));
    }

    /// Looks through the slots in order until one has candidates, for when chance has found none.
    pub fn search(&mut self) {
        let volatile_only = self.choice.needs_deadline(self.db);
        let (keyspace, before) = (self.choice.keyspace, self.found.len());
        let mut slots = keyspace.occupied_slots(self.db);
        let start = self.rng.below_usize(slots.len());
        slots.rotate_left(start);
        let mut allowed = self.choice.spares.map_or(usize::MAX, |_| SPARING_BUCKETS_MAX);
        for slot in slots {
            let Some(mut data) = self.lock(slot) else { continue };
            let mut left = data.table.buckets();
            let mut from = self.rng.below_usize(left);
            while left > 0 && data.in_scope(volatile_only) > 0 && self.found.len() == before {
                let step = left.min(BUCKETS_MAX);
                let Some(rest) = allowed.checked_sub(step) else { return };
                allowed = rest;
                let visit = Visit { slot, buckets: from..from + step };
                self.score(&visit, &mut data.table, self.marks());
                (from, left) = (from + step, left - step);
                // The thread that gets its turn here may keep the slot.
                SlotGuard::unlock_fair(data);
                let Some(again) = self.lock(slot) else { break };
                data = again;
            }
            if self.found.len() > before {
                return;
            }
        }
    }

    /// Another server still sends the changes of a hidden key. If it were evicted, it would come back with a part of its value.
    fn try_lock(&self, slot: u16) -> Option<SlotGuard<'a>> {
        let keyspace = self.choice.keyspace;
        if keyspace.is_hidden(self.db, slot) { None } else { keyspace.try_lock(self.db, slot) }
    }

    /// As [`Draw::try_lock`], but it waits for a short command.
    pub fn lock(&mut self, slot: u16) -> Option<SlotGuard<'a>> {
        let Choice { keyspace, now, .. } = *self.choice;
        let place =
            keyspace.slot_for_command(self.db, slot).filter(|_| !keyspace.is_hidden(self.db, slot));
        place?.with(|place| self.patience.lock(place, now))
    }
}
