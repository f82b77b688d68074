//! The data: slots, tables, records, values, expiry, eviction. Pure: this crate knows no socket, no
//! protocol, no file and no clock; time and randomness come in as arguments.

mod adoption;
pub mod cold;
pub mod compression;
mod cursor;
mod db_index;
pub mod defragment;
pub mod eviction;
pub mod expendable;
pub mod expiry;
mod flushed;
pub mod kept;
pub mod key_history;
pub mod keyspace;
mod lock;
mod note;
pub mod per_thread;
pub mod record;
pub mod settings;
pub mod sharded;
pub mod snapshot;
pub mod table;
pub mod trash;
pub mod value;
pub mod view;

pub use cold::Unreadable;
pub use keyspace::{DbIndex, Interest, Keyspace};
pub use larder_json as json;
pub use lock::{Brief, BriefGuard};
pub use note::Note;
pub use record::{Payload, Readable, Record, RecordMut, RecordRef};
pub use settings::Settings;
pub use trash::Trash;
pub use value::{
    End, Hash, HashBuilder, Kind, List, ListBuilder, Set, SetBuilder, SortedSet, SortedSetBuilder,
    Stream, Text, Thresholds, Typed, Value, ValueMut, ValueRef,
};
pub use view::{
    Change, Deadline, Edit, EventClass, ExpiryMode, FastRead, FastReads, Gone, INLINE_TEXT_MAX,
    Impact, SLOT_BITS, View, What, WrongType,
};
