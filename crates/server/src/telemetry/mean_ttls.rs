//! The recent samples of each database's mean TTL. A sample locks hundreds of slots, and some applications send INFO with
//! every page view.

use std::collections::BTreeMap;

use larder_base::time::Millis;
use larder_store::DbIndex;
use parking_lot::Mutex;

/// The running mean of Redis takes about as long to follow a change.
const AGE_MS_MAX: u64 = 5000;

#[derive(Clone, Copy)]
struct Sample {
    taken: Millis,
    /// The number of keys with a TTL at that time.
    keys: usize,
    mean_ms: i64,
}

/// The latest sample of each database.
#[derive(Default)]
pub struct MeanTtls(Mutex<BTreeMap<DbIndex, Sample>>);

impl MeanTtls {
    /// The mean TTL of a database that has so many keys with one. It calls `sample` if the last one is old, or if that number
    /// has changed by more than an eighth.
    pub fn get(&self, db: DbIndex, keys: usize, now: Millis, sample: impl FnOnce() -> i64) -> i64 {
        let holds = |it: &Sample| {
            now.since(it.taken).unsigned_abs() < AGE_MS_MAX && it.keys.abs_diff(keys) <= keys / 8
        };
        let recent = self.0.lock().get(&db).copied().filter(holds);
        recent.map_or_else(
            || {
                let mean_ms = sample();
                self.0.lock().insert(db, Sample { taken: now, keys, mean_ms });
                mean_ms
            },
            |it| it.mean_ms,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_renewed_when_it_is_old_or_the_database_has_changed() {
        let all = MeanTtls::default();
        let reads = [(0, 80, 0), (0, 85, 4999), (1, 80, 4999), (0, 85, 5000), (0, 100, 5001)];
        let means = reads.map(|(db, keys, ms)| all.get(DbIndex(db), keys, Millis(ms), || ms));
        assert_eq!(means, [0, 0, 4999, 5000, 5001]);
    }
}
