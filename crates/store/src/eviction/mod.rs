//! Which key goes when memory is full, by Redis's policies or the adaptive one. It
//! decides and does not delete: the caller evicts the victim through a view, so that everybody hears of it.
//!
//! It holds no lock but that of one slot at a time. Victims are chosen in rounds: a round draws some samples for each
//! victim that is wanted (`draw`), takes the best, and keeps the next best for the following round.

pub(crate) mod adaptive;
pub mod bits;
pub mod census;
mod draw;
pub mod estimate;
pub(crate) mod giants;
mod miniature;
mod patience;
pub mod reads;
pub mod recent;
pub mod sampling;
pub mod shares;
mod sifting;
mod walk;

use larder_base::rng::Rng;
use larder_base::time::Millis;
use smallvec::SmallVec;

use self::adaptive::{REDRAWS_MAX, Samples, Sizes};
use self::bits::Moment;
use self::draw::{Candidate, Draw, Scrutiny};
use self::patience::Patience;
pub use self::patience::SLOT_WAIT;
use self::sifting::Sifting;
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
    /// The most bytes and time for each expected hit.
    Adaptive,
}

/// A policy with its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Eviction {
    /// What makes a key go.
    pub policy: Policy,
    /// Only keys with a deadline go, and the strings of [`Settings::expendable`].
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
            Policy::Adaptive => EvictionBits::Usage,
        }
    }

    /// Whether a record is in its scope.
    #[inline]
    pub(crate) fn covers(self, settings: &Settings, db: DbIndex, record: RecordRef<'_>) -> bool {
        !self.volatile_only || record.deadline().is_some() || settings.is_expendable(db, record)
    }

    /// Whether the marks and counts of deadlines lead to all of a database's keys in its scope. Expendable strings have neither, so
    /// their databases are sampled as a whole.
    #[inline]
    pub(crate) fn needs_deadline(self, settings: &Settings, db: DbIndex) -> bool {
        self.volatile_only && !settings.expendable.as_ref().is_some_and(|it| it.has_some_of(db.0))
    }

    /// The databases that have keys in its scope, and how many. Wholly kept databases are left out.
    pub(crate) fn databases(
        self,
        keyspace: &Keyspace,
        settings: &Settings,
    ) -> impl Iterator<Item = (DbIndex, usize)> {
        self.sizes(keyspace, settings).filter(move |(db, _)| !settings.keeps_all_of(*db))
    }

    /// The same with the kept databases.
    fn sizes(
        self,
        keyspace: &Keyspace,
        settings: &Settings,
    ) -> impl Iterator<Item = (DbIndex, usize)> {
        let len = move |db| match self.needs_deadline(settings, db) {
            true => keyspace.volatile_len(db),
            false => keyspace.len(db),
        };
        let all = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
        all.map(move |db| (db, len(db))).filter(|(_, keys)| *keys > 0)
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

/// Why a search has ended without a victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoVictim {
    /// The policy may take no key.
    Exhausted,
    /// A locked slot was passed over, and may have victims later.
    Skipped,
    /// This slot has a large share of the keys, and is locked. Other victims would probably be worse ones.
    Held(DbIndex, u16),
    /// Nearly all keys are kept. The next call continues the search.
    Unfinished,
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
    sifting: Sifting,
    patience: Patience,
    /// The recent samples, and the kept keys that were drawn with them.
    drawn: Sizes,
    /// The rounds since one met a kept key, or had a victim that it could not take.
    clear_rounds: u8,
}

/// Candidates that are kept from one round to the next.
const POOL: usize = 16;
/// Bounds the time and the memory of a round.
const ROUND_VICTIMS_MAX: usize = 64;
const ROUND_SAMPLES_MAX: usize = 512;
/// A round repeats its draw while it has too few candidates, within these bounds.
const ROUND_DRAWS_MAX: usize = 32;
const ROUND_RECORDS_MAX: usize = 2048;
/// Bounds [`Draw::stretch`], which follows so many samples.
const STRETCH_MAX: usize = 16;
const STRETCH_WINDOW: usize = 512;
/// After so many rounds without a kept key, samples are no longer compared with the rules.
const CLEAR_ROUNDS: u8 = 8;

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
    /// Takes victims from other slots instead of reporting [`NoVictim::Held`].
    pub is_urgent: bool,
    /// Takes only the keys that count towards the share of this group, instead of none that is kept.
    pub excess_of: Option<usize>,
}

