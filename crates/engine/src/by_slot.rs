//! Tables of keys in the order of their slots, so that it is found at once whether a slot has any. They do not know why
//! somebody names a key.

use std::collections::BTreeMap;

use larder_base::slot::Slot;
use larder_store::DbIndex;

/// A key of a database.
pub type Name = (DbIndex, Slot, Box<[u8]>);

/// Something for each key.
pub type BySlot<T> = BTreeMap<Name, T>;

/// The name of a key.
pub fn name(db: DbIndex, key: &[u8]) -> Name {
    (db, Slot::of_key(key), Box::from(key))
}

/// Chooses the shard of a key. The keys of one slot are in one shard.
pub fn shard((_, slot, _): &Name) -> u64 {
    slot.get().into()
}

/// Whether a table names any key of the slot in which this one is.
pub fn has_slot_of<T>(table: &BySlot<T>, db: DbIndex, key: &[u8]) -> bool {
    let slot = Slot::of_key(key);
    let next = table.range((db, slot, Box::default())..).next();
    next.is_some_and(|((of, at, _), _)| (*of, *at) == (db, slot))
}
