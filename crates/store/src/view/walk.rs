//! Walks over many keys: SCAN's steps, whole databases, random picks. They
//! report and count through the same functions as a command's own changes.

use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_base::time::Millis;

use super::{ExpiryMode, View, is_due};
use crate::keyspace::Located;
use crate::record::RecordRef;

/// So many low bits of a cursor are its slot.
pub const SLOT_BITS: u32 = 14;
const LAST: u16 = 16_383;
const _: () = assert!(LAST as usize + 1 == Slot::COUNT && Slot::COUNT == 1 << SLOT_BITS);

/// When a step of SCAN ends: after it has found or examined about so many records.
#[derive(Clone, Copy)]
pub struct ScanLimits {
    found: usize,
    /// The limit on examined records.
    pub examined: usize,
}

impl ScanLimits {
    /// The limits for a client's COUNT. A step with a filter may look further, which saves round trips when few keys match.
    pub fn new(count: usize, looks_further: bool) -> ScanLimits {
        const EXAMINED_MIN: usize = 1024;
        let examined = if looks_further { count.max(EXAMINED_MIN) } else { count };
        ScanLimits { found: count, examined }
    }
}

impl View<'_> {
    /// The key with this hash in a locked slot, even if it is due.
    pub fn key_at(&self, at: Located) -> Option<&[u8]> {
        let table = &self.guards.get(self.held(self.db, at.slot)?)?.2.table;
        Some(table.at(table.find_by_hash(at.hash, self.keyspace.hasher())?).key())
    }

    /// Visits every live key of the selected database.
    pub fn for_each_key(&mut self, mut visit: impl FnMut(&[u8], RecordRef<'_>)) {
        let (db, now) = (self.db, self.gone_by());
        for slot in self.keyspace.occupied_slots(db) {
            if self.keyspace.is_hidden(self.db, slot) {
                continue;
            }
            let Some(index) = self.guard(slot) else { continue };
            let Some((_, _, data)) = self.guards.get(index) else { continue };
            for record in data.table.iter().filter(|record| !is_due(*record, now)) {
                visit(record.key(), record);
            }
        }
    }

    /// One step of SCAN over the selected database: looks at whole buckets until about `count` records
    /// were seen, and visits those that are wanted. Returns the next cursor; 0 = done. Wanted records that
    /// are due are deleted instead.
    pub fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        wants: impl Fn(RecordRef<'_>) -> bool,
        visit: impl FnMut(&[u8]),
    ) -> u64 {
        self.scan_until(LAST, cursor, count, wants, visit)
    }

    /// The same as far as the slot `last`. The low [`SLOT_BITS`] of a cursor are its slot.
    pub fn scan_until(
        &mut self,
        last: u16,
        cursor: u64,
        count: usize,
        wants: impl Fn(RecordRef<'_>) -> bool,
        visit: impl FnMut(&[u8]),
    ) -> u64 {
        self.scan_within(Some(last), cursor, ScanLimits::new(count, false), wants, visit)
    }

    /// The same with separate limits, and without `last` as far as the last slot.
    pub fn scan_within(
        &mut self,
        last: Option<u16>,
        cursor: u64,
        limits: ScanLimits,
        wants: impl Fn(RecordRef<'_>) -> bool,
        mut visit: impl FnMut(&[u8]),
    ) -> u64 {
        let last = last.unwrap_or(LAST);
        let (db, now) = (self.db, self.gone_by());
        let mut slot = u16::try_from(cursor & u64::from(LAST)).unwrap_or(0);
        let mut inner = cursor >> SLOT_BITS;
        let (mut found, mut seen, mut steps) = (0usize, 0usize, 0usize);
        let budget = limits.examined.saturating_mul(10);
        let is_over = |found, seen, steps| {
            found >= limits.found || seen >= limits.examined || steps >= budget
        };
        let mut gone: Vec<Vec<u8>> = Vec::new();
        loop {
            if inner == 0 || self.keyspace.is_hidden(self.db, slot) {
                inner = 0;
                match self.keyspace.visible_from(db, slot).filter(|next| *next <= last) {
                    Some(next) => slot = next,
                    None => return 0,
                }
            }
            if let Some((_, _, data)) = self.guard(slot).and_then(|index| self.guards.get(index)) {
                loop {
                    inner = data.table.scan(inner, |record| {
                        seen += 1;
                        if wants(record) {
                            found += 1;
                            if is_due(record, now) {
                                gone.push(record.key().to_vec());
                            } else {
                                visit(record.key());
                            }
                        }
                    });
                    // The low bits of a cursor are its bucket: it must fit beside the slot.
                    steps += 1;
                    if inner == 0 || is_over(found, seen, steps) {
                        break;
                    }
                }
            } else {
                inner = 0;
            }
            for key in gone.drain(..) {
                // Looking at a record that is due deletes it.
                self.live(&key);
            }
            if inner != 0 {
                return inner << SLOT_BITS | u64::from(slot);
            }
            if slot >= last {
                return 0;
            }
            slot += 1;
            if is_over(found, seen, steps) {
                let next = self.keyspace.visible_from(db, slot).filter(|next| *next <= last);
                return next.map_or(0, u64::from);
            }
        }
    }

    /// Deadlines among the first records of a locked slot, for an estimate: at most `max` of them.
    pub fn deadlines(&self, slot: u16, max: usize) -> Vec<Millis> {
        let found = self.guards.iter().find(|(_, number, _)| *number == slot);
        let data = found.map(|(_, _, data)| data).filter(|data| data.volatile > 0);
        let records = data.into_iter().flat_map(|data| data.table.marked().take(4 * max));
        // The mark tells without a look at the record who never expires.
        let marked = records.filter(|(_, mark)| *mark != 0);
        marked.filter_map(|(record, _)| record.deadline()).take(max).collect()
    }

    /// The keys of a locked slot whose deadlines are at or before `until`.
    pub fn keys_due_by(&self, slot: u16, until: Millis) -> Vec<Vec<u8>> {
        let data = self.held(self.db, slot).and_then(|index| self.guards.get(index));
        let data = data.map(|(_, _, data)| data).filter(|data| data.volatile > 0);
        let records = data.into_iter().flat_map(|data| data.table.marked());
        let due = records.filter(|(record, mark)| *mark != 0 && is_due(*record, until));
        due.map(|(record, _)| record.key().to_vec()).collect()
    }

    /// Removes the keys of a locked slot that are unwanted, alive or due, without notifications. Returns how many.
    pub fn remove_where(&mut self, slot: u16, unwanted: impl Fn(&[u8]) -> bool) -> usize {
        let data = self.guard(slot).and_then(|index| self.guards.get(index));
        let records = data.into_iter().flat_map(|(_, _, data)| data.table.iter());
        let keys: Vec<Vec<u8>> = records
            .map(|record| record.key())
            .filter(|key| unwanted(key))
            .map(<[u8]>::to_vec)
            .collect();
        let expiry_mode = std::mem::replace(&mut self.expiry_mode, ExpiryMode::Keep);
        let removed = keys.iter().filter(|key| self.remove(key)).count();
        self.expiry_mode = expiry_mode;
        removed
    }

    /// A random live key of the selected database.
    pub fn random_key(&mut self, rng: &mut Rng) -> Option<Vec<u8>> {
        for _ in 0..100 {
            let mut slot = self.keyspace.random_occupied(self.db, rng)?;
            if self.keyspace.is_hidden(self.db, slot) {
                let next = self.keyspace.visible_from(self.db, slot);
                slot = next.or_else(|| self.keyspace.visible_from(self.db, 0))?;
            }
            let index = self.guard(slot)?;
            let (_, _, data) = self.guards.get(index)?;
            if let Some(place) = data.table.random(rng) {
                let record = data.table.at(place);
                if !is_due(record, self.gone_by()) {
                    return Some(record.key().to_vec());
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use larder_base::hash::KeyHasher;
    use larder_base::rng::Rng;
    use larder_base::slot::Slot;
    use larder_base::time::Millis;

    use crate::{DbIndex, Keyspace, Settings, Value};

    #[test]
    fn hidden_slots_are_not_shown() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        let (db, now) = (DbIndex(0), Millis(1000));
        let keys: Vec<Vec<u8>> = (0..200).map(|n| format!("key:{n}").into_bytes()).collect();
        let mut view = keyspace.view_all(&settings, db, now);
        for key in &keys {
            assert!(view.put_new(key, Value::Text(Arc::new(b"x".to_vec())), None));
        }
        let is_even = |key: &[u8]| Slot::of_key(key).get().is_multiple_of(2);
        let hidden = (0..).step_by(2).map_while(Slot::new).collect();
        keyspace.hide(&hidden);
        let odd = keys.iter().filter(|key| !is_even(key)).count();
        drop(view);
        assert_eq!(keyspace.visible_len(db), (odd, 0));
        let mut view = keyspace.view_all(&settings, db, now);
        let (mut seen, mut listed, mut cursor) = (0, 0, 0);
        view.for_each_key(|key, _| listed += usize::from(!is_even(key)));
        loop {
            cursor = view.scan(cursor, 7, |_| true, |key| seen += usize::from(!is_even(key)));
            if cursor == 0 {
                break;
            }
        }
        assert_eq!((seen, listed), (odd, odd));
        let mut rng = Rng::new(1);
        assert!((0..500).all(|_| view.random_key(&mut rng).is_some_and(|key| !is_even(&key))));
        keyspace.hide(&larder_base::SlotSet::all());
        assert_eq!(view.random_key(&mut rng), None);
        assert_eq!(view.scan(0, 10, |_| true, |_| unreachable!("all are hidden")), 0);
    }
}
