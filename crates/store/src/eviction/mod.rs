//! Which key goes when memory is full: the policies by samples, and S3-FIFO with a sampled main queue. It
//! decides and does not delete: the caller evicts the victim through a view, so that everybody hears of it.
//!
//! It holds no lock but that of one slot at a time. Victims are chosen in rounds: a round draws some samples for each
//! victim that is wanted (`draw`), takes the best, and keeps the next best for the following round.

pub mod bits;
mod draw;
pub mod estimate;
mod ghost;
mod miniature;
mod patience;
pub(crate) mod s3fifo;
pub mod sampling;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use smallvec::SmallVec;

use self::bits::Moment;
use self::draw::{Candidate, Draw, Giants};
use self::patience::Patience;
pub use self::patience::SLOT_WAIT;
use self::s3fifo::Newborn;
use crate::keyspace::{DbIndex, Keyspace, Located};
use crate::record::RecordRef;
use crate::settings::{EvictionBits, Settings};

/// What makes a key go before others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Policy {
    /// The longest time without use (sampled LRU).
    LeastRecent,
    /// The fewest uses of late (Redis's approximated LFU).
    LeastFrequent,
    /// Chance.
    Random,
    /// The earliest deadline.
    NextToExpire,
    /// S3-FIFO (Yang et al., SOSP 2023), its main queue sampled.
    S3Fifo,
}

/// A policy with its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Eviction {
    /// What makes a key go.
    pub policy: Policy,
    /// Only keys with a deadline go.
    pub volatile_only: bool,
    /// Records looked at for each victim.
    pub samples: usize,
}

impl Eviction {
    /// How the bits of records are kept for it.
    pub fn bits(self) -> EvictionBits {
        match self.policy {
            Policy::LeastRecent | Policy::Random | Policy::NextToExpire => EvictionBits::LastAccess,
            Policy::LeastFrequent => EvictionBits::Frequency,
            Policy::S3Fifo => EvictionBits::Small,
        }
    }
}

/// A key that is to go.
#[derive(Clone, Debug)]
pub struct Victim {
    /// Its database.
    pub db: DbIndex,
    /// Its slot and hash.
    pub at: Located,
    /// The key.
    pub key: SmallVec<[u8; 48]>,
    /// Milliseconds without use, as far as its bits tell.
    pub idle_ms: u64,
}

/// What the last round has left.
#[derive(Debug, Default)]
pub struct Pool {
    /// The next victims, and before them the candidates for the next round. The best one is last.
    candidates: Vec<Candidate>,
    /// How many of them are victims.
    chosen: usize,
    /// The policy that scored them: another one's scores mean something else.
    scored_by: Option<Eviction>,
    /// Keys that have left the small queue of S3-FIFO and are yet to be judged. The oldest one is last.
    newborns: Vec<Newborn>,
    giants: Giants,
    patience: Patience,
}

/// Candidates that are kept from one round to the next.
const POOL: usize = 16;
/// Bounds the time and the memory of a round.
const ROUND_VICTIMS_MAX: usize = 64;
const ROUND_SAMPLES_MAX: usize = 512;

/// Everything that a choice depends on.
#[derive(Clone, Copy)]
pub struct Choice<'a> {
    /// The data.
    pub keyspace: &'a Keyspace,
    /// Its settings.
    pub settings: &'a Settings,
    /// The policy.
    pub eviction: Eviction,
    /// The present moment.
    pub now: Millis,
    /// Selects the records that must stay, because evicting them would not free what is short. With it, the search for a
    /// victim is bounded, and may miss a rare one.
    pub spares: Option<&'a dyn Fn(RecordRef<'_>) -> bool>,
}

impl Pool {
    /// The next key to go; `None` if the policy finds none. The caller expects to ask for `wanted` of them. It holds no slot,
    /// and may find the key gone.
    pub fn victim(&mut self, choice: &Choice<'_>, wanted: usize, rng: &mut Rng) -> Option<Victim> {
        /// Other workers may use or delete all victims of a round first.
        const ROUNDS_MAX: usize = 8;
        let wanted = wanted.clamp(1, ROUND_VICTIMS_MAX);
        self.patience.has_skipped = false;
        if self.scored_by.replace(choice.eviction) != Some(choice.eviction) {
            (self.candidates, self.chosen, self.newborns) = Default::default();
        }
        if choice.eviction.policy == Policy::S3Fifo
            && let Some(victim) = choice.keyspace.s3fifo().take_unused(
                choice,
                &mut self.newborns,
                wanted,
                &mut self.patience,
            )
        {
            return Some(victim);
        }
        for _ in 0..ROUNDS_MAX {
            if self.chosen == 0 {
                self.choose(choice, wanted, rng)?;
            }
            while self.chosen > 0 {
                self.chosen -= 1;
                if let Some(victim) =
                    self.candidates.pop().and_then(|best| choice.confirm(best, &mut self.patience))
                {
                    return Some(victim);
                }
            }
            // What was kept is likely to be as stale.
            self.candidates.clear();
        }
        None
    }

