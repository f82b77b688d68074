//! Holds key groups to their shares of the memory. A write counts nothing: a count finds how far a group is above its share, and
//! eviction then takes that many bytes from the group before any other key.
//!
//! The census is exact, but a crawler fills a cache faster than it walks. So eviction also counts a sample whenever a group may
//! have reached its share, and believes only as much as the sample proves.

use std::sync::Arc;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use parking_lot::Mutex;

use super::sampling::Held;
use super::{Choice, Eviction, Policy};
use crate::expiry::KEPT_FOREVER;
use crate::kept::{Keeping, Kept, Share};
use crate::keyspace::DbIndex;
use crate::table::Marks;

/// The records that a sample reads while a group is near its share, and otherwise.
const SAMPLE_RECORDS: usize = 4096;
const GLANCE_RECORDS: usize = 256;
/// A sample visits at least one slot in so many.
const STRIDE_MAX: usize = 64;
const VISIT_BUCKETS_MAX: usize = 64;
/// The standard errors by which a sample may be off.
const MARGIN: f64 = 3.0;
/// A group can grow as others expire, so a sample is believed only for so long.
const SAMPLE_AGE_MAX_MS: i64 = 1000;
/// At least this fraction of the room is evicted between two samples.
const STEP_SHARE: u64 = 64;
/// A group that is held at its share is reported for so long after its last eviction.
const REPORT_MS: i64 = 300_000;

/// What is known of the groups that have a share.
#[derive(Default)]
pub struct Shares(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    /// The rules that the accounts belong to.
    rules: Option<Arc<Kept>>,
    accounts: Vec<Account>,
    sampled_at: Option<Millis>,
    /// The bytes that may be evicted before the next sample, because no group can outgrow its share by fewer.
    allowance: u64,
    /// The last sample has found all groups far below their shares.
    is_far: bool,
    /// A sample has met a kept key since the last census began.
    has_met_kept: bool,
}

#[derive(Clone, Copy, Default)]
struct Account {
    /// The bytes that are still to be evicted, by the last sample and by the last census.
    sampled_excess: u64,
    counted_excess: u64,
    /// The bytes that were evicted since the present census began. It may have counted them.
    evicted: u64,
    evicted_at: Option<Millis>,
}

/// A group that is above its share.
#[derive(Clone, Copy, Debug)]
pub struct Excess {
    /// Its position among [`Kept::shares`].
    pub group: usize,
    /// By how much.
    pub bytes: u64,
}

fn limit(share: &Share, room: u64) -> u64 {
    room / 100 * u64::from(share.percent)
}

impl Ledger {
    fn of(&mut self, rules: &Arc<Kept>) -> &mut Ledger {
        if !self.rules.as_ref().is_some_and(|own| Arc::ptr_eq(own, rules)) {
            // Any change of an option makes the rules again.
            if self.rules.as_ref() != Some(rules) {
                let accounts = vec![Account::default(); rules.shares().len()];
                *self = Ledger { accounts, ..Ledger::default() };
            }
            self.rules = Some(Arc::clone(rules));
        }
        self
    }

    fn largest_excess(&self) -> Option<Excess> {
        let bytes = self.accounts.iter().map(|it| it.sampled_excess.max(it.counted_excess));
        let all = bytes.enumerate().map(|(group, bytes)| Excess { group, bytes });
        all.max_by_key(|it| it.bytes).filter(|it| it.bytes > 0)
    }
}

