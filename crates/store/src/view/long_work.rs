//! What a view offers to long commands: the sizes of values before a command runs, and moving its locked slots to another thread.

use super::View;
use crate::keyspace::{DbIndex, Keyspace, Located};
use crate::lock;
use crate::value::ValueRef;

/// Slots that stay locked while their command moves to another thread.
#[derive(Debug, Default)]
#[must_use = "the slots stay locked until they are taken over or released"]
pub struct HeldSlots(Vec<(DbIndex, u16)>);

impl HeldSlots {
    /// Their databases and numbers.
    pub fn all(&self) -> &[(DbIndex, u16)] {
        &self.0
    }

    /// Unlocks the slots, because their command does not run after all.
    pub fn release(self, keyspace: &Keyspace) {
        self.guards(keyspace).for_each(drop);
    }

    fn guards(mut self, keyspace: &Keyspace) -> impl Iterator<Item = super::Locked<'_>> {
        std::mem::take(&mut self.0).into_iter().map(|(db, slot)| {
            let Some(guard) = keyspace.find(db, slot).and_then(|it| it.with(lock::take_over))
            else {
                unreachable!("databases are not swapped while slots are held")
            };
            (db, slot, guard)
        })
    }
}

impl Drop for HeldSlots {
    fn drop(&mut self) {
        assert!(
            self.0.is_empty() || std::thread::panicking(),
            "these slots would stay locked for ever"
        );
    }
}

/// What a key holds, as far as the cost of a command depends on it.
#[derive(Clone, Copy)]
pub enum Stored<'a> {
    /// About so many bytes of a string, a small document or a cold value. A missing key has none.
    Bytes(usize),
    /// A collection, or a value of a module type.
    Value(ValueRef<'a>),
}

impl View<'_> {
    /// Looks at a key of a locked slot without any effect: the key is neither counted, touched nor expired.
    #[inline]
    pub fn contents(&self, key: &[u8], at: Located) -> Stored<'_> {
        let is_one_of_many = self.hints.len() > 1;
        // Locating the key prefetches the next ones.
        let at = if is_one_of_many { self.locate(key) } else { at };
        let locked = self.held(self.db, at.slot).and_then(|index| self.guards.get(index));
        let record =
            locked.and_then(|(_, _, data)| Some(data.table.at(data.table.find(at.hash, key)?)));
        let Some(record) = record else { return Stored::Bytes(0) };
        if is_one_of_many {
            // The command is about to read the value. The processor follows a longer one by itself.
            let lines = (64..record.shallow_size().min(512) + 32).step_by(64);
            lines.for_each(|offset| {
                crate::table::prefetch(record.key().as_ptr().wrapping_add(offset))
            });
        }
        match record.value() {
            Some(ValueRef::Text(text)) => Stored::Bytes(text.len()),
            Some(value) => Stored::Value(value),
            None if record.is_cold() => Stored::Bytes(record.cold_bytes()),
            None => Stored::Bytes(record.encoded().map_or(record.shallow_size(), |it| it.len)),
        }
    }

    /// Tells other threads not to wait for the slots that are locked now.
    pub fn mark_as_long(&self) {
        self.guards.iter().for_each(|(_, _, guard)| lock::mark_as_long(guard));
    }

    /// Leaves the slots locked for another view. This one must not have changed anything.
    pub fn hand_over(&mut self) -> HeldSlots {
        assert!(self.events.is_nothing(), "changes are reported by the view that made them");
        let slots = self.guards.drain(..).map(|(db, slot, guard)| {
            lock::hand_over(guard);
            (db, slot)
        });
        HeldSlots(slots.collect())
    }

    /// Continues on the slots that another view has handed over, instead of locking any.
    pub fn take_over(&mut self, slots: HeldSlots) {
        assert!(self.guards.is_empty(), "slots are locked in ascending order");
        self.guards.extend(slots.guards(self.keyspace));
        self.ordered &= self.guards.is_sorted_by_key(|held| (held.0, held.1));
        self.index_slots();
    }
}
