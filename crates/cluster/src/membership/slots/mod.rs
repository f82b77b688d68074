//! Which shard owns each slot, and how slots move between shards.

pub(super) mod departed;
pub(super) mod exports;
pub(super) mod import_state;
pub(super) mod imports;
pub(super) mod open_slots;
pub(super) mod ownership;
pub(super) mod slot_loss;
