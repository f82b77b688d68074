//! The value of a key: one enum over the data types, and what each type must offer to the keyspace.
//! A further type needs no variant here: it implements the trait in `module`.

pub(crate) mod flat;
mod hash;
mod indexed;
mod ints;
mod list;
mod members;
pub mod module;
mod packed;
mod remains;
mod set;
mod shards;
mod sorted_set;
pub mod stream;
#[cfg(test)]
mod tests;
mod text;

use std::sync::Arc;

use larder_base::hash::KeyHasher;

use self::indexed::Indexed;
use self::members::{Members, Saver};
use crate::record::RecordRef;
use crate::snapshot::Weight;
use crate::table::Table;

pub use hash::{Hash, HashBuilder, SharedNames};
pub use list::{End, List, ListBuilder};
pub use module::Module;
pub(crate) use remains::Remains;
pub use set::{Set, SetBuilder};
pub(crate) use sorted_set::score_of;
pub use sorted_set::{Ranked, SortedSet, SortedSetBuilder, Updated};
pub use stream::Stream;
pub use text::Text;

/// A packed collection never grows beyond this many bytes, whatever the thresholds allow.
const PACKED_BYTES_MAX: usize = 64 << 20;

/// The value of [`Thresholds::hash_packed_bytes`] in a server.
pub const HASH_PACKED_BYTES: usize = 6 << 10;

/// The value of [`Thresholds::sharded_entries`] in a server.
pub const SHARDED_ENTRIES: usize = 4096;