impl Pool {
    /// The next key to go. The caller expects to ask for `wanted` of them. It holds no slot,
    /// and may find the key gone.
    ///
    /// # Errors
    /// If the policy finds none.
    pub fn victim(
        &mut self,
        choice: &Choice<'_>,
        wanted: usize,
        rng: &mut Rng,
    ) -> Result<Victim, NoVictim> {
        /// Other workers may use or delete all victims of a round first.
        const ROUNDS_MAX: usize = 8;
        let wanted = wanted.clamp(1, ROUND_VICTIMS_MAX);
        self.patience.has_skipped = false;
        if self.scored_by.replace(choice.eviction) != Some(choice.eviction) {
            (self.candidates, self.chosen, self.sifting) = Default::default();
        }
        if self.sifting.rests(choice) {
            return Err(self.failure());
        }
        for _ in 0..ROUNDS_MAX {
            if self.chosen == 0 {
                self.choose_above_floor(choice, wanted, rng)?;
            }
            while self.chosen > 0 {
                self.chosen -= 1;
                if let Some(victim) =
                    self.candidates.pop().and_then(|best| choice.confirm(best, &mut self.patience))
                {
                    return Ok(victim);
                }
                self.clear_rounds = 0;
            }
            // What was kept is likely to be as stale.
            self.candidates.clear();
        }
        Err(self.failure())
    }

    /// The bytes of its lists.
    pub fn memory(&self) -> usize {
        self.candidates.capacity() * size_of::<Candidate>()
    }

    fn failure(&self) -> NoVictim {
        match self.patience.has_skipped || self.sifting.has_skipped {
            true => NoVictim::Skipped,
            false => NoVictim::Exhausted,
        }
    }

    /// Runs rounds until one has victims that the adaptive policy does not protect. Most keys can be small and recently used,
    /// while the older half of the bytes belongs to a few.
    fn choose_above_floor(
        &mut self,
        choice: &Choice<'_>,
        wanted: usize,
        rng: &mut Rng,
    ) -> Result<(), NoVictim> {
        self.choose(choice, wanted, rng)?;
        if choice.eviction.policy != Policy::Adaptive {
            return Ok(());
        }
        for _ in 0..REDRAWS_MAX.min(2 * ROUND_VICTIMS_MAX / wanted) {
            let least = choice.keyspace.adaptive().least_due_score();
            let due =
                self.candidates.len() - self.candidates.partition_point(|it| it.score < least);
            self.chosen = self.chosen.min(due);
            if due > 0 {
                break;
            }
            self.choose(choice, wanted, rng)?;
        }
        Ok(())
    }

