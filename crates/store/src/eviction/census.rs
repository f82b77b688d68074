//! Measures the keys that cannot be evicted. It walks through all keys in small steps, because samples would miss the one queue
//! that fills the memory. On its way it corrects the marks by which eviction passes over kept keys.

use std::sync::Arc;

use larder_base::DatabaseSet;

use super::draw::mark_keeping;
use super::sampling::Held;
use super::walk::Walk;
use crate::expendable::Expendable;
use crate::expiry::FIRST_KEPT;
use crate::kept::{Keeping, Kept};
use crate::keyspace::{DbIndex, Keyspace, SlotGuard};
use crate::table::Marks;

/// The buckets of one step, which takes a millisecond or two.
const STEP_BUCKETS: usize = 4096;

/// What one walk has found.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeptTotals {
    /// The number of kept keys.
    pub keys: u64,
    /// How many of them have a deadline.
    pub volatile_keys: u64,
    /// Their bytes, in memory and in the storage tier.
    pub bytes: u64,
    /// The bytes of those with a deadline.
    pub volatile_bytes: u64,
    /// The number of further keys, which stay only because they have no deadline.
    pub persistent_keys: u64,
    /// Their bytes.
    pub persistent_bytes: u64,
    /// The number of strings that can be evicted although they have no deadline.
    pub expendable_keys: u64,
    /// The [`Expendable::fingerprint`] of the rules by which those were counted.
    pub expendable_rules: Option<u64>,
    /// The bytes of all keys in unsharded databases, whether or not they can be evicted.
    pub unsharded_bytes: u64,
}

impl KeptTotals {
    /// Leaves out the bytes by which groups exceed their shares, because those can be evicted.
    #[must_use]
    pub fn without_excess(self, excess: u64) -> KeptTotals {
        let bytes = self.bytes.saturating_sub(excess);
        KeptTotals { bytes, volatile_bytes: self.volatile_bytes.saturating_sub(excess), ..self }
    }

    /// The bytes that cannot be evicted, for either reason.
    pub fn unevictable_bytes(&self) -> u64 {
        self.bytes + self.persistent_bytes
    }
}

/// The keys that cannot be evicted.
#[derive(Default, PartialEq, Eq)]
pub struct Exempt {
    /// The rules of `key-groups`.
    pub kept: Option<Arc<Kept>>,
    /// Keys without a deadline stay too.
    pub persistent: bool,
    /// The exceptions among those.
    pub expendable: Option<Arc<Expendable>>,
    /// The databases whose keys cannot move to another shard.
    pub unsharded: DatabaseSet,
}

/// A walk in progress.
#[derive(Default)]
pub struct Census {
    walk: Walk,
    totals: KeptTotals,
    share_bytes: Vec<u64>,
    reads_all: bool,
}

impl Census {
    /// The first walk after a change of the rules. It reads all databases, because any may have marks of the former rules.
    pub fn thorough() -> Census {
        Census { reads_all: true, ..Census::default() }
    }

    /// Takes one step. If that ends the walk, it returns the totals, and the bytes that count towards each of [`Kept::shares`].
    pub fn step(&mut self, keyspace: &Keyspace, exempt: &Exempt) -> Option<(KeptTotals, Vec<u64>)> {
        let Census { walk, totals, share_bytes, reads_all } = self;
        let mut read = 0;
        let kept = exempt.kept.as_deref();
        share_bytes.resize(kept.map_or(0, |kept| kept.shares().len()), 0);
        let mut mismarked = Vec::new();
        let databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
        let wanted: Vec<DbIndex> = databases
            .filter(|db| {
                *reads_all
                    || kept.is_some_and(|kept| kept.has_some_of(db.0))
                    || exempt.unsharded.contains(db.0)
                    || (exempt.persistent && keyspace.len(*db) > keyspace.volatile_len(*db))
            })
            .collect();
        while read < STEP_BUCKETS {
            let Some((db, slot)) = walk.slot(keyspace, |db| wanted.contains(&db)) else {
                totals.expendable_rules =
                    exempt.expendable.as_ref().map(|rules| rules.fingerprint());
                return Some((std::mem::take(totals), std::mem::take(share_bytes)));
            };
            let mut data = keyspace.lock_physical_soon(keyspace.physical(db), slot)?;
            let buckets = walk.buckets(&data.table);
            read += buckets.len().max(1);
            data.table.prefetch_heads(buckets.clone(), Marks::ALL);
            data.table.sample(buckets, [Marks::ALL; 2], |record, place, _| {
                let keeping = kept.and_then(|kept| kept.keeping(db.0, record.key()));
                if keeping.is_some() != (data.table.mark(place) >= FIRST_KEPT) {
                    mismarked.push((place, keeping.is_some()));
                }
                if exempt.unsharded.contains(db.0) {
                    totals.unsharded_bytes += Held::footprint(record) as u64;
                }
                if let Some(keeping) = keeping {
                    let bytes = Held::footprint(record) as u64;
                    let volatile = u64::from(record.deadline().is_some());
                    totals.keys += 1;
                    totals.volatile_keys += volatile;
                    totals.bytes += bytes;
                    totals.volatile_bytes += volatile * bytes;
                    if let Keeping::InShare(group) = keeping
                        && let Some(sum) = share_bytes.get_mut(group)
                    {
                        *sum += volatile * bytes;
                    }
                } else if exempt.persistent && record.deadline().is_none() {
                    if exempt.expendable.as_ref().is_some_and(|rules| rules.has(db.0, record)) {
                        totals.expendable_keys += 1;
                    } else {
                        totals.persistent_keys += 1;
                        totals.persistent_bytes += Held::footprint(record) as u64;
                    }
                }
            });
            for (place, is_kept) in mismarked.drain(..) {
                mark_keeping(&mut data.table, place, is_kept);
            }
            SlotGuard::unlock_fair(data);
        }
        None
    }
}
