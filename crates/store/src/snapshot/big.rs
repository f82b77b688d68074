//! Shows a big collection piece by piece, while writers may rename, delete or flush it.

use std::sync::Arc;

use super::{Big, Head, Item, Snapshot, Strays, Whereabouts};
use crate::keyspace::{DbIndex, Keyspace};
use crate::lock::{BriefGuard, mark_as_step};
use crate::record::RecordRef;
use crate::value::{Kind, score_of};

impl Snapshot {
    /// The next members of a big collection, wherever it is by now. True when it is complete.
    pub(super) fn step_big(
        &mut self,
        keyspace: &Keyspace,
        big: &Big,
        budget: usize,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        let lane = self.lane;
        let scored = big.kind == Kind::SortedSet;
        let mut show = |record: RecordRef<'_>| {
            let score = scored.then(|| score_of(record));
            record.with_resident(|member| visit(Item::Member(member, score)));
        };
        let name = (lane, big.id);
        let mut place = Arc::new((big.db, big.at, big.key.clone()));
        loop {
            if let Some(mut data) =
                keyspace.lock_physical(place.0, place.1.slot).inspect(mark_as_step)
                && let Some(found) = data.table.find(place.1.hash, &place.2)
                && let Some(mut value) = data.table.at_mut(found).into_value()
                && value.saving_id(lane) == Some(big.id)
            {
                self.disturbs = value.was_disturbed(lane);
                let done = value.save_step(lane, budget, &mut show);
                BriefGuard::unlock_fair(data);
                return done;
            }
            let strays = keyspace.snapshots().strays.lock();
            if let Some(orphan) = strays.orphans.get(&name).cloned() {
                // A thread that deletes a collection waits for these with its slot locked.
                drop(strays);
                let mut kept = orphan.lock();
                let value = kept.0.as_mut().into_value();
                let done = value.is_none_or(|mut value| value.save_step(lane, budget, &mut show));
                drop(kept);
                if done {
                    // It is freed by the last lane that lets it go: here, after the lock.
                    keyspace.snapshots().strays.lock().orphans.remove(&name);
                }
                return done;
            }
            if let Some(moved) = strays.moved_since(name, &place) {
                place = moved;
                continue;
            }
            drop(strays);
            let all = keyspace.snapshots().flushed.lock();
            let mut flushed = all.get(lane).into_iter().flatten();
            // It cannot be nowhere, but waiting for ever would be worse than an incomplete file.
            return flushed
                .find_map(|flushed| flushed.step_big(name, &place, budget, &mut show))
                .unwrap_or(true);
        }
    }
}

impl Strays {
    /// Where a collection went after it had come to this place, if it did: perhaps back to the same key.
    pub(crate) fn moved_since(
        &self,
        name: (usize, u64),
        place: &Arc<Whereabouts>,
    ) -> Option<Arc<Whereabouts>> {
        self.moved.get(&name).filter(|moved| !Arc::ptr_eq(moved, place)).cloned()
    }
}

impl Big {
    pub(super) fn head(&self, db: DbIndex) -> Head<'_> {
        Head {
            db,
            key: &self.key,
            deadline: self.deadline,
            eviction_bits: self.eviction_bits,
            kind: self.kind,
            len: self.len,
            earliest_expiry: self.earliest_expiry,
        }
    }
}