    /// Runs one round.
    fn choose(
        &mut self,
        choice: &Choice<'_>,
        wanted: usize,
        rng: &mut Rng,
    ) -> Result<(), NoVictim> {
        let Pool { candidates: found, sifting, patience, drawn, clear_rounds, .. } = self;
        let per_victim = match choice.eviction.policy {
            Policy::Random => 1,
            _ => choice.eviction.samples.max(1),
        };
        let (samples, before) = ((wanted * per_victim).min(ROUND_SAMPLES_MAX), found.len());
        let databases: SmallVec<[(DbIndex, usize); 16]> = choice.databases().collect();
        let sifts = choice.spares.is_none() && databases.iter().any(|(db, _)| choice.is_mixed(*db));
        let counts = match choice.eviction.policy {
            Policy::Adaptive => choice.keyspace.adaptive().begin_round(samples),
            _ => Samples::default(),
        };
        let stretch = ((drawn.keys + drawn.kept) / drawn.keys.max(1)).clamp(1, STRETCH_MAX);
        let scrutiny = match choice.excess_of {
            Some(_) => Scrutiny::Rules,
            None if *clear_rounds < CLEAR_ROUNDS => Scrutiny::MarksAndRules,
            None => Scrutiny::Marks,
        };
        let db = DbIndex(0);
        let mut draw =
            Draw { choice, db, patience, samples: counts, rng, found, stretch, scrutiny };
        if let Err(held) = sample_databases(&mut draw, &databases, samples) {
            draw.found.truncate(before);
            return Err(held);
        }
        let kept = draw.samples.sizes.kept;
        drawn.blend(
            Sizes { keys: draw.found.len() - before, bytes: 0, kept },
            STRETCH_WINDOW / stretch,
        );
        *clear_rounds = if kept > 0 { 0 } else { clear_rounds.saturating_add(1) };
        draw.scrutiny = Scrutiny::Rules;
        if sifts && draw.found.len() < before + per_victim {
            sifting.step(&mut draw, before + per_victim);
        }
        for (db, _) in &databases {
            if !sifts && draw.found.is_empty() {
                draw.db = *db;
                draw.search();
            }
        }
        if draw.found.is_empty() {
            let goes_on = sifts && !sifting.has_failed();
            return Err(if goes_on { NoVictim::Unfinished } else { self.failure() });
        }
        sifting.reset();
        // With fewer samples than it asked for, it takes fewer victims rather than worse ones.
        let victims = ((draw.found.len() - before) / per_victim).clamp(1, wanted);
        if choice.eviction.policy == Policy::Adaptive {
            let (samples, keys) =
                (std::mem::take(&mut draw.samples), databases.iter().map(|it| it.1));
            choice
                .keyspace
                .adaptive()
                .end_round(&samples, keys.sum(), victims, |key| draw.offer(key));
        }
        let worse = found.len().saturating_sub(victims + POOL);
        if worse > 0 {
            found.select_nth_unstable_by_key(worse, |candidate| candidate.score);
            found.drain(..worse);
        }
        found.sort_unstable_by_key(|candidate| candidate.score);
        self.chosen = victims.min(found.len());
        Ok(())
    }
}

/// Draws about `wanted` candidates, from each database by its number of keys.
fn sample_databases(
    draw: &mut Draw<'_>,
    databases: &[(DbIndex, usize)],
    wanted: usize,
) -> Result<(), NoVictim> {
    let Choice { keyspace, is_urgent, .. } = *draw.choice;
    let all: usize = databases.iter().map(|(_, keys)| keys).sum();
    let goal = draw.found.len() + wanted - wanted / 4;
    for _ in 0..ROUND_DRAWS_MAX {
        let before = draw.drawn();
        for (db, keys) in databases.iter().copied() {
            let share = (wanted * draw.stretch * keys + draw.rng.below_usize(all)) / all;
            if share == 0 {
                continue;
            }
            let giants = keyspace.giants(db, draw.choice.needs_deadline(db), keys);
            draw.db = db;
            draw.sample(share, &giants);
            if !is_urgent
                && draw.patience.has_skipped
                && let Some(slot) = draw.held_giant(&giants, all / 8)
            {
                return Err(NoVictim::Held(db, slot));
            }
        }
        let is_futile =
            draw.drawn() == before || draw.drawn() > ROUND_RECORDS_MAX * draw.stretch.min(4);
        if draw.found.len() >= goal || is_futile || draw.choice.spares.is_some() {
            break;
        }
    }
    Ok(())
}