impl Shares {
    /// The group that the next victims must come from. `room` is what the shares refer to. The caller holds no slot.
    pub fn excess(&self, choice: &Choice<'_>, room: u64, rng: &mut Rng) -> Option<Excess> {
        let rules = choice.settings.kept.as_ref().filter(|it| !it.shares().is_empty())?;
        let mut ledger = self.0.lock();
        let is_fresh = |at| (-SAMPLE_AGE_MAX_MS..SAMPLE_AGE_MAX_MS).contains(&choice.now.since(at));
        if ledger.of(rules).allowance > 0 && ledger.sampled_at.is_some_and(is_fresh) {
            return ledger.largest_excess();
        }
        // Other threads go on with the former figures meanwhile.
        (ledger.sampled_at, ledger.allowance) = (Some(choice.now), room / STEP_SHARE);
        let was_far = ledger.is_far;
        drop(ledger);
        let limits = || rules.shares().iter().map(|share| limit(share, room));
        let slack = |bounds: &[[u64; 2]]| {
            limits().zip(bounds).map(|(limit, [_, most])| limit.saturating_sub(*most)).min()
        };
        let is_far = |bounds: &[[u64; 2]]| slack(bounds) > Some(room / 8);
        let glance = was_far.then(|| sample(choice, rules, GLANCE_RECORDS, rng));
        let glance = glance.filter(|it| is_far(&it.bounds));
        let Sample { bounds, has_met_kept } =
            glance.unwrap_or_else(|| sample(choice, rules, SAMPLE_RECORDS, rng));
        let mut ledger = self.0.lock();
        let ledger = ledger.of(rules);
        for ((account, limit), [least, _]) in ledger.accounts.iter_mut().zip(limits()).zip(&bounds)
        {
            account.sampled_excess = least.saturating_sub(limit);
        }
        // A sample may have missed a small group altogether.
        ledger.allowance = (slack(&bounds).unwrap_or(0) / 2).max(room / STEP_SHARE);
        ledger.is_far = is_far(&bounds);
        ledger.has_met_kept |= has_met_kept;
        ledger.largest_excess()
    }

    /// Counts the bytes of `all` victims, and those among them that an excess has cost its group.
    pub fn note_evicted(&self, all: u64, repaid: Option<Excess>, now: Millis) {
        let mut ledger = self.0.lock();
        ledger.allowance = ledger.allowance.saturating_sub(all);
        if let Some(Excess { group, bytes }) = repaid.filter(|it| it.bytes > 0)
            && let Some(account) = ledger.accounts.get_mut(group)
        {
            account.sampled_excess = account.sampled_excess.saturating_sub(bytes);
            account.counted_excess = account.counted_excess.saturating_sub(bytes);
            account.evicted = account.evicted.saturating_add(bytes);
            account.evicted_at = Some(now);
        }
    }

    /// Notes that a census begins.
    pub fn begin_census(&self) {
        let mut ledger = self.0.lock();
        ledger.accounts.iter_mut().for_each(|account| account.evicted = 0);
        ledger.has_met_kept = false;
    }

    /// Whether keys with a TTL may have become kept since the last census began. Without shares, no sample tells.
    pub fn may_have_gained_keys(&self, rules: &Kept) -> bool {
        rules.shares().is_empty() || self.0.lock().has_met_kept
    }

    /// Takes the bytes that a census has found in each group, and returns by how much they exceed the shares.
    pub fn end_census(&self, rules: &Arc<Kept>, bytes: &[u64], room: u64) -> u64 {
        let (mut ledger, mut excess) = (self.0.lock(), 0);
        let accounts = ledger.of(rules).accounts.iter_mut();
        for ((account, share), bytes) in accounts.zip(rules.shares()).zip(bytes) {
            let limit = limit(share, room);
            excess += bytes.saturating_sub(limit);
            account.counted_excess = bytes.saturating_sub(limit.saturating_add(account.evicted));
            if *bytes < limit - limit / 8 && account.evicted == 0 {
                *account = Account::default();
            }
        }
        excess
    }

    /// The groups that are above their shares, or that eviction holds there.
    pub fn exceeded<'r>(&self, rules: &'r Arc<Kept>, now: Millis) -> Vec<&'r Share> {
        let is_exceeded = |account: &Account| {
            account.counted_excess > 0
                || account.evicted_at.is_some_and(|at| now.since(at) < REPORT_MS)
        };
        let mut ledger = self.0.lock();
        let all = rules.shares().iter().zip(&ledger.of(rules).accounts);
        all.filter(|(_, account)| is_exceeded(account)).map(|(share, _)| share).collect()
    }
}