/// When collections leave their small forms (the `*-max-*` options of the configuration).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// `hash-max-listpack-entries`
    pub hash_entries: usize,
    /// `hash-max-listpack-value`, bytes
    pub hash_value: usize,
    /// Bytes up to which a hash beyond these two, or one whose fields have deadlines, stays packed all the same: more
    /// would be moved too often.
    pub hash_packed_bytes: usize,
    /// Entries up to which a set or a hash that has left its small form lies in packed shards. A snapshot copies these at once.
    pub sharded_entries: usize,
    /// `set-max-intset-entries`
    pub set_intset: usize,
    /// `set-max-listpack-entries`
    pub set_entries: usize,
    /// `set-max-listpack-value`, bytes
    pub set_value: usize,
    /// `zset-max-listpack-entries`
    pub zset_entries: usize,
    /// `zset-max-listpack-value`, bytes
    pub zset_value: usize,
    /// `list-max-listpack-size`: elements if positive; -1 to -5 for 4 to 64 KiB
    pub list_size: i32,
    /// `stream-node-max-bytes`; 0 = no bound
    pub stream_bytes: usize,
    /// `stream-node-max-entries`; 0 = no bound
    pub stream_entries: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`, for a stream that has no settings of its own yet.
    pub stream_retention: stream::Retention,
    /// Places the members of big collections. Must be keyed by a secret of the process, as members
    /// come from clients; the default is for tests.
    pub hasher: KeyHasher,
}

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            hash_entries: 512,
            hash_value: 64,
            hash_packed_bytes: HASH_PACKED_BYTES,
            sharded_entries: SHARDED_ENTRIES,
            set_intset: 512,
            set_entries: 128,
            set_value: 64,
            zset_entries: 128,
            zset_value: 64,
            list_size: -2,
            stream_bytes: 4096,
            stream_entries: 100,
            stream_retention: stream::Retention::default(),
            hasher: KeyHasher::new(0, 0),
        }
    }
}

/// The type of a key, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Text or integer.
    String,
    /// List.
    List,
    /// Set.
    Set,
    /// Hash.
    Hash,
    /// Sorted set.
    SortedSet,
    /// Stream.
    Stream,
    /// Any of the module types. Its number is the type code in a record, where 6 marks a string with a note.
    Module = 7,
}

/// Every name that [`ValueRef::type_name`] can return.
pub fn type_names() -> impl Iterator<Item = &'static str> {
    let modules = module::TYPES.iter().map(|row| row.name);
    ["string", "list", "set", "hash", "zset", "stream"].into_iter().chain(modules)
}

/// A value with a life of its own: each type is one pointer, and a record keeps no more of it.
#[derive(Clone, Debug)]
pub enum Value {
    /// Text too long to lie inside its record; shared so that a reader may keep it while it changes.
    Text(Arc<Vec<u8>>),
    /// A list.
    List(List),
    /// A set.
    Set(Set),
    /// A hash.
    Hash(Hash),
    /// A sorted set.
    SortedSet(SortedSet),
    /// A stream.
    Stream(Stream),
    /// A value of a module type.
    Module(Module),
}

/// A value that somebody else owns, to read.
#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    /// Text.
    Text(&'a Arc<Vec<u8>>),
    /// A list.
    List(&'a List),
    /// A set.
    Set(&'a Set),
    /// A hash.
    Hash(&'a Hash),
    /// A sorted set.
    SortedSet(&'a SortedSet),
    /// A stream.
    Stream(&'a Stream),
    /// A value of a module type.
    Module(&'a Module),
}

/// A value that somebody else owns, to change in place.
#[derive(Debug)]
pub enum ValueMut<'a> {
    /// Text.
    Text(&'a mut Arc<Vec<u8>>),
    /// A list.
    List(&'a mut List),
    /// A set.
    Set(&'a mut Set),
    /// A hash.
    Hash(&'a mut Hash),
    /// A sorted set.
    SortedSet(&'a mut SortedSet),
    /// A stream.
    Stream(&'a mut Stream),
    /// A value of a module type.
    Module(&'a mut Module),
}

/// What the keyspace needs of a data type, to hand it out typed.
pub trait Typed: Sized {
    /// The type's name among keys.
    const KIND: Kind;
    /// An empty one.
    fn fresh() -> Self;
    /// Wrapped.
    fn wrap(self) -> Value;
    /// The value, if it is of this type.
    fn of(value: ValueRef<'_>) -> Option<&Self>;
    /// The value to change, if it is of this type.
    fn of_mut(value: ValueMut<'_>) -> Option<&mut Self>;
    /// Whether nothing is in it: then its key must go.
    fn is_empty(&self) -> bool;
}

impl Value {
    /// To read.
    #[inline]
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::Text(text) => ValueRef::Text(text),
            Value::List(list) => ValueRef::List(list),
            Value::Set(set) => ValueRef::Set(set),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::SortedSet(sorted) => ValueRef::SortedSet(sorted),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::Module(module) => ValueRef::Module(module),
        }
    }

    /// To change in place.
    #[inline]
    pub fn as_mut(&mut self) -> ValueMut<'_> {
        match self {
            Value::Text(text) => ValueMut::Text(text),
            Value::List(list) => ValueMut::List(list),
            Value::Set(set) => ValueMut::Set(set),
            Value::Hash(hash) => ValueMut::Hash(hash),
            Value::SortedSet(sorted) => ValueMut::SortedSet(sorted),
            Value::Stream(stream) => ValueMut::Stream(stream),
            Value::Module(module) => ValueMut::Module(module),
        }
    }
}

impl ValueRef<'_> {
    /// Where its contents begin, to fetch them ahead.
    #[inline]
    pub(crate) fn address(self) -> *const u8 {
        match self {
            ValueRef::Text(text) => Arc::as_ptr(text).cast(),
            ValueRef::List(list) => list.address(),
            ValueRef::Set(set) => set.address(),
            ValueRef::Hash(hash) => hash.address(),
            ValueRef::SortedSet(sorted) => sorted.address(),
            ValueRef::Stream(stream) => stream.address(),
            ValueRef::Module(module) => module.address(),
        }
    }

    /// The type of the key that holds this.
    pub fn kind(self) -> Kind {
        match self {
            ValueRef::Text(_) => Kind::String,
            ValueRef::List(_) => Kind::List,
            ValueRef::Set(_) => Kind::Set,
            ValueRef::Hash(_) => Kind::Hash,
            ValueRef::SortedSet(_) => Kind::SortedSet,
            ValueRef::Stream(_) => Kind::Stream,
            ValueRef::Module(_) => Kind::Module,
        }
    }

    /// The name that TYPE answers and SCAN TYPE takes.
    pub fn type_name(self) -> &'static str {
        match self {
            ValueRef::Text(_) => "string",
            ValueRef::List(_) => "list",
            ValueRef::Set(_) => "set",
            ValueRef::Hash(_) => "hash",
            ValueRef::SortedSet(_) => "zset",
            ValueRef::Stream(_) => "stream",
            ValueRef::Module(module) => module.get().id().name,
        }
    }

    /// How OBJECT ENCODING calls the form that it has now.
    pub fn encoding_name(self) -> &'static str {
        match self {
            ValueRef::Text(_) => "raw",
            ValueRef::List(list) => list.encoding_name(),
            ValueRef::Set(set) => set.encoding_name(),
            ValueRef::Hash(hash) => hash.encoding_name(),
            ValueRef::SortedSet(sorted) => sorted.encoding_name(),
            ValueRef::Stream(_) => "stream",
            ValueRef::Module(module) => module.get().encoding_name(),
        }
    }

    /// Whether it is an empty collection.
    pub fn is_empty(self) -> bool {
        match self {
            ValueRef::Text(_) => false,
            ValueRef::List(list) => list.is_empty(),
            ValueRef::Set(set) => set.is_empty(),
            ValueRef::Hash(hash) => hash.is_empty(),
            ValueRef::SortedSet(sorted) => sorted.is_empty(),
            ValueRef::Stream(_) | ValueRef::Module(_) => false,
        }
    }

    /// Bytes held on the heap, beyond the word that the value itself is, without what more than so many owners share.
    pub fn memory_owned(self, owners: usize) -> usize {
        match self {
            ValueRef::Text(text) if Arc::strong_count(text) > owners => 0,
            ValueRef::Text(text) => text.capacity() + 40,
            ValueRef::List(list) => list.memory_owned(owners),
            ValueRef::Set(set) => set.memory_usage(),
            ValueRef::Hash(hash) => hash.memory_usage(),
            ValueRef::SortedSet(sorted) => sorted.memory_usage(),
            ValueRef::Stream(stream) => stream.memory_owned(owners),
            ValueRef::Module(module) => module.memory_owned(owners),
        }
    }

    /// About how many allocations freeing it takes: more than a few dozen are freed off the hot path.
    pub fn free_cost(self) -> usize {
        match self {
            ValueRef::Text(text) => text.len() >> 20,
            ValueRef::List(list) => list.deep_len(),
            ValueRef::Set(set) => set.deep_len(),
            ValueRef::Hash(hash) => hash.deep_len(),
            ValueRef::SortedSet(sorted) => sorted.deep_len(),
            ValueRef::Stream(stream) => stream.deep_len(),
            ValueRef::Module(module) => module.get().free_cost(),
        }
    }

    /// A copy that lives on its own; text is shared until it changes.
    pub fn to_value(self) -> Value {
        match self {
            ValueRef::Text(text) => Value::Text(Arc::clone(text)),
            ValueRef::List(list) => Value::List(list.clone()),
            ValueRef::Set(set) => Value::Set(set.clone()),
            ValueRef::Hash(hash) => Value::Hash(hash.clone()),
            ValueRef::SortedSet(sorted) => Value::SortedSet(sorted.clone()),
            ValueRef::Stream(stream) => Value::Stream(stream.clone()),
            ValueRef::Module(module) => Value::Module(module.clone()),
        }
    }
}

// ---- for snapshots: see `crate::snapshot` ----

impl ValueRef<'_> {
    /// Whether a copy shares what it holds, until one of them changes it.
    pub(crate) fn is_shared_by_copies(self) -> bool {
        match self {
            ValueRef::Text(_) | ValueRef::Stream(_) | ValueRef::Module(_) => true,
            ValueRef::List(list) => list.is_shared_by_copies(),
            ValueRef::Set(_) | ValueRef::Hash(_) | ValueRef::SortedSet(_) => false,
        }
    }
}

impl ValueMut<'_> {
    /// Bytes of its members, none in a small form; `None` if a snapshot saves them piece by piece. Texts, lists, streams and
    /// module values are shared by reference, whatever their size, and written down from a copy.
    pub(crate) fn bytes_of_few(&mut self) -> Option<usize> {
        self.saver().map_or(Some(0), |saver| saver.members().bytes_of_few())
    }

    /// Takes this moment as the cut of a snapshot; returns the number of members.
    pub(crate) fn begin_saving(&mut self, lane: usize, id: u64, weight: Weight) -> usize {
        self.saver().map_or(0, |saver| saver.begin(lane, id, weight))
    }

    /// The name under which a snapshot saves it.
    pub(crate) fn saving_id(&mut self, lane: usize) -> Option<u64> {
        self.saver()?.members().saving_id(lane)
    }

    /// Whether somebody changes members that a snapshot still has to save.
    pub(crate) fn was_disturbed(&mut self, lane: usize) -> bool {
        self.saver().is_some_and(|saver| saver.members().was_disturbed(lane))
    }

    /// Shows about `budget` members as of the cut; true when all were shown.
    pub(crate) fn save_step(
        &mut self,
        lane: usize,
        budget: usize,
        visit: impl FnMut(RecordRef<'_>),
    ) -> bool {
        self.saver().is_none_or(|saver| saver.step(lane, budget, visit))
    }

    /// Takes what is big of it out, to be freed piece by piece. It can only be dropped after that.
    pub(crate) fn take_apart(&mut self) -> (Option<Table>, Option<Remains>) {
        let both = |(table, tree): (Table, Option<_>)| (Some(table), tree.map(Remains::Tree));
        match self {
            ValueMut::Text(_) => (None, None),
            ValueMut::List(list) => (None, list.take_chunks().map(Remains::Chunks)),
            ValueMut::Set(set) => {
                (set.members_mut().map(|members| std::mem::take(&mut members.table)), None)
            }
            ValueMut::Hash(hash) => {
                hash.indexed_mut().map(Indexed::take_apart).map_or((None, None), both)
            }
            ValueMut::SortedSet(sorted) => {
                sorted.indexed_mut().map(Indexed::take_apart).map_or((None, None), both)
            }
            ValueMut::Stream(stream) => (None, Some(Remains::Stream(std::mem::take(stream)))),
            // This clone is the only owner once the caller has dropped the value.
            ValueMut::Module(module) => (None, Some(Remains::Module(module.clone()))),
        }
    }

    fn saver(&mut self) -> Option<Saver<'_>> {
        match self {
            ValueMut::Text(_) | ValueMut::List(_) | ValueMut::Stream(_) | ValueMut::Module(_) => {
                None
            }
            ValueMut::Set(set) => set.members_mut().map(Members::saver),
            ValueMut::Hash(hash) => hash.indexed_mut().map(Indexed::saver),
            ValueMut::SortedSet(sorted) => sorted.indexed_mut().map(Indexed::saver),
        }
    }
}

// ---- for defragmentation: see `crate::defragment` ----

/// How far the parts of a large collection were moved.
#[derive(Default)]
pub(crate) struct Progress {
    /// The next bucket, shard or chunk.
    part: usize,
    /// Where the next leaf of its tree begins.
    rank: usize,
    /// The least id that the next block of a stream can have.
    block: stream::StreamId,
}

impl Progress {
    fn next_part(&mut self) -> usize {
        self.part += 1;
        self.part - 1
    }
}

impl ValueMut<'_> {
    /// Moves its first allocation if the heap asks for that. Returns whether it has further parts. Texts in a buffer of their
    /// own are not in the heap.
    pub(crate) fn relocate(&mut self) -> bool {
        match self {
            ValueMut::Text(_) => false,
            ValueMut::Stream(stream) => stream.relocate(),
            ValueMut::List(list) => list.relocate(),
            ValueMut::Set(set) => set.relocate(),
            ValueMut::Hash(hash) => hash.relocate(),
            ValueMut::SortedSet(sorted) => sorted.relocate(),
            ValueMut::Module(module) => module.relocate(0),
        }
    }

    /// Does the same for the next few allocations. False when none was left.
    pub(crate) fn relocate_part(&mut self, progress: &mut Progress) -> bool {
        match self {
            ValueMut::Text(_) => false,
            ValueMut::Stream(stream) => stream.relocate_part(progress),
            ValueMut::List(list) => list.relocate_part(progress),
            ValueMut::Set(set) => set.relocate_part(progress),
            ValueMut::Hash(hash) => hash.relocate_part(progress),
            ValueMut::SortedSet(sorted) => sorted.relocate_part(progress),
            ValueMut::Module(module) => module.relocate(1 + progress.next_part()),
        }
    }
}

/// What every collection offers alike.
macro_rules! collection {
    ($type:ident) => {
        impl Typed for $type {
            const KIND: Kind = Kind::$type;
            fn fresh() -> $type {
                $type::new()
            }
            fn wrap(self) -> Value {
                Value::$type(self)
            }
            fn of(value: ValueRef<'_>) -> Option<&$type> {
                if let ValueRef::$type(own) = value { Some(own) } else { None }
            }
            fn of_mut(value: ValueMut<'_>) -> Option<&mut $type> {
                if let ValueMut::$type(own) = value { Some(own) } else { None }
            }
            fn is_empty(&self) -> bool {
                self.is_empty()
            }
        }

        impl Default for $type {
            fn default() -> $type {
                $type::new()
            }
        }

        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($type))
                    .field("len", &self.len())
                    .field("encoding", &self.encoding_name())
                    .finish()
            }
        }
    };
}

collection!(List);
collection!(Set);
collection!(Hash);
collection!(SortedSet);