    /// The bytes of its lists.
    pub fn memory(&self) -> usize {
        self.candidates.capacity() * size_of::<Candidate>()
            + self.newborns.capacity() * size_of::<Newborn>()
    }

    /// Whether the last search passed over a locked slot, which may have victims later.
    pub fn has_skipped(&self) -> bool {
        self.patience.has_skipped
    }

    /// Runs one round. `None` if there is no candidate.
    fn choose(&mut self, choice: &Choice<'_>, wanted: usize, rng: &mut Rng) -> Option<()> {
        let Pool { candidates: found, giants, patience, .. } = self;
        let per_victim = match choice.eviction.policy {
            Policy::Random => 1,
            _ => choice.eviction.samples.max(1),
        };
        let (samples, kept) = ((wanted * per_victim).min(ROUND_SAMPLES_MAX), found.len());
        let databases: SmallVec<[(DbIndex, usize); 16]> = choice.databases().collect();
        let all: usize = databases.iter().map(|(_, keys)| keys).sum();
        for (db, keys) in databases.iter().copied() {
            let share = (samples * keys + rng.below_usize(all)) / all;
            if share > 0 {
                Draw { choice, db, giants, rng, found }.sample(share, keys);
            }
        }
        for (db, _) in databases {
            if found.is_empty() {
                Draw { choice, db, giants, rng, found }.search(patience);
            }
        }
        // With fewer samples than it asked for, it takes fewer victims rather than worse ones.
        let victims = ((found.len() - kept) / per_victim).clamp(1, wanted);
        let worse = found.len().saturating_sub(victims + POOL);
        if worse > 0 {
            found.select_nth_unstable_by_key(worse, |candidate| candidate.score);
            found.drain(..worse);
        }
        found.sort_unstable_by_key(|candidate| candidate.score);
        self.chosen = victims.min(found.len());
        (self.chosen > 0).then_some(())
    }
}

impl Choice<'_> {
    /// The databases that have keys which the policy may take, and how many.
    fn databases(&self) -> impl Iterator<Item = (DbIndex, usize)> {
        let len = if self.eviction.volatile_only { Keyspace::volatile_len } else { Keyspace::len };
        let all = (0..=u8::MAX).take(self.keyspace.databases()).map(DbIndex);
        all.map(move |db| (db, len(self.keyspace, db))).filter(|(_, keys)| *keys > 0)
    }

    #[inline]
    fn may_take(&self, record: RecordRef<'_>) -> bool {
        (!self.eviction.volatile_only || record.deadline().is_some())
            && self.spares.is_none_or(|spares| !spares(record))
    }

    /// The higher, the sooner a record goes. `None` where chance decides.
    #[inline]
    fn score(&self, record: RecordRef<'_>, moment: Moment<'_>) -> Option<u64> {
        let (policy, bits) = (self.eviction.policy, record.eviction_bits());
        let deadline = if policy == Policy::NextToExpire { record.deadline() } else { None };
        (policy != Policy::Random).then(|| score(policy, bits, deadline, moment, self.settings))
    }

    /// The victim, unless the record has been used, changed or hidden since it was scored.
    fn confirm(
        &self,
        Candidate { score, db, slot, record }: Candidate,
        patience: &mut Patience,
    ) -> Option<Victim> {
        let data = patience.lock(self.keyspace.slot_for_command(db, slot)?, self.now)?;
        let record = data.table.recognize(record)?;
        let moment = self.keyspace.moment(self.now);
        // Workers read the clock apart, so an unused record may seem a little younger than before.
        let least = score - if self.eviction.policy == Policy::LeastRecent { score / 8 } else { 0 };
        let is_due = self.score(record, moment).is_none_or(|now| now >= least);
        (is_due && self.may_take(record) && !self.keyspace.is_hidden(slot)).then(|| {
            let at = Located { slot, hash: self.keyspace.hasher().hash(record.key()) };
            self.victim(db, at, record)
        })
    }

    fn victim(&self, db: DbIndex, at: Located, record: RecordRef<'_>) -> Victim {
        let moment = self.keyspace.moment(self.now);
        let idle_ms = self.settings.eviction_bits.idle_ms(record.eviction_bits(), moment);
        Victim { db, at, key: SmallVec::from_slice(record.key()), idle_ms }
    }
}

/// The higher, the sooner a record with these eviction bits and this deadline goes.
#[inline]
pub(crate) fn score(
    policy: Policy,
    bits: u32,
    deadline: Option<Millis>,
    moment: Moment<'_>,
    settings: &Settings,
) -> u64 {
    match policy {
        Policy::Random => 0,
        Policy::LeastRecent => settings.eviction_bits.idle_ms(bits, moment),
        Policy::LeastFrequent => {
            u64::from(255 - bits::decayed(bits, moment.now, settings).min(255))
        }
        Policy::NextToExpire => {
            u64::MAX - u64::try_from(deadline.map_or(i64::MAX, |when| when.0)).unwrap_or(0)
        }
        Policy::S3Fifo => bits::worth_keeping(bits, moment),
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