impl<'a> Choice<'a> {
    /// The choice of victims among the keys of a group. The adaptive policy has learned nothing about those.
    #[must_use]
    pub fn among(self, excess: Excess) -> Choice<'a> {
        let policy = match self.eviction.policy {
            Policy::Adaptive => Policy::LeastRecent,
            other => other,
        };
        let eviction = Eviction { policy, volatile_only: true, ..self.eviction };
        Choice { eviction, excess_of: Some(excess.group), ..self }
    }

    /// Lets keys age while a group's victims are the only ones, since its new keys are no births for the adaptive policy.
    pub fn age_by_victim(&self) {
        if self.settings.eviction_bits == crate::settings::EvictionBits::Usage {
            let keys = self.databases().map(|(_, keys)| keys).sum();
            self.keyspace.adaptive().spilled(self.now, keys);
        }
    }
}

struct Sample {
    /// The least and the most bytes that each group is likely to have.
    bounds: Vec<[u64; 2]>,
    has_met_kept: bool,
}

/// Reads about so many records.
fn sample(choice: &Choice<'_>, rules: &Kept, records: usize, rng: &mut Rng) -> Sample {
    let keyspace = choice.keyspace;
    let databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
    let databases =
        databases.filter(|db| rules.has_some_of(db.0) && keyspace.volatile_len(*db) > 0);
    let thinning =
        databases.clone().map(|db| keyspace.len(db)).sum::<usize>().div_ceil(records).max(1);
    let stride = thinning.min(STRIDE_MAX * SAMPLE_RECORDS / records);
    let mut estimates = vec![Estimate::default(); rules.shares().len()];
    let mut in_visit = vec![0; estimates.len()];
    let mut has_met_kept = false;
    for db in databases {
        let slots = (0..=u16::MAX).take(Slot::COUNT).skip(rng.below_usize(stride));
        for slot in slots.step_by(stride) {
            // A slot that is left out makes the estimate lower, which costs no key.
            let Some(data) = keyspace.try_lock(db, slot).filter(|it| !it.table.is_empty()) else {
                continue;
            };
            let all = data.table.buckets();
            let count = (all * stride).div_ceil(thinning).min(all).min(VISIT_BUCKETS_MAX);
            let first = rng.below_usize(all.max(1));
            let marks = Marks(1, KEPT_FOREVER - 1);
            data.table.prefetch_heads(first..first + count, marks);
            data.table.sample(first..first + count, [marks; 2], |record, _, _| {
                let keeping = rules.keeping(db.0, record.key());
                has_met_kept |= keeping.is_some();
                if let Some(Keeping::InShare(group)) = keeping
                    && let Some(bytes) = record.deadline().and(in_visit.get_mut(group))
                {
                    *bytes += Held::footprint(record);
                }
            });
            let weight = (stride * all) as f64 / count.max(1) as f64;
            for (estimate, bytes) in estimates.iter_mut().zip(&mut in_visit) {
                estimate.add(std::mem::take(bytes) as f64 * weight, weight);
            }
        }
    }
    Sample { bounds: estimates.iter().map(Estimate::bounds).collect(), has_met_kept }
}

/// A sum that is estimated from visits to slots. A slot that a hash tag has swollen widens the bounds, instead of raising both.
#[derive(Clone, Default)]
struct Estimate {
    visits: f64,
    sum: f64,
    /// The sum and the squares of what stands for keys that were not read.
    guessed: f64,
    squares: f64,
}

impl Estimate {
    /// Adds the `bytes` that a visit stands for, which are `weight` times those that it has read.
    fn add(&mut self, bytes: f64, weight: f64) {
        let guessed = bytes * (1.0 - 1.0 / weight.max(1.0)).sqrt();
        self.visits += 1.0;
        self.sum += bytes;
        self.guessed += guessed;
        self.squares += guessed * guessed;
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    fn bounds(&self) -> [u64; 2] {
        /// Fewer visits do not tell how much slots differ.
        const VISITS_MIN: f64 = 32.0;
        let explained =
            if self.visits < VISITS_MIN { 0.0 } else { self.guessed.powi(2) / self.visits };
        let error = MARGIN * (self.squares - explained).max(0.0).sqrt();
        [self.sum - error, self.sum + error].map(|bytes| bytes as u64)
    }
}
