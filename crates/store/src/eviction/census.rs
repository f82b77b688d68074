//! Measures the keys that cannot be evicted. It walks through all keys in small steps, because samples would miss the one queue
//! that fills the memory.

use std::sync::Arc;

use larder_base::DatabaseSet;

use super::sampling::Held;
use super::walk::Walk;
use crate::expendable::Expendable;
use crate::kept::Kept;
use crate::keyspace::{DbIndex, Keyspace, SlotGuard};
use crate::settings::is_expendable;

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
}

impl Census {
    /// Takes one step. Returns the totals if that ends the walk; the next step then begins another.
    pub fn step(&mut self, keyspace: &Keyspace, exempt: &Exempt) -> Option<KeptTotals> {
        let (Census { walk, totals }, mut read) = (self, 0);
        let kept = exempt.kept.as_deref();
        let databases = (0..=u8::MAX).take(keyspace.databases()).map(DbIndex);
        let wanted: Vec<DbIndex> = databases
            .filter(|db| {
                kept.is_some_and(|kept| kept.has_some_of(db.0))
                    || exempt.unsharded.contains(db.0)
                    || (exempt.persistent && keyspace.len(*db) > keyspace.volatile_len(*db))
            })
            .collect();
        while read < STEP_BUCKETS {
            let Some((db, slot)) = walk.slot(keyspace, |db| wanted.contains(&db)) else {
                totals.expendable_rules =
                    exempt.expendable.as_ref().map(|rules| rules.fingerprint());
                return Some(std::mem::take(totals));
            };
            let data = keyspace.lock_physical_soon(keyspace.physical(db), slot)?;
            let buckets = walk.buckets(&data.table);
            read += buckets.len().max(1);
            data.table.prefetch_heads(buckets.clone(), false);
            data.table.sample(buckets, false, |record, _| {
                if exempt.unsharded.contains(db.0) {
                    totals.unsharded_bytes += Held::footprint(record) as u64;
                }
                if kept.is_some_and(|kept| kept.has(db.0, record.key())) {
                    let bytes = Held::footprint(record) as u64;
                    let volatile = u64::from(record.deadline().is_some());
                    totals.keys += 1;
                    totals.volatile_keys += volatile;
                    totals.bytes += bytes;
                    totals.volatile_bytes += volatile * bytes;
                } else if exempt.persistent && record.deadline().is_none() {
                    if exempt
                        .expendable
                        .as_ref()
                        .is_some_and(|rules| is_expendable(rules, db, record))
                    {
                        totals.expendable_keys += 1;
                    } else {
                        totals.persistent_keys += 1;
                        totals.persistent_bytes += Held::footprint(record) as u64;
                    }
                }
            });
            SlotGuard::unlock_fair(data);
        }
        None
    }
}
