//! The slots that a snapshot has yet to walk. Several threads may share them, and each slot goes to one thread.

use larder_base::slot::Slot;
use parking_lot::Mutex;

use crate::keyspace::{DbIndex, Keyspace};

/// The databases of a snapshot, and the next slot to walk.
#[derive(Debug)]
pub(super) struct Unwalked {
    /// Each database as clients saw it at the cut, with the physical one behind it.
    order: Vec<(DbIndex, DbIndex)>,
    /// A position in `order`, and a slot.
    next: Mutex<(usize, u16)>,
}

impl Unwalked {
    /// All slots of all databases. Only in the exclusive section.
    pub fn of(keyspace: &Keyspace) -> Unwalked {
        let order = keyspace.stored_databases().map(|db| (db, keyspace.physical(db))).collect();
        Unwalked { order, next: Mutex::default() }
    }

    /// The number that a physical database had at the cut.
    pub fn logical(&self, physical: DbIndex) -> DbIndex {
        self.order.iter().find(|pair| pair.1 == physical).map_or(physical, |pair| pair.0)
    }

    /// Whether all slots have been taken.
    pub fn is_empty(&self) -> bool {
        self.next.lock().0 >= self.order.len()
    }

    /// Takes the next slot that has keys, and returns it with its physical database.
    pub fn take(&self, keyspace: &Keyspace) -> Option<(DbIndex, u16)> {
        let mut next = self.next.lock();
        loop {
            let (number, from) = *next;
            let (_, db) = *self.order.get(number)?;
            let found = keyspace.physical_occupied_from(db, from);
            *next = match found {
                Some(slot) if usize::from(slot) + 1 < Slot::COUNT => (number, slot + 1),
                _ => (number + 1, 0),
            };
            if let Some(slot) = found {
                return Some((db, slot));
            }
        }
    }
}
