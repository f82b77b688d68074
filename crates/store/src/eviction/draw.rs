//! Draws the samples of one round of eviction.
//!
//! A sample costs a cache miss for its slot, one for its bucket and one for its record. So a round visits many slots together, in
//! steps that each prefetch what the next one reads, and takes all records of a few neighbouring buckets from each slot. The keyed
//! hash spreads keys over buckets, so neighbours are as independent as separate draws. Every visit reads the same fraction of its
//! slot, which makes all keys equally likely.

use std::ops::Range;

use larder_base::rng::Rng;
use smallvec::SmallVec;

use super::Choice;
use super::patience::Patience;
use crate::keyspace::{DbIndex, SlotData, SlotGuard};
use crate::table::{Identity, Table};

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
}

/// Slots that a hash tag swells far beyond the others. A draw by slots would hardly ever meet their keys.
#[derive(Debug, Default)]
pub(super) struct Giants(Vec<Giant>);

#[derive(Clone, Copy, Debug)]
struct Giant {
    db: DbIndex,
    slot: u16,
    keys: usize,
}

impl Giants {
    const MOST: usize = 16;

    fn has(&self, db: DbIndex, slot: u16) -> bool {
        self.0.iter().any(|giant| giant.db == db && giant.slot == slot)
    }

    /// Remembers the largest ones. Any other is met by chance, like an ordinary slot.
    fn note(&mut self, giant: Giant) {
        self.0.push(giant);
        if self.0.len() > Giants::MOST {
            self.0.sort_unstable_by_key(|known| std::cmp::Reverse(known.keys));
            self.0.pop();
        }
    }
}

/// Some neighbouring buckets of a slot. The first bucket follows the last.
struct Visit {
    slot: u16,
    buckets: Range<usize>,
}

/// One round's samples from one database.
pub(super) struct Draw<'a> {
    pub choice: &'a Choice<'a>,
    pub db: DbIndex,
    pub giants: &'a mut Giants,
    pub rng: &'a mut Rng,
    pub found: &'a mut Vec<Candidate>,
}

impl<'a> Draw<'a> {
    /// Adds about `wanted` candidates, of the `keys` that the policy may take. It adds fewer where those are rare or their
    /// slots are locked.
    pub fn sample(&mut self, wanted: usize, keys: usize) {
        let (keyspace, db) = (self.choice.keyspace, self.db);
        let slots = keyspace.occupied_count(db).max(1);
        let giant_min = 16 + 8 * (keys / slots);
        let in_giants = self.sample_giants(wanted, keys, giant_min);
        let ordinary = keys.saturating_sub(in_giants);
        let goal = self.found.len() + self.share(wanted, ordinary, keys);
        let per_visit = (ordinary / slots).clamp(1, RUN);
        let effort = self.choice.spares.map_or(1, |_| SPARING_EFFORT);
        let mut visits_left = 2 * effort * (VISITS_TOGETHER + wanted);
        while self.found.len() < goal && visits_left > 0 {
            let count = (goal - self.found.len()).div_ceil(per_visit).min(VISITS_TOGETHER);
            visits_left = visits_left.saturating_sub(count);
            let drawn: SmallVec<[u16; VISITS_TOGETHER]> = (0..count)
                .filter_map(|_| keyspace.random_occupied(db, self.rng))
                .inspect(|slot| keyspace.prefetch_head(db, *slot))
                .collect();
            let mut visits = SmallVec::<[Visit; VISITS_TOGETHER]>::new();
            for slot in drawn {
                let Some(data) = self.try_lock(slot).filter(|_| !self.giants.has(db, slot)) else {
                    continue;
                };
                let in_slot = self.in_scope(&data);
                if in_slot > giant_min {
                    self.giants.note(Giant { db, slot, keys: in_slot });
                }
                if in_slot > 0 {
                    // A giant gives no more than the largest ordinary slot.
                    let whole = ordinary.max(in_slot * slots / 8);
                    visits.push(self.plan(slot, &data.table, RUN * slots, whole));
                }
            }
            self.read(&visits);
        }
    }

    /// Gives each giant its share of the samples, and returns how many keys they hold.
    fn sample_giants(&mut self, wanted: usize, keys: usize, giant_min: usize) -> usize {
        let (mut giants, mut in_giants) = (std::mem::take(&mut self.giants.0), 0);
        let mut visits = SmallVec::<[Visit; VISITS_TOGETHER]>::new();
        giants.retain_mut(|giant| {
            if giant.db != self.db {
                return true;
            }
            // A script may hold it for long, and other keys will do meanwhile.
            let Some(data) = self.try_lock(giant.slot) else { return true };
            giant.keys = self.in_scope(&data);
            if giant.keys > giant_min {
                in_giants += giant.keys;
                visits.push(self.plan(giant.slot, &data.table, wanted, keys));
            }
            giant.keys > giant_min
        });
        self.giants.0 = giants;
        self.read(&visits);
        in_giants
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

    /// Prefetches the records of all visits, and then scores them.
    fn read(&mut self, visits: &[Visit]) {
        let volatile_only = self.choice.eviction.volatile_only;
        for visit in visits {
            if let Some(data) = self.try_lock(visit.slot) {
                data.table.prefetch_heads(visit.buckets.clone(), volatile_only);
            }
        }
        for visit in visits {
            if let Some(data) = self.try_lock(visit.slot) {
                self.score(visit, &data.table);
            }
        }
    }

    fn score(&mut self, visit: &Visit, table: &Table) {
        let Draw { choice, db, rng, found, .. } = self;
        let moment = choice.keyspace.moment(choice.now);
        // Only records with a deadline, or with fields that have one, bear a mark.
        table.sample(visit.buckets.clone(), choice.eviction.volatile_only, |record, identity| {
            if choice.may_take(record) {
                let score = choice.score(record, moment).unwrap_or_else(|| rng.next_u64());
                found.push(Candidate { score, db: *db, slot: visit.slot, record: identity });
            }
        });
    }

    /// Looks through the slots in order until one has candidates, for when chance has found none.
    pub fn search(&mut self, patience: &mut Patience) {
        let (keyspace, before) = (self.choice.keyspace, self.found.len());
        let mut slots = keyspace.occupied_slots(self.db);
        let start = self.rng.below_usize(slots.len());
        slots.rotate_left(start);
        let mut allowed = self.choice.spares.map_or(usize::MAX, |_| SPARING_BUCKETS_MAX);
        for slot in slots.into_iter().filter(|slot| !keyspace.is_hidden(*slot)) {
            let (db, now) = (self.db, self.choice.now);
            let mut lock = || patience.lock(keyspace.slot_for_command(db, slot)?, now);
            let Some(mut data) = lock() else { continue };
            let mut left = data.table.buckets();
            let mut from = self.rng.below_usize(left);
            while left > 0 && self.in_scope(&data) > 0 && self.found.len() == before {
                let step = left.min(BUCKETS_MAX);
                let Some(rest) = allowed.checked_sub(step) else { return };
                allowed = rest;
                self.score(&Visit { slot, buckets: from..from + step }, &data.table);
                (from, left) = (from + step, left - step);
                // The thread that gets its turn here may keep the slot.
                SlotGuard::unlock_fair(data);
                let Some(again) = lock() else { break };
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
        if keyspace.is_hidden(slot) { None } else { keyspace.try_lock(self.db, slot) }
    }

    /// How many keys of a slot the policy may take.
    fn in_scope(&self, data: &SlotData) -> usize {
        match self.choice.eviction.volatile_only {
            true => usize::try_from(data.volatile).unwrap_or(usize::MAX),
            false => data.table.len(),
        }
    }
}