impl Choice<'_> {
    /// The databases that have keys which the policy may take, and how many.
    fn databases(&self) -> impl Iterator<Item = (DbIndex, usize)> {
        self.eviction
            .sizes(self.keyspace, self.settings)
            .filter(|(db, _)| self.may_have_victims(*db))
    }

    fn may_have_victims(&self, db: DbIndex) -> bool {
        match self.excess_of {
            Some(_) => self.settings.kept.as_ref().is_some_and(|it| it.has_some_of(db.0)),
            None => !self.settings.keeps_all_of(db),
        }
    }

    /// Whether the key groups put a record out of reach.
    #[inline]
    fn is_exempt(&self, db: DbIndex, record: RecordRef<'_>) -> bool {
        match self.excess_of {
            Some(group) => self.settings.share_of(db, record) != Some(group),
            None => self.settings.keeps(db, record),
        }
    }

    #[inline]
    fn needs_deadline(&self, db: DbIndex) -> bool {
        self.eviction.needs_deadline(self.settings, db)
    }

    /// Whether the count of a database's keys in scope includes some that must stay.
    fn is_mixed(&self, db: DbIndex) -> bool {
        self.settings.kept.as_ref().is_some_and(|it| it.has_some_of(db.0))
            || self.eviction.volatile_only != self.needs_deadline(db)
    }

    #[inline]
    fn may_take(&self, db: DbIndex, record: RecordRef<'_>) -> bool {
        self.eviction.covers(self.settings, db, record)
            && !self.is_exempt(db, record)
            && self.spares.is_none_or(|spares| !spares(record))
    }

    /// The higher, the sooner a record goes. `None` where chance decides.
    #[inline]
    fn score(&self, record: RecordRef<'_>, moment: Moment<'_>) -> Option<u64> {
        let (policy, bits) = (self.eviction.policy, record.eviction_bits());
        if self.excess_of.is_some() && self.settings.eviction_bits == EvictionBits::Usage {
            // A session that was used again outlasts those of a crawler.
            return Some(score(Policy::Adaptive, bits, None, moment, self.settings));
        }
        let deadline = if policy == Policy::NextToExpire { record.deadline() } else { None };
        (policy != Policy::Random).then(|| score(policy, bits, deadline, moment, self.settings))
    }

    /// The victim, unless the record has been used, changed or hidden since it was scored.
    fn confirm(
        &self,
        Candidate { score, db, slot, record, bits }: Candidate,
        patience: &mut Patience,
    ) -> Option<Victim> {
        let data = self.keyspace.find(db, slot)?.with(|place| patience.lock(place, self.now))?;
        let record = data.table.recognize(record)?;
        let moment = self.keyspace.moment(self.now);
        // Workers read the clock apart, so an unused record may seem a little younger than before.
        let least = score - if self.eviction.policy == Policy::LeastRecent { score / 8 } else { 0 };
        let is_adaptive = self.eviction.policy == Policy::Adaptive;
        let is_due = match is_adaptive {
            // Its scores can fall with age, too.
            true => record.eviction_bits() == bits,
            false => self.score(record, moment).is_none_or(|now| now >= least),
        };
        (is_due && self.may_take(db, record) && !self.keyspace.is_hidden(db, slot)).then(|| {
            let at = Located { slot, hash: self.keyspace.hasher().hash(record.key()) };
            if is_adaptive && let Some(address) = moment.adaptive.ghost_address(at.hash) {
                crate::table::prefetch(address);
            }
            self.victim(db, at, record)
        })
    }

    fn victim(&self, db: DbIndex, at: Located, record: RecordRef<'_>) -> Victim {
        let moment = self.keyspace.moment(self.now);
        let idle_ms = self.settings.eviction_bits.idle_ms(record.eviction_bits(), moment);
        Victim { db, at, key: SmallVec::from_slice(record.key()), idle_ms }
    }
}

/// The bytes of a key in both tiers, with its share of its table. Large collections estimate theirs.
#[inline]
pub(crate) fn weight(record: RecordRef<'_>) -> usize {
    const TABLE_BYTES: usize = 12;
    record.total_usage() + TABLE_BYTES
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
        // This is for the storage tier. The model learns only from evictions, so here the age halves with each use.
        Policy::Adaptive => {
            let usage = moment.adaptive.usage(bits);
            u64::from(usage.age) << 3 >> usage.uses.min(3)
        }
    }
}

#[cfg(test)]
mod floor_tests;
#[cfg(test)]
#[path = "tests.rs"]
mod tests;
