//! Lists the keys of a database while other threads change them, and still shows one moment: the end of the walk.
//!
//! The walk holds one slot at a time, and subscribes to the stream of changes meanwhile. A key's last change overrides what the
//! walk has seen. A view delivers all its changes under one read lock of the subscribers, so unsubscribing never splits a command.
//! It waits for the end of a [batch](super::Reservation), whose commands run in no fixed order.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use larder_base::glob;
use larder_base::slot::Slot;
use larder_base::time::Millis;
use parking_lot::Mutex;

use super::{View, is_due};
use crate::keyspace::subscribers::{BulkChange, KeyChange, Subscriber};
use crate::keyspace::{DbIndex, SlotData, SlotGuard};
use crate::lock::{self, Brief};
use crate::record::{Readable, RecordRef};

/// Other threads do not wait for the walk through a slot with more keys.
const BRIEF_KEYS_MAX: usize = 2048;
/// The pause between two attempts to lock a slot that long work holds, and how many attempts are made.
const RETRY: Duration = Duration::from_micros(200);
const ATTEMPTS: usize = 4000;

/// The matching keys that have changed during a walk.
struct Corrections {
    db: DbIndex,
    pattern: Vec<u8>,
    gone_by: Millis,
    /// Whether each of them exists now.
    changed: Mutex<HashMap<Box<[u8]>, bool>>,
}

fn matches(pattern: &[u8], key: &[u8]) -> bool {
    pattern == b"*" || glob::matches(pattern, key)
}

impl Corrections {
    fn note(&self, db: DbIndex, key: &[u8], record: Option<RecordRef<'_>>) {
        if db == self.db && matches(&self.pattern, key) {
            let exists = record.is_some_and(|record| !is_due(record, self.gone_by));
            self.changed.lock().insert(key.into(), exists);
        }
    }
}

impl Subscriber for Corrections {
    fn key_changed(&self, db: DbIndex, key: &[u8], _: KeyChange, record: Option<Readable<'_>>) {
        self.note(db, key, record.map(|record| *record));
    }

    fn cold_key_changed(&self, db: DbIndex, record: RecordRef<'_>) {
        self.note(db, record.key(), Some(record));
    }

    // These need the exclusive section, which overlaps a walk only while the process exits.
    fn bulk_changed(&self, _: BulkChange<'_>) {}
}

impl View<'_> {
    /// Visits the live keys of the selected database that match a pattern. Outside the exclusive section the view must hold no slot,
    /// and it [gives up](View::has_given_up) if one stays locked for about a second.
    pub fn list_keys(&mut self, pattern: &[u8], mut visit: impl FnMut(&[u8])) {
        if self.exclusive {
            return self.for_each_key(|key, _| {
                if matches(pattern, key) {
                    visit(key);
                }
            });
        }
        let (keyspace, db, gone_by) = (self.keyspace, self.db, self.gone_by());
        let changed = Mutex::default();
        let corrections = Arc::new(Corrections { db, pattern: pattern.to_vec(), gone_by, changed });
        let subscriber: Arc<dyn Subscriber> = corrections.clone();
        keyspace.subscribe_to_changes(Arc::clone(&subscriber));
        let (mut names, mut lengths) = (Vec::new(), Vec::new());
        // Empty slots are locked too: a command that began before the subscription may be moving a key between two of them.
        for slot in keyspace.slot_numbers(db) {
            let Some(place) = keyspace.find(db, slot) else { continue };
            let Some(data) = place.with(lock_patiently) else {
                self.missed = Some((db, slot));
                break;
            };
            if data.table.len() > BRIEF_KEYS_MAX {
                lock::mark_as_long(&data);
            }
            for record in data.table.iter().take_while(|_| !keyspace.is_hidden(db, slot)) {
                if matches(pattern, record.key()) && !is_due(record, gone_by) {
                    names.extend_from_slice(record.key());
                    lengths.push(record.key().len());
                }
            }
        }
        let between_batches = keyspace.batch.lock();
        keyspace.unsubscribe(&subscriber);
        drop(between_batches);
        let (changed, mut rest) = (corrections.changed.lock(), names.as_slice());
        for length in lengths {
            let key;
            (key, rest) = rest.split_at(length);
            if !changed.contains_key(key) {
                visit(key);
            }
        }
        for (key, exists) in changed.iter() {
            if *exists && !keyspace.is_hidden(db, Slot::of_key(key).get()) {
                visit(key);
            }
        }
    }
}

fn lock_patiently(place: &Brief<SlotData>) -> Option<SlotGuard<'_>> {
    for _ in 0..ATTEMPTS {
        if let Some(guard) = place.try_lock_for(RETRY) {
            return Some(guard);
        }
        std::thread::sleep(RETRY);
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use larder_base::hash::KeyHasher;

    use super::*;
    use crate::{Deadline, Keyspace, Settings};

    #[test]
    fn a_key_that_keeps_moving_between_slots_is_listed_once() {
        let (keyspace, settings) = (Keyspace::new(KeyHasher::new(1, 2), 1), Settings::default());
        let (db, now, is_done) = (DbIndex(0), Millis(1000), AtomicBool::new(false));
        let step = |from: u64| {
            let [old, new] = [from, from + 1].map(|number| format!("moving:{}", number % 997));
            let places = [&old, &new].map(|key| keyspace.locate(key.as_bytes()));
            let mut view = keyspace.view(&settings, db, &places, now);
            view.remove(old.as_bytes());
            view.set_string(new.as_bytes(), b"value", Deadline::None);
        };
        let count = |_| {
            let (mut view, mut count) = (keyspace.view_none(&settings, db, now), 0);
            view.list_keys(b"moving:*", |_| count += 1);
            (!view.has_given_up()).then_some(count)
        };
        step(0);
        let counts: Vec<usize> = std::thread::scope(|scope| {
            scope.spawn(|| (1..).take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(step));
            let counts = (0..).filter_map(count).take(100).collect();
            is_done.store(true, Ordering::Relaxed);
            counts
        });
        assert_eq!(counts, [1; 100]);
    }
}
