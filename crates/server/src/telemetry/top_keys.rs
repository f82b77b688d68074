//! The keys with the largest sums of some amount. Amounts go into small sets that each keep their largest keys (the Space-Saving
//! algorithm), and fade every second. It must never know what is counted.

use larder_base::sort::CompactSort;
use larder_store::DbIndex;
use larder_store::keyspace::Located;

use super::commandlog::shortened_argument;

const SETS: usize = 128;
const WAYS: usize = 4;
/// What is left of a count after a second, so the rates describe about the last ten seconds.
pub const FADE: f64 = 0.9;
/// A key with fewer samples is most likely there by chance.
const EVIDENCE_MIN: f64 = 2.5;

/// The candidates.
pub struct TopKeys(Vec<[Candidate; WAYS]>);

#[derive(Default)]
struct Candidate {
    id: (u8, u64),
    name: Vec<u8>,
    /// The sum of the key that this one replaced. It protects a newcomer, but is not reported.
    inherited: f64,
    sum: f64,
    samples: f64,
}

/// A key with a large sum.
#[derive(Clone, Debug)]
pub struct TopKey {
    /// Its database.
    pub db: DbIndex,
    /// Its name, shortened as in the slow log.
    pub name: Vec<u8>,
    /// Its amount per second.
    pub rate: f64,
}

impl Default for TopKeys {
    fn default() -> TopKeys {
        TopKeys((0..SETS).map(|_| Default::default()).collect())
    }
}

impl TopKeys {
    /// Counts one sample, which stands for `amount`.
    pub fn add(&mut self, db: DbIndex, name: &[u8], at: Located, amount: f64) {
        let id = (db.0, at.hash);
        let Some(set) = self.0.get_mut(usize::from(at.hash.to_be_bytes()[0]) % SETS) else {
            return;
        };
        let rank = |one: &Candidate| if one.id == id { -1.0 } else { one.inherited + one.sum };
        let Some(place) = set.iter_mut().min_by(|a, b| rank(a).total_cmp(&rank(b))) else { return };
        if place.id != id {
            let (name, inherited) = (shortened_argument(name), place.inherited + place.sum);
            *place = Candidate { id, name, inherited, sum: 0.0, samples: 0.0 };
        }
        place.sum += amount;
        place.samples += 1.0;
    }

    /// To be called once a second.
    pub fn fade(&mut self) {
        for one in self.0.iter_mut().flatten() {
            [&mut one.inherited, &mut one.sum, &mut one.samples].into_iter().for_each(fade);
        }
    }

    /// The keys, the largest first. `seconds` is the time that the sums cover, faded as they are.
    pub fn ranked(&self, seconds: f64) -> Vec<TopKey> {
        let proven = self.0.iter().flatten().filter(|one| one.samples >= EVIDENCE_MIN);
        let key = |one: &Candidate| TopKey {
            db: DbIndex(one.id.0),
            name: one.name.clone(),
            rate: one.sum / seconds.max(0.1),
        };
        let mut keys: Vec<TopKey> = proven.map(key).collect();
        keys.compact_sort_by(|a, b| b.rate.total_cmp(&a.rate));
        keys
    }
}

/// Tiny counts become 0, because arithmetic on subnormal numbers is slow.
pub fn fade(count: &mut f64) {
    *count = if *count < 0.01 { 0.0 } else { *count * FADE };
}
